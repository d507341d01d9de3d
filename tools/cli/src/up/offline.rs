//! Opens a lake's origin without starting its servers, for `nilas lake`.
//! A lake is named by its directory or by the value of `--bucket`, and is reached exactly as `nilas up` would reach it.

use std::path::{Path, PathBuf};

use nilas_config::Config;
use nilas_origin::OriginSettings;

use super::directory::{self, CONFIG_FILE, Directory};
use super::probe::Key;
use super::running::Running;
use super::{bucket, ports, programs, template, variables};
use crate::config::ConfigSource;
use crate::exit::{Exit, Failure};
use crate::object::client::Client;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    /// Locks a directory against `nilas up`.
    Change,
    /// Also sets up a directory that is new or empty.
    Create,
}

/// All paths are absolute.
pub(crate) struct Lake {
    pub(crate) client: Client,
    /// `platform.location`, without a final slash.
    pub(crate) location: String,
    pub(crate) is_directory: bool,
    /// The directory of a local origin.
    pub(crate) data_path: Option<PathBuf>,
    pub(crate) secrets_path: Option<PathBuf>,
    /// The URL and key of its platform, if `nilas up` runs in its directory.
    pub(crate) platform: Option<(String, Key)>,
    /// The command that starts it.
    pub(crate) up_command: String,
    _lock: Option<Directory>,
}

impl Lake {
    pub(crate) async fn open(name: &str, access: Access) -> Result<Lake, Failure> {
        if let Some((scheme @ ("s3" | "gs" | "az"), rest)) = name.split_once(':')
            && !rest.starts_with("//")
        {
            return Err(Exit::InvalidInput.because(format!(
                "{name} is not a valid location; write {scheme}://BUCKET/PREFIX, or ./{name} for a directory"
            )));
        }
        if name.contains("://") {
            return Lake::open_bucket(name, access).await;
        }
        let path = Path::new(name);
        if access != Access::Create && !path.join(CONFIG_FILE).exists() {
            return Err(Exit::InvalidInput.because(format!(
                "{name} has no readable {CONFIG_FILE}; name a directory of `nilas up`, or s3://BUCKET/PREFIX"
            )));
        }
        let lock = (access != Access::Read).then(|| Directory::enter(path)).transpose()?;
        let started_in = match &lock {
            Some(directory) => directory.started_in.clone(),
            None => directory::change_to(path)?,
        };
        if let Some(directory) = lock.as_ref().filter(|it| it.is_new) {
            directory.write_draft(&template::render(ports::FIRST_DEFAULT, None)?)?;
            directory.complete(true)?;
        }
        // Variables that describe the other side's bucket are not valid for a local origin.
        let config = match load(CONFIG_FILE, name, &|it| it.starts_with("NILAS_ORIGIN_")) {
            Ok(config) if matches!(config.origin.settings, OriginSettings::LocalDirectory(_)) => {
                config
            }
            _ => load(CONFIG_FILE, name, &|_| false)?,
        };
        variables::restart_if_misleading(&config, &started_in)?;
        let mut lake =
            Lake::new(&config, access, format!("nilas up {}", variables::quoted(name))).await?;
        lake.is_directory = true;
        lake.secrets_path =
            config.platform.secrets_path.as_ref().and_then(|it| std::path::absolute(it).ok());
        lake.platform = Running::read(Path::new("."))?.map(|it| (it.urls.platform, it.key));
        directory::change_to(&started_in)?;
        Ok(Lake { _lock: lock, ..lake })
    }

    async fn open_bucket(name: &str, access: Access) -> Result<Lake, Failure> {
        let location = bucket::parse(name)
            .map_err(|it| Exit::InvalidInput.because(format!("{name}: {it}")))?;
        let text = template::render(
            ports::FIRST_DEFAULT,
            Some(&bucket::Bucket::from_environment(&location)?),
        )?;
        let failed =
            |error: std::io::Error| format!("cannot write a temporary file: {error}; check TMPDIR");
        let file = tempfile::NamedTempFile::new().map_err(failed)?;
        std::fs::write(&file, text).map_err(failed)?;
        let config =
            load(&file.path().to_string_lossy(), name, &|it| it == "NILAS_PLATFORM_LOCATION")?;
        Lake::new(
            &config,
            access,
            format!("nilas up NEW_DIRECTORY --bucket {}", variables::quoted(name)),
        )
        .await
    }

    async fn new(config: &Config, access: Access, up_command: String) -> Result<Lake, Failure> {
        bucket::check_access(config).await?;
        Ok(Lake {
            client: match access {
                Access::Read => Client::for_reading(config)?,
                Access::Change | Access::Create => Client::of_origins(config)?,
            },
            location: config.platform.location.trim_end_matches('/').to_owned(),
            is_directory: false,
            data_path: match &config.origin.settings {
                OriginSettings::LocalDirectory(local) => std::path::absolute(&local.path).ok(),
                _ => None,
            },
            secrets_path: None,
            platform: None,
            up_command,
            _lock: None,
        })
    }
}

fn load(file: &str, lake: &str, is_ignored: &dyn Fn(&str) -> bool) -> Result<Box<Config>, Failure> {
    // With the default port, an object store on port 9000 would be mistaken for the node itself.
    let config = ConfigSource::new(file, vec!["--server.listen=127.0.0.1:0".to_owned()])
        .load_without(is_ignored);
    config.map_err(|all| {
        Exit::InvalidInput.because(format!("cannot open {lake}: {}", all.join("\n")))
    })
}

pub(crate) fn query_program() -> Result<PathBuf, Failure> {
    Ok(programs::locate("nilas-query")?.path)
}
