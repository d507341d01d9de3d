//! Lets the functions and operators of text take a UUID, as its 36 characters.
//! A `FIXED(16)` has the same type within a plan, but no such text, so it is refused like any other `FIXED`.

use std::sync::LazyLock;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, plan_err};
use datafusion::error::Result;
use datafusion::functions::{regex, string, unicode};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawScalarExpr};
use datafusion::logical_expr::{Expr, cast};
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, VisitMut};
use nilas_base::{HashMap, HashSet};

use crate::sql::builtins::conversions::{UUID_TEXT, type_of};
use crate::sql::syntax::{function_calls, walk};
use crate::text::uuids::UUID;

/// The function around an operand that must be text, where DataFusion has no hook that shows the operand's type.
pub(crate) const TEXT: &str = "$text";

/// The planner for one statement.
#[derive(Debug)]
pub(crate) struct UuidTexts {
    /// For each name of the fields of 16 bytes that the statement can read, whether they are all UUIDs.
    pub names: HashMap<String, bool>,
}

impl UuidTexts {
    /// Puts [`TEXT`] around the operands in `node` that need it.
    pub(crate) fn mark(&self, node: &mut impl VisitMut) {
        if self.names.is_empty() {
            return;
        }
        walk::edit_expressions(node, &mut |expr| {
            for operand in text_operands(expr) {
                *operand = function_calls::call(TEXT, vec![function_calls::take(operand)]);
            }
        });
    }

    fn is_uuid(&self, value: &Expr) -> bool {
        self.names.values().all(|is_uuid| *is_uuid)
            || value.try_as_col().is_some_and(|column| self.names.get(&column.name) == Some(&true))
    }
}

fn text_operands(expr: &mut ast::Expr) -> Vec<&mut ast::Expr> {
    use BinaryOperator::{PGRegexIMatch, PGRegexMatch, PGRegexNotIMatch, PGRegexNotMatch};
    match expr {
        ast::Expr::Like { expr, .. }
        | ast::Expr::ILike { expr, .. }
        | ast::Expr::SimilarTo { expr, .. }
        | ast::Expr::Substring { expr, .. }
        | ast::Expr::Trim { expr, .. }
        | ast::Expr::BinaryOp {
            left: expr,
            op: PGRegexMatch | PGRegexIMatch | PGRegexNotMatch | PGRegexNotIMatch,
            ..
        } => vec![&mut **expr],
        ast::Expr::Position { expr, r#in: other }
        | ast::Expr::Overlay { expr, overlay_what: other, .. } => vec![&mut **expr, &mut **other],
        ast::Expr::Function(call) if call.name.to_string().eq_ignore_ascii_case("string_agg") => {
            function_calls::arguments_mut(call).into_iter().take(1).collect()
        }
        _ => Vec::new(),
    }
}

fn takes_text(function: &str) -> bool {
    static NAMES: LazyLock<HashSet<String>> = LazyLock::new(|| {
        let all = [string::functions(), unicode::functions(), regex::functions()].concat();
        all.iter().map(|function| function.name().to_owned()).collect()
    });
    // These two also join bytes; see `conversions::spell_uuids`.
    function == TEXT || NAMES.contains(function) && !matches!(function, "concat" | "concat_ws")
}

impl ExprPlanner for UuidTexts {
    fn plan_scalar(
        &self,
        mut call: RawScalarExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawScalarExpr>> {
        let name = call.func.name();
        if !takes_text(name) {
            return Ok(PlannerResult::Original(call));
        }
        for value in &mut call.args {
            let found @ DataType::FixedSizeBinary(_) = type_of(value, schema) else { continue };
            if name == "octet_length" {
                *value = cast(std::mem::take(value), DataType::Binary);
            } else if found == UUID && self.is_uuid(value) {
                UUID_TEXT.wrap(value);
            } else {
                return plan_err!(
                    "a value that may be FIXED cannot be used as text; \
                     use hex or octet_length, or cast a UUID to VARCHAR"
                );
            }
        }
        if name == TEXT && call.args.len() == 1 {
            return Ok(PlannerResult::Planned(call.args.remove(0)));
        }
        Ok(PlannerResult::Original(call))
    }
}
