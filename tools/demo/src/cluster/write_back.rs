//! `cargo demo --nodes N --write-back`: times the sample table's writes with and without
//! write-back. It then writes the table once more while the origin accepts no data file, kills a
//! node, drains, and fails unless the bucket alone has the same rows and bytes.

mod admin;
mod report;

use std::error::Error;
use std::path::Path;

use iceberg::spec::DataFile;
use iceberg::{Catalog, table::Table};
use nilas_base::Clock;
use tokio::runtime::Runtime;

use super::member::Member;
use super::origin::CountingOrigin;
use crate::access::Access;
use crate::node::{BUCKET, FIRST_BYTE_LATENCY_MS};
use crate::reading::Answer;
use crate::report::grouped;
use crate::{Arguments, Results, sample};
use admin::Admin;
use report::{Recovery, Report, Timed};

/// After the kill, two nodes must remain for a write to be safe from the next failure.
pub(crate) const NODES_MIN: usize = 3;
/// What one connection to a cloud object store carries.
const UPLOAD_BYTES_PER_SECOND: u64 = 90_000_000;
/// The prefix of the policy, and the folders of the three tables.
const PREFIX: &str = "write-back/";
const RELAYED: &str = "relayed";
const TIMED: &str = "write-back/timed";
const INTERRUPTED: &str = "write-back/interrupted";

/// A running cluster.
struct Demo<'a> {
    members: Vec<Member>,
    access: Access,
    origin: CountingOrigin,
    arguments: &'a Arguments,
}

/// Runs the demo on `count` nodes.
pub(crate) fn run(
    count: usize,
    runtime: &Runtime,
    arguments: &Arguments,
) -> Result<(), Box<dyn Error>> {
    let folder = tempfile::Builder::new().prefix("nilas-demo-").tempdir()?;
    let origin = runtime.block_on(CountingOrigin::start(Some(UPLOAD_BYTES_PER_SECOND)))?;
    let (mut members, access) = super::start(count, folder.path(), &origin, &settings)?;
    super::wait_until_formed(&mut members)?;
    arguments.say(format_args!(
        "Started a cluster of {count} nodes, each with its own store file; they take requests in turn.\n\
         Their origin is an object store in this process, with {FIRST_BYTE_LATENCY_MS} ms of latency and uploads at {} MB/s.",
        UPLOAD_BYTES_PER_SECOND / 1_000_000
    ));
    let mut demo = Demo { members, access, origin, arguments };
    let results = runtime.block_on(demo.show())?;
    let survivor = &demo.members[0].addresses;
    demo.access.url = nilas_config::endpoint_url(survivor.s3, false);
    crate::finish(&results, &demo.access, &survivor.dashboard_url, runtime, arguments)
}

/// What a member adds to its configuration. `stem` is the path of its files without an extension.
fn settings(stem: &Path) -> serde_json::Result<String> {
    // A JSON string is also a TOML string.
    let path = serde_json::to_string(&stem.with_extension("store"))?;
    // A drain waits out the hold of the killed node's uploads. This origin drops a request with
    // its connection, so none can arrive late and the hold can be short.
    Ok(format!(
        "cache.ambiguous_write_hold = \"2s\"\n\
         write_back = {{ path = {path}, bytes = \"256MiB\", layout = \"{BUCKET}/nilas-layout\" }}"
    ))
}

impl Demo<'_> {
    async fn show(&mut self) -> Result<Results, Box<dyn Error>> {
        self.balance();
        self.say(format_args!("Enabling write-back for {BUCKET}/{PREFIX}, which takes 10 s."));
        Admin::of(&self.members[0])?.enable(BUCKET, PREFIX).await?;
        for member in &self.members {
            Admin::of(member)?.wait_until_active().await?;
        }
        self.say(format_args!(
            "Writing TPC-H's lineitem as an Iceberg table of {} data files, without and with write-back.",
            sample::FILES
        ));
        let relayed = self.time(RELAYED, "relayed", 0).await?;
        let write_back = self.time(TIMED, "written", sample::FILES as u64).await?;
        let nodes = self.members.len();
        let (recovery, metadata_location) = self.survive_a_kill().await?;
        let report = Report { nodes, relayed, write_back, recovery };
        let (table, json) = (report.table(), serde_json::to_string(&report)?);
        Ok(Results { table, json, running: "rest of the cluster", metadata_location })
    }

    /// Writes and commits a table in `folder`, of which the nodes must write back `files` files.
    async fn time(
        &self,
        folder: &str,
        name: &'static str,
        files: u64,
    ) -> Result<Timed, Box<dyn Error>> {
        let (catalog, clock) = (self.access.catalog_in(folder).await?, Clock::system());
        let before = self.written_back().await?;
        let progress = crate::bar(name, sample::FILES as u64, "data files");
        self.access.put_time.take();
        let start = clock.now();
        sample::write(&catalog, &progress).await?;
        let seconds = clock.now().since(start).as_secs_f64();
        progress.finish();
        let files_written_back = self.written_back().await? - before;
        if files_written_back != files {
            let error =
                format!("{files_written_back} files in {folder}/ were written back, not {files}");
            return Err(error.into());
        }
        let put_seconds = self.access.put_time.take().as_secs_f64();
        Ok(Timed { seconds, put_seconds, files_written_back })
    }

    /// Also returns the location of the table's metadata.
    async fn survive_a_kill(&mut self) -> Result<(Recovery, String), Box<dyn Error>> {
        let catalog = self.access.catalog_in(INTERRUPTED).await?;
        self.origin.pause_data_files(true);
        let (table, files, expected) = self.write_dirty(&catalog).await?;
        let backlog = Admin::of(&self.members[0])?.backlog().await?;
        let in_bucket = self.origin.data_files(INTERRUPTED).len();
        if backlog.dirty_keys != files.len() as u64 || in_bucket > 0 {
            return Err(
                format!("not all files are dirty: {backlog:?}, {in_bucket} uploaded").into()
            );
        }
        self.say(format_args!(
            "All were acknowledged. The nodes report {} dirty keys of {} bytes, and the bucket has none of them.",
            backlog.dirty_keys,
            grouped(backlog.dirty_bytes)
        ));
        let killed_node_dirty_keys = self.kill_busiest().await?;

        self.origin.pause_data_files(false);
        let clock = Clock::system();
        let start = clock.now();
        self.say(format_args!("Draining: the other nodes take over and upload the files."));
        Admin::of(&self.members[0])?.drain().await?;
        let drain_seconds = clock.now().since(start).as_secs_f64();
        let table = sample::commit(&catalog, &table, files).await?;
        self.say(format_args!("Drained in {drain_seconds:.1} s, and committed the table."));

        let rows_in_bucket = self.read_directly(&catalog, expected).await?;
        let recovery = Recovery {
            dirty_keys: backlog.dirty_keys,
            dirty_bytes: backlog.dirty_bytes,
            killed_node_dirty_keys,
            drain_seconds,
            rows_in_bucket,
        };
        Ok((recovery, table.metadata_location_result()?.to_owned()))
    }

    /// Writes the data files without a commit, which would wait until the origin has them.
    async fn write_dirty(
        &self,
        catalog: &dyn Catalog,
    ) -> Result<(Table, Vec<DataFile>, Answer), Box<dyn Error>> {
        self.say(format_args!(
            "Writing the data files again, while the origin holds their uploads back."
        ));
        let table = sample::create(catalog).await?;
        let progress = crate::bar("dirty", sample::FILES as u64, "data files");
        let (files, expected) = sample::write_files(&table, &progress).await?;
        progress.finish();
        Ok((table, files, expected))
    }

    /// Kills the node that owns the most dirty keys, and returns their number.
    async fn kill_busiest(&mut self) -> Result<u64, Box<dyn Error>> {
        let mut busiest = (0, 0);
        for (index, member) in self.members.iter().enumerate() {
            let dirty_keys = Admin::of(member)?.metric("nilas_write_back_dirty_keys").await?;
            busiest = busiest.max((dirty_keys, index));
        }
        let (dirty_keys, index) = busiest;
        let mut victim = self.members.remove(index);
        victim.kill()?;
        self.balance();
        self.say(format_args!(
            "Killed the node on {}, which owned {dirty_keys} of those keys.",
            victim.addresses.s3
        ));
        Ok(dirty_keys)
    }

    /// Runs the sample query with every request sent to the origin, and returns the rows matched.
    async fn read_directly(
        &self,
        catalog: &dyn Catalog,
        expected: Answer,
    ) -> Result<u64, Box<dyn Error>> {
        self.access.balancer.set([self.origin.address]);
        let direct = crate::measure(&|| self.origin.counts(), catalog, "direct", expected).await?;
        self.balance();
        // The sample is the same each time, and so are its files.
        if self.origin.data_files(INTERRUPTED) != self.origin.data_files(RELAYED) {
            return Err("the bucket's data files differ from those of the relayed table".into());
        }
        self.say(format_args!(
            "Read the table directly from the bucket. The query matched the {} rows that were written,\n\
             and the data files equal those of the relayed table byte for byte.",
            grouped(direct.rows)
        ));
        Ok(direct.rows)
    }

    /// The PUTs that the nodes have acknowledged from their stores.
    async fn written_back(&self) -> Result<u64, Box<dyn Error>> {
        let mut puts = 0;
        for member in &self.members {
            let series = r#"nilas_write_back_puts_total{path="staged"}"#;
            puts += Admin::of(member)?.metric(series).await?;
        }
        Ok(puts)
    }

    fn balance(&self) {
        self.access.balancer.set(self.members.iter().map(|it| it.addresses.s3));
    }

    fn say(&self, text: std::fmt::Arguments<'_>) {
        self.arguments.say(text);
    }
}
