//! Decodes a footer's Thrift into a [`Footer`]. Only the fields that locate column chunks are read;
//! statistics, encodings and key-value metadata are skipped. A field of an unexpected type is also
//! skipped, as in Thrift's generated readers, because some writers have used field numbers that the
//! format assigned later.

use super::error::{FooterError, Result};
use super::layout::{Chunk, Layout};
use super::name_mapping::NameMapping;
use super::schema::{leaves, read_nodes};
use super::thrift::{Field, Kind, Thrift};
use super::{Footer, RowGroup, TRAILER_BYTES};

/// A thousand columns by a thousand row groups. Limits the memory that a malicious 64 MiB footer of
/// tiny chunks can consume.
pub(crate) const CHUNKS_MAX: usize = 1 << 20;

/// Decodes the metadata of a file whose footer begins at `footer_start`.
pub(super) fn decode(
    bytes: &[u8],
    footer_start: u64,
    names: Option<&NameMapping>,
) -> Result<Footer> {
    let layout = Layout::new(footer_start, footer_start + bytes.len() as u64 + TRAILER_BYTES);
    let mut decoder = Decoder { layout, row_groups: Vec::new(), chunks: 0, width: None };
    let (mut rows, mut columns) = (0, None);
    Thrift::new(bytes).fields(|thrift, field| {
        match (field.id, field.kind) {
            (2, Kind::List) if columns.is_some() => {
                return Err(FooterError::Damaged("it has two schemas"));
            }
            (2, Kind::List) => columns = Some(leaves(&read_nodes(thrift, field)?, names)?),
            (3, Kind::Integer) => rows = count(thrift.integer(field)?),
            (4, Kind::List) => thrift.structures(field, |thrift| decoder.read_row_group(thrift))?,
            _ => thrift.skip(field)?,
        }
        Ok(())
    })?;
    let Decoder { layout, row_groups, width, .. } = decoder;
    let columns = columns.ok_or(FooterError::Damaged("it has no schema"))?;
    if width.is_some_and(|width| width as usize != columns.len()) {
        return Err(WRONG_WIDTH);
    }
    Ok(Footer { rows, row_groups, columns, spans: layout.into_spans()?, start: footer_start })
}

const WRONG_WIDTH: FooterError =
    FooterError::Damaged("a row group's columns do not match the schema");

struct Decoder {
    layout: Layout,
    row_groups: Vec<RowGroup>,
    chunks: usize,
    /// Columns in each row group so far. The schema may come after the row groups.
    width: Option<u32>,
}

impl Decoder {
    fn read_row_group(&mut self, thrift: &mut Thrift<'_>) -> Result<()> {
        if self.row_groups.len() == CHUNKS_MAX {
            return Err(too_many_chunks());
        }
        let row_group = self.row_groups.len() as u32;
        let (mut rows, mut column) = (0, 0);
        thrift.fields(|thrift, field| {
            match (field.id, field.kind) {
                (1, Kind::List) => thrift.structures(field, |thrift| {
                    self.chunks += 1;
                    if self.chunks > CHUNKS_MAX {
                        return Err(too_many_chunks());
                    }
                    self.layout.add(row_group, column, &read_chunk(thrift)?)?;
                    column += 1;
                    Ok(())
                })?,
                (3, Kind::Integer) => rows = count(thrift.integer(field)?),
                _ => thrift.skip(field)?,
            }
            Ok(())
        })?;
        if *self.width.get_or_insert(column) != column {
            return Err(WRONG_WIDTH);
        }
        self.row_groups.push(RowGroup { rows });
        Ok(())
    }
}

fn read_chunk(thrift: &mut Thrift<'_>) -> Result<Chunk> {
    let mut chunk = Chunk::default();
    thrift.fields(|thrift, field| {
        match (field.id, field.kind) {
            (1, Kind::Binary) => chunk.names_file = !thrift.binary(field)?.is_empty(),
            (3, Kind::Structure) => read_metadata(thrift, field, &mut chunk)?,
            (4, Kind::Integer) => chunk.offset_index.offset = Some(thrift.integer(field)?),
            (5, Kind::Integer) => chunk.offset_index.length = Some(thrift.integer(field)?),
            (6, Kind::Integer) => chunk.column_index.offset = Some(thrift.integer(field)?),
            (7, Kind::Integer) => chunk.column_index.length = Some(thrift.integer(field)?),
            (8, Kind::Structure) | (9, Kind::Binary) => {
                chunk.is_encrypted = true;
                thrift.skip(field)?;
            }
            _ => thrift.skip(field)?,
        }
        Ok(())
    })?;
    Ok(chunk)
}

fn read_metadata(thrift: &mut Thrift<'_>, field: Field, chunk: &mut Chunk) -> Result<()> {
    thrift.structure(field, |thrift, field| {
        match (field.id, field.kind) {
            (5, Kind::Integer) => chunk.values = Some(thrift.integer(field)?),
            (7, Kind::Integer) => chunk.data.length = Some(thrift.integer(field)?),
            (9, Kind::Integer) => chunk.data.offset = Some(thrift.integer(field)?),
            (11, Kind::Integer) => chunk.dictionary = Some(thrift.integer(field)?),
            (14, Kind::Integer) => chunk.bloom_filter.offset = Some(thrift.integer(field)?),
            (15, Kind::Integer) => chunk.bloom_filter.length = Some(thrift.integer(field)?),
            _ => thrift.skip(field)?,
        }
        Ok(())
    })
}

/// A negative row count means that the writer did not know it.
fn count(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0)
}

fn too_many_chunks() -> FooterError {
    let (found, most) = (CHUNKS_MAX as u64 + 1, CHUNKS_MAX as u64);
    FooterError::TooLarge { what: "column chunks", found, most }
}
