//! The commands of `nilas`, grouped by job for `--help` and the reference page. clap itself lists
//! subcommands under one heading.

use std::fmt::Write;

use clap::Command;

/// Each group's title and commands, in the order in which they are shown.
pub(crate) const GROUPS: &[(&str, &[&str])] = &[
    ("Lakehouse", &["up", "env", "lake", "catalog"]),
    ("Setup", &["doctor", "config", "connect", "credential", "session", "share"]),
    ("Monitoring", &["status", "top", "tables", "heat", "trace", "token"]),
    ("SQL", &["sql", "ingest"]),
    ("Worker", &["init", "check", "deploy", "queue", "backfill"]),
    ("Deployment", &["deployments", "history", "pause", "resume", "rollback", "undeploy"]),
    ("Run", &["run", "runs", "logs", "retry", "cancel", "skip"]),
    ("Database", &["db"]),
    ("Object", &["ls", "head", "get", "put"]),
    ("Cache", &["warm", "purge", "cluster", "inspect", "cache"]),
    ("Durable Storage", &["write-back", "wal", "block"]),
    ("Other", &["demo", "lab", "completions", "man"]),
];

const NAME_COLUMNS: usize = 11;

/// The root command with a help page that lists its subcommands in groups.
pub(crate) fn with_grouped_help(root: Command) -> Command {
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        // Scripts find the commands under headings that end with "Commands:".
        let _ = writeln!(template, "\n{title} Commands:");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let _ =
                writeln!(template, "  {:NAME_COLUMNS$}  {}", command.get_name(), about(command));
        }
    }
    let _ = writeln!(template, "  {:NAME_COLUMNS$}  Print the help of a command", "help");
    template.push_str("\nOptions:\n{options}{after-help}");
    root.help_template(template)
}

/// A command's summary of one line.
pub(crate) fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}
