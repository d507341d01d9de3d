//! A client of a member's admin port, for the endpoints that `nilas write-back` uses.
//! Commands return when the cluster has carried them out.

use std::error::Error;
use std::time::Duration;

use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request};
use nilas_base::Clock;
use nilas_service::admin::generated_token;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector};
use serde::Deserialize;
use serde_json::json;

use crate::cluster::member::Member;
use crate::http::{Balancer, PlainConnector};

/// A takeover alone takes about 10 s.
const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One member's admin port.
pub(super) struct Admin {
    /// Ends with a slash.
    url: String,
    client: HttpClient,
}

/// The part of `/admin/write-back` that the demo reads.
#[derive(Debug, Deserialize)]
struct Status {
    problem: Option<String>,
    policies: Vec<Policy>,
    backlog: Backlog,
    unavailable_partitions: Vec<u64>,
}

#[derive(Debug, Deserialize)]
struct Policy {
    state: String,
}

/// What the cluster has acknowledged and not yet uploaded.
#[derive(Debug, Deserialize)]
pub(super) struct Backlog {
    pub(super) dirty_keys: u64,
    pub(super) dirty_bytes: u64,
}

impl Admin {
    pub(super) fn of(member: &Member) -> Result<Admin, Box<dyn Error>> {
        let client = PlainConnector(Balancer::default()).connect(&ClientOptions::default())?;
        Ok(Admin { url: member.addresses.dashboard_url.clone(), client })
    }

    /// Adds a policy that tolerates the loss of one node.
    pub(super) async fn enable(&self, bucket: &str, prefix: &str) -> Result<(), Box<dyn Error>> {
        self.wait_until("the layout is known", |_| true).await?;
        let policy = json!({"bucket": bucket, "prefix": prefix, "tolerate": 1});
        self.send(Method::POST, "admin/write-back/enable", policy.to_string()).await.map(drop)
    }

    pub(super) async fn wait_until_active(&self) -> Result<(), Box<dyn Error>> {
        let is_active = |status: &Status| {
            status.policies.iter().any(|it| it.state == "active")
                && status.unavailable_partitions.is_empty()
        };
        self.wait_until("the policy is active", is_active).await
    }

    /// Uploads everything and removes the policy.
    pub(super) async fn drain(&self) -> Result<(), Box<dyn Error>> {
        self.send(Method::POST, "admin/write-back/drain", "{}".to_owned()).await?;
        self.wait_until("the drain is complete", |status| status.policies.is_empty()).await
    }

    pub(super) async fn backlog(&self) -> Result<Backlog, Box<dyn Error>> {
        Ok(self.status().await?.backlog)
    }

    /// The value of one series of this node.
    pub(super) async fn metric(&self, series: &str) -> Result<u64, Box<dyn Error>> {
        let page = self.send(Method::GET, "metrics", String::new()).await?;
        let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        Ok(value.ok_or(format!("the node has no metric {series}"))?.parse()?)
    }

    /// Waits until the node knows the layout and `holds` is true.
    async fn wait_until(
        &self,
        what: &str,
        holds: impl Fn(&Status) -> bool,
    ) -> Result<(), Box<dyn Error>> {
        let clock = Clock::system();
        let deadline = clock.now().after(WAIT_MAX);
        loop {
            match self.status().await {
                Ok(status) if status.problem.is_none() && holds(&status) => return Ok(()),
                last if clock.now() >= deadline => {
                    return Err(
                        format!("waited {WAIT_MAX:?} in vain until {what}: {:?}", last?).into()
                    );
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn status(&self) -> Result<Status, Box<dyn Error>> {
        Ok(serde_json::from_str(&self.send(Method::GET, "admin/write-back", String::new()).await?)?)
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<String, Box<dyn Error>> {
        let address = self.url.trim_start_matches("http://").trim_end_matches('/').parse()?;
        let token = generated_token(address).await.ok_or("the member gives out no admin token")?;
        let request = Request::builder().method(method).uri(format!("{}{path}", self.url));
        let request = request.header(AUTHORIZATION, format!("Bearer {}", token.expose()));
        let request = request.header(CONTENT_TYPE, "application/json").body(body.into())?;
        let (response, body) = self.client.execute(request).await?.into_parts();
        let text = String::from_utf8_lossy(&body.bytes().await?).into_owned();
        if !response.status.is_success() {
            return Err(format!("/{path} returned {}: {text}", response.status).into());
        }
        Ok(text)
    }
}
