//! The operator's commands, and the life of a policy. It is announced first, so that every node asks the owners about its
//! keys before any is dirty, and it is removed only when none is dirty any more. Any node moves it on.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use nilas_base::Monotonic;
use nilas_durable::View;
use nilas_ec::blob::TOLERATE_MAX;
use nilas_ec::layout::{Layout, LogEntry, Policy, PolicyState};
use nilas_ec::partition::{Call, Name, Reply, Selector};
use nilas_ec::{Geometry, StreamId};

use crate::service::Service;
use crate::{Error, status};

const TICK: Duration = Duration::from_millis(250);

pub(crate) async fn enable(
    service: &Service,
    scope: &Name,
    tolerate: u8,
    geometry: Option<Geometry>,
) -> Result<Vec<String>, Error> {
    let warnings = check_nodes(service, scope, tolerate, geometry).map_err(Error::Invalid)?;
    let check =
        |layout: &Layout| check_layout(layout, scope, tolerate, geometry).map_err(Error::Invalid);
    if check(&*service.local.read_layout().await?)? {
        return Ok(warnings);
    }
    let multipart = service.local.probe(&scope.bucket, &scope.key, true).await?;
    let layout = service.local.update_layout(|layout| {
        if check(layout) != Ok(false) {
            return;
        }
        if layout.policies.is_empty() {
            (layout.tolerate, layout.geometry) = (tolerate, geometry);
            layout.partitions = service.shared.settings.partitions;
            let log = LogEntry { tolerate, ..LogEntry::default() };
            layout.logs.extend((0..layout.partitions).map(|it| (StreamId(it), log.clone())));
        }
        let (bucket, prefix, revision) = (scope.bucket.clone(), scope.key.clone(), layout.revision);
        layout.policies.push(Policy {
            bucket,
            prefix,
            state: PolicyState::Announced,
            revision,
            multipart,
        });
    });
    check(&*layout.await?)?;
    let relayed = "the origin has no conditional completion or no multipart ETags, so multipart uploads are relayed";
    Ok(warnings.into_iter().chain((!multipart).then(|| relayed.to_owned())).collect())
}

/// Returns warnings.
fn check_nodes(
    service: &Service,
    scope: &Name,
    tolerate: u8,
    geometry: Option<Geometry>,
) -> Result<Vec<String>, String> {
    let members = service.local.member_count();
    service.local.check_bucket(&scope.bucket)?;
    if tolerate > TOLERATE_MAX {
        return Err(format!("at most {TOLERATE_MAX} lost nodes can be tolerated, not {tolerate}"));
    }
    if tolerate > 0 && service.shard.cluster.is_none() {
        return Err("a single node cannot tolerate the loss of a node; form a cluster, or accept the risk with --tolerate 0".to_owned());
    }
    if let Some(geometry) = geometry {
        geometry.check(tolerate)?;
        if usize::from(geometry.quorum) > members {
            return Err(format!(
                "geometry {geometry} needs {} nodes, and the cluster has {members}; add nodes, or choose a smaller one",
                geometry.quorum
            ));
        }
    }
    Ok(match usize::from(tolerate) {
        0 => {
            vec!["with a tolerance of 0, the loss of one disk loses acknowledged writes".to_owned()]
        }
        tolerate if members <= tolerate => {
            vec![format!(
                "writes are relayed until the cluster has {} nodes; it has {members}",
                tolerate + 1
            )]
        }
        _ => Vec::new(),
    })
}

/// Whether the layout has this policy already.
fn check_layout(
    layout: &Layout,
    scope: &Name,
    tolerate: u8,
    geometry: Option<Geometry>,
) -> Result<bool, String> {
    if !layout.policies.is_empty() && (layout.tolerate, layout.geometry) != (tolerate, geometry) {
        let geometry =
            layout.geometry.map_or("no --geometry".to_owned(), |it| format!("--geometry {it}"));
        return Err(format!(
            "all policies share their tolerance and geometry; use --tolerate {} and {geometry}, or drain the other policies first",
            layout.tolerate
        ));
    }
    match layout.policies.iter().find(|policy| policy.overlaps(&scope.bucket, &scope.key)) {
        None => Ok(false),
        Some(policy) if policy.prefix == scope.key && policy.state != PolicyState::Draining => {
            Ok(true)
        }
        Some(Policy { bucket, prefix, .. }) => Err(format!(
            "the policy for {bucket}/{prefix} covers some of these keys; choose another prefix, or drain that policy and wait until it is gone"
        )),
    }
}

/// A scope without any policy is refused, since it is probably mistyped and the caller would rely on the flush.
pub(crate) async fn flush(service: &Service, scope: Option<Name>) -> Result<(), Error> {
    service.wait_for_layout().await?;
    let view = service.local.view();
    match scope {
        Some(Name { bucket, key })
            if !view.layout.policies.iter().any(|it| it.overlaps(&bucket, &key)) =>
        {
            Err(no_policy(&bucket, &key))
        }
        scope => service.flush(scope.map_or(Selector::All, Selector::Prefix)).await,
    }
}

fn no_policy(bucket: &str, prefix: &str) -> Error {
    Error::Invalid(format!(
        "there is no policy for {bucket}/{prefix}; nilas write-back status lists the policies"
    ))
}

pub(crate) async fn drain(service: &Service, scope: Option<Name>) -> Result<(), Error> {
    let is_meant = |policy: &Policy| {
        scope.as_ref().is_none_or(|it| it.bucket == policy.bucket && it.key == policy.prefix)
    };
    let layout = service.local.read_layout().await?;
    if let Some(Name { bucket, key }) =
        scope.as_ref().filter(|_| !layout.policies.iter().any(is_meant))
    {
        return Err(no_policy(bucket, key));
    }
    let draining = service.local.update_layout(|layout| {
        for policy in layout
            .policies
            .iter_mut()
            .filter(|it| is_meant(it) && it.state != PolicyState::Draining)
        {
            (policy.state, policy.revision) = (PolicyState::Draining, layout.revision);
        }
    });
    Ok(draining.await.map(drop)?)
}

pub(crate) async fn discard(service: &Service, name: Name) -> Result<(), Error> {
    service.wait_for_layout().await?;
    match service.call(&name, &Call::Discard(name.clone())).await? {
        Reply::Done => Ok(()),
        _ => Err(Error::Invalid(format!(
            "{}/{} is not stuck; only keys that nilas write-back status lists as stuck can be discarded",
            name.bucket, name.key
        ))),
    }
}

/// Activates announced policies and removes drained ones, on the first shard.
pub(crate) async fn advance(service: Rc<Service>) {
    let local = &service.local;
    // Since when all members have known each announcement, by its revision.
    let mut known_since: BTreeMap<u64, Monotonic> = BTreeMap::new();
    loop {
        service.shard.reactor.sleep(local.jittered(TICK)).await;
        let view = local.view();
        let previous = std::mem::take(&mut known_since);
        for policy in view.layout.policies.iter().filter(|_| view.problem.is_none()) {
            let is_due = match policy.state {
                PolicyState::Announced if is_known_everywhere(&view, policy) => {
                    let since = previous.get(&policy.revision).copied().unwrap_or(local.now());
                    known_since.insert(policy.revision, since);
                    local.now().since(since) >= service.shared.settings.activation_delay
                }
                PolicyState::Draining => is_drained(&service, &view, policy).await,
                PolicyState::Announced | PolicyState::Active => false,
            };
            if is_due
                && let Err(error) = local.update_layout(|layout| move_on(layout, policy)).await
            {
                tracing::debug!(%error, "a write-back policy was not moved on");
            }
        }
    }
}

fn is_known_everywhere(view: &View, policy: &Policy) -> bool {
    let mut nodes = view.directory.nodes.iter();
    nodes.all(|node| node.report().is_some_and(|report| report.revision >= policy.revision))
        && status::partitions(view).all(|stream| view.layout.active(stream).is_some())
}

/// An owner that knows of the drain accepts no more writes, and neither does any later one.
async fn is_drained(service: &Service, view: &View, policy: &Policy) -> bool {
    let scope = Name::new(&policy.bucket, &policy.prefix);
    let ask = |stream| status::ask_owner(service, stream, Some(scope.clone()), policy.revision);
    join_all(status::partitions(view).map(ask)).await.into_iter().all(|reply| {
        reply.is_some_and(|(backlog, _)| {
            backlog.dirty_keys + backlog.unresolved + backlog.staged_parts == 0
        })
    })
}

fn move_on(layout: &mut Layout, policy: &Policy) {
    let Some(index) = layout.policies.iter().position(|other| other == policy) else { return };
    if policy.state == PolicyState::Announced {
        layout.policies[index] =
            Policy { state: PolicyState::Active, revision: layout.revision, ..policy.clone() };
        return;
    }
    layout.policies.remove(index);
    if layout.policies.is_empty() {
        layout.logs.retain(|stream, _| stream.0 >= layout.partitions);
    }
}
