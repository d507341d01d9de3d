//! Lists a prefix at the origin with ListObjectsV2, and collects all pages.
//! Keys are requested URL-encoded, because XML cannot hold every character of a key.

use nilas_base::UnixMillis;
use nilas_net::date::parse_iso_date;
use nilas_net::percent::{self, Plus};

use super::{ObjectError, Objects, bucket_request, quoted};
use crate::document::Element;

const PAGE_BYTES_MAX: usize = 8 << 20;
/// The pages of one listing, each of up to 1,000 keys.
const PAGES_MAX: usize = 10_000;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The whole key.
    pub key: String,
    /// Its length.
    pub bytes: u64,
    /// The ETag, in quotes.
    pub etag: String,
    /// When it was written, by the origin's clock.
    pub modified: UnixMillis,
}

impl Objects {
    /// All objects under a prefix, sorted by key.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Listed>, ObjectError> {
        Ok(self.list_pages(prefix, "").await?.objects)
    }

    /// The prefixes that extend `prefix` up to and including the next slash, sorted.
    pub async fn list_directories(&self, prefix: &str) -> Result<Vec<String>, ObjectError> {
        Ok(self.list_pages(prefix, "&delimiter=%2F").await?.directories)
    }

    async fn list_pages(&self, prefix: &str, options: &str) -> Result<Listing, ObjectError> {
        let first = format!("list-type=2&encoding-type=url&prefix={}{options}", encode(prefix));
        let (mut listing, mut query) = (Listing::default(), first.clone());
        for _ in 0..PAGES_MAX {
            let mut answer = self.send(bucket_request(&self.bucket, query), 0).await?;
            if answer.status != 200 {
                return Err(self.unexpected("LIST", prefix, &answer));
            }
            let page = self.local.collect(&mut answer, PAGE_BYTES_MAX).await;
            let page = page.map_err(|error| self.failed("LIST", prefix, error))?;
            match listing.add_page(&page) {
                Some(Some(token)) => {
                    query = format!("{first}&continuation-token={}", encode(&token))
                }
                Some(None) => {
                    listing.objects.sort_by(|one, other| one.key.cmp(&other.key));
                    listing.directories.sort();
                    listing.directories.dedup();
                    return Ok(listing);
                }
                None => return Err(self.failed("LIST", prefix, "the response is malformed")),
            }
        }
        Err(self.failed("LIST", prefix, format_args!("it has over {PAGES_MAX} pages")))
    }
}

#[derive(Default)]
struct Listing {
    objects: Vec<Listed>,
    directories: Vec<String>,
}

impl Listing {
    /// Returns the token of the next page, if there is one; `None` if the page is malformed.
    fn add_page(&mut self, page: &[u8]) -> Option<Option<String>> {
        let root = Element::root(page).filter(|root| root.name() == "ListBucketResult")?;
        let field =
            |element: &Element<'_>, name: &str| Some(element.child(name)?.text()?.into_owned());
        let is_encoded = field(&root, "EncodingType").is_some_and(|it| it == "url");
        let name = |text: String| if is_encoded { decode_name(&text) } else { Some(text) };
        for child in root.children()? {
            match child.name() {
                "CommonPrefixes" => self.directories.push(name(field(&child, "Prefix")?)?),
                "Contents" => self.objects.push(Listed {
                    key: name(field(&child, "Key")?)?,
                    bytes: field(&child, "Size")?.parse().ok()?,
                    etag: quoted(&field(&child, "ETag").unwrap_or_default()),
                    modified: parse_iso_date(field(&child, "LastModified")?.as_bytes())?,
                }),
                _ => {}
            }
        }
        match field(&root, "IsTruncated")?.trim().parse().ok()? {
            true => field(&root, "NextContinuationToken").map(Some),
            false => Some(None),
        }
    }
}

/// Decodes a query value or a URL-encoded key. In both, `+` is a space.
pub fn decode_name(raw: &str) -> Option<String> {
    let mut decoded = Vec::new();
    percent::decode(raw.as_bytes(), Plus::Space, &mut decoded).ok()?;
    String::from_utf8(decoded).ok()
}

pub(crate) fn encode(text: &str) -> String {
    let mut encoded = Vec::new();
    percent::encode_query(text.as_bytes(), &mut encoded);
    String::from_utf8_lossy(&encoded).into_owned()
}
