//! The folders in which many revalidations found no change, summed over nodes, and the `cache.immutable_globs` that
//! would save those requests. A glob matches only keys of its own folder, so leaving a folder out is enough to protect it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use super::sample::Sample;
use crate::admin::{list, number};
use crate::output::{escape, table};

const FOLDERS_MAX: usize = 5;
/// Fewer revalidations are not worth a setting, and say little about a folder.
const UNCHANGED_MIN: u64 = 100;
/// A glob is suggested if it saves at least one in so many of its folder's revalidations.
const GLOB_SHARE_DIVISOR: u64 = 10;

#[derive(Serialize)]
pub(super) struct Advice {
    /// The most revalidations first.
    folders: Vec<Folder>,
    /// A line of TOML for the section `[cache]`.
    line: Option<String>,
    /// Why there are folders but no line.
    withheld_because: Option<&'static str>,
}

#[derive(Serialize)]
struct Folder {
    location: String,
    /// The revalidations that the globs would have saved.
    unchanged: u64,
    globs: Vec<String>,
}

impl Advice {
    /// The samples were taken with [`Sample::take_with_folders`].
    pub(super) fn of(samples: &[&Sample], has_all_nodes: bool) -> Advice {
        let pages: Vec<&Value> = samples.iter().map(|sample| &sample.0["revalidations"]).collect();
        let folders = largest_folders(&pages);
        let withheld_because = if folders.is_empty() {
            None
        } else if !has_all_nodes {
            Some("a node that did not report may have seen these files change")
        } else if pages.iter().any(|page| page.is_null()) {
            Some("a node of an earlier release does not count changes")
        } else if pages.iter().any(|page| page["has_overflowed"] == true) {
            Some("a node has seen changes in more folders than it can remember")
        } else {
            None
        };
        let has_line = !folders.is_empty() && withheld_because.is_none();
        let line = has_line.then(|| toml_line(&pages, &folders));
        Advice { folders, line, withheld_because }
    }

    pub(super) fn paragraphs(&self) -> Vec<String> {
        let advice = match (&self.line, self.withheld_because) {
            (Some(line), _) => format!(
                "This setting would save those requests, but it is only right if those files are never overwritten:\n\
                 [cache]\n{line}"
            ),
            (None, Some(reason)) => format!("No cache.immutable_globs are suggested: {reason}."),
            (None, None) => return Vec::new(),
        };
        let cells = |folder: &Folder| [escape(&folder.location), folder.unchanged.to_string()];
        vec![
            table(["FOLDER", "REVALIDATED WITHOUT CHANGE"], self.folders.iter().map(cells)),
            advice,
        ]
    }
}

fn largest_folders(pages: &[&Value]) -> Vec<Folder> {
    let rows = || {
        let rows = pages.iter().flat_map(|page| list(&page["folders"]));
        rows.filter_map(|row| Some((row["folder"].as_str()?, row)))
    };
    let mut counts: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
    for (folder, row) in rows() {
        for (glob, count) in row["unchanged"].as_object().into_iter().flatten() {
            *counts.entry(folder).or_default().entry(glob).or_default() += number(count);
        }
    }
    for (folder, row) in rows() {
        if number(&row["changed"]) > 0 || row["has_table_log"] == true {
            counts.remove(folder);
        }
    }
    let folders = counts.into_iter().map(|(folder, mut by_glob)| {
        let count_min = by_glob.values().sum::<u64>().div_ceil(GLOB_SHARE_DIVISOR);
        by_glob.retain(|_, count| *count >= count_min);
        Folder {
            location: format!("s3://{folder}"),
            unchanged: by_glob.values().sum(),
            globs: by_glob.into_keys().map(str::to_owned).collect(),
        }
    });
    let mut folders: Vec<Folder> = folders.filter(|it| it.unchanged >= UNCHANGED_MIN).collect();
    folders.sort_by_key(|folder| Reverse(folder.unchanged));
    folders.truncate(FOLDERS_MAX);
    folders
}

/// The globs that any node has already, and then the new ones.
fn toml_line(pages: &[&Value], folders: &[Folder]) -> String {
    let configured = pages.iter().flat_map(|page| list(&page["immutable_globs"]));
    let suggested = folders.iter().flat_map(|folder| &folder.globs).map(String::as_str);
    let mut globs = Vec::new();
    for glob in configured.filter_map(Value::as_str).chain(suggested).map(toml_string) {
        if !globs.contains(&glob) {
            globs.push(glob);
        }
    }
    format!("immutable_globs = [{}]", globs.join(", "))
}

/// A basic string on one line. Unlike a TOML library, this also escapes what only a terminal would act on.
fn toml_string(text: &str) -> String {
    let characters = text.chars().map(|character| match character.to_string() {
        plain if matches!(character, '"' | '\\') => format!("\\{plain}"),
        plain if escape(&plain) == plain => plain,
        _ => format!("\\u{:04X}", u32::from(character)),
    });
    format!("\"{}\"", characters.collect::<String>())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(folders: impl IntoIterator<Item = Value>) -> Sample {
        Sample(json!({"revalidations": {"folders": Value::from_iter(folders)}}))
    }

    fn unchanged(name: u64, count: u64) -> Value {
        json!({"folder": format!("b/{name}/"), "unchanged": {format!("b/{name}/*.csv"): count}})
    }

    #[test]
    fn only_the_largest_folders_and_their_main_globs_are_suggested() {
        let rare = json!({"folder": "b/7/", "unchanged": {"b/7/?*": 9}});
        let nodes = [node((1..8).map(|it| unchanged(it, 100 * it))), node([rare])];
        let line = Advice::of(&[&nodes[0], &nodes[1]], true).line.unwrap();
        let globs = r#"["b/7/*.csv", "b/6/*.csv", "b/5/*.csv", "b/4/*.csv", "b/3/*.csv"]"#;
        assert_eq!(line, format!("immutable_globs = {globs}"));
        assert!(Advice::of(&[&node([unchanged(1, 99)])], true).paragraphs().is_empty());
    }

    #[test]
    fn there_is_no_line_if_a_change_may_be_unknown() {
        let counting = node([unchanged(1, 100)]);
        let overflowed = Sample(json!({"revalidations": {"has_overflowed": true}}));
        let earlier_release = Sample(json!({}));
        for advice in [
            Advice::of(&[&counting], false),
            Advice::of(&[&counting, &overflowed], true),
            Advice::of(&[&counting, &earlier_release], true),
        ] {
            assert_eq!((advice.folders.len(), advice.line.as_deref()), (1, None));
            assert!(advice.paragraphs()[1].starts_with("No cache.immutable_globs"));
        }
        assert!(Advice::of(&[&earlier_release], true).paragraphs().is_empty());
    }

    #[test]
    fn a_toml_string_keeps_its_text_and_cannot_act_on_a_terminal() {
        let text = "b/\"é'\\\n\t\u{1b}[2J\u{7f}\u{9b}\u{202e}/*.csv";
        let quoted = toml_string(text);
        assert_eq!(escape(&quoted), quoted);
        assert_eq!(quoted.parse::<toml_edit::Value>().unwrap().as_str(), Some(text));
    }
}
