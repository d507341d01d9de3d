//! Ranged GETs whose signature covers the `range` header, as those of the AWS SDKs do. Each range
//! then has its own signature, so a server cannot reuse the verification of an earlier request.
//! The node's own signer leaves that header out, so this file implements Signature Version 4.

use bytes::Bytes;
use hmac::{Hmac, Mac};
use nilas_base::{ByteRange, UnixMillis};
use sha2::{Digest, Sha256};

use super::{Access, Credential, Expected, Requester, Target};
use crate::error::Result;
use crate::machine::utc_text;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
const SIGNED_HEADERS: &str = "host;range;x-amz-content-sha256;x-amz-date";

impl Requester {
    /// A GET of `range` of an object that holds `bytes`. `path` must need no percent-encoding.
    /// Only a key pair without a session token signs the range; other requests are those of `get`.
    pub(crate) fn get_signed_range(
        &self,
        path: &str,
        bytes: Bytes,
        range: ByteRange,
        wall: UnixMillis,
    ) -> Result<Target> {
        let Access::Signed(credential @ Credential { session_token: None, .. }) = &self.access
        else {
            return self.get(path, bytes, Some(range), wall);
        };
        let time = utc_text(wall).replace('-', "");
        let values = [
            self.host.clone(),
            format!("bytes={}-{}", range.start, range.end - 1),
            EMPTY_SHA256.to_owned(),
            time.clone(),
        ];
        let mut request = format!("GET {path} HTTP/1.1\r\n");
        let mut canonical = format!("GET\n{path}\n\n");
        for (name, value) in SIGNED_HEADERS.split(';').zip(&values) {
            request.extend([name, ": ", value, "\r\n"]);
            canonical.extend([name, ":", value, "\n"]);
        }
        canonical.extend(["\n", SIGNED_HEADERS, "\n", EMPTY_SHA256]);
        let authorization = authorization(credential, &time, &canonical);
        request.extend(["authorization: ", &authorization, "\r\n\r\n"]);
        let expected = Expected::Body(bytes.slice(range.start as usize..range.end as usize));
        Ok(Target { status: 206, ..Target::new(path, request.into_bytes(), expected) })
    }
}

fn authorization(credential: &Credential, time: &str, canonical_request: &str) -> String {
    let Credential { access_key, secret_key, region, .. } = credential;
    let scope = format!("{}/{region}/s3/aws4_request", &time[..8]);
    let digest = hex::encode(Sha256::digest(canonical_request));
    let key = scope.split('/').fold(format!("AWS4{secret_key}").into_bytes(), hmac);
    let signature = hex::encode(hmac(key, &format!("{ALGORITHM}\n{time}\n{scope}\n{digest}")));
    format!(
        "{ALGORITHM} Credential={access_key}/{scope}, SignedHeaders={SIGNED_HEADERS}, \
         Signature={signature}"
    )
}

fn hmac(key: Vec<u8>, text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(&key).expect("HMAC takes keys of any length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example "GET Object" of S3's documentation of signatures in the Authorization header.
    #[test]
    fn a_range_is_signed_as_in_the_example_of_s3() {
        let credential = Credential {
            access_key: "example".to_owned(),
            secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned(),
            ..Credential::for_measurement()
        };
        let host = "examplebucket.s3.amazonaws.com".to_owned();
        let requester = Requester { host, access: Access::Signed(credential) };
        let (range, wall) = (ByteRange::new(0, 10), UnixMillis(1_369_353_600_000));
        let target = requester.get_signed_range("/test.txt", vec![0; 20].into(), range, wall);
        let request = String::from_utf8(target.unwrap().request.to_vec()).unwrap();
        let signature = "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";
        assert!(request.ends_with(&format!("Signature={signature}\r\n\r\n")), "{request}");
    }
}
