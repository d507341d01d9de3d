//! Multipart uploads, with S3's checks and ETags, and a conditional Complete.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{HeaderMap, Method};

use super::{Bucket, Object, Request, Response, etag_of, md5};
use crate::key::BUCKET;
use crate::write_back::xml::{self, element};

/// The least size of any part but the last.
pub(crate) const PART_BYTES_MIN: u64 = 1500;

/// An upload in progress.
pub(crate) struct Upload {
    key: String,
    pub headers: HeaderMap,
    parts: BTreeMap<u64, Bytes>,
}

/// The ETag of an object that was uploaded in these parts.
pub(crate) fn multipart_etag(parts: &[Bytes]) -> String {
    let digests: Vec<u8> = parts.iter().flat_map(|part| md5(part).bytes().to_vec()).collect();
    format!("\"{}-{}\"", md5(&digests).hex(), parts.len())
}

impl Bucket {
    pub(super) fn create_upload(&mut self, key: &str, request: &Request) -> Response {
        self.upload_count += 1;
        let (id, headers) = (format!("upload-{}", self.upload_count), request.stored_headers());
        let xml = element("Bucket", BUCKET) + &element("Key", key) + &element("UploadId", &id);
        self.uploads.insert(id, Upload { key: key.to_owned(), headers, parts: BTreeMap::new() });
        Response::xml(200, "InitiateMultipartUploadResult", &xml)
    }

    pub(super) fn continue_upload(
        &mut self,
        key: &str,
        request: &Request,
    ) -> Result<Response, Response> {
        let id = request.parameter("uploadId").unwrap_or_default();
        let upload = self.uploads.get_mut(&id).filter(|upload| upload.key == key);
        let upload = upload.ok_or_else(|| Response::error(404, "NoSuchUpload"))?;
        match request.method {
            Method::PUT => {
                let number = request.parameter("partNumber").and_then(|it| it.parse().ok());
                let number = number.ok_or_else(|| Response::error(400, "InvalidArgument"))?;
                upload.parts.insert(number, request.body.clone());
                Ok(Response::empty(200).with("etag", &etag_of(&request.body)))
            }
            Method::GET => Ok(Response::xml(200, "ListPartsResult", &upload.list_parts())),
            Method::DELETE => {
                self.uploads.remove(&id);
                Ok(Response::empty(204))
            }
            _ => {
                let object = upload.assemble(&String::from_utf8_lossy(&request.body))?;
                self.check_conditions(key, request)?;
                self.uploads.remove(&id);
                let xml = element("Key", key) + &element("ETag", &object.etag);
                self.set(key, Some(object));
                Ok(Response::xml(200, "CompleteMultipartUploadResult", &xml))
            }
        }
    }
}

impl Upload {
    fn list_parts(&self) -> String {
        let describe = |(number, part): (&u64, &Bytes)| {
            let (etag, size) = (element("ETag", &etag_of(part)), part.len());
            format!("<Part><PartNumber>{number}</PartNumber>{etag}<Size>{size}</Size></Part>")
        };
        self.parts.iter().map(describe).collect()
    }

    fn assemble(&self, list: &str) -> Result<Object, Response> {
        let (mut parts, mut last_number) = (Vec::<Bytes>::new(), 0);
        for listed in xml::elements(list, "Part") {
            let number = xml::text(listed, "PartNumber").and_then(|it| it.parse().ok());
            let number = number.filter(|number| *number > last_number);
            last_number = number.ok_or_else(|| Response::error(400, "InvalidPartOrder"))?;
            let etag = xml::text(listed, "ETag").unwrap_or_default();
            let part = self.parts.get(&last_number);
            let part = part.filter(|part| md5(part).hex() == etag.trim_matches('"'));
            if parts.last().is_some_and(|before| (before.len() as u64) < PART_BYTES_MIN) {
                return Err(Response::error(400, "EntityTooSmall"));
            }
            parts.push(part.ok_or_else(|| Response::error(400, "InvalidPart"))?.clone());
        }
        if parts.is_empty() {
            return Err(Response::error(400, "MalformedXML"));
        }
        let (bytes, etag) = (parts.concat().into(), multipart_etag(&parts));
        Ok(Object { bytes, etag, headers: self.headers.clone() })
    }
}
