//! Restates a syntax tree in the forms that DataFusion plans correctly.

pub(crate) mod aliases;
pub(crate) mod ambiguity;
pub(crate) mod collisions;
pub(crate) mod group_keys;
pub(crate) mod labels;
pub(crate) mod laterals;
pub(crate) mod outer_columns;
pub(crate) mod outer_wildcards;
pub(crate) mod refusals;
pub(crate) mod repeats;
pub(crate) mod restate;
pub(crate) mod rewrite;
pub(crate) mod row_comparisons;
pub(crate) mod row_counts;
pub(crate) mod select_items;
pub(crate) mod select_marks;
pub(crate) mod selects;
pub(crate) mod typed_aliases;
pub(crate) mod unnest_names;
pub(crate) mod using;
pub(crate) mod uuid_texts;
pub(crate) mod with_queries;
