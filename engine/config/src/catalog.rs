//! The catalogs that are watched: each item of `[[catalog]]` with what its keys say together. Secrets are
//! never repeated in an error.

mod proxy;

use nilas_catalog_client::{CatalogSettings, OAuth2Settings, ProofSource, SigV4Settings};
use nilas_origin::CredentialSource;

use super::error::ConfigError;
use super::item::Item;
use super::key::{CATALOGS, KeyIndex};
use super::setting::Settings;
use super::table::catalog;

/// Characters of a catalog's name.
const NAME_CHARACTERS_MAX: usize = 64;
/// Keys that only one way of proving who asks reads.
const PROOF_KEYS: &[(&str, &[KeyIndex])] = &[
    ("token", &[catalog::token, catalog::token_file]),
    (
        "oauth2",
        &[
            catalog::oauth2_client_id,
            catalog::oauth2_client_secret,
            catalog::oauth2_scope,
            catalog::oauth2_server_url,
        ],
    ),
    (
        "sigv4",
        &[
            catalog::region,
            catalog::signing_name,
            catalog::access_key,
            catalog::secret_key,
            catalog::session_token,
            catalog::profile,
        ],
    ),
];

/// Every catalog, in order.
pub(super) fn read_all(settings: &Settings, errors: &mut Vec<ConfigError>) -> Vec<CatalogSettings> {
    let mut catalogs: Vec<CatalogSettings> = Vec::new();
    for item in Item::all(settings, CATALOGS) {
        match item.catalog() {
            Ok(next) if catalogs.iter().any(|one| one.name == next.name) => {
                let problem =
                    format!("the name {:?}, which an earlier entry already uses", next.name);
                errors.push(item.wrong(&problem, "give each catalog a different name"));
            }
            Ok(catalog) => catalogs.push(catalog),
            Err(error) => errors.push(error),
        }
    }
    errors.extend(proxy::check_session_secret(settings));
    errors.extend(proxy::check_exchange(settings));
    catalogs
}

impl Item<'_> {
    fn catalog(&self) -> Result<CatalogSettings, ConfigError> {
        self.check_name()?;
        let Some(url) = self.text(catalog::url) else {
            return Err(self.wrong("no url", "set it to the catalog's address, without /v1"));
        };
        let proof = self.proof(&url)?;
        let proxy = self.proxy(&proof)?;
        Ok(catalog(self, proof, proxy))
    }

    fn check_name(&self) -> Result<(), ConfigError> {
        let is_plain = |name: &String| {
            name.len() <= NAME_CHARACTERS_MAX
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        match self.text(catalog::name) {
            Some(name) if is_plain(&name) => Ok(()),
            Some(_) => {
                let problem = "an invalid name";
                let cure = format!("use at most {NAME_CHARACTERS_MAX} letters, digits, - and _");
                Err(self.wrong(problem, &cure))
            }
            None => {
                Err(self.wrong("no name", "set one; table names, metrics and commit hints use it"))
            }
        }
    }

    fn proof(&self, url: &str) -> Result<ProofSource, ConfigError> {
        let chosen: String = self.read(catalog::auth);
        let is_any_set = |keys: &[KeyIndex]| keys.iter().any(|key| self.is_set(*key));
        let kind = match chosen.as_str() {
            "auto" if is_any_set(&[catalog::token, catalog::token_file]) => "token",
            "auto" if is_any_set(&[catalog::oauth2_client_id, catalog::oauth2_client_secret]) => {
                "oauth2"
            }
            "auto" => "none",
            chosen => chosen,
        };
        self.refuse_idle_keys(kind)?;
        match kind {
            "token" => self.token(),
            "oauth2" => self.oauth2(),
            "sigv4" => self.sigv4(url),
            _ => Ok(ProofSource::None),
        }
    }

    /// Keys of another way of proving who asks: who sets one believes that it is used.
    fn refuse_idle_keys(&self, kind: &str) -> Result<(), ConfigError> {
        let others = PROOF_KEYS.iter().filter(|(other, _)| *other != kind);
        let idle = others.flat_map(|(other, keys)| keys.iter().map(move |key| (other, *key)));
        match idle.into_iter().find(|(_, key)| self.is_set(*key)) {
            None => Ok(()),
            Some((other, key)) => {
                let name = key.name();
                let problem = format!("{name}, which only auth = \"{other}\" reads");
                let cure = format!("set auth = \"{other}\", or remove {name}");
                Err(self.wrong(&problem, &cure))
            }
        }
    }

    fn token(&self) -> Result<ProofSource, ConfigError> {
        match (self.secret(catalog::token), self.read(catalog::token_file)) {
            (Some(_), Some(_)) => Err(self.wrong("both token and token_file", "keep one of them")),
            (Some(token), None) => Ok(ProofSource::Token(token)),
            (None, Some(path)) => Ok(ProofSource::TokenFile(path)),
            (None, None) => Err(self.wrong(
                "auth = \"token\", but no token",
                "set token or token_file, or remove auth",
            )),
        }
    }

    fn oauth2(&self) -> Result<ProofSource, ConfigError> {
        let Some(client_secret) = self.secret(catalog::oauth2_client_secret) else {
            let cure = "set both oauth2_client_id and oauth2_client_secret, or the secret alone";
            return Err(self.wrong("OAuth2 without a client secret", cure));
        };
        Ok(ProofSource::OAuth2(OAuth2Settings {
            client_id: self.text(catalog::oauth2_client_id).unwrap_or_default(),
            client_secret,
            scope: self.read(catalog::oauth2_scope),
            server_url: self.text(catalog::oauth2_server_url),
        }))
    }

    fn sigv4(&self, url: &str) -> Result<ProofSource, ConfigError> {
        let (access_key, secret_key) =
            (self.text(catalog::access_key), self.secret(catalog::secret_key));
        let (session_token, profile) =
            (self.secret(catalog::session_token), self.text(catalog::profile));
        let credentials = match (access_key, secret_key) {
            (Some(_), Some(_)) if profile.is_some() => {
                return Err(self.wrong("both access_key and profile", "keep one of them"));
            }
            (Some(access_key), Some(secret_key)) => CredentialSource::Keys {
                access_key,
                secret_key: secret_key.expose().to_owned(),
                session_token: session_token.map(|token| token.expose().to_owned()),
            },
            (None, None) if session_token.is_none() => CredentialSource::Default { profile },
            _ => {
                let problem = "an incomplete set of AWS keys";
                return Err(self.wrong(problem, "set access_key and secret_key, or none of them"));
            }
        };
        let service =
            self.text(catalog::signing_name).unwrap_or_else(|| service_of(url).to_owned());
        let region = self.read(catalog::region);
        Ok(ProofSource::SigV4(SigV4Settings { region, service, credentials }))
    }
}

/// The service that a host's name says it is; else what Iceberg's own clients name.
fn service_of(url: &str) -> &'static str {
    let host = url.split_once("://").map_or(url, |(_, rest)| rest);
    ["glue", "s3tables"]
        .into_iter()
        .find(|service| host.strip_prefix(service).is_some_and(|rest| rest.starts_with(['.', '-'])))
        .unwrap_or("execute-api")
}

#[cfg(test)]
mod tests;
