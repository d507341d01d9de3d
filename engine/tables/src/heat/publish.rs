//! Publishes a table's heat as a Puffin blob on its current snapshot, on an operator's command.
//! Nodes that have no heat for the table import it. A snapshot has one statistics file and engines
//! read only the latest, so the new file includes all other blobs of the file that it supersedes.

use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method};
use nilas_cache::object::identity::NameRef;
use nilas_cache::port::read::INNER_READ_BYTES_MAX;
use nilas_cache::source::object_request;
use nilas_catalog_client::statistics::{holds_heat, holds_index, name_ending, rewrite};
use nilas_iceberg::heat::checkpoint::{self, FORMAT};
use nilas_iceberg::metadata::{Snapshot, StatisticsFile, TableMetadata};
use nilas_iceberg::puffin::{self, Blob};
use nilas_origin::{BodyFraming, BodyPart, BodyStream, Origin, PayloadHash, RequestBody, Signer};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{HeatKeeper, TableId, blocking};
use crate::catalog::Catalogs;
use crate::reader::Piece;
use crate::statistics;

/// Why heat was not published.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// `heat.publish` is off.
    #[error(
        "publishing is disabled because it writes to the bucket and commits to the catalog; \
         set heat.publish = true to allow it"
    )]
    NotAllowed,
    /// There is nothing to publish.
    #[error("the table has no snapshot or no heat yet; query it through this node first")]
    Nothing,
    /// The catalog or the origin failed or refused.
    #[error("{0}")]
    Failed(String),
}

impl HeatKeeper {
    /// Writes a table's heat to its bucket and commits the file to its catalog. Returns the file's location.
    pub async fn publish(
        self: &Arc<Self>,
        id: &TableId,
        catalogs: &Catalogs,
        origin: Arc<dyn Origin>,
    ) -> Result<String, PublishError> {
        use PublishError::{Failed, NotAllowed, Nothing};
        if !self.settings().publishes {
            return Err(NotAllowed);
        }
        let _turn = self.order_turn.lock().await;
        // Reload the table, so that statistics committed since the last poll are not lost.
        let table =
            catalogs.open(&id.catalog, &id.name, &self.parts.clock).await.map_err(Failed)?;
        let (metadata, document) = table.load().await.map_err(Failed)?;
        let snapshot = metadata.current().ok_or(Nothing)?;
        let (keeper, identity) = (Arc::clone(self), metadata.identity().to_owned());
        let (heat, fields) = blocking(move || keeper.export(&identity)).await.ok_or(Nothing)?;
        let hidden = metadata.latest_statistics();
        let before = match hidden {
            Some(file) => Some(self.read_whole(file).await.map_err(Failed)?),
            None => None,
        };
        let blobs = before.as_deref().map_or(Ok(Vec::new()), puffin::read);
        let mut blobs =
            blobs.map_err(|it| Failed(format!("cannot read the table's statistics file: {it}")))?;
        blobs.retain(|blob| blob.kind != FORMAT);
        blobs.push(Blob::new(FORMAT, fields, snapshot, &heat));
        let ending = name_ending(blobs.iter().map(|blob| blob.kind.as_str()));
        let (file, footer_bytes) = rewrite(before.as_deref(), blobs);
        drop(before);
        let name = hex::encode(&Sha256::digest(&file)[..16]);
        let folder = metadata.metadata_folder();
        let location = format!("{folder}/{}-{name}{ending}", snapshot.id);
        let listed = hidden.and_then(|file| listed_blobs(&document, &file.path));
        let update = set_statistics(snapshot, &location, (file.len(), footer_bytes), listed);
        self.send(&origin, &location, Some(file.into())).await.map_err(Failed)?;
        if table.load().await.map_err(Failed)?.0.latest_statistics() != hidden {
            return Err(Failed(
                "another writer changed the table's statistics; publish again".into(),
            ));
        }
        table.commit(&metadata, update).await.map_err(Failed)?;
        catalogs.hint(&id.catalog, id.name.clone());
        // Nothing refers to a replaced file, so no expiry would ever delete this copy of the index.
        let replaced = hidden.filter(|it| it.snapshot_id == snapshot.id && *it.path != location);
        let is_own =
            |path: &str| holds_index(path) && path.rsplit_once('/').map(|it| it.0) == Some(&folder);
        if let Some(file) = replaced.filter(|file| is_own(&file.path))
            && let Err(cause) = self.send(&origin, &file.path, None).await
        {
            tracing::warn!(cause, "a replaced statistics file remains in the bucket");
        }
        Ok(location)
    }

    /// A table's heat as a checkpoint, and the field ids in it.
    fn export(&self, table: &str) -> Option<(Vec<u8>, Vec<i32>)> {
        self.look(|ledger, now| {
            let heat = ledger.table(table, now)?;
            let mut bytes = Vec::new();
            checkpoint::write(ledger, Some(table), &mut bytes).expect("memory takes it");
            Some((bytes, heat.fields().iter().map(|(id, _)| *id).filter(|id| *id >= 0).collect()))
        })
    }

    /// Imports a table's published heat, unless this node already has heat for it. Requires `heat.publish`, because any
    /// writer of the table can write that blob.
    pub(crate) async fn adopt(self: &Arc<Self>, metadata: &TableMetadata) {
        let published = metadata.latest_statistics().filter(|it| holds_heat(&it.path));
        let Some(file) = published.filter(|_| self.settings().publishes) else { return };
        let (path, heat) = (&*file.path, self.read_heat(file).await);
        let (keeper, table) = (Arc::clone(self), metadata.identity().to_owned());
        let adopted = blocking(move || {
            let heat = heat?;
            let read = keeper.change(|ledger, now| match ledger.table(&table, now) {
                Some(_) => Ok(()),
                None => checkpoint::read(ledger, Some(&table), Cursor::new(&heat[..]), now),
            });
            read.map_err(|error| error.to_string())
        });
        if let Err(cause) = adopted.await {
            tracing::warn!(
                path,
                cause,
                "cannot read the table's published heat; only reads through this node are counted"
            );
        }
    }

    /// Reads only the heat blob, since the file may also hold large indexes.
    async fn read_heat(&self, file: &StatisticsFile) -> Result<Bytes, String> {
        let entries = statistics::read_entries(&self.parts.reader, file).await?;
        let heat = entries.iter().find(|entry| entry.kind == FORMAT);
        let range = heat.ok_or("the statistics file has no heat blob")?.range();
        if range.end - range.start > INNER_READ_BYTES_MAX {
            return Err(format!("the heat blob exceeds {INNER_READ_BYTES_MAX} bytes"));
        }
        statistics::read(&self.parts.reader, &file.path, range).await
    }

    async fn read_whole(&self, file: &StatisticsFile) -> Result<Bytes, String> {
        let location = &*file.path;
        if file.size > INNER_READ_BYTES_MAX {
            return statistics::read(&self.parts.reader, location, 0..file.size).await;
        }
        let piece = Piece { tail_start: None, ..Piece::METADATA };
        let read = self.parts.reader.read(location, piece).await;
        read.map(|it| it.bytes).map_err(|trouble| format!("{location}: {}", trouble.cause()))
    }

    /// Uploads a file, or without one deletes it. This bypasses the shards: the name follows from the content, so
    /// nothing cached can become stale.
    async fn send(
        &self,
        origin: &Arc<dyn Origin>,
        to: &str,
        file: Option<Bytes>,
    ) -> Result<(), String> {
        let place = self.parts.reader.places().object(to);
        let (bucket, key) =
            place.ok_or_else(|| format!("{to} is not in a bucket that this node serves"))?;
        if self.settings().read_only_buckets.iter().any(|glob| glob.matches(bucket)) {
            return Err(format!("the bucket {bucket} is in buckets.read_only"));
        }
        let (method, verb) =
            if file.is_some() { (Method::PUT, "upload") } else { (Method::DELETE, "delete") };
        let name = NameRef { bucket, key }.to_name();
        let mut request = object_request(method, &name, Signer::Node, HeaderMap::new());
        if let Some(file) = file {
            let payload_sha256 = PayloadHash::Sha256(Sha256::digest(&file).into());
            let framing = BodyFraming::Plain { payload_sha256 };
            let (sender, body) = BodyStream::channel(Some(file.len() as u64), framing);
            for part in [BodyPart::Data(file), BodyPart::End] {
                sender.try_send(part).expect("a new body has room for two parts");
            }
            request.body = RequestBody::Stream(body);
        }
        let response = Arc::clone(origin).handle(request).await;
        match response.map_err(|error| format!("{to}: {error}"))?.status {
            200 | 204 => Ok(()),
            status => Err(format!("cannot {verb} {to}: the origin returned status {status}")),
        }
    }
}

/// Returns the `blob-metadata` that a table's metadata lists for one of its statistics files.
fn listed_blobs(document: &[u8], path: &str) -> Option<Value> {
    #[derive(serde::Deserialize)]
    struct Document {
        statistics: Vec<Value>,
    }
    let files = serde_json::from_slice::<Document>(document).ok()?.statistics;
    files.iter().find(|file| file["statistics-path"] == path)?.get("blob-metadata").cloned()
}

/// Builds the REST catalog's `SetStatisticsUpdate`. It lists only the previously listed blobs. The heat blob appears
/// only in the file's footer, because PyIceberg 0.12 cannot load a table whose metadata names an unknown blob type.
fn set_statistics(
    snapshot: &Snapshot,
    location: &str,
    (file_bytes, footer_bytes): (usize, usize),
    listed: Option<Value>,
) -> Value {
    json!({"action": "set-statistics", "snapshot-id": snapshot.id, "statistics": {
        "snapshot-id": snapshot.id,
        "statistics-path": location,
        "file-size-in-bytes": file_bytes,
        "file-footer-size-in-bytes": footer_bytes,
        "blob-metadata": listed.unwrap_or(json!([])),
    }})
}
