//! Tests what named logs and the layout need from a bucket: atomic create-if-absent and compare-and-swap, and reads that
//! return the last write. ETags are opaque here, and the bucket may keep versions or refuse deletes.
//! `If-Match` need not fail on a deleted key. The layout, heads and markers are never deleted, and a partial WAL file
//! that a late upload brings back is ignored, since it was deleted only once its segment was complete.

use futures_util::future::join_all;
use http::Method;

use super::client::{Client, Purpose, Reply};
use super::{RACERS, RACES};
use crate::{Condition, Local, LogError as Error};

impl Local {
    /// Probes the location of a named log, and the layout's bucket if that is another one.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a bucket is unsuitable, and [`Error::Unavailable`] if the origin did not respond.
    pub(crate) async fn probe_for_log(&self, bucket: &str, prefix: &str) -> Result<(), Error> {
        probe(Client::new(self, bucket, prefix, Purpose::NamedLog)).await?;
        let (layout_bucket, layout_key) =
            (&self.node.settings.layout_bucket, &self.node.settings.layout_key);
        if layout_bucket != bucket {
            probe(Client::new(self, layout_bucket, layout_key, Purpose::Layout)).await?;
        }
        Ok(())
    }
}

async fn probe(client: Client<'_>) -> Result<(), Error> {
    let result = run(&client).await;
    // What remains has been logged, and is harmless.
    let _ = client.clean_up().await;
    result
}

async fn run(client: &Client<'_>) -> Result<(), Error> {
    if !check_replacement(client).await? {
        return Ok(());
    }
    check_conditions(client).await?;
    for _ in 0..RACES {
        let key = client.new_key();
        let created = race(client, &key, Condition::Absent).await?;
        race(client, &key, Condition::Matches(&created)).await?;
    }
    Ok(())
}

/// Checks that an object can be replaced at all. Returns false if the layout's bucket cannot be probed.
///
/// A bucket that forbids this forbids deletes too, and a stream repeats the probe every minute. So this step always uses
/// the same key, and accepts that another probe of this node changes or deletes it meanwhile.
async fn check_replacement(client: &Client<'_>) -> Result<bool, Error> {
    let key = client.fixed_key();
    let mut current = get(client, &key).await?;
    if !current.is_success() {
        current = client.put(&key, &client.new_body(), Condition::Absent).await?;
        if current.is_refusal() {
            return Ok(true);
        }
        if matches!(current.status, 400 | 403 | 404) {
            client.forget(&key);
        }
        // The node may be allowed to write only the layout itself. Its origin has just passed the probe.
        if client.purpose == Purpose::Layout && matches!(current.status, 400 | 403) {
            return Ok(false);
        }
        client.require_success(&current, "a PUT with If-None-Match: *")?;
    }
    let etag = etag_in(client, &current)?;
    let reply = client.put(&key, &client.new_body(), Condition::Matches(&etag)).await?;
    if matches!(reply.status, 400 | 403) {
        return Err(client.unsuitable(&format!(
            "an object could not be replaced by a PUT with If-Match ({}); allow the node to read \
             and overwrite objects, and protect them by versioning instead of a retention policy \
             that forbids overwrites",
            reply.explanation()
        )));
    }
    Ok(true)
}

async fn check_conditions(client: &Client<'_>) -> Result<(), Error> {
    let key = client.new_key();
    let (first, second, third) = (client.new_body(), client.new_body(), client.new_body());
    let reply = client.put(&key, &first, Condition::Absent).await?;
    client.require_success(&reply, "a PUT with If-None-Match: *")?;
    let outdated = etag_in(client, &reply)?;
    require_content(client, &key, &first, &outdated).await?;

    let reply = client.put(&key, &second, Condition::Matches(&outdated)).await?;
    client.require_success(&reply, "a PUT with If-Match and the current ETag")?;
    let current = etag_in(client, &reply)?;
    if current == outdated {
        return Err(client.unsuitable(
            "an object kept its ETag when it was replaced; use an origin with conditional writes",
        ));
    }

    let reply = client.put(&key, &third, Condition::Absent).await?;
    client.require_refusal(&reply, "If-None-Match: * on a PUT to an existing key")?;
    let reply = client.put(&key, &third, Condition::Matches(&outdated)).await?;
    client.require_refusal(&reply, "If-Match on a PUT with the ETag of an older version")?;
    require_content(client, &key, &second, &current).await
}

/// Sends PUTs with the same condition at once, and returns the ETag of the only winner.
async fn race(client: &Client<'_>, key: &str, condition: Condition<'_>) -> Result<String, Error> {
    let bodies: Vec<String> = (0..RACERS).map(|_| client.new_body()).collect();
    let replies = join_all(bodies.iter().map(|body| client.put(key, body, condition))).await;
    let replies = replies.into_iter().collect::<Result<Vec<_>, _>>()?;
    let winner = client.only_winner(&replies, "conditional PUTs")?;
    let etag = etag_in(client, &replies[winner])?;
    require_content(client, key, &bodies[winner], &etag).await?;
    Ok(etag)
}

/// Uses GET, because a HEAD succeeds without the permission to decrypt.
async fn require_content(
    client: &Client<'_>,
    key: &str,
    body: &str,
    etag: &str,
) -> Result<(), Error> {
    let reply = get(client, key).await?;
    if reply.status != 404 {
        client.require_success(&reply, "a GET of a new object")?;
    }
    if reply.body != body.as_bytes() || reply.etag().as_deref() != Some(etag) {
        return Err(client.unsuitable(
            "a GET did not return the content and ETag of the last successful write; use an origin \
             with atomic conditional writes and consistent reads",
        ));
    }
    Ok(())
}

async fn get(client: &Client<'_>, key: &str) -> Result<Reply, Error> {
    client.send(client.request(Method::GET, key, String::new())).await
}

fn etag_in(client: &Client<'_>, reply: &Reply) -> Result<String, Error> {
    reply.etag().ok_or_else(|| {
        client.unsuitable("a response has no ETag; use an origin with conditional writes")
    })
}
