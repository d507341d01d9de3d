//! The matrix's operations with `object_store`.
//! A test checks that `connect` contains the documented settings verbatim.

use std::fs::{read, write};

use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::signer::Signer;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use serde_json::Value;

use crate::{Call, PART_BYTES, PRESIGNED_FOR, Result};

pub fn connect(bucket: &str) -> Result<AmazonS3> {
    let store = AmazonS3Builder::from_env().with_bucket_name(bucket).build()?;
    Ok(store)
}

pub async fn run(store: &AmazonS3, bucket: &str, call: Call) -> Result<Value> {
    match call {
        Call::Put { key, file } => {
            store.put(&Path::parse(key)?, read(file)?.into()).await?;
        }
        Call::PutMultipart { key, file } => {
            let mut upload = store.put_multipart(&Path::parse(key)?).await?;
            for part in read(file)?.chunks(PART_BYTES) {
                upload.put_part(part.to_vec().into()).await?;
            }
            upload.complete().await?;
        }
        Call::PutIfAbsent { key, file } => {
            store.put_opts(&Path::parse(key)?, read(file)?.into(), PutMode::Create.into()).await?;
        }
        Call::PutChecksum { key, file } => {
            let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
            let store = builder.with_checksum_algorithm(Checksum::SHA256).build()?;
            store.put(&Path::parse(key)?, read(file)?.into()).await?;
        }
        Call::Get { key, file } => {
            write(file, store.get(&Path::parse(key)?).await?.bytes().await?)?
        }
        Call::GetRange { key, file, start, end } => {
            write(file, store.get_range(&Path::parse(key)?, start..end).await?)?;
        }
        Call::GetChecksum { .. } => return Err("object_store does not read checksums".into()),
        Call::List { prefix } => {
            let listed = store.list_with_delimiter(Some(&Path::parse(prefix)?)).await?;
            return Ok(listed.objects.iter().map(|object| object.location.to_string()).collect());
        }
        Call::Copy { key, to } => store.copy(&Path::parse(key)?, &Path::parse(to)?).await?,
        Call::Delete { key } => store.delete(&Path::parse(key)?).await?,
        Call::Presign { key } => {
            let path = Path::parse(key)?;
            let url = store.signed_url(reqwest::Method::GET, &path, PRESIGNED_FOR).await?;
            return Ok(url.as_str().into());
        }
    }
    Ok(Value::Null)
}
