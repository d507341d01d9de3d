//! One writer at a time. A device with [`Writers::One`] refuses a second client. NBD has no sessions, so a new
//! connection of the same client is either one more of a set that it opens together, or its replacement for
//! connections that it has given up. The latter is a new *writer*, whose first write ends those of all earlier ones,
//! wherever they are held up.

use std::time::Duration;

use nilas_base::Monotonic;

use super::Device;
use crate::format::Writers;
use crate::{Error, ErrorKind};

/// Connections that follow each other within this time belong together, even if one has written already. No client
/// gives a connection up so soon.
const TOGETHER_TIME: Duration = Duration::from_secs(1);

/// Numbers the writers of an open device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Writer(u64);

/// The latest connection, and the latest writer that has written.
#[derive(Default)]
pub(super) struct Latest {
    client: String,
    writer: Writer,
    together_until: Option<Monotonic>,
    has_written: Writer,
}

impl Device {
    /// The writer that a new connection of `client` belongs to. The caller counts it in `clients` before it next waits.
    pub(crate) fn join(&self, client: &str) -> Result<Writer, Error> {
        let (mut latest, now) = (self.writers.borrow_mut(), self.store.local.now());
        if self.head.borrow().writers() == Writers::Many {
            return Ok(latest.writer);
        }
        let is_first = self.clients.get() == 0;
        if !is_first && latest.client != client {
            let message = format!(
                "device {} allows one writer, and is in use by {}; disconnect that client, or read \
                 a snapshot",
                self.name, latest.client
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        // A connection that has not written may still have its first write on the way.
        if is_first || Some(now) > latest.together_until {
            latest.writer = Writer(latest.writer.0 + 1);
        }
        client.clone_into(&mut latest.client);
        latest.together_until = Some(now.after(TOGETHER_TIME));
        Ok(latest.writer)
    }

    /// Fails if a later writer has written.
    pub(super) fn note_write(&self, writer: Writer) -> Result<(), Error> {
        let mut latest = self.writers.borrow_mut();
        if writer < latest.has_written {
            let message = format!(
                "device {} allows one writer, and a later connection has written to it; connect \
                 again, or see `nilas block set --writers`",
                self.name
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        latest.has_written = writer;
        Ok(())
    }
}
