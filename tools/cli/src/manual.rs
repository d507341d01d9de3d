//! `nilas completions` and `nilas man`, generated from the definitions in `cli`.

mod markdown;

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use serde_json::json;

use crate::exit::{Failure, Report};
use crate::output::json_text;

#[derive(Args)]
pub(crate) struct CompletionsArguments {
    /// The shell
    shell: Shell,
}

impl CompletionsArguments {
    pub(crate) fn run(self, mut command: Command, json: bool) -> Report {
        // Into memory: the generator panics on a failed write.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, "nilas", &mut script);
        let script = String::from_utf8_lossy(&script).into_owned();
        Report::from(if json { json_text(&json!({"script": script})) } else { script })
    }
}

#[derive(Args)]
pub(crate) struct ManArguments {
    /// Where to write nilas.1 and one page for each command; created if missing
    #[arg(required_unless_present = "reference")]
    directory: Option<PathBuf>,
    /// Print the list of commands as Markdown instead
    #[arg(long, conflicts_with = "directory")]
    reference: bool,
}

impl ManArguments {
    pub(crate) fn run(self, command: Command, json: bool) -> Result<Report, Failure> {
        let (Some(directory), false) = (self.directory, self.reference) else {
            let page = markdown::reference(command);
            return Ok(Report::from(if json { json_text(&json!({"page": page})) } else { page }));
        };
        let shown = directory.display();
        let files = write_pages(&directory, command)
            .map_err(|error| format!("cannot write to {shown}: {error}"))?;
        Ok(Report::from(match json {
            true => json_text(&json!({"files": files})),
            false => format!("wrote {} man pages to {shown}", files.len()),
        }))
    }
}

fn write_pages(directory: &Path, command: Command) -> io::Result<Vec<String>> {
    fs::create_dir_all(directory)?;
    let mut root = command.disable_help_subcommand(true);
    root.build();
    let (mut commands, mut files) = (vec![root], Vec::new());
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands().cloned());
        let appendix = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let man = Man::new(command.after_help(None));
        let mut file = fs::File::create(directory.join(man.get_filename()))?;
        man.render(&mut file)?;
        sections(&appendix).to_writer(&mut file)?;
        files.push(man.get_filename());
    }
    files.sort();
    Ok(files)
}

/// "Examples:" and "Exit codes:" as sections of their own, with their line breaks.
fn sections(appendix: &str) -> Roff {
    let mut roff = Roff::new();
    for (title, body) in appendix.split("\n\n").filter_map(|it| it.split_once(":\n")) {
        roff.control("SH", [title.to_uppercase().as_str()]).control("nf", []);
        for line in body.lines() {
            roff.text([roman(line.trim_start())]);
        }
        roff.control("fi", []);
    }
    roff
}
