//! Columns of Iceberg's type `variant`, which cannot be decoded. Such a column keeps its place in the table under a
//! stand-in type, and a scan that needs its values fails. Hiding it instead would let `SELECT *`, and so a copy or a
//! rewrite of the table, drop it without a word.

use iceberg::spec::Type;

use super::{TableScan, children};
use crate::error::{ErrorKind, Result};

/// Fails if one of the columns at `projection` is or contains a variant.
pub(super) fn refuse(scan: &TableScan, projection: &[usize]) -> Result<()> {
    let fields = scan.schema.as_struct().fields();
    let mut wanted = projection.iter().filter_map(|index| fields.get(*index));
    let Some(field) = wanted.find(|field| has_variant(&field.field_type)) else { return Ok(()) };
    Err(ErrorKind::Unsupported.error(format!(
        "the column \"{0}\" of {1} has values of the type variant, which cannot be read or \
         rewritten; read the other columns, as with SELECT * EXCLUDE (\"{0}\"), or use Spark",
        field.name, scan.table.name
    )))
}

fn has_variant(field_type: &Type) -> bool {
    field_type.is_variant() || children(field_type).iter().any(|it| has_variant(&it.field_type))
}
