//! Finds what release `28b3ed13` wrote wrongly, so that `OPTIMIZE TABLE` rewrites it.

use iceberg::spec::{DataFile, ManifestFile, PartitionField, PrimitiveType};
use memchr::memmem;

use crate::error::Result;
use crate::lakehouse::{Table, may_have_false_nulls};
use crate::scan::LiveFile;

/// Whether a data file has a null partition value although its rows may not be null there.
pub(crate) fn has_false_null(table: &Table, live: &LiveFile) -> bool {
    let Some(spec) = table.metadata.partition_spec_by_id(live.spec_id) else { return false };
    let file = live.entry.data_file();
    spec.fields().iter().zip(file.partition().iter()).any(|(field, value)| {
        value.is_none() && may_have_false_nulls(field) && !is_all_null(file, field)
    })
}

/// Whether the rows of a data file stay in their partition when they are rewritten.
pub(super) fn keeps_partition(table: &Table, live: &LiveFile) -> bool {
    live.spec_id == table.metadata.default_partition_spec_id() && !has_false_null(table, live)
}

fn is_all_null(file: &DataFile, field: &PartitionField) -> bool {
    file.null_value_counts().get(&field.source_id) == Some(&file.record_count())
}

/// Whether the Avro schema of a manifest defines a type twice, which other readers refuse. That happened where two
/// partition fields had the same decimal or fixed type.
pub(crate) async fn repeats_a_type(table: &Table, manifest: &ManifestFile) -> Result<bool> {
    let Some(spec) = table.metadata.partition_spec_by_id(manifest.partition_spec_id) else {
        return Ok(false);
    };
    let types = spec.fields().iter().flat_map(|field| table.types.of_partition(field));
    let names = types.filter_map(|primitive| match primitive {
        PrimitiveType::Decimal { precision, scale } => Some(format!("decimal_{precision}_{scale}")),
        PrimitiveType::Fixed(size) => Some(format!("fixed_{size}")),
        _ => None,
    });
    let mut names: Vec<_> = names.collect();
    names.sort();
    let Some(shared) = names.windows(2).find(|pair| pair[0] == pair[1]) else { return Ok(false) };
    let definition = format!(r#""type":"fixed","name":"{}""#, shared[0]);
    let bytes = table.read(&manifest.manifest_path, None).await?;
    Ok(memmem::find_iter(&bytes, &definition).count() > 1)
}
