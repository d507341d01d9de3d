//! The region of each bucket, and what a response says about it. A host in a response is never
//! contacted: only the region is taken from it. Following a redirect is in `redirect`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::HeaderMap;
use nilas_base::HashMap;

use super::aws_host::{AwsHost, DEFAULT_REGION};
use super::endpoint::Endpoint;
use super::environment;
use crate::s3_api::failure::error_code;

/// Buckets whose region is remembered: the default quota of an AWS account.
const BUCKETS_MAX: usize = 10_000;
const REGION_BYTES_MAX: usize = 64;

/// Where a request is sent, and the region that it is signed for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) endpoint: Endpoint,
    pub(super) region: String,
}

/// The locations of one origin's buckets.
#[derive(Debug)]
pub(super) struct Regions {
    pub(super) configured: Arc<Location>,
    known: Mutex<HashMap<String, Arc<Location>>>,
}

/// What a response says about the region that its request was signed for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The response does not indicate a wrong region.
    Accepted,
    /// The bucket is in this region.
    Moved(String),
    /// A redirect that names no region.
    Elsewhere,
    /// An error that a wrong region would explain, among other causes.
    Doubtful,
}

impl Regions {
    pub(super) fn new(endpoint: Endpoint, region: String) -> Regions {
        Regions { configured: Arc::new(Location { endpoint, region }), known: Mutex::default() }
    }

    pub(super) fn is_aws(&self) -> bool {
        AwsHost::parse(&self.configured.endpoint.host).is_some()
    }

    /// The region to try if a server rejects signatures without naming one. `AWS_REGION` may have
    /// nothing to do with a server outside AWS, and nearly all of those accept the default.
    pub(super) fn fallback(&self) -> Option<&'static str> {
        let region = &self.configured.region;
        (region != DEFAULT_REGION && environment::has_region(region) && !self.is_aws())
            .then_some(DEFAULT_REGION)
    }

    /// Whether a bucket is likely enough to be in another region that a lookup is worth a request.
    pub(super) fn expects_redirects(&self) -> bool {
        self.is_aws()
            || self.fallback().is_some()
            || self.known().values().any(|location| *location != self.configured)
    }

    /// The location for a region. Only a public S3 endpoint of AWS changes its host.
    pub(super) fn locate(&self, region: &str) -> Arc<Location> {
        let endpoint = &self.configured.endpoint;
        let host = AwsHost::parse(&endpoint.host).and_then(|host| host.in_region(region));
        let host = host.unwrap_or_else(|| endpoint.host.clone());
        Arc::new(Location { endpoint: Endpoint { host, ..*endpoint }, region: region.to_owned() })
    }

    pub(super) fn get(&self, bucket: &str) -> Option<Arc<Location>> {
        self.known().get(bucket).cloned()
    }

    /// Caches a bucket's location. A full cache is cleared, which costs each bucket in use one
    /// redirect.
    pub(super) fn remember(&self, bucket: &str, location: &Arc<Location>) {
        let mut known = self.known();
        if known.len() >= BUCKETS_MAX {
            known.clear();
        }
        let earlier = known.insert(bucket.to_owned(), Arc::clone(location));
        drop(known);
        if location.region != self.configured.region && earlier.as_ref() != Some(location) {
            tracing::info!(
                "bucket {bucket:?} is in region {}, not {}; its requests go to {}",
                location.region,
                self.configured.region,
                location.endpoint
            );
        }
    }

    pub(super) fn forget(&self, bucket: &str) {
        self.known().remove(bucket);
    }

    fn known(&self) -> MutexGuard<'_, HashMap<String, Arc<Location>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a response with this status can indicate a wrong region: see [`Regions::judge`].
    pub(super) fn may_object(&self, status: u16) -> bool {
        matches!(status, 301 | 302 | 307 | 308 | 400) || status == 403 && self.fallback().is_some()
    }

    /// Classifies a response that may indicate a wrong region. `body` is `None` for a HEAD, which
    /// has no error code.
    pub(super) fn judge(&self, status: u16, headers: &HeaderMap, body: Option<&[u8]>) -> Verdict {
        let xml = String::from_utf8_lossy(body.unwrap_or_default());
        let named = || named_region(headers, &xml).map(|region| Verdict::Moved(region.to_owned()));
        match (status, body.map(|body| error_code(body).unwrap_or_default())) {
            (300..400, _) => named().unwrap_or(Verdict::Elsewhere),
            (400, None | Some("AuthorizationHeaderMalformed" | "InvalidRegion")) => {
                named().unwrap_or(Verdict::Doubtful)
            }
            // S3 returns these for a bucket in an opt-in region, and for a form's policy.
            (400, Some("IllegalLocationConstraintException" | "InvalidArgument")) => {
                named().unwrap_or(Verdict::Accepted)
            }
            (_, None | Some("SignatureDoesNotMatch" | "InvalidRegionName"))
                if self.fallback().is_some() =>
            {
                Verdict::Doubtful
            }
            _ => Verdict::Accepted,
        }
    }
}

fn named_region<'a>(headers: &'a HeaderMap, xml: &'a str) -> Option<&'a str> {
    let header = |name| headers.get(name)?.to_str().ok();
    let between = |start, end| Some(xml.split_once(start)?.1.split_once(end)?.0.trim());
    let of_host = |host: &'a str| {
        // The global endpoint implies the default region in a request, but says nothing about the
        // bucket here.
        AwsHost::parse(host)?.region().filter(|region| host.contains(region))
    };
    let is_valid = |region: &&str| {
        (1..=REGION_BYTES_MAX).contains(&region.len())
            && region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    let candidates = [
        header("x-amz-bucket-region"),
        between("<Region>", "</Region>"),
        between("<Endpoint>", "</Endpoint>").and_then(of_host),
        header("location").and_then(|url| of_host(url.split('/').nth(2)?)),
    ];
    candidates.into_iter().flatten().find(is_valid)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn regions() -> Regions {
        Regions::new(Endpoint::parse("http://store").expect("it is valid"), "home".to_owned())
    }

    #[test]
    fn the_table_of_buckets_is_bounded() {
        let regions = regions();
        for bucket in 0..=BUCKETS_MAX {
            regions.remember(&bucket.to_string(), &regions.configured);
            assert!(regions.known().len() <= BUCKETS_MAX);
        }
        assert!(regions.get(&BUCKETS_MAX.to_string()).is_some());
    }

    proptest! {
        #[test]
        fn no_response_changes_the_host_or_breaks_the_signatures_scope(
            xml in "(<Region>|</Region>|<Endpoint>|</Endpoint>|s3.eu-west-1.amazonaws.com|[a/, \né]){0,8}",
        ) {
            let regions = regions();
            match regions.judge(301, &HeaderMap::new(), Some(xml.as_bytes())) {
                Verdict::Moved(region) => {
                    prop_assert!(!region.is_empty() && !region.contains(['/', ',', ' ', '\n', 'é']));
                    prop_assert_eq!(&regions.locate(&region).endpoint, &regions.configured.endpoint);
                }
                other => prop_assert_eq!(other, Verdict::Elsewhere),
            }
        }
    }
}
