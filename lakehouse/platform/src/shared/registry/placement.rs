//! Checks that a record can run where it asks to, and says what will differ there.

use crate::shared::record::{Network, OnIdle, Placement, Record};
use crate::shared::services::capacity::Resources;
use crate::shared::{Context, credentials, pods, runner};

/// The error has the key of the record to change, and the cause.
pub(crate) async fn check_placement(
    context: &Context,
    record: &Record,
) -> Result<(), (&'static str, String)> {
    match record.placement {
        Placement::Local => {
            context.runner.check_local().await.map_err(|cause| ("placement", cause))?;
            let fits = |key, wanted| context.capacity.check(wanted).map_err(|cause| (key, cause));
            fits("memory", Resources::new(record.memory_bytes, 0.0))?;
            fits("cpu", Resources::new(0, record.cpu))
        }
        Placement::Kubernetes => {
            let settings = &context.platform.settings;
            let address = settings.listen.ip();
            let missing = if settings.kubernetes_namespace.is_none() {
                "kubernetes_namespace"
            } else if settings.kubernetes_image.is_none() && record.image().is_none() {
                "kubernetes_image"
            } else if settings.host.is_none() && (address.is_loopback() || address.is_unspecified())
            {
                "host to the address at which they reach this machine"
            } else {
                return Ok(());
            };
            Err(("placement", format!("this needs Pods; set platform.{missing}")))
        }
    }
}

/// What the author of a change may not expect. `earlier` is the record that it replaces.
pub(super) fn warnings(
    context: &Context,
    record: &Record,
    earlier: Option<&Record>,
) -> Vec<&'static str> {
    let mut warnings = Vec::new();
    if record.placement == Placement::Kubernetes {
        if !record.grants.hosts.is_empty() && record.network == Network::Isolated {
            warnings.push(
                "a NetworkPolicy cannot match host names, so grants.hosts opens all public addresses",
            );
        }
        if record.container.as_ref().is_some_and(|it| it.on_idle == OnIdle::Suspend) {
            warnings.push(
                "Kubernetes cannot suspend a Pod, so it keeps running; to scale to zero, set \
                 on_idle = \"stop\"",
            );
        }
    }
    let url = pods::endpoint(&context.platform, record.placement, &context.platform.url());
    let has_tables = !runner::table_modes(record).is_empty();
    if record.image().is_some() && has_tables && !credentials::can_aws_sdks_renew_at(&url) {
        warnings.push(
            "AWS SDKs cannot renew credentials at this platform's address, so theirs expire an hour \
             after a replica starts; the Nilas SDKs are not affected (see docs/SERVICES.md#credentials)",
        );
    }
    if let Some(earlier) = earlier
        && earlier.placement != record.placement
        && earlier.container.as_ref().is_some_and(|it| it.volume.is_some())
    {
        warnings.push("the volume stays in the earlier placement, and is not copied");
    }
    warnings
}
