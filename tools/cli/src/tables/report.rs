//! Tables and jobs in words, one table a line. What a page does not say is left out or shown as `-`; nothing is
//! asked from here.

use nilas_base::counted;
use serde_json::Value;

use crate::admin::{number, text};
use crate::output::{self, Style, escape, size_text};

/// Tables whose first fault is printed below the list.
const FAULTY_TABLES_SHOWN_MAX: usize = 10;

pub(super) fn name(table: &Value) -> String {
    let levels = table["namespace"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let all = levels.chain(table["name"].as_str());
    all.collect::<Vec<_>>().join(".")
}

/// As the node writes it, a level that has a dot of its own in backquotes.
fn full_name(table: &Value) -> String {
    text(&table["table"])
}

/// Whether somebody means this table, or may mean it where nothing is quoted.
pub(super) fn is_called(table: &Value, called: &str) -> bool {
    let name = name(table);
    full_name(table) == called
        || name == called
        || format!("{}.{name}", text(&table["catalog"])) == called
}

/// All tables of a page.
pub(super) fn tables(page: &Value) -> String {
    let tables = page["tables"].as_array().map_or(&[][..], Vec::as_slice);
    if tables.is_empty() {
        return "no tables: the node watches no catalog, or has not found any table yet (see /admin/catalogs)"
            .to_owned();
    }
    let row = |table: &Value| {
        let (warmth, state) = (&table["warmth"], text(&table["state"]));
        let faults = number(&table["fault_count"]) + u64::from(table["trouble"].is_string());
        [
            full_name(table),
            if state == "warm" { Style::Green } else { Style::Yellow }.paint(&state),
            size_text(number(&warmth["done_bytes"])),
            number(&warmth["left_out"]).to_string(),
            faults.to_string(),
        ]
    };
    let mut lines = vec![output::table(
        ["TABLE", "STATE", "WARM", "LEFT OUT", "FAULTS"],
        tables.iter().map(row),
    )];
    let index = &page["index"];
    lines.push(format!(
        "{}; {} of {} of planning metadata; {} and {} indexed in {}",
        counted(number(&page["tables_watched"]), "table"),
        size_text(number(&page["metadata_bytes_warmed"])),
        size_text(number(&page["metadata_bytes_room"])),
        counted(number(&index["files"]), "file"),
        counted(number(&index["footers"]), "footer"),
        size_text(
            number(&page["memory_bytes"])
                + number(&index["memory_bytes"])
                + number(&index["footer_bytes"])
        ),
    ));
    for table in tables {
        let name = full_name(table);
        lines.extend(vector_indexes(table).map(|index| format!("{name}: vector index on {index}")));
    }
    lines.extend(tables.iter().filter_map(first_fault).take(FAULTY_TABLES_SHOWN_MAX));
    lines.join("\n")
}

/// Each vector index of a table: its column, size and snapshot.
fn vector_indexes(table: &Value) -> impl Iterator<Item = String> {
    table["vector_indexes"].as_array().into_iter().flatten().map(|index| {
        let snapshot = match index["current"] == true {
            true => "the current snapshot".to_owned(),
            false => format!("the earlier snapshot {}", index["snapshot_id"]),
        };
        let size = size_text(number(&index["bytes"]));
        format!("{}, {size}, built from {snapshot}", text(&index["column"]))
    })
}

/// A line with the first thing that is wrong with a table.
fn first_fault(table: &Value) -> Option<String> {
    let fault = table["trouble"].as_str().or_else(|| table["faults"][0].as_str())?;
    Some(format!("{}: {}", full_name(table), escape(fault)))
}

/// One table, with all that is wrong with it.
pub(super) fn table(table: &Value) -> String {
    let warmth = &table["warmth"];
    let mut lines = vec![
        Style::Bold.paint(&full_name(table)),
        format!("state      {}", text(&table["state"])),
        format!("metadata   {}", text(&table["metadata_location"])),
        format!("format     {}", number(&table["format_version"])),
        format!("snapshots  {}", number(&table["snapshots"])),
        format!("manifests  {}", number(&table["manifests"])),
        format!(
            "warm       {} of {}, {} of {}; {} left out, {} failed",
            number(&warmth["done"]),
            counted(number(&warmth["planned"]), "part"),
            size_text(number(&warmth["done_bytes"])),
            size_text(number(&warmth["planned_bytes"])),
            number(&warmth["left_out"]),
            number(&warmth["failed"]),
        ),
    ];
    lines.extend(vector_indexes(table).map(|index| format!("index      {index}")));
    if let Some(trouble) = table["trouble"].as_str().map(escape) {
        lines.push(format!("error      {trouble}"));
    }
    let faults: Vec<&str> =
        table["faults"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    lines.extend(faults.iter().map(|fault| format!("fault      {}", escape(fault))));
    let omitted = number(&table["fault_count"]).saturating_sub(faults.len() as u64);
    if omitted > 0 {
        lines.push(format!("fault      and {omitted} more"));
    }
    // A failure that is also a fault starts with the same file.
    let is_new = |failure: &&str| {
        let file = failure.split_inclusive(": ").next().unwrap_or(failure);
        !faults.iter().any(|fault| fault.starts_with(file))
    };
    let failures = warmth["failures"].as_array().into_iter().flatten().filter_map(Value::as_str);
    lines.extend(failures.filter(is_new).map(|one| format!("failed     {}", escape(one))));
    lines.join("\n")
}

/// A job that has ended, or was only begun.
pub(super) fn job(job: &Value) -> String {
    let mut lines = Vec::new();
    let table = text(&job["table"]);
    if job["ended_at"].is_null() {
        lines.push(format!(
            "job {}: {table}, {}, about {}",
            job["job"],
            counted(number(&job["files"]), "file"),
            size_text(number(&job["estimated_bytes"])),
        ));
    } else {
        // `files` lacks those that were left out from the start.
        let ended: u64 =
            ["files_done", "left_out", "failed"].map(|it| number(&job[it])).iter().sum();
        lines.push(format!(
            "{table}: {} of {}, {} cached, {} fetched now",
            number(&job["files_done"]),
            counted(ended.max(number(&job["files"])), "file"),
            size_text(number(&job["bytes_done"])),
            size_text(number(&job["origin_bytes"])),
        ));
    }
    let left_out = number(&job["left_out"]);
    if left_out > 0 {
        lines.push(format!("{} left out: the cache has no room", counted(left_out, "file")));
    }
    let failures = job["failures"].as_array().into_iter().flatten().filter_map(Value::as_str);
    lines.extend(failures.map(escape).map(|one| format!("failed: {one}")));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn table_of(name: &str) -> Value {
        json!({"table": format!("lake.a.b.{name}"), "catalog": "lake", "namespace": ["a", "b"], "name": name,
            "state": "partly warm",
            "fault_count": 1, "faults": ["s3://x: damaged: y"], "trouble": null,
            "warmth": {"done": 3, "planned": 4, "done_bytes": 4096, "planned_bytes": 8192,
                "left_out": 2, "failed": 1, "failures": ["s3://z: gone"]}})
    }

    #[test]
    fn a_table_is_called_with_and_without_its_catalog() {
        for called in ["lake.a.b.t", "a.b.t"] {
            assert!(is_called(&table_of("t"), called), "{called}");
        }
        for called in ["t", "b.t", "pond.a.b.t", ""] {
            assert!(!is_called(&table_of("t"), called), "{called}");
        }
    }

    #[test]
    fn a_table_whose_level_has_a_dot_is_called_with_quotes_and_without() {
        let table =
            json!({"table": "lake.`a.b`.t", "catalog": "lake", "namespace": ["a.b"], "name": "t"});
        for called in ["lake.`a.b`.t", "lake.a.b.t", "a.b.t"] {
            assert!(is_called(&table, called), "{called}");
        }
        assert!(!is_called(&table, "lake.`a`.b.t"));
    }

    #[test]
    fn tables_stand_in_lines_and_their_sums_below() {
        let page = json!({"tables": [table_of("t"), table_of("long_name")], "tables_watched": 2,
            "metadata_bytes_warmed": 8192, "metadata_bytes_room": 1 << 20, "memory_bytes": 1024,
            "index": {"files": 9, "footers": 4, "memory_bytes": 1024, "footer_bytes": 2048}});
        let told = tables(&page);
        let lines: Vec<&str> = told.lines().collect();
        assert_eq!(lines.len(), 6, "{told}");
        assert_eq!(lines[4], "lake.a.b.t: s3://x: damaged: y");
        assert!(lines[1].starts_with("lake.a.b.t          partly warm"), "{told}");
        assert_eq!(
            lines[3],
            "2 tables; 8 KiB of 1 MiB of planning metadata; 9 files and 4 footers indexed in 4 KiB"
        );
        assert!(tables(&json!({"tables": []})).contains("no tables"));
    }

    #[test]
    fn counts_of_one_are_singular() {
        let page = json!({"tables": [table_of("t")], "tables_watched": 1, "index": {"files": 1, "footers": 1}});
        let text = tables(&page);
        assert!(text.contains("\n1 table; ") && text.contains("; 1 file and 1 footer "), "{text}");
    }

    #[test]
    fn one_table_is_told_with_its_faults() {
        let told = table(&table_of("t"));
        for part in ["fault      s3://x: damaged: y", "failed     s3://z: gone", "3 of 4 parts"] {
            assert!(told.contains(part), "{told}");
        }
    }

    #[test]
    fn a_file_is_named_once_and_omitted_faults_are_counted() {
        let mut faulty = table_of("t");
        faulty["fault_count"] = json!(40);
        faulty["warmth"]["failures"] = json!(["s3://x: gone"]);
        let text = table(&faulty);
        assert!(text.ends_with("fault      s3://x: damaged: y\nfault      and 39 more"), "{text}");
    }

    #[test]
    fn a_job_is_told_at_its_beginning_and_its_end() {
        let mut told = json!({"job": 7, "table": "lake.a.t", "files": 3, "files_done": 2,
            "estimated_bytes": 2048, "bytes_done": 1024, "origin_bytes": 0, "left_out": 1, "failed": 1,
            "failures": ["s3://x: gone"], "ended_at": null});
        assert!(job(&told).starts_with("job 7: lake.a.t, 3 files, about 2 KiB\n1 file left out"));
        told["ended_at"] = json!("2026-01-01T00:00:00Z");
        assert!(job(&told).starts_with("lake.a.t: 2 of 4 files, 1 KiB cached, 0 B fetched now"));
    }
}
