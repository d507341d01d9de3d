//! The names and ARNs of vector buckets and indexes, their names in the catalog, and pages of names.
//! Some catalogs refuse hyphens and dots. AWS's names have no underscore, which can therefore escape both.

use super::input::Input;
use super::invalid;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::TableName;
use crate::service::Query;

/// There are no regions or accounts. An ARN in a request may name any.
const ARN_PREFIX: &str = "arn:aws:s3vectors:us-east-1:000000000000:bucket/";
const PAGE_NAMES_MAX: usize = 500;

/// A valid name of a vector bucket or an index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub(crate) struct Name(String);

impl Name {
    pub(crate) fn new(text: &str) -> Result<Self> {
        let is_plain = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
        let has_plain_ends = text.starts_with(is_plain) && text.ends_with(is_plain);
        let is_allowed = text.chars().all(|it| is_plain(it) || it == '-' || it == '.');
        if (3..=63).contains(&text.len()) && has_plain_ends && is_allowed {
            return Ok(Self(text.to_owned()));
        }
        Err(invalid(format!(
            "the name {:?} is not valid; use 3 to 63 lower-case letters, digits, hyphens and dots, \
             with a letter or digit at both ends",
            &text[..text.floor_char_boundary(100)]
        )))
    }

    /// The name in the catalog.
    pub(crate) fn escaped(&self) -> String {
        self.0.replace('-', "__").replace('.', "_d_")
    }

    /// The name that [`Self::escaped`] turns into `escaped`, if there is one.
    pub(crate) fn unescape(escaped: &str) -> Option<Self> {
        let (mut text, mut rest) = (String::new(), escaped);
        while let Some((plain, code)) = rest.split_once('_') {
            let (character, after) = match code.strip_prefix('_') {
                Some(after) => ("-", after),
                None => (".", code.strip_prefix("d_")?),
            };
            text.extend([plain, character]);
            rest = after;
        }
        Self::new(&(text + rest)).ok().filter(|name| name.escaped() == escaped)
    }

    /// The bucket that a request names.
    pub(crate) fn of_bucket(input: &mut Input<'_>) -> Result<Self> {
        let name = input.optional::<String>("vectorBucketName")?;
        match (name, input.optional::<String>("vectorBucketArn")?) {
            (Some(name), None) => Self::new(&name),
            (None, Some(arn)) => Self::new(resource(&arn)?),
            _ => Err(invalid("give either vectorBucketName or vectorBucketArn")),
        }
    }

    pub(crate) fn bucket_arn(&self) -> String {
        format!("{ARN_PREFIX}{}", self.0)
    }
}

/// An index within its bucket.
pub(crate) struct IndexName {
    pub bucket: Name,
    pub index: Name,
}

impl IndexName {
    /// The index that a request names.
    pub(crate) fn of(input: &mut Input<'_>) -> Result<Self> {
        let arn = input.optional::<String>("indexArn")?;
        let bucket = input.optional::<String>("vectorBucketName")?;
        let index = input.optional::<String>("indexName")?;
        // LlamaIndex sends the bucket with every request, and its ARN if that is what it was given.
        let bucket =
            bucket.as_deref().map(|it| if it.starts_with("arn:") { resource(it) } else { Ok(it) });
        let names = match (&arn, bucket.transpose()?, index.as_deref()) {
            (None, Some(bucket), Some(index)) => (bucket, index),
            (Some(arn), bucket, index) => {
                let names = resource(arn)?.split_once("/index/");
                let names =
                    names.ok_or_else(|| invalid("indexArn must end in bucket/NAME/index/NAME"))?;
                if bucket.is_some_and(|it| it != names.0) || index.is_some_and(|it| it != names.1) {
                    return Err(invalid(
                        "indexArn names another index than vectorBucketName or indexName; give one",
                    ));
                }
                names
            }
            _ => return Err(invalid("give either vectorBucketName and indexName, or indexArn")),
        };
        Ok(Self { bucket: Name::new(names.0)?, index: Name::new(names.1)? })
    }

    pub(crate) fn arn(&self) -> String {
        format!("{}/index/{}", self.bucket.bucket_arn(), self.index.0)
    }

    pub(crate) fn table(&self, query: &Query) -> Result<TableName> {
        let namespace = vec![self.bucket.escaped()];
        Ok(TableName { catalog: catalog(query)?, namespace, table: self.index.escaped() })
    }
}

/// The catalog that holds the vector buckets.
pub(crate) fn catalog(query: &Query) -> Result<String> {
    match (&query.service.search.catalog, &query.service.lakehouse.catalogs()[..]) {
        (Some(catalog), _) | (None, [catalog]) => Ok(catalog.clone()),
        _ => Err(ErrorKind::Unsupported
            .error("set search.catalog to the name of the [[catalog]] that holds vector buckets")),
    }
}

/// What follows `bucket/` in an ARN.
fn resource(arn: &str) -> Result<&str> {
    let path = match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "s3vectors", _, _, resource] => resource.strip_prefix("bucket/"),
        _ => None,
    };
    path.ok_or_else(|| invalid(format!("an ARN must have the form {ARN_PREFIX}NAME")))
}

/// The part of a listing that a request asks for. Its token is the first name of the page.
pub(crate) struct Page {
    pub size: usize,
    prefix: String,
    first: Option<Name>,
}

impl Page {
    pub(crate) fn of(input: &mut Input<'_>) -> Result<Self> {
        let token = input.optional::<String>("nextToken")?.map(|token| Name::new(&token));
        Ok(Self {
            size: input.number("maxResults", 1..=PAGE_NAMES_MAX)?.unwrap_or(PAGE_NAMES_MAX),
            prefix: input.optional("prefix")?.unwrap_or_default(),
            first: token.transpose().map_err(|_| invalid("nextToken is not from this listing"))?,
        })
    }

    /// Of some names in the catalog, those on this page or a later one, in order.
    pub(crate) fn select<'a>(&self, escaped: impl Iterator<Item = &'a str>) -> Vec<Name> {
        let is_wanted =
            |name: &Name| name.0.starts_with(&self.prefix) && Some(name) >= self.first.as_ref();
        let mut names: Vec<Name> = escaped.filter_map(Name::unescape).filter(is_wanted).collect();
        names.sort();
        names
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn escaping_is_reversible_and_leaves_no_hyphen_or_dot(text in "[ad0][ad0.-]{1,61}[ad0]") {
            let name = Name::new(&text).unwrap();
            prop_assert!(!name.escaped().contains(['-', '.']));
            prop_assert_eq!(Name::unescape(&name.escaped()), Some(name));
        }

        #[test]
        fn a_name_in_the_catalog_is_listed_only_if_requests_reach_it(escaped in "a[ad_.Aé-]{0,7}a") {
            if let Some(name) = Name::unescape(&escaped) {
                prop_assert_eq!(Name::new(&name.0).unwrap().escaped(), escaped);
            }
        }
    }
}
