//! The node's side of `[[wal]]`: turns the entries into the settings of `nilas_wal`, whose streams run on the shards.
//! They use the store and the layout of write-back.

use nilas_config::Config;
use nilas_wal::archive::Location;
use nilas_wal::{Connector, StreamSettings, Wal};
use nilas_write_back::WriteBack;
use tokio::runtime::Handle;

use super::{Node, StartError};

/// `None` without `[write_back]`.
pub(super) fn start(
    config: &Config,
    write_back: Option<&WriteBack>,
    control: &Handle,
) -> Result<Option<Wal>, StartError> {
    let Some(write_back) = write_back else { return Ok(None) };
    let settings = config.wal.iter().map(|stream| {
        let string = stream.connection.clone();
        Connector::check_files(&string).map_err(StartError::Tls)?;
        Ok(StreamSettings {
            name: stream.name.clone(),
            connector: Connector::new(string, Some(control.clone())),
            slot: stream.slot.clone(),
            location: Location { bucket: stream.bucket.clone(), prefix: stream.prefix.clone() },
            durability: stream.durability,
        })
    });
    let (settings, shards) =
        (settings.collect::<Result<_, StartError>>()?, config.server.shard_count);
    Ok(Some(Wal::new(settings, write_back.durable(), shards)))
}

impl Node {
    /// Present with `[write_back]`, so that streams can be attached.
    pub(crate) fn wal(&self) -> Option<&Wal> {
        self.wal.as_ref()
    }

    /// Ends the streams and uploads their open segments, within the drain timeout.
    pub(super) fn stop_wal(&self) {
        let Some(wal) = &self.wal else { return };
        let limit = self.live.drain.borrow().timeout;
        self.control().block_on(wal.stop(limit));
    }
}
