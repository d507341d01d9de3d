//! Paths to one value of a JSON document: `$.a."b c"[0]`, a JSON pointer such as `/a/0`, or a bare key.
//! The JSONPath crates work on parsed values, in which numbers have been rounded to doubles.

use std::fmt;

use datafusion::common::exec_datafusion_err;
use datafusion::error::Result;
use serde::Deserializer;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;

use super::scan;

#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    Key(String),
    /// A negative index counts from the end.
    Index(i64),
    /// A part of a pointer, which is a key in an object and an index in an array.
    Either(String),
}

#[derive(Debug, PartialEq)]
pub(crate) struct Path(pub(super) Vec<Step>);

impl Path {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        if let Some(pointer) = text.strip_prefix('/') {
            let step = |part: &str| Step::Either(part.replace("~1", "/").replace("~0", "~"));
            return Ok(Self(pointer.split('/').map(step).collect()));
        }
        let Some(mut rest) = text.strip_prefix('$') else {
            return Ok(Self(vec![Step::Key(text.to_owned())]));
        };
        let mut steps = Vec::new();
        while !rest.is_empty() {
            let (step, after) = first_step(rest).ok_or_else(|| {
                exec_datafusion_err!(
                    "the JSON path '{text}' is not supported; write one such as '$.a[0].b', without wildcards"
                )
            })?;
            steps.push(step);
            rest = after;
        }
        Ok(Self(steps))
    }

    /// Fails if any part of the document is malformed. Of members with the same key, the first counts.
    pub(crate) fn find<'a>(&self, document: &'a str) -> serde_json::Result<Option<&'a str>> {
        scan::find(document, &self.0).or_else(|_| self.find_by_parsing(document))
    }

    pub(super) fn find_by_parsing<'a>(&self, text: &'a str) -> serde_json::Result<Option<&'a str>> {
        let mut value = serde_json::from_str::<&RawValue>(text)?.get();
        for step in &self.0 {
            let found = match step {
                Step::Index(index) => element(value, *index)?,
                Step::Either(part) if value.starts_with('[') => match part.parse::<u32>() {
                    Ok(index) => element(value, index.into())?,
                    Err(_) => None,
                },
                Step::Key(key) | Step::Either(key) => {
                    members(value)?.into_iter().find(|(name, _)| name == key).map(|(_, it)| it)
                }
            };
            let Some(found) = found else { return Ok(None) };
            value = found.get();
        }
        Ok(Some(value))
    }
}

/// The step at the start of `text`, and the text after it.
fn first_step(text: &str) -> Option<(Step, &str)> {
    for (opening, closing) in [(".\"", "\""), ("[\"", "\"]"), ("['", "']")] {
        if let Some(quoted) = text.strip_prefix(opening) {
            let (key, rest) = quoted.split_once(closing)?;
            return Some((Step::Key(key.to_owned()), rest));
        }
    }
    if let Some(bracketed) = text.strip_prefix('[') {
        let (index, rest) = bracketed.split_once(']')?;
        let index = index.strip_prefix('#').filter(|it| it.starts_with('-')).unwrap_or(index);
        return Some((Step::Index(index.parse().ok()?), rest));
    }
    let dotted = text.strip_prefix('.')?;
    let (key, rest) = dotted.split_at(dotted.find(['.', '[']).unwrap_or(dotted.len()));
    (!matches!(key, "" | "*" | "**")).then(|| (Step::Key(key.to_owned()), rest))
}

fn element(value: &str, index: i64) -> serde_json::Result<Option<&RawValue>> {
    let elements = elements(value)?;
    let position = if index < 0 { index + elements.len() as i64 } else { index };
    Ok(usize::try_from(position).ok().and_then(|position| elements.get(position).copied()))
}

/// The elements of an array. Other values have none.
pub(crate) fn elements(value: &str) -> serde_json::Result<Vec<&RawValue>> {
    if value.starts_with('[') { serde_json::from_str(value) } else { Ok(Vec::new()) }
}

/// The members of an object, in their order. Other values have none.
pub(crate) fn members(value: &str) -> serde_json::Result<Vec<(String, &RawValue)>> {
    if !value.starts_with('{') {
        return Ok(Vec::new());
    }
    serde_json::Deserializer::from_str(value).deserialize_map(Members)
}

struct Members;

impl<'a> Visitor<'a> for Members {
    type Value = Vec<(String, &'a RawValue)>;

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| object.next_entry().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_text_is_refused_or_can_be_followed(text in r#"[$/]?[a.\[\]"'#*~01é-]{0,12}"#) {
            let document = r#"{"a": [1, {"é": 2}], "0": {}}"#;
            if let Ok(path) = Path::parse(&text) {
                path.find(document).unwrap();
            }
        }

        #[test]
        fn each_spelling_finds_the_value(key in "[a-zé][a-z0-9 é]{0,5}", before in 0_usize..3) {
            let text = format!(r#"{{"{key}": [{}1.10]}}"#, "0, ".repeat(before));
            let document = text.as_str();
            for path in [
                format!("$.{key}[{before}]"),
                format!("$.\"{key}\"[#-1]"),
                format!("$['{key}'][-1]"),
                format!("/{key}/{before}"),
            ] {
                let found = Path::parse(&path).unwrap().find(document).unwrap();
                prop_assert_eq!(found, Some("1.10"));
            }
        }
    }
}
