//! The credentials file that a node follows, changed while it runs. A change is made to the text, so
//! that comments and order stay; it is read as the node will read it, and only then takes the file's
//! place. What a secret is, only the one who made it is told.
//! The text is `document`'s, the file `place`'s, the command line `command`'s.

pub(crate) mod acceptance;
pub(crate) mod command;
mod document;
mod place;
pub(crate) mod reader;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use nilas_config::{ClientCredential, exposure, read_credentials_file};
use nilas_engine::startup::generate_credential;

use document::Document;
pub(crate) use document::{Listed, NewItem};
use place::Place;

/// A credentials file.
pub(crate) struct CredentialsFile {
    path: PathBuf,
}

/// A change that was made.
#[derive(Debug)]
pub(crate) struct Changed<T> {
    /// What it gave.
    pub value: T,
    /// What the operator should know beside.
    pub warnings: Vec<String>,
}

impl CredentialsFile {
    /// The file at `path`.
    pub(crate) fn new(path: impl Into<PathBuf>) -> CredentialsFile {
        CredentialsFile { path: path.into() }
    }

    /// Where it is.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Adds a credential with new keys, or with the access key that is asked for; makes the file where
    /// there is none.
    pub(crate) fn create(&self, item: &NewItem) -> Result<Changed<ClientCredential>, String> {
        let mut new = generate()?;
        if let Some(access_key) = &item.access_key {
            new.access_key.clone_from(access_key);
        }
        let place = Place::lock(&self.path)?;
        let mut document = match place.read()? {
            Some(text) => self.parse(&text)?,
            None => Document::default(),
        };
        if document.has(&new.access_key)? {
            return Err(format!(
                "{} already has the access key {}; rotate or revoke it, or choose another",
                self.path.display(),
                new.access_key
            ));
        }
        document.add(&new, item)?;
        let warnings = self.replace(&place, &document)?;
        Ok(Changed { value: new, warnings })
    }

    /// Gives a credential a new secret, and leaves all else as it is.
    pub(crate) fn rotate(&self, access_key: &str) -> Result<Changed<ClientCredential>, String> {
        let new = ClientCredential { access_key: access_key.to_owned(), ..generate()? };
        let (place, mut document) = self.open()?;
        let elsewhere = document.set_secret(access_key, new.secret_key.expose())?;
        let mut warnings = self.replace(&place, &document)?;
        warnings.extend(elsewhere.map(|before| {
            format!(
                "the secret of {access_key} was in {before} and is now stored in {}",
                self.path.display()
            )
        }));
        Ok(Changed { value: new, warnings })
    }

    /// Removes a credential.
    pub(crate) fn revoke(&self, access_key: &str) -> Result<Changed<()>, String> {
        let (place, mut document) = self.open()?;
        document.remove(access_key)?;
        let warnings = self.replace(&place, &document)?;
        Ok(Changed { value: (), warnings })
    }

    /// What stands in it, without secrets.
    pub(crate) fn list(&self) -> Result<Changed<Vec<Listed>>, String> {
        let text = place::read(&self.path)?.ok_or_else(|| self.missing())?;
        let mut warnings: Vec<String> = exposure(&self.path).into_iter().collect();
        let mut of_settings = Vec::new();
        let read = read_credentials_file(&self.path, &mut of_settings);
        warnings.extend(of_settings.iter().map(ToString::to_string));
        if let Err(errors) = read {
            warnings.push(format!("a node would reject this file:\n{errors}"));
        }
        Ok(Changed { value: self.parse_any(&text)?.list()?, warnings })
    }

    fn open(&self) -> Result<(Place, Document), String> {
        let place = Place::lock(&self.path)?;
        let text = place.read()?.ok_or_else(|| self.missing())?;
        let document = self.parse(&text)?;
        Ok((place, document))
    }

    fn missing(&self) -> String {
        format!(
            "{} does not exist; give the node's auth.credentials_file, or create one with \
             `nilas credential create`",
            self.path.display()
        )
    }

    /// A file that is broken is the operator's to mend: a change could hide what is wrong.
    fn parse(&self, text: &str) -> Result<Document, String> {
        read_credentials_file(&self.path, &mut Vec::new()).map_err(|errors| {
            format!(
                "{} is invalid and was not changed; any file or variable that it refers to \
                 must also be available to this command:\n{errors}",
                self.path.display()
            )
        })?;
        self.parse_any(text)
    }

    fn parse_any(&self, text: &str) -> Result<Document, String> {
        Document::parse(text)
            .map_err(|line| format!("{}:{line}: invalid TOML", self.path.display()))
    }

    /// Puts the new text in the file's place, if a node could use it.
    fn replace(&self, place: &Place, document: &Document) -> Result<Vec<String>, String> {
        let draft = place.draft(&document.text())?;
        read_credentials_file(draft.path(), &mut Vec::new()).map_err(|errors| {
            let errors = errors.to_string();
            let named = self.path.display().to_string();
            let errors = errors.replace(&draft.path().display().to_string(), &named);
            format!(
                "nothing was changed, because a node would reject the resulting file:\n{errors}"
            )
        })?;
        let mut warnings: Vec<String> = draft.take_place()?.into_iter().collect();
        warnings.extend(exposure(&self.path));
        // Read again, so that the warnings name the file and not its draft.
        let mut of_settings = Vec::new();
        let _ = read_credentials_file(&self.path, &mut of_settings);
        warnings.extend(of_settings.iter().map(ToString::to_string));
        Ok(warnings)
    }
}

fn generate() -> Result<ClientCredential, String> {
    generate_credential().map_err(|error| error.to_string())
}
