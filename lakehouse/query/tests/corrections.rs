//! Runs the queries of `corrections.txt` in plain DataFusion, to find the corrections that an upgrade has made
//! unnecessary. `test_query_rules.py` shows that Nilas gets each of them right.

use std::collections::BTreeSet;
use std::path::Path;

use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::prelude::{SessionConfig, SessionContext};

/// Each module, with the rest of its line.
fn lines() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("corrections.txt").lines();
    let entries = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    entries.map(|line| line.split_once(": ").expect("a line starts with its module"))
}

/// Whether the query returns one row with true, under the settings that Nilas gives DataFusion.
async fn returns_true(sql: &str) -> Result<bool> {
    // The default dialect has no lambdas.
    let dialect = if sql.contains(" -> ") { "duckdb" } else { "generic" };
    let config = SessionConfig::new()
        .set_str("datafusion.sql_parser.dialect", dialect)
        .set_bool("datafusion.sql_parser.parse_float_as_decimal", true)
        .set_bool("datafusion.sql_parser.enable_subquery_sort_elimination", false)
        .set_str("datafusion.execution.time_zone", "UTC");
    let mut batches = SessionContext::new_with_config(config).sql(sql).await?.collect().await?;
    batches.retain(|batch| batch.num_rows() > 0);
    let [batch] = &batches[..] else { return Ok(false) };
    Ok(batch.num_rows() == 1 && ScalarValue::try_from_array(batch.column(0), 0)? == true.into())
}

#[tokio::test]
async fn datafusion_still_needs_each_correction() {
    let mut unnecessary = Vec::new();
    for (module, entry) in lines().filter(|(_, entry)| !entry.starts_with('-')) {
        let failing = entry.strip_prefix("fails: ");
        // A task of its own survives a panic in DataFusion.
        let outcome = tokio::spawn(returns_true(failing.unwrap_or(entry))).await;
        println!("{module}: {outcome:?}");
        let is_right = match failing {
            Some(_) => matches!(outcome, Ok(Err(_))),
            None => matches!(outcome, Ok(Ok(true))),
        };
        if is_right {
            unnecessary.push(format!("src/sql/{module}.rs: {entry}"));
        }
    }
    assert!(
        unnecessary.is_empty(),
        "DataFusion now gets these right. Delete each correction with its line, and a module with its last line:\n{}",
        unnecessary.join("\n")
    );
}

#[test]
fn each_module_has_a_query_or_a_reason() {
    let mut modules = BTreeSet::new();
    for layer in ["rewrites", "passes", "builtins"] {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/sql").join(layer);
        for entry in folder.read_dir().unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            modules.extend(name.strip_suffix(".rs").map(|name| format!("{layer}/{name}")));
        }
    }
    assert_eq!(lines().map(|(module, _)| module.to_owned()).collect::<BTreeSet<_>>(), modules);
}
