//! The node's side of `[[wal]]`: turns the entries into the settings of `nilas_wal`, whose streams run on the shards.
//! They use the store and the layout of write-back.

use nilas_config::{Config, PostgresConnection, WalConfig};
use nilas_wal::archive::Location;
use nilas_wal::{Server, StreamSettings, Wal};
use nilas_write_back::WriteBack;
use tokio::runtime::Handle;

use super::{Node, StartError};

/// The server of an entry. Fails if its CA file is unusable.
pub fn wal_server(stream: &WalConfig) -> Result<Server, String> {
    let PostgresConnection { host, port, user, ca_bundle } = stream.connection.clone();
    let tls = ca_bundle.as_deref().map(Server::trust).transpose()?;
    Ok(Server { host, port, user, password: stream.password.clone(), tls })
}

/// `None` without entries.
pub(super) fn start(
    config: &Config,
    write_back: Option<&WriteBack>,
    control: &Handle,
) -> Result<Option<Wal>, StartError> {
    let Some(write_back) = write_back.filter(|_| !config.wal.is_empty()) else { return Ok(None) };
    let settings = config.wal.iter().map(|stream| {
        Ok(StreamSettings {
            name: stream.name.clone(),
            server: wal_server(stream).map_err(StartError::Tls)?,
            slot: stream.slot.clone(),
            location: Location { bucket: stream.bucket.clone(), prefix: stream.prefix.clone() },
            durability: stream.durability,
        })
    });
    let (settings, shards) =
        (settings.collect::<Result<_, StartError>>()?, config.server.shard_count);
    Ok(Some(Wal::new(settings, write_back.durable(), shards, control.clone())))
}

impl Node {
    /// Its WAL streams, if it has `[[wal]]`.
    pub fn wal(&self) -> Option<&Wal> {
        self.wal.as_ref()
    }

    /// Ends the streams and uploads their open segments, within the drain timeout.
    pub(super) fn stop_wal(&self) {
        let Some(wal) = &self.wal else { return };
        let limit = self.live.drain.borrow().timeout;
        self.control().block_on(wal.stop(limit));
    }
}
