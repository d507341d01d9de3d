//! The matrix's operations with `aws-sdk-s3`.
//! A test checks that `connect` contains the documented settings verbatim.

use std::env::var;
use std::fs::{read, write};

use aws_sdk_s3::Client;
use aws_sdk_s3::config::{Credentials, Region};
use aws_sdk_s3::presigning::PresigningConfig;
use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::{ChecksumAlgorithm, ChecksumMode, CompletedMultipartUpload, CompletedPart};
use aws_smithy_http_client::tls::{Provider, rustls_provider::CryptoMode};
use serde_json::Value;

use crate::{Call, PART_BYTES, PRESIGNED_FOR, Result};

pub fn connect() -> Result<Client> {
    let (key, secret) = (var("AWS_ACCESS_KEY_ID")?, var("AWS_SECRET_ACCESS_KEY")?);
    let config = aws_sdk_s3::Config::builder()
        .behavior_version_latest()
        .endpoint_url(var("AWS_ENDPOINT_URL")?)
        .region(Region::new(var("AWS_REGION")?))
        .credentials_provider(Credentials::new(key, secret, None, None, "nilas"))
        .force_path_style(true);
    // The SDK's default HTTP client, with ring in place of aws-lc, which is slow to build.
    let provider = Provider::Rustls(CryptoMode::Ring);
    let http = aws_smithy_http_client::Builder::new().tls_provider(provider).build_https();
    Ok(Client::from_conf(config.http_client(http).build()))
}

pub async fn run(s3: &Client, bucket: &str, call: Call) -> Result<Value> {
    let (put, get) = (s3.put_object().bucket(bucket), s3.get_object().bucket(bucket));
    match call {
        Call::Put { key, file } => {
            put.key(key).body(ByteStream::from_path(file).await?).send().await?;
        }
        Call::PutMultipart { key, file } => put_multipart(s3, bucket, &key, &read(file)?).await?,
        Call::PutIfAbsent { key, file } => {
            put.key(key).if_none_match("*").body(read(file)?.into()).send().await?;
        }
        Call::PutChecksum { key, file } => {
            let put = put.key(key).checksum_algorithm(ChecksumAlgorithm::Sha256);
            put.body(ByteStream::from_path(file).await?).send().await?;
        }
        Call::Get { key, file } => {
            write(file, get.key(key).send().await?.body.collect().await?.into_bytes())?;
        }
        Call::GetRange { key, file, start, end } => {
            let object = get.key(key).range(format!("bytes={start}-{}", end - 1)).send().await?;
            write(file, object.body.collect().await?.into_bytes())?;
        }
        Call::GetChecksum { key, file } => {
            let object = get.key(key).checksum_mode(ChecksumMode::Enabled).send().await?;
            write(file, object.body.collect().await?.into_bytes())?;
            return Ok(object.checksum_sha256.into());
        }
        Call::List { prefix } => {
            let listed = s3.list_objects_v2().bucket(bucket).prefix(prefix).send().await?;
            return Ok(listed.contents().iter().map(|object| object.key()).collect());
        }
        Call::Copy { key, to } => {
            let copy = s3.copy_object().bucket(bucket).key(to);
            copy.copy_source(format!("{bucket}/{key}")).send().await?;
        }
        Call::Delete { key } => {
            s3.delete_object().bucket(bucket).key(key).send().await?;
        }
        Call::Presign { key } => {
            let signing = PresigningConfig::expires_in(PRESIGNED_FOR)?;
            return Ok(get.key(key).presigned(signing).await?.uri().into());
        }
    }
    Ok(Value::Null)
}

async fn put_multipart(s3: &Client, bucket: &str, key: &str, bytes: &[u8]) -> Result<()> {
    let created = s3.create_multipart_upload().bucket(bucket).key(key).send().await?;
    let id = created.upload_id().ok_or("no upload id")?;
    let mut parts = CompletedMultipartUpload::builder();
    for (number, part) in (1..).zip(bytes.chunks(PART_BYTES)) {
        let upload = s3.upload_part().bucket(bucket).key(key).upload_id(id).part_number(number);
        let etag = upload.body(part.to_vec().into()).send().await?.e_tag;
        parts = parts.parts(CompletedPart::builder().part_number(number).set_e_tag(etag).build());
    }
    let complete = s3.complete_multipart_upload().bucket(bucket).key(key).upload_id(id);
    complete.multipart_upload(parts.build()).send().await?;
    Ok(())
}
