//! The SQL names of Arrow's types.
//! `DESCRIBE` and the columns of a JSON result show the same ones.

use datafusion::arrow::datatypes::{DataType, Field};

/// Stands in for Iceberg's `variant` in a table's columns. No value of it is read or written.
pub(crate) fn variant_type() -> DataType {
    DataType::Struct(vec![Field::new("$variant", DataType::Binary, true)].into())
}

/// A column's type as SQL spells it, the same for all of Arrow's encodings of it.
pub(crate) fn type_name(kind: &DataType) -> String {
    let name = match kind {
        DataType::Int8 => "tinyint",
        DataType::Int16 => "smallint",
        DataType::Int32 => "integer",
        DataType::Int64 => "bigint",
        DataType::UInt8 => "tinyint unsigned",
        DataType::UInt16 => "smallint unsigned",
        DataType::UInt32 => "integer unsigned",
        DataType::UInt64 => "bigint unsigned",
        DataType::Float16 | DataType::Float32 => "real",
        DataType::Float64 => "double",
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => "varchar",
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => "varbinary",
        DataType::FixedSizeBinary(_) => "varbinary",
        DataType::Date32 | DataType::Date64 => "date",
        DataType::Time32(_) | DataType::Time64(_) => "time",
        DataType::Timestamp(_, None) => "timestamp",
        DataType::Timestamp(_, Some(_)) => "timestamp with time zone",
        DataType::Duration(_) | DataType::Interval(_) => "interval",
        DataType::Struct(_) if *kind == variant_type() => "variant",
        _ => return composite_type_name(kind),
    };
    name.to_owned()
}

fn composite_type_name(kind: &DataType) -> String {
    match kind {
        DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal128(precision, scale)
        | DataType::Decimal256(precision, scale) => format!("decimal({precision},{scale})"),
        DataType::Dictionary(_, values) => type_name(values),
        DataType::RunEndEncoded(_, values) => type_name(values.data_type()),
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::ListView(item)
        | DataType::LargeListView(item)
        | DataType::FixedSizeList(item, _) => format!("array<{}>", type_name(item.data_type())),
        DataType::Struct(fields) => {
            let fields =
                fields.iter().map(|it| format!("{} {}", it.name(), type_name(it.data_type())));
            format!("struct<{}>", fields.collect::<Vec<_>>().join(", "))
        }
        DataType::Map(entries, _) if let DataType::Struct(pair) = entries.data_type() => {
            let pair: Vec<String> = pair.iter().map(|it| type_name(it.data_type())).collect();
            format!("map<{}>", pair.join(", "))
        }
        other => other.to_string().to_lowercase(),
    }
}
