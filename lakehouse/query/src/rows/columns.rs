//! Columns by name: the list in the parameter `columns`, and names that have come to mean another column.

use datafusion::arrow::datatypes::Schema;

use crate::error::{ErrorKind, Result};
use crate::lakehouse::TableName;

/// The indices of the columns in `list`.
pub(crate) fn select(columns: &Schema, table: &TableName, list: &str) -> Result<Vec<usize>> {
    let find = |name: &str| columns.fields().iter().position(|field| field.name() == name);
    let mut indices = Vec::new();
    let mut rest = Some(list);
    while let Some(text) = rest {
        let (plain, after) = text.split_once(',').map_or((text, None), |(a, b)| (a, Some(b)));
        let found = find(plain).or_else(|| find(plain.trim())).map(|index| (index, after));
        let found = found.or_else(|| {
            let (name, after) = quoted(text)?;
            Some((find(&name)?, after))
        });
        let (index, after) = found.ok_or_else(|| {
            let known: Vec<_> = columns.fields().iter().map(|field| field.name()).collect();
            ErrorKind::InvalidInput.error(format!(
                "table {table} has no column {plain:?}; its columns are {known:?}, and a name with \
                 a comma needs double quotes"
            ))
        })?;
        if indices.contains(&index) {
            let name = columns.field(index).name();
            let message = format!("`columns` names {name:?} twice; remove one");
            return Err(ErrorKind::InvalidInput.error(message));
        }
        indices.push(index);
        rest = after;
    }
    Ok(indices)
}

/// The name in double quotes that starts a list, and the list after its comma. A quote within a name is doubled.
fn quoted(list: &str) -> Option<(String, Option<&str>)> {
    let (mut name, mut rest) = (String::new(), list.trim_start().strip_prefix('"')?);
    loop {
        let (part, after) = rest.split_once('"')?;
        name.push_str(part);
        match after.strip_prefix('"') {
            Some(after) => rest = after,
            None if after.trim().is_empty() => return Some((name, None)),
            None => return Some((name, Some(after.trim_start().strip_prefix(',')?))),
        }
        name.push('"');
    }
}

/// A field of `new`, at any depth, that rows in the schema `old` cannot be given: its name belonged to another
/// field, or it is new and needs a value.
pub(crate) fn replaced<'a>(
    old: &iceberg::spec::Schema,
    new: &'a iceberg::spec::Schema,
) -> Option<&'a str> {
    let names = new.field_id_to_name_map().iter();
    let reused = names.filter(|(id, name)| old.field_id_by_name(name).is_some_and(|it| it != **id));
    let required = new.as_struct().fields().iter().filter(|field| {
        field.required && field.initial_default.is_none() && old.field_by_id(field.id).is_none()
    });
    reused.map(|(_, name)| name.as_str()).chain(required.map(|field| field.name.as_str())).min()
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::{DataType, Field};
    use proptest::prelude::*;

    use super::*;

    fn selected(names: &[String], list: &str) -> Result<Vec<usize>> {
        let fields: Vec<_> = names.iter().map(|it| Field::new(it, DataType::Null, true)).collect();
        let table = TableName { catalog: "c".into(), namespace: vec![], table: "t".into() };
        select(&Schema::new(fields), &table, list)
    }

    proptest! {
        #[test]
        fn quoted_names_are_found_and_no_list_panics(
            names in prop::collection::btree_set("é[a,\" .]{0,4}", 1..4),
            other in "[éa,\" ]{0,9}",
        ) {
            let names = Vec::from_iter(names);
            let list: Vec<_> = names.iter().map(|it| format!("\"{}\"", it.replace('"', "\"\""))).collect();
            prop_assert_eq!(selected(&names, &list.join(", ")).unwrap(), Vec::from_iter(0..names.len()));
            let _ = selected(&names, &other);
        }
    }
}
