//! Starts the servers together, restarts one that exits, and stops them in order.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::select_all;
use nilas_base::{Clock, doubled, human_duration};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;

use super::directory::CONFIG_FILE;
use super::log::{self, Log};
use super::programs::Program;
use super::variables::proxy_exceptions;
use super::{child, leftovers};
use crate::exit::{Failure, interruption};
use crate::output;

const FAILURES_IN_A_ROW_MAX: u32 = 5;
/// A process that has run for this long ends a series of failures.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// Doubles with each failure in a row.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
/// For each server. The platform drains its requests, and then writes snapshots and stops its databases.
const STOP_TIME_MAX: Duration = Duration::from_secs(300);
/// Signals closer together count as one: supervisors send it to the process and to its group.
const SIGNALS_APART_MIN: Duration = Duration::from_millis(200);

pub(super) struct Supervisor {
    servers: Vec<Server>,
    flags: Vec<String>,
    directory: PathBuf,
}

struct Server {
    program: Program,
    process: Child,
    log: Log,
}

impl Supervisor {
    pub(super) fn start(
        programs: Vec<Program>,
        flags: &[String],
        directory: &Path,
    ) -> Result<Supervisor, Failure> {
        let servers = programs.into_iter().map(|program| Server::start(program, flags));
        let servers = servers.collect::<Result<_, _>>()?;
        Ok(Supervisor { servers, flags: flags.to_vec(), directory: directory.to_owned() })
    }

    /// Returns when a server keeps failing.
    pub(super) async fn keep_running(&mut self) -> Failure {
        let Supervisor { servers, flags, directory } = self;
        select_all(servers.iter_mut().map(|it| Box::pin(it.keep_running(flags, directory)))).await.0
    }

    /// Stops each server before those that it depends on. Another signal kills them at once.
    pub(super) async fn stop(mut self, platform_path: Option<&Path>) {
        let mut children = self.children();
        let in_order = async {
            for server in self.servers.iter_mut().rev() {
                server.stop().await;
            }
        };
        let second_signal = async {
            tokio::time::sleep(SIGNALS_APART_MIN).await;
            interruption().await
        };
        tokio::select! {
            () = in_order => {}
            _ = second_signal => {}
        }
        children.extend(self.children());
        for server in self.servers.iter_mut().rev() {
            let _ = server.process.kill().await;
            server.log.finish().await;
        }
        leftovers::wait(&children, platform_path).await;
    }

    /// The processes that the running servers have started.
    fn children(&self) -> Vec<u32> {
        let running = self.servers.iter().filter_map(|server| server.process.id());
        running.flat_map(leftovers::children).collect()
    }
}

impl Server {
    fn start(program: Program, flags: &[String]) -> Result<Server, Failure> {
        let spawn = || -> io::Result<(Child, Log)> {
            let (log, pipe) = Log::open(log_path(&program))?;
            let mut command = child::command(&program.path);
            command.args(["--config", CONFIG_FILE]).args(flags).envs(proxy_exceptions());
            command.stdin(Stdio::null()).stdout(pipe.try_clone()?).stderr(pipe);
            Ok((command.spawn()?, log))
        };
        let (process, log) =
            spawn().map_err(|error| format!("cannot start {}: {error}", program.name))?;
        Ok(Server { program, process, log })
    }

    async fn keep_running(&mut self, flags: &[String], directory: &Path) -> Failure {
        let (name, clock) = (self.program.name, Clock::system());
        let log = directory.join(log_path(&self.program)).display().to_string();
        let mut failures = 0;
        loop {
            let started = clock.now();
            let status = match self.process.wait().await {
                Ok(status) => status,
                Err(error) => return format!("cannot wait for {name}: {error}").into(),
            };
            failures = if clock.now().since(started) < STABLE_AFTER { failures + 1 } else { 1 };
            let tail = self.log.finish().await;
            if failures == FAILURES_IN_A_ROW_MAX {
                return format!(
                    "{name} failed {failures} times in a row ({status}). The end of {log}:\n{tail}"
                )
                .into();
            }
            output::warn(&format!("nilas: {name} ended ({status}) and is restarted; see {log}"));
            tokio::time::sleep(doubled(FIRST_BACKOFF, failures - 1, Duration::MAX)).await;
            match Server::start(self.program.clone(), flags) {
                Ok(server) => *self = server,
                Err(failure) => return failure,
            }
        }
    }

    async fn stop(&mut self) {
        // A process that has been waited for has no ID, so no other process can get the signal.
        if let Some(pid) = self.process.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process(pid, Signal::TERM);
        }
        if tokio::time::timeout(STOP_TIME_MAX, self.process.wait()).await.is_err() {
            let (name, time) = (self.program.name, human_duration(STOP_TIME_MAX));
            output::warn(&format!("nilas: {name} did not stop within {time} and is killed"));
            let _ = self.process.kill().await;
        }
    }
}

fn log_path(program: &Program) -> PathBuf {
    Path::new(log::DIRECTORY).join(program.name).with_extension("log")
}
