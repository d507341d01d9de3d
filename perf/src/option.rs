//! Parsing and recording of command-line options.

use std::path::PathBuf;

use serde::{Serialize, Serializer};

/// Options from flags that are written in this program, with the command line's defaults.
pub(crate) fn from_flags<T: clap::Args>(flags: &str) -> T {
    let command = T::augment_args(clap::Command::new("flags").no_binary_name(true));
    let matches = command.try_get_matches_from(flags.split_whitespace());
    matches.and_then(|it| T::from_arg_matches(&it)).expect("the program's own flags are valid")
}

/// A parser of numbers from `least` to `most`.
pub(crate) fn within<T>(least: T, most: T) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: Copy + PartialOrd + std::str::FromStr + std::fmt::Display,
{
    move |text| {
        let number = text.parse().ok().filter(|number| (least..=most).contains(number));
        number.ok_or_else(|| format!("use a number from {least} to {most}"))
    }
}

/// Records name no directory of the machine.
pub(crate) fn file_name<S: Serializer>(path: &Option<PathBuf>, to: S) -> Result<S::Ok, S::Error> {
    path.as_ref().and_then(|path| path.file_name()?.to_str()).serialize(to)
}
