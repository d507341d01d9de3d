//! The ledger's checkpoint file. It is written under a temporary name, synced and renamed, so a
//! crash always leaves a complete file. It is stored outside the cache device, so that it survives
//! a reformat. Heat is advisory: a failure to read or write it only logs a warning.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use nilas_iceberg::heat::{Ledger, checkpoint};

use super::{HeatKeeper, blocking, lock};

/// Partition values are table data, so only the node's user may read the file.
const MODE: u32 = 0o600;

impl HeatKeeper {
    /// Writes a checkpoint at every interval, until the node stops.
    pub(crate) async fn keep_checkpoints(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(self.settings().checkpoint_interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let keeper = Arc::clone(&self);
            blocking(move || keeper.checkpoint()).await;
        }
    }

    /// Writes a checkpoint if a file is configured and the ledger has changed. Blocks.
    pub fn checkpoint(&self) {
        let Some(path) = &self.settings().checkpoint_file else { return };
        let _alone = lock(&self.writing);
        if !std::mem::take(&mut self.lock_state().is_dirty) {
            return;
        }
        match self.write(path) {
            Ok(()) => lock(&self.counts).checkpoints += 1,
            Err(error) => {
                lock(&self.heat_state).is_dirty = true;
                let what = "written, so a restart would lose heat; check heat.checkpoint_file";
                self.failed(path, &error, what);
            }
        }
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let new = path.with_added_extension("new");
        let file = File::options().write(true).create(true).truncate(true).mode(MODE).open(&new)?;
        let mut out = BufWriter::new(file);
        self.look(|ledger, _| checkpoint::write(ledger, None, &mut out))?;
        out.into_inner()?.sync_all()?;
        fs::rename(new, path)?;
        File::open(path.with_file_name("."))?.sync_all()
    }

    /// Reads the checkpoint, if there is one.
    pub(super) fn restore(&self, ledger: &mut Ledger) {
        let Some(path) = &self.settings().checkpoint_file else { return };
        let read =
            |file| checkpoint::read(ledger, None, BufReader::new(file), self.parts.clock.wall());
        if let Err(error) = File::open(path).and_then(read)
            && error.kind() != io::ErrorKind::NotFound
        {
            self.failed(path, &error, "read; heat starts from zero");
        }
    }

    fn failed(&self, path: &Path, error: &io::Error, what: &str) {
        lock(&self.counts).checkpoint_failures += 1;
        tracing::warn!(path = %path.display(), %error, "the heat checkpoint cannot be {what}");
    }
}
