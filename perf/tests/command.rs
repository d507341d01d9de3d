//! The program itself: its own servers send the right bytes, `compare` says by its exit code what it
//! found, and `paths` leaves existing data alone. No peer is needed, nothing is measured.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, FromArgMatches};
use nilas_base::{ByteRange, UnixMillis};
use nilas_perf::load::{fetch_each, ring_body};
use nilas_perf::object::{Object, make_objects, write_objects};
use nilas_perf::record::Record;
use nilas_perf::request::{Access, Requester};
use nilas_perf::time_row::TimeRow;
use nilas_perf::workload::{Workload, WorkloadOptions};
use nilas_shards::RingBody;

const PROGRAM: &str = env!("CARGO_BIN_EXE_nilas-perf");
/// Looks at a starting server, ten milliseconds apart.
const LOOKS_MAX: usize = 1000;

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_server(arguments: &[&str], root: &Path) -> (Running, SocketAddr) {
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = free.local_addr().expect("bound");
    drop(free);
    let mut command = Command::new(PROGRAM);
    command.args(arguments).args(["--address", &address.to_string()]);
    let child = command.arg("--root").arg(root).stdin(Stdio::null()).spawn();
    let running = Running(child.expect("the program starts"));
    for _ in 0..LOOKS_MAX {
        if TcpStream::connect(address).is_ok() {
            return (running, address);
        }
        std::thread::park_timeout(Duration::from_millis(10));
    }
    panic!("{arguments:?} did not listen");
}

#[test]
fn the_bare_server_sends_the_bytes_of_each_range_on_both_event_loops() {
    let root = tempfile::tempdir().expect("a temporary folder");
    let objects = make_objects(8 << 20, 2);
    write_objects(root.path(), &objects).expect("a writable folder");
    let mut loops = vec![&["bare-server"][..]];
    if ring_body() == RingBody::IoUring {
        loops.push(&["bare-server", "--io-uring"]);
    }
    for arguments in loops {
        let (_running, address) = start_server(arguments, root.path());
        let requester = Requester::new(&Access::Open, address);
        // The last range is larger than a socket's buffer.
        for (start, end) in [(0, 1), (77, 77 + 4096), (1, 8 << 20)] {
            let get = |object: &Object| {
                let bytes = Bytes::from_owner(object.bytes.clone());
                let range = Some(ByteRange::new(start, end));
                requester.get(&object.path(), bytes, range, UnixMillis(0)).expect("unsigned")
            };
            let targets: Vec<_> = objects.iter().map(get).collect();
            fetch_each(address, &targets).expect("every byte is right");
        }
    }
}

#[test]
fn paths_changes_no_cache_file_that_exists() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let cache = folder.path().join("nilas.cache");
    std::fs::write(&cache, "cached").expect("a writable folder");
    let complaint = |disk: &Path| {
        let mut command = Command::new(PROGRAM);
        command.args(["paths", "--overwrite", "--no-record", "--disk"]).arg(disk);
        let output = command.arg("--server-binary").arg(folder.path().join("no-node")).output();
        let output = output.expect("it runs");
        assert!(!output.status.success());
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(complaint(&cache).contains("neither a folder nor a block device"));
    // The folder is accepted, and the run ends at the missing node.
    assert!(complaint(folder.path()).contains("no-node"));
    assert_eq!(std::fs::read(&cache).expect("still there"), b"cached");
    assert_eq!(std::fs::read_dir(folder.path()).expect("a folder").count(), 1);
}

#[test]
fn the_load_of_paths_takes_its_job_on_standard_input_and_pauses_around_the_measured_phase() {
    let root = tempfile::tempdir().expect("a temporary folder");
    let flags = ["workload", "--objects=2", "--size=8MiB"];
    let matches =
        WorkloadOptions::augment_args(clap::Command::new("workload")).get_matches_from(flags);
    let workload = Workload::new(WorkloadOptions::from_arg_matches(&matches).expect("valid flags"));
    workload.expect("valid options").write_files(root.path()).expect("a writable folder");
    let (_running, address) = start_server(&["bare-server"], root.path());
    let job = serde_json::json!({
        "address": address, "secret_key": "unchecked", "authority_pem": null, "objects": 2,
        "range_bytes": 4096, "first": 0, "connections": 4, "threads": 2, "warm_up_ms": 10,
        "duration_ms": 50,
    });
    let mut command = Command::new(PROGRAM);
    command.arg("paths-load").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut load = Running(command.spawn().expect("the program starts"));
    let mut input = load.0.stdin.take().expect("it is piped");
    write!(input, "{job}\nnull\nnull\n").expect("it reads");
    let mut output = String::new();
    load.0.stdout.take().expect("it is piped").read_to_string(&mut output).expect("text");
    let report = output.strip_prefix("null\nnull\n").expect("two pauses");
    let report: serde_json::Value = serde_json::from_str(report).expect("a report");
    assert!(report["figures"]["requests"].as_f64() > Some(0.0), "{report}");
}

fn record_with_ratio(folder: &Path, name: &str, time_ratio: f64) -> String {
    let row = TimeRow {
        suite: "cold-read".to_owned(),
        server: "nilas".to_owned(),
        link: "30 ms".to_owned(),
        workload: "ranges".to_owned(),
        time_ratio,
        ..TimeRow::default()
    };
    let path = folder.join(name);
    let record = Record { facts: Vec::new(), rows: vec![row] };
    std::fs::write(&path, record.to_csv()).expect("a writable folder");
    path.to_string_lossy().into_owned()
}

fn compare(before: &str, after: &str) -> Output {
    // The first `--` is what an alias may leave there.
    Command::new(PROGRAM).args(["--", "compare", before, after]).output().expect("it runs")
}

#[test]
fn a_regression_is_an_exit_code_and_a_name() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let before = record_with_ratio(folder.path(), "before.csv", 0.8);
    let after = record_with_ratio(folder.path(), "after.csv", 0.95);
    assert!(compare(&before, &before).status.success());
    let worse = compare(&before, &after);
    assert!(!worse.status.success());
    let said = String::from_utf8_lossy(&worse.stderr);
    assert!(said.contains("cold-read nilas, ranges at 30 ms"), "{said}");
}
