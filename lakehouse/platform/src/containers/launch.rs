//! Turns a revision into the description of one replica: its image or code, its variables, and what it may reach.
//! Unlike a run, a replica has no harness, so the platform masks its output. Nothing here uses Postgres.

use std::sync::Arc;

use nilas_launcher::Spec;
use tokio_util::sync::CancellationToken;

use crate::containers::Containers;
use crate::shared::credentials::{self, Holder};
use crate::shared::harness::Failure;
use crate::shared::logs::{Kind, Log, ServiceLog};
use crate::shared::pods;
use crate::shared::record::{Network, Placement};
use crate::shared::registry::{Deployed, Revision};
use crate::shared::runner::{Access, Code, Program};

/// A replica that is ready to start.
pub(crate) struct Launch {
    /// It lacks a name, and all that belongs to a stateful instance.
    pub spec: Spec,
    /// For its output. It masks the replica's secrets.
    pub log: ServiceLog,
    pub registration: Registration,
}

/// While this exists, the replica can renew its credentials, and its code stays in the cache.
pub(crate) struct Registration {
    _holder: Arc<Holder>,
    _code: Option<Code>,
}

/// With the `instance` of a snapshot, the credentials in that snapshot can be renewed again. An error is also logged.
pub(crate) async fn prepare(
    containers: &Arc<Containers>,
    revision: &Arc<Revision>,
    instance: &str,
) -> Result<Launch, String> {
    let log = ServiceLog::new(&containers.context, &revision.name, instance, &[]);
    Box::pin(describe(containers, revision, instance, &log)).await.map_err(|failure| {
        log.write(Kind::Error, &failure.message);
        failure.message
    })
}

async fn describe(
    containers: &Arc<Containers>,
    revision: &Arc<Revision>,
    instance: &str,
    log: &ServiceLog,
) -> Result<Launch, Failure> {
    let record = &revision.record;
    let container = record.container.as_ref().expect("only containers have replicas");
    let mut spec = Spec { pod: pods::options(record, log.warner()), ..Spec::default() };
    spec.image.clone_from(&container.image);
    let code = match container.image {
        Some(_) => None,
        None => Some(add_code(containers, revision, &mut spec, log).await?),
    };
    spec.command.extend_from_slice(&container.command);
    spec.ports.insert("PORT".to_owned(), container.port);
    spec.writable = container.writable.iter().map(Into::into).collect();

    let holder = containers.holders.register(revision, instance);
    let key = holder.issue(containers).await?;
    let mut access = Access::new(containers, record, &key, None).await?;
    access.confine(record, &mut spec);
    access.set("NILAS_REPLICA", instance);
    credentials::offer_to_aws_sdks(&mut access, &key, code.as_ref());
    if let Some(code) = &code {
        access.set("PYTHONPATH", &code.python_path);
    }
    spec.environment.extend(access.variables);
    Ok(Launch {
        spec,
        log: ServiceLog::new(&containers.context, &revision.name, instance, &access.secrets),
        registration: Registration { _holder: holder, _code: code },
    })
}

/// Makes `spec` run the record's `main`.
async fn add_code(
    containers: &Containers,
    revision: &Revision,
    spec: &mut Spec,
    log: &ServiceLog,
) -> Result<Code, Failure> {
    let record = &revision.record;
    let deployed = Deployed { record: record.clone(), code: revision.code.clone() };
    let (installer_log, mut entries) = Log::new();
    let install = async {
        // Moving the log here closes it afterwards. Dropping this future kills the installers.
        let (log, stop) = (installer_log, CancellationToken::new());
        Program { context: containers, deployed: &deployed, log: &log, stop: &stop }
            .add_code(spec)
            .await
    };
    let forward = async {
        while let Some(entry) = entries.recv().await {
            log.line(&entry.message);
        }
    };
    let code = tokio::join!(install, forward).0?;
    spec.command = code.server_command();
    spec.workdir = Some(code.directory());

    let launcher = containers.runner.launcher(containers, record.placement).await;
    let is_isolated = launcher.map_err(Failure::retryable)?.is_isolated();
    if is_isolated {
        spec.environment.insert("HOME".to_owned(), "/tmp".to_owned());
    }
    // On the machine's network, any other address would let clients bypass the gateway.
    let shares_network =
        record.placement == Placement::Local && (!is_isolated || record.network == Network::Host);
    let host = if shares_network { "127.0.0.1" } else { "0.0.0.0" };
    spec.environment.insert("HOST".to_owned(), host.to_owned());
    Ok(code)
}
