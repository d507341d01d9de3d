//! An s3fs mount of the origin, with its file cache on. A request is an open, a read of the whole
//! file and a close, by one thread for each connection of the case.

use std::io::Read;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nilas_base::Clock;
use tempfile::TempDir;

use crate::cleanup::tracked;
use crate::error::{Doing, Error, Result};
use crate::load::{Operation, Phases, Tally, VERIFY_EVERY};
use crate::object::BUCKET;
use crate::processor::{pin_to, process_time, spawn_on};
use crate::round::client_figures;
use crate::run::{Figures, Metric};
use crate::server::{START_MAX, Waiting, stop_process, version_of};
use crate::testbed::Case;

pub(super) struct Mount {
    pub(super) version: String,
    process: Child,
    point: PathBuf,
    _folder: TempDir,
}

impl Mount {
    /// Mounts the bucket and reads the objects of `cases` once.
    pub(super) fn start(origin: SocketAddr, cores: &[usize], cases: &[Case]) -> Result<Mount> {
        // Not on the main thread: signals go to it, and would wait for a FUSE request in progress.
        std::thread::scope(|scope| scope.spawn(|| Mount::preloaded(origin, cores, cases)).join())
            .expect("mounting does not panic")
    }

    fn preloaded(origin: SocketAddr, cores: &[usize], cases: &[Case]) -> Result<Mount> {
        let version = version_of(["s3fs", "--version"], "System V", "s3fs")?;
        let folder = tracked(tempfile::tempdir).doing("making a folder")?;
        let point = folder.path().join("mount");
        std::fs::create_dir(&point).doing("making a mount point")?;
        let mut command = Command::new("s3fs");
        command.arg(BUCKET).arg(&point).args(["-f", "-o"]).stdout(Stdio::null()).arg(format!(
            "ro,url=http://{origin},use_path_request_style,public_bucket=1,umask=0022,use_cache={}",
            folder.path().display()
        ));
        let process = spawn_on(cores, command.env("no_proxy", "*"))?;
        let mut mount = Mount { version, process, point, _folder: folder };
        let waiting = Waiting::for_at_most(START_MAX);
        while !mount.point.join(cases[0].workload.key(0)).exists() {
            if !matches!(mount.process.try_wait(), Ok(None)) || !waiting.pause() {
                let cause = "did not mount: it needs /dev/fuse; or leave it out of --peers";
                return Err(Error::Server { server: "s3fs".to_owned(), cause: cause.to_owned() });
            }
        }
        for case in cases {
            let mut objects = 0..case.workload.options.objects;
            objects.try_for_each(|object| mount.read(case, object, true, &mut Vec::new()))?;
        }
        Ok(mount)
    }

    pub(super) fn round(&self, case: &Case, phases: &Phases) -> Result<(Figures, Tally)> {
        let phase = |duration| {
            let clock = &Clock::system();
            std::thread::scope(|scope| -> Result<Tally> {
                let reader = |first| {
                    scope.spawn(move || {
                        pin_to(&phases.cores)?;
                        self.read_for(case, first, clock, duration)
                    })
                };
                let mut tally = Tally::default();
                for reader in (0..case.connections as u64).map(reader).collect::<Vec<_>>() {
                    tally.add(&reader.join().expect("a reader does not panic")?);
                }
                Ok(tally)
            })
        };
        phase(phases.warm_up)?;
        // Of the whole process: FUSE's worker threads come and go.
        let before = process_time(self.process.id())?;
        let tally = phase(phases.measured)?;
        let used = process_time(self.process.id())? - before;
        let mut figures = client_figures(&tally)?;
        figures.insert(Metric::CpuUs, used.as_secs_f64() * 1e6 / tally.completed() as f64);
        Ok((figures, tally))
    }

    fn read_for(
        &self,
        case: &Case,
        first: u64,
        clock: &Clock,
        duration: Duration,
    ) -> Result<Tally> {
        let (mut tally, mut bytes) = (Tally::default(), Vec::new());
        for number in (first..).step_by(case.connections) {
            let (object, began) = (case.workload.draw(number).object, clock.now());
            self.read(case, object, number.is_multiple_of(VERIFY_EVERY), &mut bytes)?;
            let now = clock.now();
            tally.service.record(now.since(began));
            tally.read_bytes += bytes.len() as u64;
            tally.elapsed = Duration::from_nanos(now.0);
            if tally.elapsed >= duration {
                break;
            }
        }
        tally.by_operation.insert(Operation::Get, tally.service.clone());
        Ok(tally)
    }

    fn read(&self, case: &Case, object: u64, compares: bool, bytes: &mut Vec<u8>) -> Result<()> {
        let (key, expected) = (case.workload.key(object), case.workload.bytes(object));
        bytes.resize(expected.len(), 0);
        let file = std::fs::File::open(self.point.join(&key));
        file.and_then(|mut file| file.read_exact(bytes)).doing("reading from the mount")?;
        if compares && *bytes != expected { Err(Error::Corrupt(key)) } else { Ok(()) }
    }
}

impl Drop for Mount {
    /// s3fs unmounts on SIGTERM.
    fn drop(&mut self) {
        stop_process(&mut self.process);
    }
}
