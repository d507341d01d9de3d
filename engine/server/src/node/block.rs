//! The node's side of block devices: starts them on the durable log, and uploads their last writes at shutdown.
//! The devices run on the shards, in `nilas_block`.

use std::time::Duration;

use nilas_block::{Blocks, Settings};
use nilas_config::Config;
use nilas_write_back::WriteBack;

use super::Node;

/// How long a shutdown waits for uploads that make no progress.
const UPLOAD_STALL_MAX: Duration = Duration::from_secs(20);

/// `None` without `[block]`.
pub(super) fn start(config: &Config, write_back: &WriteBack) -> Option<Blocks> {
    let own = config.block.as_ref()?;
    let settings = Settings {
        dirty_bytes: own.dirty_bytes,
        delete_delay: own.delete_delay,
        ..Settings::new(own.bucket.clone(), own.prefix.clone())
    };
    let blocks = Blocks::new(settings, write_back.durable(), config.server.shard_count);
    Some(blocks.with_read_ahead(config.cache.prefetch))
}

impl Node {
    /// Its block devices, if it has `[block]`.
    pub fn blocks(&self) -> Option<&Blocks> {
        self.blocks.as_ref()
    }

    /// Waits until the bucket holds all of every device, or the uploads stall.
    pub(super) fn upload_blocks(&self) {
        let Some(blocks) = &self.blocks else { return };
        // Meanwhile, other members may take the devices over, and other logs are closed.
        self.write_back.iter().for_each(|write_back| write_back.durable().finish_serving());
        self.control().block_on(async {
            let mut uploading = std::pin::pin!(blocks.shut_down());
            let mut uploaded_bytes = blocks.counters().uploaded_bytes.get();
            while tokio::time::timeout(UPLOAD_STALL_MAX, uploading.as_mut()).await.is_err() {
                let now = blocks.counters().uploaded_bytes.get();
                if std::mem::replace(&mut uploaded_bytes, now) == now {
                    tracing::warn!(
                        "the origin does not take the last writes of the block devices; they stay \
                         in the write-back store, so keep it unless this node releases it"
                    );
                    return;
                }
            }
        });
    }
}
