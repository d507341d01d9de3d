//! Adds and removes a table's schemas, partition specs and sort orders.
//! A new one keeps the ID that its client chose if that is above all others, since the client's files may carry it.
//! Otherwise it is the same as an existing one, or gets the next ID.

use std::sync::Arc;

use super::layout::{PartitionSpec, SortOrder, check_names};
use super::schema::Schema;
use super::{Metadata, NO_PARTITION_FIELD_ID};
use crate::error::{Kind, Result, bad_request};

/// Reserved for the order without fields.
const UNSORTED_ID: i32 = 0;
const PARTITION_FIELDS_MAX: usize = 10_000;

impl Metadata {
    pub(super) fn current_schema(&self) -> Option<&Schema> {
        self.schemas.iter().find(|it| it.schema_id == self.current_schema_id).map(Arc::as_ref)
    }

    pub(super) fn default_spec(&self) -> Option<&PartitionSpec> {
        self.partition_specs.iter().find(|spec| spec.spec_id == self.default_spec_id)
    }

    fn default_sort_order(&self) -> Option<&SortOrder> {
        self.sort_orders.iter().find(|order| order.order_id == self.default_sort_order_id)
    }

    /// Spells out what old documents and new tables leave implicit.
    pub(super) fn complete_layout(&mut self) {
        if self.partition_specs.is_empty() {
            self.partition_specs.push(PartitionSpec::default());
        }
        if self.default_sort_order_id == UNSORTED_ID && self.default_sort_order().is_none() {
            self.sort_orders.push(SortOrder::default());
        }
        for spec in &mut self.partition_specs {
            for (field, by_position) in spec.fields.iter_mut().zip(NO_PARTITION_FIELD_ID + 1..) {
                let id = *field.field_id.get_or_insert(by_position);
                self.last_partition_id = self.last_partition_id.max(id);
            }
        }
    }

    /// Returns its ID, as the next two do.
    pub(super) fn add_schema(&mut self, schema: &Schema) -> Result<i32> {
        let columns = schema.columns(self.format_version).map_err(bad_request)?;
        self.last_column_id = columns.into_keys().fold(self.last_column_id, i32::max);
        let known = self.schemas.iter().map(|it| (it.schema_id, it.has_same_fields(schema)));
        let id = choose_id(schema.schema_id, known.collect())?;
        if self.schemas.iter().all(|it| it.schema_id != id) {
            let mut schema = schema.clone();
            schema.schema_id = id;
            self.schemas.push(Arc::new(schema));
        }
        Ok(id)
    }

    pub(super) fn add_spec(&mut self, spec: &PartitionSpec) -> Result<i32> {
        let all = self.partition_specs.iter().chain([spec]);
        if all.map(|spec| spec.fields.len()).sum::<usize>() > PARTITION_FIELDS_MAX {
            return Err(bad_request(format!(
                "a table's specs can have {PARTITION_FIELDS_MAX} fields in all; remove unused ones"
            )));
        }
        spec.fields.iter().try_for_each(|field| field.term.check_form()).map_err(bad_request)?;
        let mut fields = spec.fields.clone();
        let given_ids = fields.iter().filter_map(|field| field.field_id);
        self.last_partition_id = given_ids.fold(self.last_partition_id, i32::max);
        for (field, by_position) in fields.iter_mut().zip(NO_PARTITION_FIELD_ID + 1..) {
            let mut earlier = self.partition_specs.iter().flat_map(|spec| &spec.fields);
            let reused = || earlier.find(|it| it.term == field.term)?.field_id;
            let id =
                field.field_id.or_else(reused).unwrap_or(self.last_partition_id.saturating_add(1));
            if self.format_version == 1 && id != by_position {
                return Err(bad_request(
                    "in format version 1, partition fields must have the IDs from 1000 in order; \
                     replace a dropped field by a void one",
                ));
            }
            field.field_id = Some(id);
            self.last_partition_id = self.last_partition_id.max(id);
        }
        let known = self.partition_specs.iter().map(|it| (it.spec_id, it.fields == fields));
        let spec_id = choose_id(spec.spec_id, known.collect())?;
        if self.partition_specs.iter().all(|it| it.spec_id != spec_id) {
            self.partition_specs.push(PartitionSpec { spec_id, fields });
        }
        Ok(spec_id)
    }

    pub(super) fn add_sort_order(&mut self, order: &SortOrder) -> Result<i32> {
        order.fields.iter().try_for_each(|field| field.term.check_form()).map_err(bad_request)?;
        let known = self.sort_orders.iter().map(|it| (it.order_id, it.fields == order.fields));
        let order_id = if order.fields.is_empty() {
            UNSORTED_ID
        } else {
            choose_id(order.order_id, known.chain([(UNSORTED_ID, false)]).collect())?
        };
        if self.sort_orders.iter().all(|it| it.order_id != order_id) {
            self.sort_orders.push(SortOrder { order_id, fields: order.fields.clone() });
        }
        Ok(order_id)
    }

    /// Checks what a commit has changed since `base`. What it has not touched may be unknown to these checks.
    pub(super) fn check_definition(&self, base: &Self) -> Result<()> {
        let missing = |what: &str, id: i32| {
            bad_request(format!("the table's current {what} would be {id}, which does not exist"))
        };
        let schema =
            self.current_schema().ok_or_else(|| missing("schema", self.current_schema_id))?;
        let spec =
            self.default_spec().ok_or_else(|| missing("partition spec", self.default_spec_id))?;
        let order = self
            .default_sort_order()
            .ok_or_else(|| missing("sort order", self.default_sort_order_id))?;
        let has_new_schema = base.current_schema() != Some(schema);
        if has_new_schema
            || base.partition_specs != self.partition_specs
            || base.default_spec() != Some(spec)
            || base.default_sort_order() != Some(order)
        {
            let columns = schema.columns(self.format_version).map_err(bad_request)?;
            spec.check(&columns).and_then(|()| order.check(&columns)).map_err(bad_request)?;
            check_names(&self.partition_specs, &columns).map_err(bad_request)?;
        }
        let has = |metadata: &Self, id| metadata.schemas.iter().any(|it| it.schema_id == id);
        let removed = base.schemas.iter().map(|it| it.schema_id).filter(|id| !has(self, *id));
        for id in removed {
            if self.snapshots.iter().any(|snapshot| snapshot.schema_id() == Some(id)) {
                let message = format!("the schema {id} cannot be removed while a snapshot uses it");
                return Err(Kind::CommitFailed.error(message));
            }
        }
        Ok(())
    }
}

/// `known` has each existing ID, and whether its definition equals the new one.
fn choose_id(requested: i32, known: Vec<(i32, bool)>) -> Result<i32> {
    let highest = known.iter().map(|(id, _)| *id).fold(-1, i32::max);
    if requested > highest || known.contains(&(requested, true)) {
        return Ok(requested);
    }
    let equal = known.iter().find(|(_, is_equal)| *is_equal).map(|(id, _)| *id);
    equal.or(highest.checked_add(1)).ok_or_else(|| bad_request("the table has used the last ID"))
}
