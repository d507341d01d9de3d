//! The partition tuples of one new manifest: their Avro schema, their values and their summaries.
//! The three must agree on each field's type, so they come from one place.

use iceberg::spec::{
    FieldSummary, Literal, PartitionField, PartitionSpec, PrimitiveLiteral, PrimitiveType, Struct,
    Type,
};
use nilas_iceberg::manifest::Encoder;
use serde_json::{Value, json};

use super::schema::{optional_field, primitive_type, record};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Table, avro_name, promote};

/// The values of each partition field, for all entries.
pub(super) struct Tuples(Vec<Column>);

struct Column {
    /// With a name that Avro allows.
    field: PartitionField,
    primitive: PrimitiveType,
    values: Vec<Option<PrimitiveLiteral>>,
}

impl Tuples {
    /// Gives each field the newest type that all of its values can have.
    pub(crate) fn new(table: &Table, spec: &PartitionSpec, tuples: &[&Struct]) -> Result<Self> {
        let mut columns: Vec<Column> = Vec::new();
        for (index, field) in spec.fields().iter().enumerate() {
            let convert = |primitive: &PrimitiveType| {
                let values = tuples.iter().map(|tuple| match tuple.fields().get(index)? {
                    Some(Literal::Primitive(value)) => promote(value, primitive).map(Some),
                    Some(_) => None,
                    None => Some(None),
                });
                Some((primitive.clone(), values.collect::<Option<Vec<_>>>()?))
            };
            let Some((primitive, values)) =
                table.types.of_partition(field).iter().find_map(convert)
            else {
                return Err(ErrorKind::Conflict.error(format!(
                    "the files do not fit the partition field {:?} of {}, which has changed",
                    field.name, table.name
                )));
            };
            let mut name = avro_name(&field.name);
            while columns.iter().any(|other| other.field.name == name) {
                name.push('_');
            }
            let field = PartitionField { name, ..field.clone() };
            columns.push(Column { field, primitive, values });
        }
        Ok(Self(columns))
    }

    /// The spec for the manifest's header. Its names are escaped too, for readers that match the two by name.
    pub(crate) fn header(&self) -> Value {
        json!(self.0.iter().map(|column| &column.field).collect::<Vec<_>>())
    }

    /// The Avro type of a tuple.
    pub(crate) fn schema(&self) -> Result<String> {
        let mut fields = Vec::new();
        for Column { field, primitive, .. } in &self.0 {
            let avro_type = primitive_type(primitive, field.field_id)?;
            fields.push(optional_field(field.field_id, &field.name, &avro_type));
        }
        Ok(record("r102", &fields))
    }

    /// Encodes the tuple of the entry at `index`.
    pub(crate) fn encode(&self, index: usize, output: &mut Encoder) -> Result<()> {
        for column in &self.0 {
            let value = column.values[index].as_ref();
            output.long(value.is_some().into());
            if let Some(value) = value {
                column.encode(value, output)?;
            }
        }
        Ok(())
    }

    /// Readers order UUIDs differently, so a manifest with such values gets no summaries.
    pub(crate) fn summaries(&self) -> Option<Vec<FieldSummary>> {
        let has_order = |column: &Column| column.primitive != PrimitiveType::Uuid;
        self.0.iter().map(|column| has_order(column).then(|| column.summary())).collect()
    }
}

impl Column {
    fn encode(&self, value: &PrimitiveLiteral, output: &mut Encoder) -> Result<()> {
        let bytes = binary_form(value);
        match (value, &self.primitive) {
            (PrimitiveLiteral::Int(value), _) => output.long((*value).into()),
            (PrimitiveLiteral::Long(value), _) => output.long(*value),
            (PrimitiveLiteral::Int128(value), PrimitiveType::Decimal { precision, .. }) => {
                let length = Type::decimal_required_bytes(*precision)? as usize;
                // `truncate` can take a value below the least that its column holds.
                if bytes.len() > length {
                    return Err(ErrorKind::InvalidInput.error(format!(
                        "a value is out of range for the partition field \"{}\" ({})",
                        self.field.name, self.field.transform
                    )));
                }
                output.fixed(&value.to_be_bytes()[size_of::<i128>() - length..]);
            }
            (_, PrimitiveType::String | PrimitiveType::Binary) => output.bytes(&bytes),
            _ => output.fixed(&bytes),
        }
        Ok(())
    }

    fn summary(&self) -> FieldSummary {
        let present = || self.values.iter().flatten();
        let ordered = || present().filter(|value| !value.is_nan());
        let lower = ordered().reduce(|least, value| if value < least { value } else { least });
        let upper = ordered().reduce(|most, value| if value > most { value } else { most });
        FieldSummary {
            contains_null: self.values.contains(&None),
            contains_nan: Some(present().any(PrimitiveLiteral::is_nan)),
            lower_bound: lower.map(|value| binary_form(value).into()),
            upper_bound: upper.map(|value| binary_form(value).into()),
        }
    }
}

/// Iceberg's "binary single-value serialization".
pub(super) fn binary_form(value: &PrimitiveLiteral) -> Vec<u8> {
    match value {
        PrimitiveLiteral::Boolean(value) => vec![(*value).into()],
        PrimitiveLiteral::Int(value) => value.to_le_bytes().into(),
        PrimitiveLiteral::Long(value) => value.to_le_bytes().into(),
        PrimitiveLiteral::Float(value) => value.to_le_bytes().into(),
        PrimitiveLiteral::Double(value) => value.to_le_bytes().into(),
        PrimitiveLiteral::String(text) => text.as_bytes().into(),
        PrimitiveLiteral::Binary(bytes) => bytes.clone(),
        PrimitiveLiteral::UInt128(uuid) => uuid.to_be_bytes().into(),
        PrimitiveLiteral::Int128(value) => {
            // The fewest bytes that keep one sign bit.
            let sign_bits = value.leading_zeros().max(value.leading_ones());
            value.to_be_bytes()[(sign_bits as usize - 1) / 8..].into()
        }
        PrimitiveLiteral::AboveMax | PrimitiveLiteral::BelowMin => {
            unreachable!("only `iceberg`'s expressions have these values")
        }
    }
}

#[cfg(test)]
mod tests {
    use iceberg::spec::Datum;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_decimal_has_the_bytes_that_iceberg_gives_it(digits in any::<i64>(), shift in 0..64_u32) {
            let value = i128::from(digits >> shift);
            let decimal = PrimitiveType::Decimal { precision: 38, scale: 0 };
            let datum = Datum::try_from_bytes(&value.to_be_bytes(), decimal).unwrap();
            prop_assert_eq!(binary_form(datum.literal()), datum.to_bytes().unwrap().into_vec());
        }
    }
}
