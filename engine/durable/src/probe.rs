//! Tests whether an origin is safe for write-back, before a policy is added: the bucket must be unversioned, ETags must
//! be MD5 digests, and conditional PUTs must be atomic. Named logs need less, and have their own probe in `named`.
//! A probe writes a few small objects under the given prefix, and removes them whatever the result.

mod client;
mod multipart;
mod named;

use futures_util::future::join_all;
use http::Method;

use crate::{Condition, Local, LogError as Error, etag_of};
use client::{Client, Purpose, Reply};

/// Writers in each race.
const RACERS: usize = 8;
/// Races of each kind. A race can only show that conditions are not atomic, so it is repeated.
const RACES: usize = 2;

impl Local {
    /// Probes the origin. With `tests_multipart`, returns whether multipart uploads can be written back too.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the origin is unsuitable, and [`Error::Unavailable`] if it did not respond.
    pub async fn probe(
        &self,
        bucket: &str,
        prefix: &str,
        tests_multipart: bool,
    ) -> Result<bool, Error> {
        let client = Client::new(self, bucket, prefix, Purpose::Policy);
        let result = run(&client, tests_multipart).await;
        let cleaned = client.clean_up().await;
        let has_multipart = result?;
        cleaned.map(|()| has_multipart)
    }
}

async fn run(client: &Client<'_>, tests_multipart: bool) -> Result<bool, Error> {
    check_versioning(client).await?;
    check_conditions(client).await?;
    for _ in 0..RACES {
        let key = client.new_key();
        let created = race(client, &key, Condition::Absent).await?;
        race(client, &key, Condition::Matches(&created)).await?;
    }
    if !tests_multipart {
        return Ok(false);
    }
    match multipart::check(client).await {
        Ok(()) => Ok(true),
        Err(Error::Invalid(reason)) => {
            tracing::warn!("multipart uploads will be relayed, not written back: {reason}");
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// The key under a prefix that is the same in every test by one store's node.
pub(crate) fn fixed_key(prefix: &str, store: nilas_ec::StoreId) -> String {
    format!("{prefix}.nilas-probe-{:016x}", store.0)
}

async fn check_versioning(client: &Client<'_>) -> Result<(), Error> {
    let reply = client.send(client.bucket_request("versioning")).await?;
    // An origin that does not implement versioning has none.
    if matches!(reply.status, 405 | 501) {
        return Ok(());
    }
    client.require_success(&reply, "GetBucketVersioning")?;
    match reply.field("Status").filter(|status| status == "Enabled" || status == "Suspended") {
        Some(status) => Err(client.unsuitable(&format!(
            "its versioning is {}; use a bucket that has never had versioning",
            status.to_lowercase()
        ))),
        None => Ok(()),
    }
}

async fn check_conditions(client: &Client<'_>) -> Result<(), Error> {
    let (first, second) = (client.new_body(), client.new_body());
    let key = create_first(client, &first).await?;
    let (current, other) = (etag_of(&first), etag_of(&second));

    let reply = client.put(&key, &second, Condition::Absent).await?;
    client.require_refusal(&reply, "If-None-Match: * on a PUT to an existing key")?;
    let reply = client.put(&key, &second, Condition::Matches(&other)).await?;
    client.require_refusal(&reply, "If-Match on a PUT with the wrong ETag")?;
    client.require_stored(&key, &current).await?;

    let reply = client.put(&key, &second, Condition::Matches(&current)).await?;
    client.require_success(&reply, "a PUT with If-Match and the current ETag")?;
    check_etag(client, &reply, &second)?;

    // A late upload must not bring back a key that has been deleted.
    let reply = client.send(client.request(Method::DELETE, &key, String::new())).await?;
    client.require_success(&reply, "a DELETE")?;
    let reply = client.put(&key, &first, Condition::Matches(&other)).await?;
    if reply.status == 404 {
        return Ok(());
    }
    client.require_refusal(&reply, "If-Match on a PUT to a deleted key")
}

/// Creates an object and returns its key. If the origin rejects the key, a table's data file is tried.
async fn create_first(client: &Client<'_>, body: &str) -> Result<String, Error> {
    let mut key = client.new_key();
    let mut reply = client.put(&key, body, Condition::Absent).await?;
    if matches!(reply.status, 400 | 403) {
        client.forget(&key);
        client.uses_table_keys.set(true);
        key = client.new_key();
        reply = client.put(&key, body, Condition::Absent).await?;
    }
    if matches!(reply.status, 400 | 403) {
        client.forget(&key);
    }
    client.require_success(&reply, "a PUT with If-None-Match: *")?;
    check_etag(client, &reply, body).map(|()| key)
}

fn check_etag(client: &Client<'_>, reply: &Reply, body: &str) -> Result<(), Error> {
    if reply.etag() == Some(etag_of(body)) {
        return Ok(());
    }
    Err(client.unsuitable(
        "its ETags are not the MD5 of the content; use an S3 bucket without SSE-KMS as its default encryption",
    ))
}

/// Sends PUTs with the same condition at once, and returns the ETag of the only winner.
async fn race(client: &Client<'_>, key: &str, condition: Condition<'_>) -> Result<String, Error> {
    let bodies: Vec<String> = (0..RACERS).map(|_| client.new_body()).collect();
    let replies = join_all(bodies.iter().map(|body| client.put(key, body, condition))).await;
    let replies = replies.into_iter().collect::<Result<Vec<_>, _>>()?;
    let etag = etag_of(&bodies[client.only_winner(&replies, "conditional PUTs")?]);
    client.require_stored(key, &etag).await?;
    Ok(etag)
}
