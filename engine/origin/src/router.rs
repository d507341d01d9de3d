//! Combines several origins into one, and routes each request to the origin of its bucket. Only
//! ListBuckets goes to all of them. `source::origins` keeps their queues and circuit breakers
//! separate.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use nilas_base::{Clock, Glob, UnixMillis};
use nilas_net::Code;
use nilas_net::copy_source::parse_copy_source;
use nilas_net::date::parse_iso_date;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio::task::JoinSet;

use super::s3_api::bucket::bucket_list_response;
use super::s3_api::call::Call;
use super::s3_api::copy::COPY_SOURCE;
use super::s3_api::failure::{
    Outcome, not_implemented, refused_because, require_node_identity, settle,
};
use super::{
    BoxFuture, Origin, OriginAnswer, OriginRequest, OriginResult, OriginSettings, Routes, S3Relay,
    Signer,
};

/// How long an origin may take to list its buckets.
const LIST_TIME_MAX: Duration = Duration::from_secs(5);
/// Bytes of one origin's list of buckets.
const LIST_BYTES_MAX: usize = 4 << 20;

/// One of the origins.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) origin: Arc<dyn Origin>,
    /// Whether the origin authorises S3 identities itself.
    pub(super) is_s3: bool,
}

/// The default origin and those of the groups, as `routes` numbers them.
pub(super) struct Router {
    pub(super) routes: Routes,
    pub(super) members: Vec<Member>,
    pub(super) clock: Clock,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BucketList {
    buckets: Buckets,
}

#[derive(Deserialize)]
struct Buckets {
    #[serde(rename = "Bucket", default)]
    entries: Vec<BucketEntry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BucketEntry {
    name: String,
    #[serde(default)]
    creation_date: String,
}

impl Member {
    async fn ask(&self, request: OriginRequest) -> Outcome<OriginAnswer> {
        if !self.is_s3 {
            require_node_identity(&request.signer)?;
        }
        Ok(Arc::clone(&self.origin).handle(request).await?)
    }

    /// The names and creation times of the buckets, or `None` if the origin does not return them.
    async fn buckets(&self) -> Option<Vec<(String, UnixMillis)>> {
        let request = OriginRequest::for_bucket(Method::GET, "");
        read_buckets(self.ask(request).await.ok()?).await
    }
}

async fn read_buckets(response: OriginAnswer) -> Option<Vec<(String, UnixMillis)>> {
    let xml = response.body.collect(LIST_BYTES_MAX).await.ok()?;
    let list: BucketList = quick_xml::de::from_reader(&xml[..]).ok()?;
    let dated = |entry: BucketEntry| {
        (entry.name, parse_iso_date(entry.creation_date.as_bytes()).unwrap_or(UnixMillis(0)))
    };
    Some(list.buckets.entries.into_iter().map(dated).collect())
}

/// Whether it is a ListBuckets that all origins contribute to.
fn is_merged_listing(request: &OriginRequest) -> bool {
    request.bucket.is_empty() && request.method == Method::GET && request.signer == Signer::Node
}

impl Router {
    async fn route(&self, request: OriginRequest) -> Outcome<OriginAnswer> {
        if is_merged_listing(&request) {
            Call::decode(request, &self.clock)?.0.allow_parameters(&[])?;
            return Ok(self.list_buckets().await);
        }
        self.member_for(&request)?.ask(request).await
    }

    fn member_for(&self, request: &OriginRequest) -> Outcome<&Member> {
        let number = self.routes.origin_of(&request.bucket);
        // The destination's origin would look for the source among its own buckets.
        for source in request.headers.get_all(COPY_SOURCE) {
            let source = parse_copy_source(source.as_bytes())
                .map_err(|error| refused_because(Code::InvalidArgument, error.to_string()))?;
            if self.routes.origin_of(&source.bucket) != number {
                return Err(not_implemented(
                    "copies from another origin; download and upload instead",
                ));
            }
        }
        Ok(&self.members[number])
    }

    /// An origin that gives no list contributes the buckets that its group names literally.
    async fn list_buckets(&self) -> OriginAnswer {
        let mut lists = JoinSet::new();
        for (number, member) in self.members.iter().cloned().enumerate() {
            lists.spawn(async move {
                (number, tokio::time::timeout(LIST_TIME_MAX, member.buckets()).await.ok().flatten())
            });
        }
        let mut buckets = Vec::new();
        for (number, list) in lists.join_all().await {
            let named = self.routes.patterns(number).filter_map(Glob::literal);
            let list = list.unwrap_or_else(|| named.map(|name| (name, UnixMillis(0))).collect());
            buckets
                .extend(list.into_iter().filter(|(name, _)| self.routes.origin_of(name) == number));
        }
        buckets.sort();
        bucket_list_response(&buckets)
    }

    async fn probe_all(&self, bucket: Option<String>) -> Result<String, String> {
        let mut probes = JoinSet::new();
        for (number, member) in self.members.iter().enumerate() {
            let given = bucket.clone().filter(|name| self.routes.origin_of(name) == number);
            let bucket = given.or_else(|| self.routes.patterns(number).find_map(Glob::literal));
            probes.spawn(Arc::clone(&member.origin).probe(bucket));
        }
        let mut results = probes.join_all().await;
        results.sort();
        let problems: Vec<_> = results.iter().filter_map(|result| result.clone().err()).collect();
        match problems.is_empty() {
            true => Ok(results.into_iter().flatten().collect::<Vec<_>>().join("; ")),
            false => Err(problems.join("; ")),
        }
    }
}

impl Origin for Router {
    fn handle(self: Arc<Self>, request: OriginRequest) -> BoxFuture<'static, OriginResult> {
        let (resource, is_head) = (request.path_raw.clone(), request.method == Method::HEAD);
        Box::pin(async move { settle(self.route(request).await, &resource, is_head) })
    }

    fn s3_relay(&self, request: &OriginRequest) -> Option<&S3Relay> {
        let member = self.member_for(request).ok().filter(|_| !is_merged_listing(request))?;
        member.origin.s3_relay(request)
    }

    /// Only the default origin checks vended keys, so that a key that was vended for one store is
    /// never sent to another.
    fn checks_keys(&self, bucket: &str) -> bool {
        self.routes.origin_of(bucket) == 0 && self.members[0].origin.checks_keys(bucket)
    }

    fn id(&self) -> [u8; 16] {
        let mut digest = Sha256::new_with_prefix("router\n");
        for (number, member) in self.members.iter().enumerate() {
            let patterns: Vec<_> = self.routes.patterns(number).map(Glob::to_string).collect();
            digest.update(member.origin.id());
            digest.update(serde_json::to_vec(&patterns).expect("strings are JSON"));
        }
        digest.finalize()[..16].try_into().expect("a SHA-256 has 32 bytes")
    }

    fn describe(&self) -> String {
        self.members.iter().map(|member| member.origin.describe()).collect::<Vec<_>>().join(", ")
    }

    fn rotate_keys(&self, settings: &[&OriginSettings]) {
        for (member, settings) in self.members.iter().zip(settings) {
            member.origin.rotate_keys(&[settings]);
        }
    }

    fn probe(
        self: Arc<Self>,
        bucket: Option<String>,
    ) -> BoxFuture<'static, Result<String, String>> {
        Box::pin(async move { self.probe_all(bucket).await })
    }
}
