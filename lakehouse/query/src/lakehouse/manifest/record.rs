//! Finds the fields of a record in a manifest or manifest list, and checks their types.

use nilas_iceberg::manifest::{Field, Value};

/// The ID and the name that the Iceberg specification gives a field.
pub(super) type Key = (i64, &'static str);

/// A value, or the reason why its file is damaged.
pub(super) type Decoded<T> = Result<T, String>;

/// A record. Its methods give `None` for a field that is absent or null.
#[derive(Clone, Copy)]
pub(super) struct Record<'a>(pub &'a [Field<'a>]);

impl<'a> Record<'a> {
    pub(crate) fn of(value: &'a Value<'a>) -> Option<Self> {
        match value {
            Value::Record(fields) => Some(Self(fields)),
            _ => None,
        }
    }

    /// The value of a field, after `convert`, which gives `None` for a value of the wrong type.
    pub(crate) fn optional<T>(
        self,
        (id, name): Key,
        convert: impl FnOnce(&'a Value<'a>) -> Option<T>,
    ) -> Decoded<Option<T>> {
        let by_id = self.0.iter().find(|field| field.id == Some(id));
        let field = by_id.or_else(|| self.0.iter().find(|field| field.name == name));
        match field.map(|field| &field.value) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => convert(value).map(Some).ok_or_else(|| format!("{name} is not valid")),
        }
    }

    pub(crate) fn required<T>(
        self,
        key: Key,
        convert: impl FnOnce(&'a Value<'a>) -> Option<T>,
    ) -> Decoded<T> {
        self.optional(key, convert)?.ok_or_else(|| format!("{} is missing", key.1))
    }

    /// A list, each item after `convert`.
    pub(crate) fn list<T>(
        self,
        key: Key,
        convert: impl Fn(&'a Value<'a>) -> Option<T>,
    ) -> Decoded<Option<Vec<T>>> {
        self.optional(key, |value| match value {
            Value::List(items) => items.iter().map(convert).collect(),
            _ => None,
        })
    }

    /// A map from field IDs, which Avro holds as a list of pairs.
    pub(crate) fn map(self, key: Key) -> Decoded<Vec<(i32, &'a Value<'a>)>> {
        let pairs = self.list(key, |pair| {
            let fields = Self::of(pair)?.0;
            let member = |name: &str| fields.iter().find(|field| field.name == name);
            Some((integer(&member("key")?.value)?, &member("value")?.value))
        });
        Ok(pairs?.unwrap_or_default())
    }

    /// A count, which some writers set to -1 if they do not know it.
    pub(crate) fn count<T: TryFrom<i64>>(self, key: Key) -> Decoded<Option<T>> {
        Ok(self.optional(key, integer::<i64>)?.and_then(|count| count.try_into().ok()))
    }
}

/// Writers do not all agree on which fields are `int` and which are `long`.
pub(super) fn integer<T: TryFrom<i64>>(value: &Value<'_>) -> Option<T> {
    match value {
        Value::Int(value) => i64::from(*value).try_into().ok(),
        Value::Long(value) => (*value).try_into().ok(),
        _ => None,
    }
}

pub(super) fn boolean(value: &Value<'_>) -> Option<bool> {
    match value {
        Value::Boolean(value) => Some(*value),
        _ => None,
    }
}

pub(super) fn bytes<'a>(value: &Value<'a>) -> Option<&'a [u8]> {
    match value {
        Value::Bytes(bytes) => Some(bytes),
        Value::Text(text) => Some(text.as_bytes()),
        _ => None,
    }
}

pub(super) fn text<'a>(value: &Value<'a>) -> Option<&'a str> {
    str::from_utf8(bytes(value)?).ok()
}
