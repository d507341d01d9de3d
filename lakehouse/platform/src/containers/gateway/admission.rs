//! Decides who may call a private container. The container acts with its own rights, so a caller must have all of them
//! itself, or be named in `callers`.

use futures::future::try_join_all;
use nilas_http::caller::NodeKey;
use nilas_origin::Signer;
use nilas_service::access::Mode;

use crate::shared::caller::Admin;
use crate::shared::credentials::{ReplicaId, RunId};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{Container, DEPLOYMENT_CALLER, Grants, Network, Record};
use crate::shared::{Context, runner};

pub(super) async fn check(
    context: &Context,
    key: &NodeKey,
    record: &Record,
    container: &Container,
) -> Result<()> {
    if Admin::require(key).is_ok() {
        return Ok(());
    }
    let caller = caller_name(key);
    let is_named = caller.as_ref().is_some_and(|caller| {
        container.callers.contains(caller)
            || caller.strip_prefix(DEPLOYMENT_CALLER) == Some(record.name.as_str())
    });
    if is_named || (has_only_data_grants(record, container) && covers(context, key, record).await?)
    {
        return Ok(());
    }
    let remedy = match caller {
        Some(caller) => format!("add {caller:?} to `callers` in its deployment.toml"),
        None => "use an access key that `callers` names in its deployment.toml".to_owned(),
    };
    Err(ErrorKind::Forbidden.error(format!(
        "the container {} has rights that this credential lacks; {remedy}",
        record.name
    )))
}

/// As `callers` has it. Credentials that a catalog has vended have no name, so that they stay limited to their tables.
fn caller_name(key: &NodeKey) -> Option<String> {
    let Some(subject) = key.subject() else { return Some(key.access_key.clone()) };
    let of_run = RunId::parse(subject).map(|it| it.deployment);
    let deployment = of_run.or_else(|| ReplicaId::parse(subject).map(|it| it.deployment))?;
    Some(format!("{DEPLOYMENT_CALLER}{deployment}"))
}

/// A key's scope is a set of objects, so it can cover only tables and files.
fn has_only_data_grants(record: &Record, container: &Container) -> bool {
    let Grants { read: _, write: _, read_files: _, write_files: _, queues, hosts, databases } =
        &record.grants;
    queues.is_empty()
        && hosts.is_empty()
        && databases.is_empty()
        && record.secrets.is_empty()
        && record.network == Network::Isolated
        && container.volume.is_none()
}

/// Tables are looked up each time, since one that is dropped and created again has another location.
async fn covers(context: &Context, key: &NodeKey, record: &Record) -> Result<bool> {
    // A container reads with the node's identity at the origin, which may have more rights than the key's own.
    let acts_as_node = *key.signer() == Signer::Node;
    let allows =
        |bucket: &str, prefix: &str, mode: Mode| acts_as_node && key.allows(bucket, prefix, mode);
    let Grants { read_files, write_files, .. } = &record.grants;
    if !read_files.iter().all(|it| allows(&it.bucket, &it.prefix, Mode::ReadOnly))
        || !write_files.iter().all(|it| allows(&it.bucket, &it.prefix, Mode::ReadWrite))
    {
        return Ok(false);
    }
    let modes = runner::table_modes(record);
    let tables = try_join_all(modes.keys().map(|name| context.tables.load_granted(name))).await?;
    Ok(tables.iter().zip(modes.into_values()).all(|(table, mode)| match table {
        Some(table) if !table.folders.is_empty() => {
            table.folders.iter().all(|(bucket, prefix)| allows(bucket, prefix, mode))
        }
        // A replica may still have credentials for a table that was dropped.
        _ => acts_as_node && key.is_unrestricted() && key.mode() >= mode,
    }))
}
