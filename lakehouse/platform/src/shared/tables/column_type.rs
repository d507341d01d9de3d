//! Compares a declared type with that of an existing column, so that a deploy does not ignore a changed declaration.
//! It knows the usual names of scalar types. For all others, each commit still checks that the values fit.

#[derive(PartialEq)]
enum Scalar {
    Boolean,
    Integer,
    Bigint,
    Real,
    Double,
    Decimal { precision: u8, scale: u8 },
    Varchar,
    Date,
    Time,
    Timestamp,
    Timestamptz,
}

/// False if the column certainly has another type. One that Iceberg widens to fits, so that old code can be rolled back to.
pub(crate) fn fits_type(declared: &str, actual: &str) -> bool {
    let (Some(declared), Some(actual)) = (scalar(declared), scalar(actual)) else { return true };
    match (declared, actual) {
        (Scalar::Integer, Scalar::Bigint) | (Scalar::Real, Scalar::Double) => true,
        (
            Scalar::Decimal { precision, scale },
            Scalar::Decimal { precision: most, scale: kept },
        ) => precision <= most && scale == kept,
        (declared, actual) => declared == actual,
    }
}

fn scalar(text: &str) -> Option<Scalar> {
    let text = text.to_ascii_lowercase();
    let words = text.split([' ', '(', ',', ')']).filter(|word| !word.is_empty());
    let words = words.take_while(|word| !["not", "null", "comment", "default"].contains(word));
    Some(match Vec::from_iter(words)[..] {
        ["boolean" | "bool"] => Scalar::Boolean,
        ["int" | "integer"] => Scalar::Integer,
        ["bigint" | "long"] => Scalar::Bigint,
        ["real" | "float"] => Scalar::Real,
        ["double"] | ["double", "precision"] => Scalar::Double,
        ["decimal" | "numeric", precision, scale] => {
            Scalar::Decimal { precision: precision.parse().ok()?, scale: scale.parse().ok()? }
        }
        ["varchar" | "string" | "text"] => Scalar::Varchar,
        ["date"] => Scalar::Date,
        ["time"] => Scalar::Time,
        ["timestamp"] => Scalar::Timestamp,
        ["timestamptz"] | ["timestamp", "with", "time", "zone"] => Scalar::Timestamptz,
        _ => return None,
    })
}
