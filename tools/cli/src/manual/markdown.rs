//! The list of commands in docs/CLI.md: each command's syntax and summary, grouped as in `--help`.

use std::fmt::Write;

use clap::{Arg, Command};

use crate::cli::groups::{GROUPS, about};

/// Options that many commands share. The page describes them once.
const SHARED_OPTIONS: &[&str] = &[
    "admin",
    "token",
    "token-file",
    "endpoint",
    "profile",
    "no-sign-request",
    "region",
    "ca-bundle",
    "json",
    "color",
    "help",
];

pub(super) fn reference(root: Command) -> String {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    let mut page = String::new();
    for (title, names) in GROUPS {
        let _ = writeln!(page, "\n### {title}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            write_entries(&mut page, "nilas", command);
        }
    }
    page.trim().to_owned()
}

/// One entry for the command, or one for each of its subcommands.
fn write_entries(page: &mut String, parent: &str, command: &Command) {
    let mut syntax = format!("{parent} {}", command.get_name());
    if command.has_subcommands() {
        for subcommand in command.get_subcommands() {
            write_entries(page, &syntax, subcommand);
        }
        return;
    }
    let options = command
        .get_arguments()
        .filter(|argument| argument.get_long().is_some_and(|long| !SHARED_OPTIONS.contains(&long)));
    let mut arguments: Vec<&Arg> = command.get_positionals().chain(options).collect();
    arguments.sort_by_key(|argument| argument.is_last_set());
    for argument in arguments.into_iter().filter(|argument| !argument.is_hide_set()) {
        let _ = write!(syntax, " {}", argument_syntax(argument));
    }
    let _ = writeln!(page, "- `{syntax}`\\\n  {}.", about(command).trim_end_matches('.'));
}

fn argument_syntax(argument: &Arg) -> String {
    let value = match argument.get_value_names() {
        Some([name, ..]) => name.to_string(),
        _ => argument.get_id().as_str().to_uppercase(),
    };
    let text = match argument.get_long() {
        Some(long) if argument.get_action().takes_values() => format!("--{long}={value}"),
        Some(long) => format!("--{long}"),
        None if argument.is_last_set() => format!("-- {value}"),
        None => value,
    };
    if argument.is_required_set() { text } else { format!("[{text}]") }
}
