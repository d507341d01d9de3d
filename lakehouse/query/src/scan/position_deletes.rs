//! Reads position delete files and deletion vectors into bitmaps of deleted row positions.

use std::sync::Arc;

use datafusion::arrow::array::{Array, AsArray};
use datafusion::arrow::datatypes::Int64Type;
use datafusion::error::Result;
use datafusion::execution::memory_pool::MemoryReservation;
use iceberg::metadata_columns::{
    RESERVED_FIELD_ID_DELETE_FILE_PATH, RESERVED_FIELD_ID_DELETE_FILE_POS,
};
use iceberg::spec::{DataFileFormat, NestedField, PrimitiveType};
use nilas_base::HashMap;
use roaring::{RoaringBitmap, RoaringTreemap};

use super::plan::{LiveFile, damaged};
use super::storage::Storage;

/// Follows the length of a deletion vector.
pub(crate) const VECTOR_MAGIC: [u8; 4] = [0xd1, 0xd3, 0x39, 0x64];

/// What one delete file deletes. Positions beyond 32 bits are left out: such data files are refused.
pub(super) struct Positions {
    /// By the location of the data file.
    pub by_file: HashMap<String, RoaringBitmap>,
    _reservation: MemoryReservation,
}

impl Positions {
    pub(crate) async fn load(storage: Arc<Storage>, file: LiveFile) -> Result<Self> {
        let by_file = match file.entry.file_format() {
            DataFileFormat::Puffin => read_vector(&storage, &file).await?,
            _ => read_rows(&storage, &file).await?,
        };
        let reservation = storage.reservation();
        let sizes = by_file.iter().map(|(location, set)| location.len() + set.serialized_size());
        reservation.try_grow(sizes.sum())?;
        Ok(Self { by_file, _reservation: reservation })
    }
}

async fn read_rows(storage: &Storage, file: &LiveFile) -> Result<HashMap<String, RoaringBitmap>> {
    let fields = [
        (RESERVED_FIELD_ID_DELETE_FILE_PATH, "file_path", PrimitiveType::String),
        (RESERVED_FIELD_ID_DELETE_FILE_POS, "pos", PrimitiveType::Long),
    ];
    let fields =
        fields.map(|(id, name, kind)| Arc::new(NestedField::required(id, name, kind.into())));
    let mut by_file = HashMap::<String, RoaringBitmap>::default();
    let read = storage.read_deletes(file, &fields, |columns| {
        let locations = columns[0].as_string_view();
        let positions = columns[1].as_primitive::<Int64Type>();
        if locations.null_count() + positions.null_count() > 0 {
            return Err(damaged(file.entry.file_path(), "a position delete is null").into());
        }
        let mut start = 0;
        while start < locations.len() {
            let location = locations.value(start);
            let end = (start..locations.len()).find(|&row| locations.value(row) != location);
            let end = end.unwrap_or(locations.len());
            let run = positions.values()[start..end].iter();
            by_file.entry_ref(location).or_default().extend(run.flat_map(|&at| u32::try_from(at)));
            start = end;
        }
        Ok(())
    });
    read.await?;
    Ok(by_file)
}

async fn read_vector(storage: &Storage, live: &LiveFile) -> Result<HashMap<String, RoaringBitmap>> {
    let file = live.entry.data_file();
    let place = (file.referenced_data_file(), file.content_offset(), file.content_size_in_bytes());
    let (Some(data_file), Some(offset @ 0..), Some(size @ 1..)) = place else {
        let reason = "its manifest entry does not locate a deletion vector";
        return Err(damaged(file.file_path(), reason).into());
    };
    let blob = storage.read(live, Some(offset as u64..offset as u64 + size as u64)).await?;
    let positions = parse_vector(&blob).ok_or_else(|| {
        damaged(file.file_path(), format_args!("the deletion vector at byte {offset} is invalid"))
    })?;
    Ok(HashMap::from_iter([(data_file, positions)]))
}

/// Parses a Puffin blob of type `deletion-vector-v1`: a big-endian length, the magic, a portable
/// 64-bit Roaring bitmap, and a big-endian CRC-32 of the magic and the bitmap.
fn parse_vector(blob: &[u8]) -> Option<RoaringBitmap> {
    let (length, rest) = blob.split_first_chunk()?;
    let (body, checksum) = rest.split_last_chunk()?;
    if u32::from_be_bytes(*length) as usize != body.len()
        || u32::from_be_bytes(*checksum) != crc32(body)
    {
        return None;
    }
    let positions = RoaringTreemap::deserialize_from(body.strip_prefix(&VECTOR_MAGIC)?).ok()?;
    let low = positions.bitmaps().find(|(high_bits, _)| *high_bits == 0);
    Some(low.map(|(_, bitmap)| bitmap.clone()).unwrap_or_default())
}

/// The checksum of a deletion vector.
pub(crate) fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn framed(bitmap: &[u8]) -> Vec<u8> {
        let body = [&VECTOR_MAGIC, bitmap].concat();
        [&(body.len() as u32).to_be_bytes(), &body[..], &crc32(&body).to_be_bytes()].concat()
    }

    proptest! {
        #[test]
        fn a_vector_is_read_exactly_and_any_damage_is_noticed(
            positions in vec(0..200_000_u32, 0..50),
            place: prop::sample::Index,
            flip in 1..=u8::MAX,
        ) {
            let mut bitmap = Vec::new();
            let wide = positions.iter().map(|&at| u64::from(at)).chain([1 << 40]);
            RoaringTreemap::from_iter(wide).serialize_into(&mut bitmap).unwrap();
            let mut blob = framed(&bitmap);
            prop_assert_eq!(parse_vector(&blob), Some(RoaringBitmap::from_iter(positions)));
            let at = place.index(blob.len());
            prop_assert_eq!(parse_vector(&blob[..at]), None);
            blob[at] ^= flip;
            prop_assert_eq!(parse_vector(&blob), None);
        }

        #[test]
        fn a_bitmap_with_a_missing_part_is_refused(count in 9..u64::MAX, rest in vec(any::<u8>(), 0..64)) {
            let bitmap = [&count.to_le_bytes(), &rest[..]].concat();
            prop_assert_eq!(parse_vector(&framed(&bitmap)), None);
        }
    }
}
