//! `nilas purge`: removes a bucket, a prefix, an object or a table from a node's cache.
//! A target that would purge nothing is refused, and a doubtful one gets a warning.

use clap::Args;
use serde_json::json;

use crate::admin::{NodeArguments, Purge};
use crate::exit::{Exit, Failure, Report};
use crate::object::Location;
use crate::output::{self, escape, json_text};

const BUCKET_HAS_PATH: &str = "--bucket has a path; give that path to --key or --prefix";

#[derive(Args)]
pub(crate) struct PurgeArguments {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(Args, Default)]
struct Target {
    /// s3://BUCKET, s3://BUCKET/PREFIX/ or s3://BUCKET/KEY; a final / or * makes it a prefix
    #[arg(conflicts_with_all = ["bucket", "key", "prefix", "table"])]
    url: Option<String>,
    /// The bucket; all of it unless --key or --prefix is given
    #[arg(long, required_unless_present_any = ["url", "key", "prefix", "table"])]
    bucket: Option<String>,
    /// Only the object with this key
    #[arg(long, conflicts_with_all = ["prefix", "table"])]
    key: Option<String>,
    /// Only objects with this key prefix
    #[arg(long, conflicts_with = "table")]
    prefix: Option<String>,
    /// All files of a watched table, as catalog.namespace.table
    #[arg(long, conflicts_with = "bucket")]
    table: Option<String>,
}

impl PurgeArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let has_url = self.target.url.is_some();
        let purge = self.target.purge().map_err(|message| Exit::InvalidInput.because(message))?;
        if let Some(cause) = self.node.port()?.purge(&purge).await? {
            let message = format!("{cause}; check the name. Anything cached under it was purged");
            return Err(Exit::NotFound.because(message));
        }
        let (purged, text) = match purge {
            Purge::Table(table) => {
                (json!({"bucket": null, "key": null, "prefix": null, "table": table}), table)
            }
            Purge::Objects { bucket, key, prefix } => {
                if let Some(doubt) = doubt(&bucket, key.as_deref(), prefix.as_deref(), has_url) {
                    output::warn(&format!("nilas: {doubt}"));
                }
                let text = match (&key, &prefix) {
                    (Some(key), _) => format!("{bucket}/{key}"),
                    (None, Some(prefix)) => format!("{bucket}/{prefix}*"),
                    (None, None) => bucket.clone(),
                };
                (json!({"bucket": bucket, "key": key, "prefix": prefix, "table": null}), text)
            }
        };
        Ok(Report::from(match json {
            true => json_text(&json!({"purged": purged})),
            false => escape(&format!("purged {text}")),
        }))
    }
}

/// Why a valid target may not be what was meant.
fn doubt(
    bucket: &str,
    key: Option<&str>,
    prefix: Option<&str>,
    has_url: bool,
) -> Option<&'static str> {
    let path = key.or(prefix)?;
    let name = path.rsplit('/').next().unwrap_or_default();
    if path.starts_with('/') || path.strip_prefix(bucket).is_some_and(|it| it.starts_with('/')) {
        Some("the leading slash or bucket name was taken literally, as part of the key")
    } else if key?.contains('*') {
        Some("the * in --key was taken literally; use --prefix for many objects")
    } else if name.is_empty() || has_url && !name.contains('.') {
        Some(
            "only that one key was purged; for all keys below it, use --prefix or end the URL with /",
        )
    } else {
        None
    }
}

impl Target {
    fn purge(self) -> Result<Purge, String> {
        let Target { url, bucket, key, prefix, table } = self;
        if let Some(table) = table {
            return Ok(Purge::Table(table));
        }
        let has_url = url.is_some();
        let named = url.or(bucket).map(|text| location(&text)).transpose()?;
        let is_key = key.is_some();
        let Some(path) = key.or(prefix) else {
            let Location { bucket, key } = named.ok_or("name a bucket or a table")?;
            return match key.as_str() {
                "" => Ok(Purge::Objects { bucket, key: None, prefix: None }),
                path if path.ends_with('/') || path.contains('*') => by_prefix(bucket, path),
                _ if has_url => Ok(Purge::Objects { bucket, key: Some(key), prefix: None }),
                _ => Err(BUCKET_HAS_PATH.to_owned()),
            };
        };
        let Location { bucket, key: path } = match (named, path.starts_with("s3://")) {
            (Some(named), _) if !named.key.is_empty() => {
                return Err(BUCKET_HAS_PATH.to_owned());
            }
            (Some(named), true) => Some(location(&path)?)
                .filter(|url| url.bucket == named.bucket)
                .ok_or("--bucket and the s3:// URL name different buckets; give only the URL")?,
            (Some(named), false) => Location { key: path, ..named },
            (None, true) => location(&path)?,
            (None, false) => return Err("give --bucket too, or a URL: s3://BUCKET/KEY".to_owned()),
        };
        match is_key && !path.ends_with('*') {
            true => Ok(Purge::Objects { bucket, key: Some(path), prefix: None }),
            false => by_prefix(bucket, &path),
        }
    }
}

/// Unlike `Location::from_str`, leaves the bucket name for the node to judge: a local origin allows any.
pub(crate) fn location(text: &str) -> Result<Location, String> {
    let path =
        ["s3://", "S3://", "s3a://"].iter().find_map(|it| text.strip_prefix(it)).unwrap_or(text);
    let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
    if bucket.is_empty() || bucket.ends_with(':') || bucket.contains('*') {
        return Err(format!("{text:?} does not name one bucket; write s3://BUCKET/KEY"));
    }
    Ok(Location { bucket: bucket.to_owned(), key: key.to_owned() })
}

/// Dropping a final `*` is safe even if it was meant literally, because the shorter prefix covers those keys too.
fn by_prefix(bucket: String, pattern: &str) -> Result<Purge, String> {
    let prefix = pattern.trim_end_matches('*');
    if let Some((start, _)) = prefix.split_once('*') {
        return Err(format!(
            "a purge takes a * only at the end; to cover {pattern:?}, purge the prefix {start:?}"
        ));
    }
    Ok(Purge::Objects { bucket, key: None, prefix: Some(prefix.to_owned()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Words are `flag=value`, or a URL.
    fn parse(words: &str) -> Result<String, String> {
        let mut target = Target::default();
        for word in words.split(' ') {
            match word.split_once('=') {
                Some(("bucket", value)) => target.bucket = Some(value.to_owned()),
                Some(("key", value)) => target.key = Some(value.to_owned()),
                Some((_, value)) => target.prefix = Some(value.to_owned()),
                None => target.url = Some(word.to_owned()),
            }
        }
        Ok(match target.purge()? {
            Purge::Objects { bucket, key: Some(key), .. } => format!("{bucket} key {key}"),
            Purge::Objects { bucket, prefix: Some(it), .. } => format!("{bucket} prefix {it}"),
            Purge::Objects { bucket, .. } | Purge::Table(bucket) => bucket,
        })
    }

    #[test]
    fn urls_and_a_final_star_mean_what_they_say() {
        for (words, expected) in [
            ("s3://lake", "lake"),
            ("bucket=s3://lake/", "lake"),
            ("s3://lake/a", "lake key a"),
            ("s3a://lake/a", "lake key a"),
            ("key=s3://lake/a", "lake key a"),
            ("bucket=lake key=s3://lake/a", "lake key a"),
            ("bucket=lake key=a/", "lake key a/"),
            ("bucket=lake key=a*b", "lake key a*b"),
            ("s3://lake/events/", "lake prefix events/"),
            ("s3://lake/events/**", "lake prefix events/"),
            ("bucket=lake prefix=events/*", "lake prefix events/"),
            ("bucket=lake key=events/*", "lake prefix events/"),
            ("prefix=s3://lake/ev", "lake prefix ev"),
        ] {
            assert_eq!(parse(words).as_deref(), Ok(expected), "{words}");
        }
    }

    #[test]
    fn a_target_that_would_purge_nothing_is_refused_with_the_right_form() {
        for (words, expected) in [
            ("bucket=lake prefix=events/*.parquet", "purge the prefix \"events/\""),
            ("s3://lake/*/a", "only at the end"),
            ("bucket=raw key=s3://lake/a", "different buckets"),
            ("bucket=lake/events key=a", "--bucket has a path"),
            ("bucket=lake/events", "--bucket has a path"),
            ("key=a", "give --bucket"),
            ("https://lake/a", "write s3://BUCKET/KEY"),
            ("bucket=lake-*", "one bucket"),
        ] {
            let error = parse(words).expect_err(words);
            assert!(error.contains(expected), "{words}: {error}");
        }
    }
}
