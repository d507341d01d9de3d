//! Pins the images of containers, and removes those that are no longer needed from this machine.
//! A fetch can take minutes, so none happens under the registry's lock.

use std::path::Path;
use std::sync::Arc;

use nilas_launcher::Images;

use super::prepare::Upload;
use super::revision::Revision;
use crate::shared::Context;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::Placement;

/// For each container. A rollback to these works even if their source has changed.
const KEPT_IMAGES: i64 = 3;
/// The newest images of each container that is deployed, or was so in the last week.
const NEEDED: &str = "
    WITH uses AS (
        SELECT name, document#>>'{record,container,image,digest}' AS digest, max(sequence) AS sequence
        FROM revisions WHERE name IN (
            SELECT name FROM latest_revisions WHERE document->>'state' <> 'undeployed'
                OR (document->>'created_at')::timestamptz > now() - interval '7 days')
        GROUP BY name, digest),
    ranked AS (
        SELECT digest, rank() OVER (PARTITION BY name ORDER BY sequence DESC) FROM uses WHERE digest IS NOT NULL)
    SELECT digest FROM ranked WHERE rank <= $1";

fn cache(context: &Context) -> Images {
    context.runner.plain_launcher().images()
}

/// Looks up what the record's image is now. A relative path starts at `directory`.
pub(super) async fn pin(
    context: &Context,
    upload: &mut Upload,
    directory: Option<&Path>,
) -> Result<()> {
    let Upload { record, lines, .. } = upload;
    let Some(image) = record.container.as_mut().and_then(|it| it.image.as_mut()) else {
        return Ok(());
    };
    let reference = match (image.reference.split_once(':'), directory) {
        (Some((transport @ ("oci" | "docker-archive"), path)), Some(directory)) => {
            format!("{transport}:{}", directory.join(path.trim_start_matches("./")).display())
        }
        _ => image.reference.clone(),
    };
    let pinned = match record.placement {
        Placement::Local => cache(context).pull(&reference).await,
        Placement::Kubernetes => cache(context).resolve(&reference).await,
    };
    *image = pinned.map_err(|error| lines.error("image", error))?;
    Ok(())
}

/// Fails if an earlier revision's image is gone. A stateful instance would be stopped before that showed.
pub(super) async fn require(context: &Context, earlier: &Revision) -> Result<()> {
    let Some(image) = earlier.record.image() else { return Ok(()) };
    let found = match (earlier.record.placement, image.pinned()) {
        (Placement::Kubernetes, Some(pinned)) => cache(context).resolve(&pinned).await.map(drop),
        _ => cache(context).ensure(image).await,
    };
    found.map_err(|error| {
        ErrorKind::Conflict
            .error(format!("cannot roll back to revision {}: {error}", earlier.revision))
    })
}

/// Runs after each change of a container, which also makes up for a pass that has failed.
pub(super) async fn remove_unused(context: Arc<Context>) -> Result<()> {
    let rows = context.database.client().await?.query(NEEDED, &[&KEPT_IMAGES]).await?;
    cache(&context).retain(rows.iter().map(|row| row.get(0)).collect()).await;
    Ok(())
}
