//! From the keys of `[block]` to typed values.
//! They are all read whether the section is used or not.

use super::Reader;
use crate::block::parse_location;
use crate::{BlockConfig, UnixSocketConfig};

pub(super) fn read(reader: &Reader<'_>) -> Option<BlockConfig> {
    let listen = reader.optional("block", "listen").map(|_| reader.address("block", "listen"));
    let unix_socket =
        reader.path("block", "unix_socket").map(|path| UnixSocketConfig { path, mode: 0o660 });
    let dirty_bytes = reader.size("block", "dirty_bytes");
    let delete_delay = reader.duration("block", "delete_delay");
    // `Config::block_tls` has these.
    for name in ["client_ca_bundle", "client_crl"] {
        reader.path("block", name);
    }
    let location = reader.optional_text("block", "location")?;
    let (bucket, prefix) = parse_location(&location).expect("checked by `validate`");
    let (bucket, prefix) = (bucket.to_owned(), format!("{prefix}/"));
    Some(BlockConfig { bucket, prefix, listen, unix_socket, dirty_bytes, delete_delay })
}
