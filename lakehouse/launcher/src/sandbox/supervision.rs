//! Follows the parent's child, which is runc or the plain command, until it and all its descendants are gone.
//! Two threads turn the launcher's orders and the exits of children into events, so an idle parent never wakes.

use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitOptions, getpid, set_child_subreaper, wait};
use tokio::time::Instant;

use super::processes::{self, Process};
use super::{Plan, init, output};

/// `runc kill` fails while the container is being created, so it is repeated.
const KILL_INTERVAL: Duration = Duration::from_millis(200);
const KILLS_MAX: usize = 100;
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const EVENTS_MAX: usize = 4;

enum Event {
    /// With the grace period, which is zero if the launcher has gone.
    Stop(Duration),
    Exited(ExitStatus),
    NoChildLeft,
}

pub(super) struct Supervision<'a> {
    plan: &'a Plan,
    sender: SyncSender<Event>,
    events: Receiver<Event>,
    /// When the command is to be killed, once the launcher has asked for its end.
    deadline: Option<Instant>,
    status: Option<ExitStatus>,
    has_children: bool,
}

impl<'a> Supervision<'a> {
    pub(super) fn new(plan: &'a Plan) -> io::Result<Self> {
        // Orphans become children of this process, so a daemon cannot get away.
        set_child_subreaper(Some(getpid()))?;
        let (sender, events) = mpsc::sync_channel(EVENTS_MAX);
        let orders = sender.clone();
        thread::spawn(move || {
            let periods = io::stdin().lines().map_while(|line| line.ok()?.parse().ok());
            for millis in periods.chain([0]) {
                let _ = orders.send(Event::Stop(Duration::from_millis(millis)));
            }
        });
        Ok(Self { plan, sender, events, deadline: None, status: None, has_children: false })
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.deadline.is_some()
    }

    pub(super) fn run(&mut self, mut command: Command, input: &str) -> io::Result<ExitStatus> {
        let directory = &self.plan.directory;
        match self.plan.isolation {
            Some(_) => command.stdout(Stdio::piped()).stderr(Stdio::piped()),
            None => command.stderr(io::stdout()),
        };
        let mut child = directory.spawn(command.stdin(Stdio::piped()))?;
        let streams = child.stdout.take().zip(child.stderr.take());
        let copier =
            streams.map(|(stdout, stderr)| thread::spawn(|| output::merge(stdout, stderr)));
        self.has_children = true;
        let (mut stdin, input) = (child.stdin.take().expect("it is piped"), input.to_owned());
        // The handle holds the thread's result, and so keeps the pipe open.
        let _writer = thread::spawn(move || stdin.write_all(input.as_bytes()).map(|()| stdin));
        let (pid, sender) = (Pid::from_child(&child), self.sender.clone());
        thread::spawn(move || reap(pid, &sender));
        self.receive(Duration::MAX);
        if self.is_in_grace_period() {
            self.terminate(child.id());
        }
        if let Some(isolation) = &self.plan.isolation {
            self.kill_container(child.id());
            directory.delete_container(Some(&isolation.runc));
        }
        // This has no limit: the directory must stay locked for as long as a process refuses to die.
        while self.has_children {
            if self.status.is_none() || !self.receive(CHECK_INTERVAL) {
                kill_descendants(std::process::id());
                self.receive(KILL_INTERVAL);
            }
        }
        if let Some(copier) = copier {
            // It fails if the launcher has gone.
            let _ = copier.join();
        }
        self.status.take().ok_or_else(|| io::Error::other("its exit status was lost"))
    }

    /// Returns whether an event came in time.
    fn receive(&mut self, timeout: Duration) -> bool {
        match self.events.recv_timeout(timeout) {
            Ok(Event::Stop(grace)) => {
                let deadline = Instant::now() + grace;
                self.deadline = Some(self.deadline.map_or(deadline, |it| it.min(deadline)));
            }
            Ok(Event::Exited(status)) => self.status = Some(status),
            Ok(Event::NoChildLeft) => self.has_children = false,
            Err(_) => return false,
        }
        true
    }

    fn is_in_grace_period(&self) -> bool {
        self.status.is_none() && self.deadline.is_some_and(|it| Instant::now() < it)
    }

    /// Sends the stop signal, and waits for its effect.
    ///
    /// A command without a handler may be a shell, whose end would kill the server that it has started. So the other
    /// processes get the signal instead, and the command is killed as soon as they have ended.
    fn terminate(&mut self, child: u32) {
        let first = match self.plan.isolation {
            Some(_) => self.plan.directory.first_process(),
            None => Some(child),
        };
        let Some(first) = first.and_then(Process::find) else { return };
        let mut receivers = Vec::new();
        let command = init::command_of(first);
        let waits_for_command = self.plan.stop_signal.is_some() || command.handles_termination();
        if let Some(signal) = &self.plan.stop_signal {
            self.runc("kill", Some(signal));
        } else if waits_for_command {
            command.signal(Signal::TERM);
        } else {
            receivers = processes::descendants(first.id);
            receivers.retain(|process| process.id != command.id);
            receivers.iter().for_each(|process| process.signal(Signal::TERM));
        }
        if self.plan.spec.home.is_some() {
            // This fails unless it is frozen.
            self.runc("resume", None);
        }
        while self.is_in_grace_period()
            && (waits_for_command || receivers.iter().any(Process::is_running))
        {
            self.receive(CHECK_INTERVAL);
        }
    }

    /// Leaves runc itself alive, so that it removes the cgroups.
    fn kill_container(&mut self, runc: u32) {
        for _ in 0..KILLS_MAX {
            if self.status.is_some() {
                return;
            }
            self.runc("kill", Some("KILL"));
            if self.plan.snapshot.is_some() {
                // There is no container before CRIU has finished, which it may never do.
                kill_descendants(runc);
            }
            self.receive(KILL_INTERVAL);
        }
    }

    /// Its result is unknown, since [`reap`] may get it.
    fn runc(&self, action: &str, signal: Option<&str>) {
        if let Some(isolation) = &self.plan.isolation {
            let _ =
                self.plan.directory.runc(&isolation.runc, &[action, "--"]).args(signal).output();
        }
    }
}

fn kill_descendants(id: u32) {
    processes::descendants(id).iter().for_each(|process| process.signal(Signal::KILL));
}

fn reap(child: Pid, events: &SyncSender<Event>) {
    while let Ok(Some((pid, status))) = retry_on_intr(|| wait(WaitOptions::empty())) {
        if pid == child {
            let _ = events.send(Event::Exited(ExitStatus::from_raw(status.as_raw())));
        }
    }
    let _ = events.send(Event::NoChildLeft);
}
