//! Changes single fields of a manifest or manifest list, as moving a table requires.
//! The writer's schema and every other field keep their bytes, so fields that this crate does not know survive.

use super::container::Container;
use super::cursor::{AvroError, Cursor};
use super::encode::{AvroWriter, Encoder};
use super::schema::{Member, Node, NodeId, Schema};
use super::walk::Walker;
use crate::fault::Fault;

/// A field's Iceberg ID, and the name by which it is found if the writer's schema has no IDs.
pub type FieldName = (i64, &'static str);

/// A record whose fields are still encoded.
/// Getters return `None`, and setters do nothing, for a field that is missing, null or of another type.
pub struct Record<'s> {
    schema: &'s Schema,
    fields: Vec<(&'s Member, Encoder)>,
}

impl<'s> Record<'s> {
    /// Passes each record of the Avro file at `path` to `visit`.
    pub fn read_all(
        path: &str,
        bytes: &[u8],
        visit: &mut dyn FnMut(&mut Record<'_>),
    ) -> Result<(), Fault> {
        let container = Container::open(bytes).map_err(|error| error.at(path))?;
        each_record(&container, visit).map_err(|error| error.at(path))
    }

    /// The Avro file at `path` after `edit` has changed each record. The result is compressed with deflate.
    pub fn rewrite_all(
        path: &str,
        bytes: &[u8],
        edit: &mut dyn FnMut(&mut Record<'_>),
    ) -> Result<Vec<u8>, Fault> {
        Record::retain(path, bytes, &mut |record| {
            edit(record);
            true
        })
    }

    /// Like [`Record::rewrite_all`], but with only the records for which `edit` returns true.
    pub fn retain(
        path: &str,
        bytes: &[u8],
        edit: &mut dyn FnMut(&mut Record<'_>) -> bool,
    ) -> Result<Vec<u8>, Fault> {
        let container = Container::open(bytes).map_err(|error| error.at(path))?;
        let mut writer = AvroWriter::like(&container);
        let written = each_record(&container, &mut |record| {
            if edit(record) {
                writer.append(|output| record.write(output));
            }
        });
        written.map_err(|error| error.at(path))?;
        Ok(writer.finish())
    }

    fn read(walker: &mut Walker<'s, '_>, node: NodeId) -> Result<Record<'s>, AvroError> {
        let schema = walker.schema();
        let Node::Record(members) = schema.node(node) else {
            return Err(AvroError::damaged("expected a record"));
        };
        let mut fields = Vec::with_capacity(members.len());
        for member in members {
            fields.push((member, Encoder(walker.raw(member.node)?.to_vec())));
        }
        Ok(Record { schema, fields })
    }

    fn write(&self, output: &mut Encoder) {
        for (_, encoded) in &self.fields {
            output.fixed(&encoded.0);
        }
    }

    fn position(&self, (id, name): FieldName) -> Option<usize> {
        self.fields
            .iter()
            .position(|(member, _)| member.id.map_or(&*member.name == name, |it| it == id))
    }

    /// A walker at the field's value, and the value's type.
    fn open(&self, field: FieldName) -> Option<(Walker<'s, '_>, NodeId)> {
        let (member, encoded) = &self.fields[self.position(field)?];
        let mut walker = Walker::new(self.schema, &encoded.0);
        let node = walker.present(member.node).ok()??;
        Some((walker, node))
    }

    /// Removes the value of a field that exists, and keeps the branch of its union.
    fn emptied(&mut self, field: FieldName) -> &mut Encoder {
        let position = self.position(field).expect("the field was just read");
        let (member, encoded) = &mut self.fields[position];
        let branch = Cursor::new(&encoded.0).long();
        encoded.0.clear();
        if let (Node::Union(_), Ok(branch)) = (self.schema.node(member.node), branch) {
            encoded.long(branch);
        }
        encoded
    }

    /// An `int` or a `long`.
    pub fn integer(&self, field: FieldName) -> Option<i64> {
        let (mut walker, node) = self.open(field)?;
        walker.integer(node).ok()?
    }

    /// Replaces an `int` or a `long`.
    pub fn set_integer(&mut self, field: FieldName, value: i64) {
        if self.integer(field).is_some() {
            self.emptied(field).long(value);
        }
    }

    /// A `string`, or `bytes` that are UTF-8.
    pub fn text(&self, field: FieldName) -> Option<&str> {
        let (mut walker, node) = self.open(field)?;
        walker.text(node).ok()?
    }

    /// Replaces what [`Record::text`] returns.
    pub fn set_text(&mut self, field: FieldName, value: &str) {
        if self.text(field).is_some() {
            self.emptied(field).bytes(value.as_bytes());
        }
    }

    /// Makes an optional field null.
    pub fn set_null(&mut self, field: FieldName) {
        let Some(position) = self.position(field) else { return };
        let (member, encoded) = &mut self.fields[position];
        let schema = self.schema;
        if let Node::Union(branches) = schema.node(member.node)
            && let Some(branch) = branches.iter().position(|it| *schema.node(*it) == Node::Null)
        {
            encoded.0.clear();
            encoded.long(branch as i64);
        }
    }

    /// Lets `edit` change a nested record, and returns its result.
    pub fn edit_record<T>(
        &mut self,
        field: FieldName,
        edit: impl FnOnce(&mut Record<'s>) -> T,
    ) -> Option<T> {
        let (mut walker, node) = self.open(field)?;
        let mut record = Record::read(&mut walker, node).ok()?;
        let result = edit(&mut record);
        record.write(self.emptied(field));
        Some(result)
    }

    /// Lets `edit` change an array of records, which is how Iceberg stores a map. Returns its result.
    pub fn edit_records<T>(
        &mut self,
        field: FieldName,
        edit: impl FnOnce(&mut Vec<Record<'s>>) -> T,
    ) -> Option<T> {
        let (mut walker, node) = self.open(field)?;
        let Node::Array(item) = *self.schema.node(node) else { return None };
        let mut records = Vec::new();
        walker.each_item(|walker| Record::read(walker, item).map(|it| records.push(it))).ok()?;
        let result = edit(&mut records);
        self.emptied(field).list(&records, |output, record| record.write(output));
        Some(result)
    }
}

fn each_record(
    container: &Container<'_>,
    visit: &mut dyn FnMut(&mut Record<'_>),
) -> Result<(), AvroError> {
    container.each(|walker| {
        visit(&mut Record::read(walker, container.schema.root)?);
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::manifest::sample::{SampleFile, SampleManifest};

    fn edited(manifest: &[u8], path: &str, size: i64) -> Result<Vec<u8>, Fault> {
        Record::rewrite_all("m.avro", manifest, &mut |entry| {
            entry.set_null((3, "sequence_number"));
            entry.set_null((4, "file_sequence_number"));
            entry.edit_record((2, "data_file"), |file| {
                file.set_text((100, "file_path"), path);
                file.set_text((143, "referenced_data_file"), path);
                file.set_integer((104, "file_size_in_bytes"), size);
                file.edit_records((125, "lower_bounds"), |_| ());
            });
        })
    }

    fn values(file: &[u8]) -> Vec<apache_avro::types::Value> {
        apache_avro::Reader::new(file).unwrap().map(Result::unwrap).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn only_the_edited_fields_change_and_no_damage_panics(
            version in 1..=3_u8, ids: bool, count in 0..6_usize, repeats in 0..9000_usize, size: i64, at: usize, byte: u8,
        ) {
            let (form, path) = (SampleManifest { ids, ..SampleManifest::of_version(version) }, "é".repeat(repeats));
            let before = SampleFile { sequence_number: Some(5), ..SampleFile::vector("a", 4, "b") };
            let after = SampleFile { size, ..SampleFile::vector(&path, 4, &path) };
            let mut file = form.write(&vec![before; count]);
            let expected = form.write(&vec![after; count]);
            prop_assert_eq!(values(&edited(&file, &path, size).unwrap()), values(&expected));
            let at = at % file.len();
            file[at] = byte;
            let _ = (edited(&file, &path, size), edited(&file[..at], &path, size));
        }
    }
}
