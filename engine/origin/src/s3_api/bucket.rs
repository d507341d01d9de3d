//! Responses to ListBuckets, HeadBucket and GetBucketLocation.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use nilas_base::UnixMillis;

use super::failure::xml_answer;
use super::list::{iso, write_owner};
use super::xml::XmlWriter;
use crate::OriginAnswer;

/// The region that every bucket reports.
const REGION: &str = "us-east-1";

/// `buckets` are names and creation times.
pub(crate) fn bucket_list_response(buckets: &[(String, UnixMillis)]) -> OriginAnswer {
    let xml = XmlWriter::document("ListAllMyBucketsResult", |xml| {
        write_owner(xml);
        xml.group("Buckets", |xml| {
            for (name, made) in buckets {
                xml.group("Bucket", |xml| {
                    xml.text("Name", name);
                    xml.text("CreationDate", &iso(*made));
                });
            }
        });
    });
    xml_answer(200, xml.into())
}

pub(crate) fn head_bucket_response() -> OriginAnswer {
    let mut headers = HeaderMap::new();
    headers.insert("x-amz-bucket-region", HeaderValue::from_static(REGION));
    OriginAnswer::empty(200, headers)
}

/// The default region is an empty element, as on S3.
pub(crate) fn location_response() -> OriginAnswer {
    let xml = XmlWriter::document("LocationConstraint", |_| {});
    xml_answer(200, Bytes::from(xml))
}
