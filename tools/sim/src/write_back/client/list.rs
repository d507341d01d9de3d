//! ListObjects, page by page through different nodes. A page is a read of every key that it covers: of the ETag of
//! those that it lists, and of the absence of the others.

use nilas_net::percent::encode_query;
use nilas_net::query::decode;

use super::{Client, Exchange, body_text};
use crate::client::Ask;
use crate::cluster::timeline::Period;
use crate::key::BUCKET;
use crate::scenario::pick;
use crate::write_back::bucket::entry_of;
use crate::write_back::linearizability::Test;
use crate::write_back::{ALIAS_PREFIX, LAYOUT_KEY, POLICY_PREFIX, PROBE_MARK, xml};

const PREFIXES: [&str; 5] = ["", "w/", "w/", "w/d", "w/t/"];
/// More than there are keys.
const PAGES_MAX: usize = 64;

/// One listing, and how far it has come.
struct Listing {
    prefix: &'static str,
    delimiter: &'static str,
    entries_max: u64,
    is_v2: bool,
    is_encoded: bool,
    after: String,
    token: Option<String>,
}

/// A name, with ETag and size unless it is a common prefix.
type Entry = (String, Option<(String, String)>);

impl Client {
    pub(super) async fn list(&mut self) {
        // The history does not know the objects of block devices, which a listing of the whole bucket would have.
        let prefixes = &PREFIXES[usize::from(self.model.scenario.block.is_some())..];
        let mut listing = Listing {
            prefix: prefixes[self.rng.below(prefixes.len() as u64) as usize],
            delimiter: if self.rng.chance(1, 2) { "/" } else { "" },
            entries_max: pick(&mut self.rng, &[1, 2, 3, 1000, 1000, 1000]),
            is_v2: self.rng.chance(2, 3),
            is_encoded: self.rng.chance(1, 2),
            after: String::new(),
            token: None,
        };
        for _ in 0..PAGES_MAX {
            let Exchange { period, answer, .. } = self.request(listing.ask(), None).await;
            let Some(answer) = answer.filter(|answer| answer.is_whole) else { return };
            let page = body_text(&answer);
            self.model.scene.note(|| format!("  listed {:?}", listing.entries(&page)));
            match self.read_page(&mut listing, &page, period) {
                _ if answer.head.status != 200 => return self.unexpected("a listing", &answer),
                Ok(true) => {}
                Ok(false) => return,
                Err(wrong) => return self.model.violation(&format!("a listing {wrong}: {page}")),
            }
        }
        self.model.violation("a listing does not end");
    }

    /// Returns whether another page follows.
    fn read_page(&self, listing: &mut Listing, page: &str, period: Period) -> Result<bool, String> {
        let mut entries = listing.entries(page);
        let keys = entries.iter().filter(|(_, object)| object.is_some());
        if !keys.is_sorted() || entries.len() as u64 > listing.entries_max {
            return Err("is out of order or too long".to_owned());
        }
        entries.sort();
        let is_truncated = xml::text(page, "IsTruncated").as_deref() == Some("true");
        let last = entries.last().map_or(&listing.after, |(name, _)| name).clone();
        entries.retain(|(name, _)| !name.starts_with(ALIAS_PREFIX));
        let may_have_probes = self.model.scenario.switches_policy;
        if may_have_probes {
            entries.retain(|(name, _)| !name.contains(PROBE_MARK));
        }
        let (prefix, delimiter) = (listing.prefix, listing.delimiter);
        let mut history = self.model.history.borrow_mut();
        let mut names: Vec<String> = history.keys.iter().map(|key| key.name.clone()).collect();
        names.push(LAYOUT_KEY.to_owned());
        let mut covered = vec![Vec::new(); entries.len()];
        for (key, name) in names.iter().enumerate().filter(|(_, name)| name.starts_with(prefix)) {
            let (entry, _) = entry_of(name, prefix, delimiter);
            match entries.iter().position(|(listed, _)| listed == entry) {
                _ if *entry <= *listing.after || (is_truncated && *entry > *last) => {}
                Some(at) => covered[at].push(key),
                None if name == LAYOUT_KEY => return Err("lacks the layout".to_owned()),
                None => history.add_read(key, period, Test::Absent),
            }
        }
        for ((name, object), keys) in entries.into_iter().zip(covered) {
            match (object, &keys[..]) {
                (_, []) => return Err(format!("has {name}, which is unknown or repeated")),
                (_, [key]) if names[*key] == LAYOUT_KEY => {}
                (None, _) if may_have_probes && name == POLICY_PREFIX => {}
                (None, _) => history.listed_prefixes.push((period, keys)),
                (Some((etag, size)), [key, ..]) => {
                    history.note_etag(*key, &etag);
                    let mut contents =
                        history.writes_to(*key).filter_map(|it| it.1.content.as_ref());
                    if !contents.any(|it| it.etag == etag && it.bytes.len().to_string() == size) {
                        return Err(format!("has an unknown ETag or size for {name}"));
                    }
                    drop(contents);
                    let etag = history.etag_number(&etag);
                    history.add_read(*key, period, Test::Etag(etag));
                }
            }
        }
        let marker = xml::text(page, "NextMarker").map(|name| listing.decode(&name));
        listing.after = marker.unwrap_or(last);
        listing.token = xml::text(page, "NextContinuationToken");
        if is_truncated && listing.is_v2 && listing.token.is_none() {
            return Err("is truncated without a token".to_owned());
        }
        Ok(is_truncated)
    }
}

impl Listing {
    fn ask(&self) -> Ask {
        let entries_max = self.entries_max.to_string();
        let parameters = [
            ("continuation-token", self.token.as_deref().unwrap_or("")),
            ("delimiter", self.delimiter),
            ("encoding-type", if self.is_encoded { "url" } else { "" }),
            ("list-type", if self.is_v2 { "2" } else { "" }),
            ("marker", if self.is_v2 { "" } else { &self.after }),
            ("max-keys", &entries_max),
            ("prefix", self.prefix),
        ];
        let pairs =
            parameters.iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| {
                let mut encoded = Vec::new();
                encode_query(value.as_bytes(), &mut encoded);
                format!("{name}={}", String::from_utf8_lossy(&encoded))
            });
        let query = pairs.collect::<Vec<_>>().join("&");
        Ask { query, ..Ask::new("GET", format!("/{BUCKET}")) }
    }

    fn decode(&self, name: &str) -> String {
        decode(name).ok().filter(|_| self.is_encoded).map_or(name.to_owned(), String::from)
    }

    fn entries(&self, page: &str) -> Vec<Entry> {
        let text = |xml: &str, name| xml::text(xml, name).unwrap_or_default();
        let objects = xml::elements(page, "Contents").into_iter().map(|object| {
            (self.decode(&text(object, "Key")), Some((text(object, "ETag"), text(object, "Size"))))
        });
        let prefixes = xml::elements(page, "CommonPrefixes").into_iter();
        objects.chain(prefixes.map(|prefix| (self.decode(&text(prefix, "Prefix")), None))).collect()
    }
}
