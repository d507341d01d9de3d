//! The form of one pattern: whether it can match anything, and what a form that cannot match plainly means.
//! Which flaws are errors is decided in `pattern`.

use std::path::PathBuf;

use nilas_base::Glob;

use super::{list, matches_a_directory};

/// The longest legacy S3 bucket name, and the longest directory name.
const BUCKET_NAME_BYTES_MAX: usize = 255;
/// What other tools write before a bucket name.
const BUCKET_SCHEMES: [&str; 7] =
    ["s3://", "s3a://", "s3n://", "gs://", "gcs://", "az://", "arn:aws:s3:::"];

/// What a pattern is matched against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    /// A bucket name.
    Bucket,
    /// `bucket/key`.
    Object,
    /// `namespace.table`.
    Table,
    /// `catalog.namespace.table`.
    CatalogTable,
    /// `field=value`, with `/` between fields.
    Partition,
}

/// The parts of the configuration that decide what can match.
#[derive(Default)]
pub(super) struct Names {
    pub(super) catalogs: Vec<String>,
    /// The directories of local origins.
    pub(super) directories: Vec<PathBuf>,
}

/// Why a pattern does not do what it appears to. `problem` continues a sentence whose subject is the pattern.
pub(super) struct Flaw {
    pub(super) problem: String,
    pub(super) cure: String,
}

fn flaw(problem: &str, cure: impl Into<String>) -> Option<Flaw> {
    Some(Flaw { problem: problem.to_owned(), cure: cure.into() })
}

impl Subject {
    /// The patterns that `text` stands for, or `None` if it needs no rewriting or has no plain meaning.
    pub(super) fn meaning(self, text: &str, names: &Names) -> Option<Vec<String>> {
        let listed = list::bracketed(text);
        if self != Subject::Bucket {
            let items = listed.unwrap_or_else(|| vec![text.to_owned()]);
            let items: Vec<String> = items.iter().map(|item| self.bare(item).to_owned()).collect();
            return (items != [text] && !items.contains(&String::new())).then_some(items);
        }
        bucket_flaw(text, names)?;
        let items = match listed {
            Some(items) => items,
            None => Some(list::split(unquoted(text))).filter(|items| !items.is_empty())?,
        };
        let items: Vec<String> = items.iter().map(|item| self.bare(item).to_owned()).collect();
        items.iter().all(|item| bucket_flaw(item, names).is_none()).then_some(items)
    }

    /// `text` without the decoration that cannot be part of a name.
    fn bare(self, text: &str) -> &str {
        match self {
            Subject::Bucket => {
                let path = without_scheme(unquoted(text));
                match path.split_once('/') {
                    Some((bucket, "" | "*" | "**" | "**/*")) => bucket,
                    _ => path,
                }
            }
            Subject::Object => without_scheme(text),
            Subject::Partition => text.trim_matches('/'),
            Subject::Table | Subject::CatalogTable => text,
        }
    }

    pub(super) fn flaw(self, text: &str, names: &Names) -> Option<Flaw> {
        let is_literal = !text.contains(['*', '?']);
        match self {
            Subject::Bucket => bucket_flaw(text, names),
            Subject::Object => object_flaw(text, names),
            Subject::Table if is_literal && !text.contains('.') => {
                flaw("matches no table", "write namespace.table, or namespace.* for all its tables")
            }
            Subject::CatalogTable => catalog_table_flaw(text, &names.catalogs),
            Subject::Partition if is_literal && !text.contains('=') => {
                flaw("matches no partition", "write field=value, such as day=2026-*")
            }
            Subject::Table | Subject::Partition => None,
        }
    }
}

fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inner = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or_else(|| inner('\'')).unwrap_or(text)
}

fn without_scheme(text: &str) -> &str {
    let rest = |scheme: &&str| {
        let (start, rest) = text.split_at_checked(scheme.len())?;
        start.eq_ignore_ascii_case(scheme).then_some(rest)
    };
    BUCKET_SCHEMES.iter().find_map(rest).unwrap_or(text)
}

/// Allows more than AWS does today: legacy names have capitals and underscores, and Ceph has `tenant:bucket`.
fn can_match_a_bucket_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_alphanumeric() || "_*?".contains(first))
        && text.chars().all(|it| it.is_alphanumeric() || "._-:*?".contains(it))
        && text.bytes().filter(|byte| *byte != b'*').count() <= BUCKET_NAME_BYTES_MAX
        && without_scheme(text) == text
}

fn bucket_flaw(text: &str, names: &Names) -> Option<Flaw> {
    if can_match_a_bucket_name(text)
        || names.directories.iter().any(|root| matches_a_directory(root, text))
    {
        return None;
    }
    let cure = match text.contains('/') {
        true => "write only the bucket name, such as lake; this setting applies to whole buckets",
        false => {
            "write bucket names separated by commas, such as lake,raw-*; the only wildcards are * and ?"
        }
    };
    flaw("cannot match any bucket name", cure)
}

fn object_flaw(text: &str, names: &Names) -> Option<Flaw> {
    let (bucket, key) = text.split_once('/').unwrap_or((text, ""));
    let before_any_depth = bucket.split_once("**").map(|(start, _)| format!("{start}*"));
    if bucket_flaw(before_any_depth.as_deref().unwrap_or(bucket), names).is_some()
        || (key.is_empty() && before_any_depth.is_none())
    {
        let cure = "write bucket/key, such as lake/** for a bucket or **.parquet for a file type";
        return flaw("cannot match any object", cure);
    }
    if text.split_once('{').is_some_and(|(_, rest)| rest.contains(',') && rest.contains('}')) {
        return flaw("matches its braces literally", "write one pattern for each alternative");
    }
    if text.ends_with('/') {
        return flaw("matches no key below that prefix", "add ** at the end");
    }
    if text.ends_with("/*") && !text.contains("**") {
        let cure = "end it with /** to include them, or with /?* to confirm that they are left out";
        return flaw("does not match nested keys, because * stops at a slash", cure);
    }
    None
}

fn catalog_table_flaw(text: &str, catalogs: &[String]) -> Option<Flaw> {
    let fixed = &text[..text.find(['*', '?']).unwrap_or(text.len())];
    let can_match = |catalog: &String| match Glob::new(text).literal() {
        Some(name) => name.strip_prefix(&format!("{catalog}.")).is_some_and(|it| it.contains('.')),
        None => catalog.starts_with(fixed) || fixed.starts_with(&format!("{catalog}.")),
    };
    let example = catalogs.first().filter(|_| !catalogs.iter().any(can_match))?;
    let cure = format!("write catalog.namespace.table, such as {example}.sales.*");
    flaw("cannot match a table of any configured catalog", cure)
}

/// Apart from a final `*`, key prefixes are compared literally, so these forms grant nothing that their author meant.
pub(super) fn prefix_flaw(text: &str) -> Option<Flaw> {
    let is_flawed = text.starts_with('/')
        || text.strip_suffix('*').unwrap_or(text).contains('*')
        || text == "[]"
        || without_scheme(text) != text;
    let cure = "write a folder without a bucket or leading slash, such as tables/orders/; a * is allowed only at the end";
    flaw("is compared literally with the start of each key", cure).filter(|_| is_flawed)
}
