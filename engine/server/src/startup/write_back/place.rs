//! Notices that a store is no longer where it was last used. A copy, or a volume from a snapshot, has the content that its
//! original would have had after a power cut, so only its place gives it away: its disk's serial number and its inode.
//! The superblock's page has a digest of those, which is replaced only once the logs no longer depend on the difference.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use nilas_ec::store::PAGE_BYTES;
use nilas_service::disks::device_ids;
use nilas_shards::Buffer;
use nilas_write_back::WriteBack;
use sha2::{Digest, Sha256};

/// In another sector than the superblock's fields. Zeros mean that no place is recorded.
const DIGEST_OFFSET: usize = 512;
const DIGEST_BYTES: usize = 16;
/// Where sysfs has the ID of an NVMe, SCSI and virtio disk.
const ID_FILES: [&str; 3] = ["wwid", "device/wwid", "serial"];
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An open store, and where it is now.
pub(crate) struct Place {
    file: File,
    digest: [u8; DIGEST_BYTES],
}

impl Place {
    pub(super) fn of(file: &File) -> io::Result<Place> {
        let (facts, mut digest) = (file.metadata()?, Sha256::new());
        let is_device = facts.file_type().is_block_device();
        if !is_device {
            // A new file may get a deleted one's inode, but not its time of creation.
            let created = facts.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
            digest.update(facts.ino().to_le_bytes());
            digest.update(created.unwrap_or_default().as_nanos().to_le_bytes());
        }
        let device = if is_device { facts.rdev() } else { facts.dev() };
        device_ids(device, &ID_FILES).iter().for_each(|id| digest.update(id));
        let digest = digest.finalize()[..DIGEST_BYTES].try_into().expect("a SHA-256 has 32 bytes");
        Ok(Place { file: file.try_clone()?, digest })
    }

    /// Tells the logs if the store has moved, and records the new place. Must be called before the shards start.
    pub(crate) fn follow(
        self,
        write_back: &WriteBack,
        control: &tokio::runtime::Handle,
    ) -> io::Result<()> {
        let mut page = self.read_page()?;
        let recorded = &page.unfilled_mut()[DIGEST_OFFSET..][..DIGEST_BYTES];
        if recorded == self.digest {
            return Ok(());
        }
        if recorded == [0; DIGEST_BYTES] {
            return self.record();
        }
        tracing::warn!(
            "the write-back store is in another file or on another disk than at its last start, so \
             it may be an outdated copy; a log that was open then continues only with its other \
             replicas, or after `nilas write-back accept-loss`"
        );
        let node = Arc::clone(write_back.durable());
        node.note_moved_store();
        control.spawn(async move {
            while !node.is_store_verified() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || self.record()).await {
                tracing::warn!(
                    "cannot record the place of the write-back store, so the next start treats it \
                     as a copy again; check its disk: {error}"
                );
            }
        });
        Ok(())
    }

    /// The file may use `O_DIRECT`, which needs an aligned page.
    fn read_page(&self) -> io::Result<Buffer> {
        let mut page = Buffer::aligned(PAGE_BYTES as usize, PAGE_BYTES as usize);
        self.file.read_exact_at(page.unfilled_mut(), 0)?;
        Ok(page)
    }

    fn record(&self) -> io::Result<()> {
        let mut page = self.read_page()?;
        page.unfilled_mut()[DIGEST_OFFSET..][..DIGEST_BYTES].copy_from_slice(&self.digest);
        self.file.write_all_at(page.unfilled_mut(), 0)?;
        self.file.sync_data()
    }
}
