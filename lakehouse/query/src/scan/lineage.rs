//! The row lineage of format version 3, for statements that move rows to other files.
//! A row's ID and the sequence number of its last update are stored in its file, or else inherited from the file's
//! manifest entry. The files of an upgraded table have neither until its first commit in version 3.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, Literal, case, is_not_null, lit};
use iceberg::metadata_columns::{last_updated_sequence_number_field, row_id_field};
use iceberg::spec::{FormatVersion, NestedField, NestedFieldRef};

use super::TableScan;
use super::mapping::FileMapping;
use super::plan::LiveFile;
use crate::lakehouse::Table;

/// `_row_id` and `_last_updated_sequence_number` if the table has row lineage, under names that its columns lack.
pub(crate) fn lineage_fields(table: &Table) -> Vec<NestedFieldRef> {
    if table.format_version < FormatVersion::V3 {
        return Vec::new();
    }
    let renamed = [row_id_field(), last_updated_sequence_number_field()].map(|field| {
        let mut field = NestedField::clone(field);
        while table.metadata.current_schema().field_by_name_case_insensitive(&field.name).is_some()
        {
            field.name.push('_');
        }
        Arc::new(field)
    });
    renamed.into()
}

impl TableScan {
    /// [`TableScan::with_row_ids`], followed by the [`lineage_fields`].
    pub(crate) fn with_lineage(self) -> Self {
        let scan = self.with_row_ids();
        let mut fields = scan.columns.fields().to_vec();
        for field in lineage_fields(&scan.table) {
            fields.push(Arc::new(Field::new(&field.name, DataType::Int64, true)));
        }
        Self { columns: Arc::new(Schema::new(fields)), ..scan }
    }
}

/// Computes the lineage field at `index` for the rows of `file`, whose positions `position` gives.
pub(super) fn expression(
    index: usize,
    file: &LiveFile,
    mapping: &FileMapping<'_>,
    position: &Arc<dyn PhysicalExpr>,
) -> Result<Arc<dyn PhysicalExpr>> {
    let is_row_id = index == 0;
    let field = if is_row_id { row_id_field() } else { last_updated_sequence_number_field() };
    let stored = mapping.expression(field)?;
    let Some(first_row_id) = file.entry.data_file().first_row_id() else { return Ok(stored) };
    let inherited: Arc<dyn PhysicalExpr> = if is_row_id {
        Arc::new(BinaryExpr::new(position.clone(), Operator::Plus, lit(first_row_id)))
    } else {
        lit(file.sequence_number())
    };
    // The file lacks the column.
    if stored.downcast_ref::<Literal>().is_some() {
        return Ok(inherited);
    }
    case(None, vec![(is_not_null(stored.clone())?, stored)], Some(inherited))
}
