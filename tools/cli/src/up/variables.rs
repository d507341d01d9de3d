//! `nilas env`, and how other commands recognise a shell that has its variables.
//! They take the place of the shell's AWS variables, which must then not be used for an object store.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::{Args, ValueHint};
use nilas_config::Config;
use nilas_origin::{CredentialSource, DEFAULT_REGION, OriginSettings};
use nilas_service::plain_http;

use super::probe::{self, Attempt, Key};
use super::running::Running;
use super::{DEFAULT_DIRECTORY, programs};
use crate::admin::parse_duration;
use crate::exit::{Exit, Failure, Report};
use crate::output::{self, json_text};

/// Tells the access keys that `nilas up` generates from those of an object store.
pub(super) const ACCESS_KEY_PREFIX: &str = "NILASUP";
/// In the order of the values in [`exported`].
const AWS_VARIABLES: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_ENDPOINT_URL",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
];
/// These would override or spoil the exported variables.
const CONFLICTING: [&str; 5] = [
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "AWS_ENDPOINT_URL_S3",
    "NILAS_SQL_TOKEN",
    "NILAS_TOKEN",
];
/// Tells `nilas doctor` the lake. Servers of earlier releases would refuse a new name that begins with `NILAS_`.
const DIRECTORY_VARIABLE: &str = "NILASUP_DIRECTORY";
const LOOPBACK: &str = "127.0.0.1";

#[derive(Args)]
pub(crate) struct EnvArguments {
    /// The directory of `nilas up`
    #[arg(default_value = DEFAULT_DIRECTORY, value_hint = ValueHint::DirPath)]
    directory: PathBuf,
    /// How long to wait for it to be ready
    #[arg(long, default_value = "60s", value_name = "DURATION", value_parser = parse_duration)]
    timeout: Duration,
}

impl EnvArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let running = self.wait().await?;
        let exceptions = proxy_exceptions();
        let directory = self.directory.canonicalize().unwrap_or_default();
        let mut variables = exported(&running);
        variables.insert(DIRECTORY_VARIABLE, directory.to_str().unwrap_or_default());
        variables.extend(exceptions.iter().map(|(name, hosts)| (*name, hosts.as_str())));
        if json {
            return Ok(json_text(&variables).into());
        }
        let conflicting = CONFLICTING.iter().filter(|name| std::env::var_os(name).is_some());
        let mut lines: Vec<String> = conflicting.map(|name| format!("unset {name};")).collect();
        lines.extend(
            variables.iter().map(|(name, value)| format!("export {name}={};", quoted(value))),
        );
        if let Some(directory) = programs::directory_missing_from_path() {
            lines.push(format!("export PATH=\"$PATH\":{};", quoted(&directory.to_string_lossy())));
        }
        Ok(lines.join("\n").into())
    }

    /// After `nilas up &`, even the directory may not exist yet.
    async fn wait(&self) -> Result<Running, Failure> {
        let command = format!("`nilas up {}`", quoted(&self.directory.to_string_lossy()));
        let mut was_running = false;
        let attempt = async || match Running::read(&self.directory)? {
            Some(running) => {
                was_running = true;
                let ready = probe::check_ready(&running).await;
                Ok(ready.map_or_else(Attempt::Pending, |()| Attempt::Done(running)))
            }
            None if was_running => {
                Err(Exit::Unreachable.because(format!("{command} has stopped; see its output")))
            }
            None => Ok(Attempt::Pending(format!("{command} is not running"))),
        };
        let running = probe::poll(self.timeout, attempt).await?;
        if running.is_restart {
            probe::wait_for_services(&running, self.timeout).await;
        }
        Ok(running)
    }
}

fn exported(running: &Running) -> BTreeMap<&str, &str> {
    let Running { urls, key, .. } = running;
    let aws = [&key.access_key, &key.secret_key, &urls.s3, DEFAULT_REGION, DEFAULT_REGION];
    let endpoints = [
        ("NILAS_ADMIN_ENDPOINT", urls.admin.as_str()),
        ("NILAS_SQL_ENDPOINT", &urls.sql),
        ("NILAS_PLATFORM_ENDPOINT", &urls.platform),
    ];
    let file = running.credentials_file.as_deref().map(|path| ("NILAS_CREDENTIALS_FILE", path));
    // The address is this machine's own, which `--listen` or the configuration has chosen.
    let allow = endpoints.iter().any(|(_, url)| plain_http::is_remote(url));
    let allow = allow.then_some((plain_http::ALLOW_VARIABLE, "true"));
    AWS_VARIABLES.into_iter().zip(aws).chain(endpoints).chain(file).chain(allow).collect()
}

/// The variables that keep requests to the servers, and so the key, away from a proxy. Empty if none are needed.
pub(super) fn proxy_exceptions() -> Vec<(&'static str, String)> {
    let proxies = ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"];
    if proxies.into_iter().find_map(variable).is_none() {
        return Vec::new();
    }
    let names = ["no_proxy", "NO_PROXY"];
    let hosts = match names.into_iter().find_map(variable) {
        Some(hosts) if hosts.split(',').any(|host| [LOOPBACK, "*"].contains(&host.trim())) => hosts,
        Some(hosts) => format!("{hosts},{LOOPBACK}"),
        None => LOOPBACK.to_owned(),
    };
    names.map(|name| (name, hosts.clone())).to_vec()
}

/// The key in the environment, if `nilas env` put it there.
pub(crate) fn exported_key() -> Option<Key> {
    let access_key =
        variable("AWS_ACCESS_KEY_ID").filter(|it| it.starts_with(ACCESS_KEY_PREFIX))?;
    Some(Key { access_key, secret_key: variable("AWS_SECRET_ACCESS_KEY")? })
}

/// The lake's directory, in the shell of `nilas env`.
pub(crate) fn exported_directory() -> Option<PathBuf> {
    variable(DIRECTORY_VARIABLE).map(PathBuf::from)
}

/// An empty variable counts as unset.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Runs this command again without the AWS variables of `nilas env`, if they would be taken for an origin's.
/// A process with threads cannot safely change its own environment.
pub(super) fn restart_if_misleading(config: &Config, started_in: &Path) -> Result<(), Failure> {
    let reads_variables = |origin: &OriginSettings| match origin {
        OriginSettings::S3(s3) => {
            matches!(s3.credentials, CredentialSource::Default { profile: None })
        }
        _ => false,
    };
    if exported_key().is_none() || !config.origins().any(reads_variables) {
        return Ok(());
    }
    output::warn(
        "nilas: ignoring the AWS variables of `nilas env`; if they replaced the bucket's own keys, use a new shell",
    );
    let mut command = Command::new(std::env::current_exe().unwrap_or_default());
    for name in AWS_VARIABLES {
        command.env_remove(name);
    }
    let error = command.args(std::env::args_os().skip(1)).current_dir(started_in).exec();
    Err(format!("cannot restart without them: {error}").into())
}

/// One word for a shell.
pub(crate) fn quoted(text: &str) -> String {
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter.quote(text).expect("only a NUL can be refused").into_owned()
}
