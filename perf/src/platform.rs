//! The benchmarks of `nilas-platform`. This file builds the binaries and starts the measurements, which are Python
//! modules in tools/end_to_end.

use crate::error::Result;
use crate::query::QUERY;
use crate::server::build;
use crate::wal::CLI;
use crate::wave::{Binary, NODE, run_module};

const PLATFORM: Binary = Binary {
    flag: "--platform-binary",
    build: || build("release", "nilas-platform", "nilas-platform"),
};

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub enum PlatformCommand {
    /// Measures nilas up and its catalog beside SeaweedFS and its catalog, each target as a ratio.
    #[command(disable_help_flag = true)]
    Standalone {
        /// Passed on to `python -m lakehouse.standalone_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measures workers beside runc, and their queue beside graphile-worker, each target as a ratio.
    #[command(disable_help_flag = true)]
    Workers {
        /// Passed on to `python -m lakehouse.workers_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measures containers beside runc and nginx, and databases beside Postgres and PgBouncer, each target as a ratio.
    #[command(disable_help_flag = true)]
    Services {
        /// Passed on to `python -m lakehouse.services_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measures a table that gets 20,000 small commits under automatic maintenance, and plots its costs over time.
    #[command(disable_help_flag = true)]
    Maintenance {
        /// Passed on to `python -m lakehouse.maintenance_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measures what a repeated backup of 100,000 files transfers, and the memory of a backup and a restore.
    #[command(disable_help_flag = true)]
    Backup {
        /// Passed on to `python -m lakehouse.backup_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

impl PlatformCommand {
    /// Runs the command, on optimised builds unless its arguments name the binaries.
    pub fn run(self) -> Result<()> {
        match self {
            Self::Standalone { arguments } => {
                run_module("lakehouse.standalone_speed", &arguments, &[NODE, QUERY, PLATFORM, CLI])
            }
            Self::Workers { arguments } => {
                run_module("lakehouse.workers_speed", &arguments, &[NODE, QUERY, PLATFORM])
            }
            Self::Maintenance { arguments } => {
                run_module("lakehouse.maintenance_speed", &arguments, &[NODE, QUERY, PLATFORM, CLI])
            }
            Self::Backup { arguments } => run_module("lakehouse.backup_speed", &arguments, &[CLI]),
            Self::Services { arguments } => {
                run_module("lakehouse.services_speed", &arguments, &[NODE, QUERY, PLATFORM, CLI])
            }
        }
    }
}
