//! `accept-loss`: what it would do to each log that cannot be recovered, and doing it. The log's side is in
//! `nilas_durable`.

use std::time::Duration;

use futures_util::future::join_all;
use nilas_durable::{LogError, Remains};
use nilas_ec::StreamId;
use serde::{Deserialize, Serialize};

use crate::service::Service;
use crate::{Error, status};

/// How long an owner has to show that it works, before a loss is accepted. One without a quorum never replies.
const OWNER_TIME_MAX: Duration = Duration::from_millis(500);

/// What accepting the loss of one partition or named log would do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LossForecast {
    /// The partition or log.
    pub number: u64,
    /// `behind` (copies of its last term are left), `outdated` (only older ones), `nothing`, or `refused`.
    pub remains: String,
    /// The nodes that have those copies.
    pub nodes: Vec<String>,
    /// Why it would be refused.
    pub refusal: Option<String>,
}

pub(crate) async fn forecast(service: &Service) -> Result<Vec<LossForecast>, Error> {
    let layout = service.local.read_layout().await?;
    let lost = layout.logs.keys().filter(|stream| !service.local.node.can_recover(**stream));
    let forecasts = lost.map(async |stream| {
        let (remains, nodes, refusal) = match service.local.forecast_loss(*stream).await {
            Ok(Remains::Behind(nodes)) => ("behind", nodes, None),
            Ok(Remains::Outdated(nodes)) => ("outdated", nodes, None),
            Ok(_) => ("nothing", Vec::new(), None),
            Err(LogError::Invalid(refusal)) => ("refused", Vec::new(), Some(refusal)),
            Err(error) => return Err(Error::from(error)),
        };
        Ok(LossForecast { number: stream.0, remains: remains.to_owned(), nodes, refusal })
    });
    join_all(forecasts).await.into_iter().collect()
}

pub(crate) async fn accept(service: &Service, stream: StreamId) -> Result<(), Error> {
    let layout = service.local.read_layout().await?;
    let has_owner = layout.active(stream).is_some_and(|active| {
        !stream.is_named() && service.local.view().directory.is_reachable(&active.owner)
    });
    // The owner may reach replicas that this node does not.
    let asking = status::ask_owner(service, stream, None, 0);
    if has_owner
        && matches!(service.shard.reactor.timeout(OWNER_TIME_MAX, asking).await, Ok(Some(_)))
    {
        return Err(Error::Invalid(format!(
            "partition {} has enough replicas to recover without a loss; wait, and check that the origin responds",
            stream.0
        )));
    }
    service.local.accept_loss(stream).await?;
    tracing::warn!(partition = stream.0, "the loss of write-back replicas was accepted");
    Ok(())
}
