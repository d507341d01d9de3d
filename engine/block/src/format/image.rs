//! Reads a device or snapshot from its objects alone. The caller supplies the GETs, so no node has to run.
//! Writes that are only in the device's log are not part of the image.

use bytes::Bytes;
use nilas_base::ByteRange;

use super::{
    ChunkMap, Head, Lineage, PACK_CHUNKS_MAX, Run, check_name, corrupt, head_key, missing,
    split_export,
};
use crate::Error;

/// See the module.
#[derive(Debug)]
pub struct Image {
    lineage: Lineage,
    size_bytes: u64,
    map: ChunkMap,
}

impl Image {
    /// Loads the map of `device` or `device@snapshot` under a prefix, which is empty or ends in a slash.
    /// `get` returns the object at a key, or a range of it, and `None` if the key does not exist.
    pub async fn load(
        prefix: &str,
        export: &str,
        get: impl AsyncFn(String, Option<ByteRange>) -> Result<Option<Bytes>, Error>,
    ) -> Result<Image, Error> {
        let (name, snapshot) = split_export(export);
        check_name(name)?;
        let key = head_key(prefix, name);
        let stored = get(key.clone(), None).await?.ok_or_else(|| Error::no_device(name))?;
        let (head, extension) = Head::decode(&key, &stored)?;
        if head.is_deleted {
            return Err(Error::no_device(name));
        }
        let (size_bytes, parts, changes) = match snapshot {
            None => (head.size_bytes, &head.map, &head.changes[..]),
            Some(name) => head.snapshot(name).map(|it| (it.size_bytes, &it.map, &[][..]))?,
        };
        let lineage = Lineage::new(prefix, name, &head, extension.as_ref());
        let map = ChunkMap::load(&lineage, parts, changes, &get).await?;
        Ok(Image { lineage, size_bytes, map })
    }

    /// The size in bytes.
    pub fn size(&self) -> u64 {
        self.size_bytes
    }

    /// The allocated parts in ascending order, each of at most 8 MiB. All other bytes are zero.
    pub fn runs(&self) -> impl Iterator<Item = Run> {
        self.map.runs(ByteRange::new(0, self.size_bytes), PACK_CHUNKS_MAX as u32)
    }

    /// The verified content of a run.
    pub async fn read(
        &self,
        run: &Run,
        get: impl AsyncFn(String, Option<ByteRange>) -> Result<Option<Bytes>, Error>,
    ) -> Result<Bytes, Error> {
        let key = self.lineage.pack_key(run.pack);
        let stored = get(key.clone(), Some(run.stored_range())).await?;
        let stored = stored.ok_or_else(|| missing(&key))?;
        let mut content = vec![0; run.length as usize];
        let damaged = run.unpack(self.lineage.folder(run.pack).incarnation, &stored, &mut content);
        if damaged.is_empty() { Ok(content.into()) } else { Err(corrupt(&key)) }
    }
}
