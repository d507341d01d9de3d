//! The results of the write-back demo: a table of the two timed writes for people, and one line of
//! JSON for programs.

use serde::Serialize;

/// Everything that the demo measured.
#[derive(Serialize)]
pub(super) struct Report {
    pub(super) nodes: usize,
    pub(super) relayed: Timed,
    pub(super) write_back: Timed,
    pub(super) recovery: Recovery,
}

/// One write of the table, from its creation to the end of its commit.
#[derive(Serialize)]
pub(super) struct Timed {
    /// Mostly the demo's own, unoptimised Parquet writer.
    pub(super) seconds: f64,
    /// The part of it spent waiting for PUTs.
    pub(super) put_seconds: f64,
    /// By the nodes' own count.
    pub(super) files_written_back: u64,
}

/// The table that was dirty when a node was killed.
#[derive(Serialize)]
pub(super) struct Recovery {
    pub(super) dirty_keys: u64,
    pub(super) dirty_bytes: u64,
    pub(super) killed_node_dirty_keys: u64,
    pub(super) drain_seconds: f64,
    /// Rows that the sample query matched when it read the origin directly.
    pub(super) rows_in_bucket: u64,
}

impl Report {
    /// A heading, a line for each timed write, and what the columns cover.
    pub(super) fn table(&self) -> String {
        let line = |name: &str, timed: &Timed| {
            format!("  {name:<10}{:>18.3}{:>21}\n", timed.put_seconds, timed.files_written_back)
        };
        format!(
            "               seconds in PUTs   files written back\n{}{}\n\
             The times include the commit, which waits until the origin has every data file.\n\
             They leave out generating rows and encoding Parquet, during which uploads go on.",
            line("relayed", &self.relayed),
            line("write-back", &self.write_back)
        )
    }
}
