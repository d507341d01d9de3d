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
use nilas_perf::load::{BurstPlan, fetch_each, ring_body, run_burst};
use nilas_perf::object::{Object, make_objects, write_objects};
use nilas_perf::processor::ProcessorTime;
use nilas_perf::record::{Record, Row};
use nilas_perf::request::{Access, Requester, make_targets};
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

fn a_server_answers_truly(runtime: &str) {
    let root = tempfile::tempdir().expect("a temporary folder");
    let objects: Vec<Object> =
        [make_objects(4096, 2), make_objects(1 << 20, 2)].into_iter().flatten().collect();
    write_objects(root.path(), &objects).expect("a writable folder");
    let (running, address) = start_server(&["bake-off-server", "--runtime", runtime], root.path());
    let targets = make_targets(&Access::Open, address, &objects, UnixMillis(0)).expect("unsigned");
    fetch_each(address, &targets).expect("every byte is right");
    let plan = BurstPlan {
        connections: 8,
        warm_up: Duration::from_millis(20),
        measured: Duration::from_millis(100),
        discard: false,
    };
    let time = || ProcessorTime::of_server(running.0.id());
    let burst = run_burst(address, &targets, &plan, &time).expect("every answer is right");
    assert!(burst.requests > 0 && burst.server_ns > 0);
}

#[test]
fn the_reactor_on_epoll_answers_truly() {
    a_server_answers_truly("reactor-epoll");
}

#[test]
fn the_reactor_on_io_uring_answers_truly_where_it_is_allowed() {
    let options = nilas_shards::RingOptions::default();
    match nilas_shards::open_ring(RingBody::IoUring, options) {
        Ok(_) => a_server_answers_truly("reactor"),
        Err(error) => println!("skipped: io_uring is not to be had here ({error})"),
    }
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

fn record_with_ratio(folder: &Path, name: &str, cpu_ratio: f64) -> String {
    let row = Row {
        suite: "warm-get".to_owned(),
        server: "nilas".to_owned(),
        version: "0".to_owned(),
        size_bytes: 4096,
        connections: 16,
        rounds: 1,
        requests: 1,
        requests_per_second: 1.0,
        p50_us: 1.0,
        p99_us: 1.0,
        cpu_us_min: 1.0,
        cpu_us_median: 1.0,
        cpu_ratio,
        client_busy: 0.5,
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
    assert!(said.contains("warm-get nilas, 4096 bytes, 16 connections"), "{said}");
}
