//! Restates a syntax tree in the forms that DataFusion plans correctly.

pub mod aliases;
pub mod ambiguity;
pub mod collisions;
pub mod group_keys;
pub mod labels;
pub mod laterals;
pub mod outer_columns;
pub mod outer_wildcards;
pub mod refusals;
pub mod repeats;
pub mod restate;
pub mod rewrite;
pub mod row_comparisons;
pub mod row_counts;
pub mod select_items;
pub mod select_marks;
pub mod selects;
pub mod typed_aliases;
pub mod unnest_names;
pub mod using;
pub mod uuid_texts;
pub mod with_queries;
