//! Builds workers, containers and databases over their shared context, and starts and stops them.
//! Their tasks start once Postgres is ready. The rest of the process does not wait for that.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::{FutureExt, try_join3};
use nilas_http::{AdminToken, Failure};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::containers::{self, Containers, gateway};
use crate::databases::{self, Databases};
use crate::shared::error::ErrorKind;
use crate::shared::holds::DailyPass;
use crate::shared::lake::owner::{self, Occasion};
use crate::shared::platform::Platform;
use crate::shared::{self, Context, logs, pods, registry, services};
use crate::workers::{self, Workers};

/// How long the background tasks may take to end.
const SHUTDOWN_MAX: Duration = Duration::from_secs(5);
/// The node may start later than this process, so its absence is reported only after this time.
const NODE_WAIT_MAX: Duration = Duration::from_secs(60);
const NODE_RETRY: Duration = Duration::from_millis(200);
const REFUSAL_RETRY: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Products {
    pub context: Arc<Context>,
    pub workers: Arc<Workers>,
    pub containers: Arc<Containers>,
    pub databases: Arc<Databases>,
}

impl Products {
    /// They exist if `platform.postgres` is set.
    pub(crate) async fn new(
        platform: &Arc<Platform>,
        admin_token: AdminToken,
    ) -> Result<Option<Products>, Failure> {
        Ok(Context::new(platform, workers::ACTIVATE).await?.map(|context| Products {
            workers: Arc::new(Workers::new(&context)),
            containers: Arc::new(Containers::new(&context)),
            databases: Arc::new(Databases::new(&context, admin_token)),
            context,
        }))
    }

    /// Everything under `/v1`.
    pub(crate) fn routes(&self) -> Router {
        let containers =
            containers::routes(&self.containers).merge(gateway::routes(&self.containers));
        let databases = services::on_leader(&self.context, databases::routes());
        shared::routes(&self.context)
            .merge(workers::routes().with_state::<()>(Arc::clone(&self.workers)))
            .merge(containers.with_state::<()>(Arc::clone(&self.containers)))
            .merge(databases.with_state::<()>(Arc::clone(&self.databases)))
    }
}

/// Runs the background tasks until shutdown, and keeps the database until `serving` has ended too. Fails if a task panics.
pub(crate) async fn run(
    products: Products,
    maintenance: Arc<dyn DailyPass>,
    serving: impl Future<Output = ()>,
) -> Result<(), tokio::task::JoinError> {
    let context = &products.context;
    let work = async {
        if context.shutdown.run_until_cancelled(context.database.ready()).await.is_none() {
            return Ok(());
        }
        let mut tasks = JoinSet::new();
        workers::spawn(&products.workers, maintenance, &mut tasks);
        tasks.spawn(logs::run(context.clone()));
        tasks.spawn(pods::leftovers::run(context.clone()));
        tasks.spawn(registry::recover(context.clone()));
        while let Some(Some(ended)) = context.shutdown.run_until_cancelled(tasks.join_next()).await
        {
            ended?;
        }
        if tokio::time::timeout(SHUTDOWN_MAX, tasks.join_all()).await.is_err() {
            tracing::warn!(
                "runs did not stop in time; their jobs continue when their leases expire"
            );
        }
        Ok(())
    };
    let served = products.clone();
    let services = services::run(Arc::clone(context), move || serve_term(served.clone()));
    let services = tokio::spawn(logs::store_during(Arc::clone(context), services));
    let run_to_end = async {
        try_join3(work, services, serving.map(Ok)).await?;
        if !owner::is_displaced(context) {
            workers::record_stop(&products.workers).await;
        }
        Ok(())
    };
    let connected = async {
        tokio::select! {
            ended = run_to_end => ended,
            never = connect_while_owner(context) => match never {},
        }
    };
    let ended = context.database.maintain_during(connected).await;
    owner::record_stop(context);
    ended
}

/// Every product waits for Postgres, so none runs in a lake that is refused or has another owner.
async fn connect_while_owner(context: &Context) -> Infallible {
    let began = Instant::now();
    while let Err(error) = owner::check(context, Occasion::Start).await
        && !owner::is_displaced(context)
    {
        if error.kind == ErrorKind::Unavailable && began.elapsed() < NODE_WAIT_MAX {
            tokio::time::sleep(NODE_RETRY).await;
        } else {
            context.database.report(error.message);
            tokio::time::sleep(REFUSAL_RETRY).await;
        }
    }
    let message = tokio::select! {
        biased;
        message = owner::displaced(context) => message,
        never = context.database.stay_connected() => match never {},
    };
    context.database.report(message);
    context.services.stop().await;
    context.shutdown.cancel();
    std::future::pending().await
}

/// The parts stop in turn, since requests in progress need their containers, and containers their databases.
async fn serve_term(products: Products) {
    let services = &products.context.services;
    let [gateway, containers, databases] = std::array::from_fn(|_| CancellationToken::new());
    tracing::info!("this process runs the containers and databases");
    tokio::join!(
        databases::serve(Arc::clone(&products.databases), databases.clone()),
        async {
            containers::serve(Arc::clone(&products.containers), containers.clone()).await;
            services.resign();
            databases.cancel();
        },
        async {
            gateway::serve(Arc::clone(&products.containers), gateway.clone()).await;
            containers.cancel();
        },
        async {
            services.lead().await;
            gateway.cancel();
        },
        pods::leftovers::serve(&products.context, &gateway),
    );
}
