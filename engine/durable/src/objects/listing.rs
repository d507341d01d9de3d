//! Lists a prefix at the origin with ListObjectsV2, and collects all pages.
//! Keys are requested URL-encoded, because XML cannot hold every character of a key.

use nilas_base::UnixMillis;
use nilas_net::date::parse_iso_date;
use nilas_net::percent::{self, Plus};
use nilas_origin::{ListPage, OriginRequest};

use super::{ObjectError, Objects, quoted};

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
        Ok(self.list_pages(prefix, &[]).await?.objects)
    }

    /// The prefixes that extend `prefix` up to and including the next slash, sorted.
    pub async fn list_directories(&self, prefix: &str) -> Result<Vec<String>, ObjectError> {
        Ok(self.list_pages(prefix, &[("delimiter", "/")]).await?.directories)
    }

    async fn list_pages(
        &self,
        prefix: &str,
        options: &[(&str, &str)],
    ) -> Result<Listing, ObjectError> {
        let (mut listing, mut token) = (Listing::default(), None::<String>);
        for _ in 0..PAGES_MAX {
            let mut query = vec![("encoding-type", "url"), ("prefix", prefix)];
            query.extend(options);
            query.extend(token.as_deref().map(|token| ("continuation-token", token)));
            let mut answer = self.send(OriginRequest::listing(&self.bucket, &query), 0).await?;
            if answer.status != 200 {
                return Err(self.unexpected("LIST", prefix, &answer));
            }
            let page = self.local.collect(&mut answer, PAGE_BYTES_MAX).await;
            let page = page.map_err(|error| self.failed("LIST", prefix, error))?;
            match listing.add_page(&page) {
                Some(Some(next)) => token = Some(next),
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
        let page = ListPage::parse(page).ok().filter(|it| it.is_listing)?;
        let name = |text: String| if page.is_url_encoded { decode_name(&text) } else { Some(text) };
        for prefix in page.prefixes {
            self.directories.push(name(prefix.name)?);
        }
        for object in page.objects {
            self.objects.push(Listed {
                key: name(object.name)?,
                bytes: object.size?,
                etag: quoted(&object.etag.unwrap_or_default()),
                modified: parse_iso_date(object.last_modified?.as_bytes())?,
            });
        }
        match page.is_truncated? {
            true => page.next_token.map(Some),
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
