//! Decides what the cache takes from a relayed write, and collects it as the request and its response pass: a small
//! PUT in a buffer, a large PUT or a part in the stores, and of a completion the list of parts and the object's ETag.

use std::rc::Rc;

use nilas_net::operation::Operation;
use nilas_net::peer::Identity;
use nilas_net::query;
use nilas_origin::OriginAnswer;
use serde::Deserialize;

use super::Upload;
use super::write_allocate::{WriteAllocateBuffer, accepted_etag, is_plain, is_read_back, takes};
use crate::home::open::class_of;
use crate::metrics::WriteAllocation;
use crate::object::identity::{Digest16, NameRef};
use crate::object::mapping::StoreClass;
use crate::object::naming::{NameClass, name_class};
use crate::object::purge_log::Heard;
use crate::s3::request::Request;
use crate::shard::Shard;
use crate::upload::member::{self, Completion};
use crate::upload::parts::{Tag, UploadId, digest};
use crate::upload::staging::PartWriter;

/// Data of more blocks is staged.
const BUFFERED_BLOCKS_MAX: u64 = 4;
/// The longest request or response of a completion that is read. It lists at least a thousand parts.
const DOCUMENT_BYTES_MAX: usize = 256 << 10;

/// The data collected from one request. It is empty for most requests.
#[derive(Default)]
pub(crate) struct Capture<'a> {
    pub(crate) buffer: Option<WriteAllocateBuffer>,
    part: Option<Box<PartWriter>>,
    object: Option<Box<NewObject<'a>>>,
}

/// The object that a staged PUT or a completion creates.
pub(crate) struct NewObject<'a> {
    name: NameRef<'a>,
    upload: UploadId,
    writer: Identity,
    /// Any purge during the write keeps it out of the cache: only the key's home knows which ones cover the key.
    purges: Heard,
    request_xml: Vec<u8>,
    response_xml: Vec<u8>,
}

impl<'a> Capture<'a> {
    pub(crate) fn of(shard: &Rc<Shard>, request: &Request<'a>, body: Option<&Upload>) -> Self {
        use Operation::{
            AbortMultipartUpload, CompleteMultipartUpload, UploadPart, UploadPartCopy,
        };
        let length = || body.and_then(Upload::length).filter(|_| is_plain(request)).unwrap_or(0);
        let capture = request.name().and_then(|name| match request.classified.operation {
            Operation::PutObject => Capture::of_put(shard, request, name, length()),
            operation @ (UploadPart | UploadPartCopy) if is_staged(shard, name) => {
                let number = query::find(request.head.query_raw(), "partNumber")?;
                let number = number.value?.parse().ok()?;
                let length = if operation == UploadPart { length() } else { 0 };
                let (upload, id) = (upload_id(request, name)?, unique_id(shard, request));
                let part = PartWriter::begin(shard, upload, number, id, length)?;
                Some(Capture { part: Some(Box::new(part)), ..Capture::default() })
            }
            CompleteMultipartUpload if is_staged(shard, name) => {
                let object = NewObject::of(shard, request, upload_id(request, name)?);
                Some(Capture { object, ..Capture::default() })
            }
            AbortMultipartUpload if is_staged(shard, name) => {
                member::abort(shard, upload_id(request, name)?);
                None
            }
            _ => None,
        });
        capture.unwrap_or_default()
    }

    fn of_put(
        shard: &Rc<Shard>,
        request: &Request<'a>,
        name: NameRef<'a>,
        length: u64,
    ) -> Option<Self> {
        let may_stage = is_staged(shard, name);
        if length == 0 || !(may_stage || takes(shard.settings.write_allocate, name.key)) {
            return None;
        }
        let is_data = class_of(name.key) == StoreClass::Data;
        // A buffer is cached on this node, but other members look for data at its owner.
        let is_remote = || shard.cluster.as_ref().is_some_and(|it| it.remote_owner(name).is_some());
        let is_large = length > BUFFERED_BLOCKS_MAX * shard.geometry.block_bytes;
        let mut capture = Capture::default();
        if !(may_stage && is_data && (is_large || is_remote())) {
            capture.buffer = WriteAllocateBuffer::new(shard, length);
        }
        if capture.buffer.is_none()
            && may_stage
            && (is_data || length > WriteAllocateBuffer::BYTES_MAX)
        {
            let id = unique_id(shard, request);
            capture.part = PartWriter::begin(shard, UploadId(id), 1, id, length).map(Box::new);
            capture.object = NewObject::of(shard, request, UploadId(id));
        }
        if capture.buffer.is_none() && capture.part.is_none() {
            shard.counters.write_allocation(WriteAllocation::NoRoom);
            return None;
        }
        Some(capture)
    }

    /// Takes the next bytes of the request's body.
    pub(super) fn keep(&mut self, piece: &[u8]) {
        match self {
            Capture { buffer: Some(buffer), .. } => buffer.keep(piece),
            Capture { part: Some(part), .. } => part.write(piece),
            Capture { object: Some(object), .. } => append(&mut object.request_xml, piece),
            _ => {}
        }
    }

    /// Takes the origin's response to the whole request, once the key's home knows of it. Returns a completion's
    /// object, whose ETag is in the response's body.
    pub(crate) async fn finish(
        self,
        shard: &Rc<Shard>,
        response: Option<&OriginAnswer>,
    ) -> Option<Box<NewObject<'a>>> {
        let Some(part) = self.part else { return self.object.filter(|_| response.is_some()) };
        let tag =
            response.and_then(accepted_etag).and_then(Tag::of).filter(|tag| part.accept(*tag));
        let object = self.object?;
        match tag {
            Some(tag) => {
                let this_member = shard.cluster.as_ref().map(|local| local.shared.incarnation);
                Box::pin(object.submit(shard, tag, vec![(1, tag)], this_member)).await;
            }
            None => shard.counters.write_allocation(WriteAllocation::Refused),
        }
        None
    }
}

impl<'a> NewObject<'a> {
    fn of(shard: &Shard, request: &Request<'a>, upload: UploadId) -> Option<Box<Self>> {
        let (name, writer) = (request.name()?, request.signer(shard).to_peer()?);
        let purges = shard.home.purges.borrow().heard();
        let (request_xml, response_xml) = (Vec::new(), Vec::new());
        Some(Box::new(NewObject { name, upload, writer, purges, request_xml, response_xml }))
    }

    /// Takes the next bytes of the completion's response.
    pub(crate) fn keep_response(&mut self, piece: &[u8]) {
        append(&mut self.response_xml, piece);
    }

    /// The response has ended, and the write is settled. After an error the parts stay staged, for another attempt.
    pub(crate) async fn complete(self, shard: &Rc<Shard>) {
        match read_completion(&self.request_xml, &self.response_xml) {
            Some((tag, parts)) => self.submit(shard, tag, parts, None).await,
            None => shard.counters.write_allocation(WriteAllocation::Refused),
        }
    }

    async fn submit(
        self,
        shard: &Rc<Shard>,
        tag: Tag,
        parts: Vec<(u32, Tag)>,
        only_member: Option<u64>,
    ) {
        let NewObject { name, upload, writer, purges, .. } = self;
        if shard.home.purges.borrow().heard() > purges {
            shard.counters.write_allocation(WriteAllocation::Overtaken);
            return member::abort(shard, upload);
        }
        let (bucket, key) = (name.bucket.to_owned(), name.key.to_owned());
        Completion { bucket, key, upload, tag, parts, only_member, writer }.submit(shard).await;
    }
}

/// Whether uploads to a key may be staged. Under a write-back policy, metadata is read back instead.
fn is_staged(shard: &Shard, name: NameRef<'_>) -> bool {
    let is_selected = shard.uploads().is_some_and(|uploads| {
        takes(shard.settings.write_allocate, name.key)
            || (uploads.node.caches_data_files && is_data_file(name.key))
    });
    is_selected && !is_read_back(shard, name)
}

fn is_data_file(key: &str) -> bool {
    [".parquet", ".orc", ".avro", ".puffin"].iter().any(|suffix| key.ends_with(suffix))
        || name_class(key) == NameClass::DataFile
}

fn upload_id(request: &Request<'_>, name: NameRef<'_>) -> Option<UploadId> {
    let id = query::find(request.head.query_raw(), "uploadId")?.decoded().ok()?;
    Some(UploadId(digest(&[name.bucket, name.key, &id].map(str::as_bytes))))
}

/// Differs for each request, also from those of other members and of a member's earlier runs.
fn unique_id(shard: &Shard, request: &Request<'_>) -> Digest16 {
    let incarnation = shard.cluster.as_ref().map_or(0, |local| local.shared.incarnation);
    digest(&[&incarnation.to_le_bytes(), &request.id.0.to_le_bytes()])
}

/// A document that is cut off does not parse.
fn append(document: &mut Vec<u8>, piece: &[u8]) {
    document.extend_from_slice(&piece[..piece.len().min(DOCUMENT_BYTES_MAX - document.len())]);
}

/// The object's ETag and its parts; `None` unless the origin has completed the upload from an ordered list.
fn read_completion(request: &[u8], response: &[u8]) -> Option<(Tag, Vec<(u32, Tag)>)> {
    #[derive(Deserialize)]
    struct List {
        #[serde(rename = "Part")]
        parts: Vec<Listed>,
    }
    #[derive(Deserialize)]
    struct Listed {
        #[serde(rename = "PartNumber")]
        number: u32,
        #[serde(rename = "ETag")]
        etag: String,
    }
    #[derive(Deserialize)]
    struct Completed {
        #[serde(rename = "ETag")]
        etag: String,
        /// An error can come with status 200, and name the ETag of a part.
        #[serde(rename = "Code")]
        error: Option<String>,
    }
    let List { parts } = quick_xml::de::from_str(str::from_utf8(request).ok()?).ok()?;
    let Completed { etag, error } =
        quick_xml::de::from_str(str::from_utf8(response).ok()?.trim()).ok()?;
    // S3's ETag is an MD5 digest in hex, followed by the number of parts.
    let count = etag.trim_matches('"').split_once('-').filter(|(md5, _)| md5.len() == 32);
    let count = count.and_then(|(_, count)| count.parse::<usize>().ok());
    if error.is_some()
        || count.is_some_and(|count| count != parts.len())
        || !parts.is_sorted_by(|a, b| a.number < b.number)
    {
        return None;
    }
    let parts = parts.iter().map(|part| Some((part.number, Tag::of(&part.etag)?)));
    Some((Tag::of(&etag)?, parts.collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_successful_completion_of_a_whole_ordered_list_is_read() {
        let list = |numbers: [u32; 2]| {
            let part =
                |it| format!("<Part><ETag>&quot;p&#34;</ETag><PartNumber>{it}</PartNumber></Part>");
            format!(
                "<CompleteMultipartUpload>{}</CompleteMultipartUpload>",
                numbers.map(part).concat()
            )
        };
        let done =
            |etag: &str| format!("<?xml version=\"1.0\"?>\n  <R><ETag>\"{etag}\"</ETag></R>");
        let read =
            |list: &str, response: &str| read_completion(list.as_bytes(), response.as_bytes());
        let (good, part) = (list([2, 7]), Tag::of("p").unwrap());
        assert_eq!(read(&good, &done("o")), Tag::of("o").zip(Some(vec![(2, part), (7, part)])));
        let error = "<Error><Code>InvalidPart</Code><ETag>p</ETag></Error>".to_owned();
        for response in [error, done(""), done(&format!("{:032}-3", 0)), String::new()] {
            assert_eq!(read(&good, &response), None, "{response}");
        }
        let cut_off = (0..good.len()).map(|length| good[..length].to_owned());
        for list in cut_off.chain([list([7, 2]), list([2, 2])]) {
            assert_eq!(read(&list, &done("o")), None, "{list}");
        }
    }
}
