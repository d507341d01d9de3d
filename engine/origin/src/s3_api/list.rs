//! ListObjects, both versions: prefix, delimiter, pages, `encoding-type=url`.
//! Finding the entries of a page is left to the origin.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nilas_base::UnixMillis;
use nilas_net::Code;
use nilas_net::date::iso_date;
use nilas_net::percent::encode_path;

use super::call::Call;
use super::failure::{Outcome, refused_because, xml_answer};
use super::xml::XmlWriter;
use crate::OriginAnswer;

/// S3's limit on entries in one page.
pub(crate) const PAGE_ENTRIES_MAX: u32 = 1000;

/// The parameters of a ListObjects request.
#[derive(Debug)]
pub(crate) struct Ask {
    pub prefix: String,
    pub delimiter: String,
    pub entries_max: u32,
    pub after: String,
    pub encodes: bool,
    pub is_v2: bool,
}

impl Ask {
    pub(crate) fn of(call: &Call) -> Outcome<Ask> {
        call.allow_parameters(&[
            "prefix",
            "delimiter",
            "max-keys",
            "encoding-type",
            "marker",
            "list-type",
            "start-after",
            "continuation-token",
            "fetch-owner",
        ])?;
        call.allow_headers(&["x-amz-optional-object-attributes"])?;
        let text = |name: &str| call.parameter(name).unwrap_or_default().to_owned();
        let is_v2 = match call.parameter("list-type") {
            None | Some("1") => false,
            Some("2") => true,
            Some(other) => {
                let message = format!("list-type is neither 1 nor 2: {other:?}");
                return Err(refused_because(Code::InvalidArgument, message));
            }
        };
        let after = match (is_v2, call.parameter("continuation-token")) {
            (false, _) => text("marker"),
            (true, None) => text("start-after"),
            (true, Some(token)) => read_token(token)?,
        };
        Ok(Ask {
            prefix: text("prefix"),
            delimiter: text("delimiter"),
            entries_max: call.number("max-keys", PAGE_ENTRIES_MAX)?.min(PAGE_ENTRIES_MAX),
            after,
            encodes: encodes_names(call)?,
            is_v2,
        })
    }

    pub(crate) fn roll_up(&self, key: &str) -> Option<String> {
        let rest = key.strip_prefix(&self.prefix)?;
        let at = rest.find(&self.delimiter).filter(|_| !self.delimiter.is_empty())?;
        Some(key[..self.prefix.len() + at + self.delimiter.len()].to_owned())
    }

    fn name(&self, name: &str) -> String {
        encoded_name(name, self.encodes)
    }
}

/// Whether names are to be percent-encoded.
pub(crate) fn encodes_names(call: &Call) -> Outcome<bool> {
    match call.parameter("encoding-type") {
        None | Some("") => Ok(false),
        Some("url") => Ok(true),
        Some(other) => {
            let message = format!("encoding-type must be url, not {other:?}");
            Err(refused_because(Code::InvalidArgument, message))
        }
    }
}

/// A name as it appears in a listing: percent-encoded if `encodes` is set.
pub(crate) fn encoded_name(name: &str, encodes: bool) -> String {
    if !encodes {
        return name.to_owned();
    }
    let mut encoded = Vec::with_capacity(name.len());
    encode_path(name.as_bytes(), &mut encoded);
    String::from_utf8(encoded).expect("percent-encoding writes ASCII")
}

fn read_token(token: &str) -> Outcome<String> {
    let wrong =
        || refused_because(Code::InvalidArgument, "The continuation token provided is incorrect");
    let bytes = URL_SAFE_NO_PAD.decode(token).map_err(|_| wrong())?;
    String::from_utf8(bytes).map_err(|_| wrong())
}

/// An object in a listing.
#[derive(Debug)]
pub(crate) struct Listed {
    pub key: String,
    pub etag: String,
    pub bytes: u64,
    pub modified: UnixMillis,
}

/// One page of results.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub objects: Vec<Listed>,
    pub common_prefixes: Vec<String>,
    /// The position at which the next page starts, if the listing is truncated.
    pub next: Option<String>,
}

impl Page {
    pub(crate) fn entries(&self) -> usize {
        self.objects.len() + self.common_prefixes.len()
    }

    pub(crate) fn response(&self, call: &Call, ask: &Ask) -> OriginAnswer {
        let xml = XmlWriter::document("ListBucketResult", |xml| write_page(xml, call, ask, self));
        xml_answer(200, xml.into())
    }
}

fn write_page(xml: &mut XmlWriter, call: &Call, ask: &Ask, page: &Page) {
    xml.text("Name", &call.bucket_name);
    xml.text("Prefix", &ask.name(&ask.prefix));
    if ask.is_v2 {
        write_v2_head(xml, call, ask, page);
    } else {
        xml.text("Marker", &ask.name(&ask.after));
        let next = page.next.as_deref().filter(|_| !ask.delimiter.is_empty());
        xml.optional("NextMarker", next.map(|next| ask.name(next)).as_deref());
    }
    xml.text("MaxKeys", &ask.entries_max.to_string());
    if !ask.delimiter.is_empty() {
        xml.text("Delimiter", &ask.name(&ask.delimiter));
    }
    xml.text("IsTruncated", if page.next.is_some() { "true" } else { "false" });
    xml.optional("EncodingType", ask.encodes.then_some("url"));
    let with_owner = !ask.is_v2 || call.parameter("fetch-owner") == Some("true");
    for object in &page.objects {
        xml.group("Contents", |xml| write_object(xml, ask, object, with_owner));
    }
    for prefix in &page.common_prefixes {
        xml.group("CommonPrefixes", |xml| xml.text("Prefix", &ask.name(prefix)));
    }
}

fn write_v2_head(xml: &mut XmlWriter, call: &Call, ask: &Ask, page: &Page) {
    xml.optional("ContinuationToken", call.parameter("continuation-token"));
    let start_after = call.parameter("start-after").map(|after| ask.name(after));
    xml.optional("StartAfter", start_after.as_deref());
    let next = page.next.as_ref().map(|next| URL_SAFE_NO_PAD.encode(next));
    xml.optional("NextContinuationToken", next.as_deref());
    xml.text("KeyCount", &page.entries().to_string());
}

fn write_object(xml: &mut XmlWriter, ask: &Ask, object: &Listed, with_owner: bool) {
    xml.text("Key", &ask.name(&object.key));
    xml.text("LastModified", &iso(object.modified));
    xml.text("ETag", &format!("\"{}\"", object.etag));
    xml.text("Size", &object.bytes.to_string());
    if with_owner {
        write_owner(xml);
    }
    xml.text("StorageClass", "STANDARD");
}

/// The one owner of every bucket and object.
pub(crate) fn write_owner(xml: &mut XmlWriter) {
    xml.group("Owner", |xml| {
        xml.text("ID", "local");
        xml.text("DisplayName", "local");
    });
}

/// A time in the ISO 8601 format of S3's XML.
pub(crate) fn iso(time: UnixMillis) -> String {
    String::from_utf8_lossy(&iso_date(time)).into_owned()
}
