//! `nilas credential`: its flags, and what it prints. A new secret is printed once, by `create` and
//! `rotate`; nothing else prints one.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use nilas_config::ClientCredential;
use serde_json::json;

use super::{Changed, CredentialsFile, Listed, NewItem, place};
use crate::cli::examples;
use crate::exit::{Exit, Failure, Report};
use crate::output;

/// Variables that name the file; the second is the node's own.
const FILE_VARIABLES: [&str; 2] = ["NILAS_CREDENTIALS_FILE", "NILAS_AUTH_CREDENTIALS_FILE"];

/// What is to be done, and in which file.
#[derive(Args, Debug)]
pub(crate) struct CredentialArguments {
    /// The node's auth.credentials_file [env: NILAS_CREDENTIALS_FILE]
    #[arg(long, global = true)]
    file: Option<PathBuf>,
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand, Debug)]
enum Task {
    /// Create a credential and print its secret, once
    #[command(after_help = examples(&["credential create --mode read_only --bucket lake --file keys.toml"]))]
    Create(CreateArguments),
    /// List the credentials and their permissions, without secrets
    #[command(after_help = examples(&["credential list --file keys.toml"]))]
    List,
    /// Replace a secret and print the new one, once
    #[command(after_help = examples(&["credential rotate analytics --file keys.toml"]))]
    Rotate(AccessKey),
    /// Delete a credential
    #[command(after_help = examples(&["credential revoke analytics --file keys.toml"]))]
    Revoke(AccessKey),
}

#[derive(Args, Debug)]
struct AccessKey {
    /// The access key
    access_key: String,
}

#[derive(Args, Debug)]
struct CreateArguments {
    /// The access key [default: generated]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    access_key: Option<String>,
    /// Permissions
    #[arg(long, value_parser = ["read_only", "read_write", "admin"], default_value = "read_write")]
    mode: String,
    /// Allow only buckets that match; repeatable
    #[arg(long, value_name = "PATTERN", value_parser = NonEmptyStringValueParser::new())]
    bucket: Vec<String>,
    /// Allow only this folder, or with a final * all keys that start so; repeatable
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    prefix: Vec<String>,
    /// Request rate limit
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(i64).range(1..=1_000_000_000))]
    requests_per_second: Option<i64>,
    /// Bandwidth limit, sent plus received, such as 10MiB
    #[arg(long, value_name = "SIZE", value_parser = NonEmptyStringValueParser::new())]
    bytes_per_second: Option<String>,
    /// Concurrent request limit
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(i64).range(1..=1_000_000))]
    requests_in_flight: Option<i64>,
    /// Sign its origin requests with this key instead of the node's
    #[arg(long, requires = "origin_secret_key_file", value_parser = NonEmptyStringValueParser::new())]
    origin_access_key: Option<String>,
    /// A file with the secret of --origin-access-key
    #[arg(long, value_name = "PATH", requires = "origin_access_key")]
    origin_secret_key_file: Option<PathBuf>,
}

impl CredentialArguments {
    pub(crate) fn run(&self, json: bool) -> Result<Report, Failure> {
        let missing = "name the credentials file with --file or in NILAS_CREDENTIALS_FILE";
        let file =
            self.file(|name| std::env::var_os(name)).ok_or(Exit::InvalidInput.because(missing))?;
        let Changed { value, warnings } = self.carry_out(&file, json)?;
        warnings.iter().for_each(|warning| output::warn(&format!("nilas: {warning}")));
        if matches!(self.task, Task::List | Task::Revoke(_)) {
            return Ok(value.into());
        }
        // A secret is shown only once, so here a closed pipe is a failure.
        output::write_line(&value).map_err(|it| {
            format!("{}; the secret was saved but not shown, so rotate it", it.message)
        })?;
        Ok(String::new().into())
    }

    /// The file that is named, by flag or by variable.
    pub(crate) fn file(
        &self,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Option<CredentialsFile> {
        let named = || FILE_VARIABLES.iter().find_map(|name| variable(name)).map(PathBuf::from);
        self.file.clone().or_else(named).map(CredentialsFile::new)
    }

    /// Does it; gives the text to print.
    pub(crate) fn carry_out(
        &self,
        file: &CredentialsFile,
        json: bool,
    ) -> Result<Changed<String>, String> {
        match &self.task {
            Task::Create(arguments) => {
                let changed = file.create(&arguments.item()?)?;
                Ok(changed.map(|new| Self::keys_text(file, &new, json)))
            }
            Task::Rotate(which) => {
                let changed = file.rotate(&which.access_key)?;
                Ok(changed.map(|new| Self::keys_text(file, &new, json)))
            }
            Task::Revoke(which) => Ok(file.revoke(&which.access_key)?.map(|()| match json {
                true => json!({"revoked": which.access_key}).to_string(),
                false => format!("revoked {}", which.access_key),
            })),
            Task::List => Ok(file.list()?.map(|items| match json {
                true => json!(items).to_string(),
                false => list_text(&items),
            })),
        }
    }

    fn keys_text(file: &CredentialsFile, new: &ClientCredential, json: bool) -> String {
        let (access_key, secret_key) = (&new.access_key, new.secret_key.expose());
        match json {
            true => json!({
                "access_key": access_key,
                "secret_key": secret_key,
                "file": file.path().display().to_string(),
            })
            .to_string(),
            false => format!("access_key {access_key}\nsecret_key {secret_key}"),
        }
    }
}

impl CreateArguments {
    fn item(&self) -> Result<NewItem, String> {
        let origin_secret = self.origin_secret_key_file.as_deref().map(secret_in).transpose()?;
        Ok(NewItem {
            access_key: self.access_key.clone(),
            mode: Some(self.mode.clone()),
            buckets: self.bucket.clone(),
            prefixes: self.prefix.clone(),
            requests_per_second_max: self.requests_per_second,
            bytes_per_second_max: self.bytes_per_second.clone(),
            requests_in_flight_max: self.requests_in_flight,
            origin_key: self.origin_access_key.clone().zip(origin_secret),
        })
    }
}

fn secret_in(path: &Path) -> Result<String, String> {
    let text = place::read(path)?;
    let text = text.ok_or_else(|| format!("{} does not exist", path.display()))?;
    match text.trim_end_matches(['\n', '\r']) {
        "" => Err(format!("{} is empty: write the secret key into it", path.display())),
        secret => Ok(secret.to_owned()),
    }
}

impl<T> Changed<T> {
    fn map<U>(self, make: impl FnOnce(T) -> U) -> Changed<U> {
        Changed { value: make(self.value), warnings: self.warnings }
    }
}

/// A table for people.
fn list_text(items: &[Listed]) -> String {
    let all = |texts: &[String]| match texts {
        [] => "all".to_owned(),
        texts => texts.join(","),
    };
    let heads = ["ACCESS KEY", "MODE", "BUCKETS", "PREFIXES", "LIMITS", "ORIGIN KEY"];
    let rows = items.iter().map(|item| {
        [
            item.access_key.clone(),
            item.mode.clone(),
            all(&item.buckets),
            all(&item.prefixes),
            limits_text(item),
            item.origin_access_key.clone().unwrap_or_else(|| "the node's".to_owned()),
        ]
        .map(|cell| output::escape(&cell))
    });
    output::table(heads, rows)
}

fn limits_text(item: &Listed) -> String {
    let limits = [
        (&item.requests_per_second_max, "requests/s"),
        (&item.bytes_per_second_max, "bytes/s"),
        (&item.requests_in_flight_max, "at once"),
    ];
    let told: Vec<String> = limits
        .into_iter()
        .filter_map(|(limit, unit)| limit.as_ref().map(|limit| format!("{limit} {unit}")))
        .collect();
    if told.is_empty() { "none".to_owned() } else { told.join(", ") }
}
