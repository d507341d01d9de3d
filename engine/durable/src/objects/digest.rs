//! The MD5 digest of an upload. It takes over a millisecond per MiB, which a shard's clients would have to wait for, so
//! a large body is hashed on another runtime. The simulator has none, and hashes everything on the shard.

use bytes::Bytes;
use nilas_net::checksum::{Algorithm, Checksum, Hasher};

use super::Objects;

/// The part of a body that is hashed before other tasks get a turn.
const STEP_BYTES: usize = 64 << 10;

impl Objects {
    pub(super) async fn md5(&self, body: &Bytes) -> Checksum {
        // Not `spawn_blocking`: a thread that a shard starts inherits the shard's core.
        if let Some(runtime) = self.digest_runtime.as_ref().filter(|_| body.len() > STEP_BYTES)
            && let Ok(md5) = runtime.spawn(hash(body.clone(), |_| tokio::task::yield_now())).await
        {
            return md5;
        }
        // Hashing costs several times as much as sending, by which turns are measured.
        hash(body.clone(), |bytes| self.local.shard.reactor.pace(4 * bytes)).await
    }
}

async fn hash<F: Future<Output = ()>>(body: Bytes, wait_for_turn: impl Fn(u64) -> F) -> Checksum {
    let mut md5 = Hasher::new(Algorithm::Md5);
    for step in body.chunks(STEP_BYTES) {
        wait_for_turn(step.len() as u64).await;
        md5.update(step);
    }
    md5.finish()
}
