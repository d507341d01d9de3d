//! Globs over keys, as Hadoop and shells write them: `*`, `?`, `[0-9]`, `{a,b}`, and `**` for any folders.
//! A glob becomes a regular expression, so that no pattern takes more than linear time.

use regex::Regex;

const WILDCARDS: [char; 4] = ['*', '?', '[', '{'];

/// A glob, or a folder with all that is below it.
pub(crate) struct Pattern {
    /// What all matching keys start with.
    pub prefix: String,
    /// Whether a match can have a slash after the prefix.
    pub spans_folders: bool,
    /// The glob's segments, of which none counts as hidden.
    segments: Vec<String>,
    regex: Regex,
}

impl Pattern {
    /// The error says what is wrong with the glob.
    pub(crate) fn new(text: &str) -> Result<Self, String> {
        let glob = match text.contains(WILDCARDS) {
            _ if text.is_empty() || text.ends_with('/') => format!("{text}**"),
            true => text.to_owned(),
            false => format!("{text}/**"),
        };
        let (prefix, rest) = glob.split_at(glob.find(WILDCARDS).unwrap_or(0));
        let regex = translate(&glob).and_then(|regex| Regex::new(&regex).ok()).ok_or_else(|| {
            format!(
                "the glob {text} has a bracket or brace that is not closed, or an invalid range; \
                 write [[] or [{{] for the character itself"
            )
        })?;
        Ok(Self {
            prefix: prefix.to_owned(),
            spans_folders: rest.contains('/') || rest.contains("**"),
            segments: glob.split('/').map(String::from).collect(),
            regex,
        })
    }

    pub(crate) fn matches(&self, key: &str) -> bool {
        let is_skipped =
            |segment: &str| is_hidden(segment) && !self.segments.iter().any(|own| own == segment);
        self.regex.is_match(key) && !key.split('/').any(is_skipped)
    }
}

/// What Spark and Hadoop skip: `_SUCCESS`, `.crc` files, `_temporary`, unfinished copies and markers of folders.
fn is_hidden(segment: &str) -> bool {
    (segment.starts_with('_') && !segment.contains('='))
        || segment.starts_with('.')
        || segment.ends_with("._COPYING_")
        || segment.ends_with("_$folder$")
}

fn translate(glob: &str) -> Option<String> {
    let (mut regex, mut rest, mut open_braces) = (String::from("(?s)^"), glob, 0);
    while let Some(character) = rest.chars().next() {
        let starts_segment =
            rest.len() == glob.len() || glob[..glob.len() - rest.len()].ends_with('/');
        let (part, length) = match character {
            '*' if starts_segment && rest.starts_with("**/") => ("(?:.*/)?".to_owned(), 3),
            '*' if rest.starts_with("**") => (".*".to_owned(), 2),
            '*' => ("[^/]*".to_owned(), 1),
            '?' => ("[^/]".to_owned(), 1),
            '[' => class(rest)?,
            '{' => {
                open_braces += 1;
                ("(?:".to_owned(), 1)
            }
            ',' if open_braces > 0 => ("|".to_owned(), 1),
            '}' if open_braces > 0 => {
                open_braces -= 1;
                (")".to_owned(), 1)
            }
            other => (regex::escape(&other.to_string()), other.len_utf8()),
        };
        regex.push_str(&part);
        rest = &rest[length..];
    }
    (open_braces == 0).then(|| regex + "$")
}

/// The class at the start of `glob`, and its length there.
fn class(glob: &str) -> Option<(String, usize)> {
    let negated = glob[1..].strip_prefix(['!', '^']);
    let body = negated.unwrap_or(&glob[1..]);
    // The first character may be the bracket itself.
    let (end, _) = body.char_indices().skip(1).find(|(_, character)| *character == ']')?;
    let members = body[..end].char_indices().map(|(at, character)| match character {
        '-' if at > 0 && at + 1 < end => "-".to_owned(),
        other => format!("\\x{{{:x}}}", u32::from(other)),
    });
    let start = if negated.is_some() { "[^/" } else { "[" };
    Some((format!("{start}{}]", members.collect::<String>()), glob.len() - body.len() + end + 1))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn globs_match_as_in_a_shell_and_skip_what_spark_skips() {
        for (glob, key, expected) in [
            ("a/*.csv", "a/x.csv", true),
            ("a/*.csv", "a/b/x.csv", false),
            ("a/*.csv", "a/x-csv", false),
            ("a/**/*.csv", "a/x.csv", true),
            ("a/**/*.csv", "a/b/c/x.csv", true),
            ("a", "a/b/x", true),
            ("a", "ab/x", false),
            ("a/*/", "a/b/c/x", true),
            ("{a,b}/0[1-3]?", "b/02é", true),
            ("[!a]", "a", false),
            ("x[[]1].csv", "x[1].csv", true),
            ("a/", "a/_SUCCESS", false),
            ("a/", "a/_temporary/0/x", false),
            ("a/", "a/.x.crc", false),
            ("a/", "a/_day=1/x", true),
            ("_raw/*", "_raw/x", true),
        ] {
            assert_eq!(Pattern::new(glob).unwrap().matches(key), expected, "{glob} {key}");
        }
    }

    proptest! {
        #[test]
        fn a_listing_by_the_prefix_has_every_match(glob in r"[aé/*?\[\]{},!-]{0,7}", key in "[aé/,-]{1,4}") {
            if let Ok(pattern) = Pattern::new(&glob) && pattern.matches(&key) {
                let rest = key.strip_prefix(&pattern.prefix).unwrap();
                // A range can include the slash, which a shell would not match either.
                prop_assert!(pattern.spans_folders || !rest.contains('/') || glob.contains('-'));
            }
        }
    }
}
