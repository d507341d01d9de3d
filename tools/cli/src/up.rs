//! `nilas up`: runs the node, `nilas-query` and `nilas-platform` on one directory until it is stopped.
//! It changes into that directory, because the paths in the configuration are relative to it.
//! See docs/STANDALONE.md.

mod bucket;
pub(crate) mod child;
mod directory;
mod leftovers;
mod log;
pub(crate) mod offline;
mod ports;
pub(crate) mod probe;
mod programs;
pub(crate) mod running;
mod supervisor;
mod template;
pub(crate) mod variables;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueHint};
use nilas_config::Config;
use serde_json::json;

use self::directory::{CONFIG_FILE, Directory};
use self::ports::Ports;
use self::running::Running;
use self::supervisor::Supervisor;
use crate::config::ConfigSource;
use crate::exit::{Exit, Failure, Report, interruption};
use crate::output;

const DEFAULT_DIRECTORY: &str = "nilas-lake";
/// How long the processes may take to become ready.
const START_TIME_MAX: Duration = Duration::from_secs(120);

#[derive(Args)]
pub(crate) struct UpArguments {
    /// The directory for the configuration, data and logs; the first start creates it
    #[arg(default_value = DEFAULT_DIRECTORY, value_hint = ValueHint::DirPath)]
    directory: PathBuf,
    /// Keep the tables in this bucket (also gs:// or az://), which is reached with its service's usual variables
    #[arg(long, value_name = "s3://BUCKET/PREFIX", value_parser = bucket::parse)]
    bucket: Option<bucket::BucketUrl>,
    /// Use the ports from N to N+6, or free ones for 0 [default: as in nilas.toml, at first 9000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(..=ports::FIRST_MAX))]
    port: Option<u16>,
    /// Serve S3, SQL and the platform on this address, such as 0.0.0.0 [default: as in nilas.toml, at first 127.0.0.1]
    #[arg(long, value_name = "IP")]
    listen: Option<IpAddr>,
    /// Run the lake's workers, containers and databases here, in place of the directory that ran them last
    #[arg(long)]
    take_over: bool,
}

impl UpArguments {
    /// Must run on the main thread; see `child`.
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let programs = programs::find()?;
        let directory = Directory::enter(&self.directory)?;
        let config = self.configure(&directory).await?;
        let ports = Ports::reserve(&config, self.port, self.listen)?;
        let mut running = Running::new(&config, &ports, !directory.is_new)?;
        directory.complete(self.bucket.is_none())?;
        if let Some(path) = &config.platform.path {
            directory::request_take_over(path, self.take_over)?;
        }
        running.add_credentials_file(&config, &directory.path);
        let _published = running.publish()?;

        let interrupted = interruption();
        let mut supervisor = Supervisor::start(programs, &running.flags, &directory.path)?;
        let announce = async {
            probe::wait_until_ready(&running, START_TIME_MAX).await?;
            // A closed standard output is no reason to stop.
            let _ = output::write_line(&self.announcement(&running, &directory.path, json));
            if let Some(problem) = probe::wait_for_workers(&running, START_TIME_MAX).await {
                output::warn(&format!("nilas: workers are unavailable: {problem}"));
            }
            std::future::pending().await
        };
        let outcome = tokio::select! {
            _ = interrupted => Ok(String::new().into()),
            failure = supervisor.keep_running() => Err(failure),
            not_ready = announce => not_ready,
        };
        supervisor.stop(config.platform.path.as_deref()).await;
        outcome
    }

    /// Loads and checks the directory's configuration, or the draft of a new one.
    async fn configure(&self, directory: &Directory) -> Result<Box<Config>, Failure> {
        let draft = if directory.is_new {
            let origin = self.bucket.as_ref().map(bucket::Bucket::from_environment).transpose()?;
            let port = self.port.filter(|port| *port != 0).unwrap_or(ports::FIRST_DEFAULT);
            Some(template::render(port, origin.as_ref())?)
        } else {
            None
        };
        let file = draft.as_ref().map_or(Ok(CONFIG_FILE), |text| directory.write_draft(text))?;
        let invalid = |problem: String| {
            let path = directory.path.join(CONFIG_FILE);
            Exit::InvalidInput.because(format!("cannot start with {}: {problem}", path.display()))
        };
        let config =
            ConfigSource::new(file, Vec::new()).load().map_err(|all| invalid(all.join("\n")))?;
        if config.server.user.is_some() {
            // The kernel forgets the parent-death signal of a process that changes its user.
            return Err(invalid("remove server.user, and run `nilas up` as that user".to_owned()));
        }
        if let Some(wanted) = &self.bucket {
            bucket::require_same(&config, wanted).map_err(invalid)?;
        }
        variables::restart_if_misleading(&config, &directory.started_in)?;
        bucket::check_access(&config).await?;
        if !directory.is_new {
            bucket::require_local_data(&config, &directory.path)?;
        }
        if let Some(text) = draft
            && bucket::lacks_lake(&config).await?
        {
            directory.write_draft(&template::for_new_lake(&text))?;
        }
        Ok(config)
    }

    fn announcement(&self, running: &Running, directory: &Path, json: bool) -> String {
        let urls = &running.urls;
        if json {
            let mut line = json!(urls);
            line["directory"] = json!(directory.to_string_lossy());
            return line.to_string();
        }
        let rows = [
            ("Dashboard", Some(&urls.admin)),
            ("S3", Some(&urls.s3)),
            ("SQL", Some(&urls.sql)),
            ("Catalog", urls.catalog.as_ref()),
            ("Platform", Some(&urls.platform)),
            ("Gateway", urls.gateway.as_ref()),
            ("Databases", urls.postgres.as_ref()),
        ];
        let rows: String = rows
            .iter()
            .filter_map(|(name, url)| Some(format!("  {name:11}{}\n", (*url)?)))
            .collect();
        format!(
            "Nilas is running in {}\n{rows}\nNext, in any shell:\n  eval \"$({} env {})\"",
            output::escape(&self.directory.to_string_lossy()),
            variables::quoted(&programs::own_command()),
            variables::quoted(&directory.to_string_lossy()),
        )
    }
}

/// Changes into a directory of `nilas up`. Returns its configuration, with the ports that are in use now.
pub(crate) fn enter_configuration(path: &Path) -> Result<ConfigSource, Failure> {
    let flags = Running::read(path)?.map(|running| running.flags).unwrap_or_default();
    let started_in = directory::change_to(path)?;
    let source = ConfigSource::new(CONFIG_FILE, flags);
    if let Ok(config) = source.load() {
        variables::restart_if_misleading(&config, &started_in)?;
    }
    Ok(source)
}
