//! The command line of a service, which takes the node's file, flags and variables.

use std::io::{self, Write};
use std::process::ExitCode;

use nilas_base::Clock;
use nilas_config::{Config, Inputs, LogLevel, Order};
use nilas_service::tls::{Certificates, LiveCertificates};

/// Why a process cannot start or go on.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// How a service presents itself.
#[derive(Clone, Copy)]
pub struct Program {
    pub(crate) name: &'static str,
    version: &'static str,
    usage: &'static str,
    pub(crate) sections: &'static [&'static str],
}

/// What a service starts from. Its log has been started.
pub struct Startup {
    /// The configuration at the start.
    pub config: Config,
    /// Whether to exit after checking that the service could start.
    pub check_only: bool,
    pub(crate) program: Program,
    pub(crate) inputs: Inputs,
    pub(crate) log: LogLevel,
}

impl Program {
    /// `sections` are those of the configuration that only this program acts on. Its help lists them after `usage`.
    pub const fn new(
        name: &'static str,
        version: &'static str,
        usage: &'static str,
        sections: &'static [&'static str],
    ) -> Self {
        Self { name, version, usage, sections }
    }

    /// Does what the command line asks, and calls `start` if that is to serve or to check.
    pub fn run(self, start: fn(Startup) -> Result<(), Failure>) -> ExitCode {
        let Err(failure) = self.dispatch(start) else { return ExitCode::SUCCESS };
        // If standard error is closed, the exit status is all that can be reported.
        let _ = writeln!(io::stderr(), "{}: {failure}", self.name);
        ExitCode::FAILURE
    }

    fn dispatch(self, start: fn(Startup) -> Result<(), Failure>) -> Result<(), Failure> {
        nilas_origin::use_environment();
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let inputs = Inputs {
            arguments: std::env::args_os().skip(1).map(text).collect(),
            variables: std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect(),
            // This process runs no shards, so its cores say nothing about the node's budgets.
            cores: 1,
        };
        match nilas_config::load(&inputs)? {
            Order::Validated { warnings } => {
                warnings.iter().for_each(|warning| print(&format!("warning: {warning}\n")));
                print("ok: the configuration is valid\n");
            }
            Order::Help => print(&self.help()),
            Order::Reference => print(&nilas_config::reference_markdown()),
            Order::Version => print(&format!("{} {}\n", self.name, self.version)),
            Order::Run { config, check_only } => {
                let log = nilas_config::start_log(&config.log);
                config.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
                start(Startup { config: *config, check_only, program: self, inputs, log })?;
            }
        }
        Ok(())
    }

    fn help(self) -> String {
        let mut help = self.usage.to_owned();
        for section in nilas_config::help_text().split("\n[") {
            if section.split_once(']').is_some_and(|(name, _)| self.sections.contains(&name)) {
                help.push_str("\n[");
                help.push_str(section);
            }
        }
        help
    }
}

impl Startup {
    /// Loads the files of `[tls]`, if it is configured.
    pub fn load_certificates(&self) -> Result<Option<LiveCertificates>, Failure> {
        let Some(tls) = &self.config.server.tls else { return Ok(None) };
        Ok(Some(LiveCertificates::new(Certificates::load("tls", tls, Clock::system())?)))
    }
}

/// Writes to standard output. If that is closed, it is no reason not to serve.
pub fn print(text: &str) {
    let _ = io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush());
}
