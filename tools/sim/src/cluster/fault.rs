//! The faults of a cluster run: partitions, pauses, resets, crashes, restarts, joins, drains, shutdowns and origin
//! outages. Each is recorded in the timeline, and each has ended when [`Faults::inject`] returns.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_net::peer::MemberState;
use nilas_shards::LinkCondition;

use super::Run;
use super::node::{End, PEER_TIMEOUT, Process, Route};
use super::timeline::Period;
use crate::scenario::pick;

/// How long a fault lasts at most: less than the peer timeout, less than it takes to be declared dead, or more.
const LENGTHS_MS_MAX: [u64; 4] = [400, 4000, 9000, 14_000];
/// How long a node that shuts down waits for its clients.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(3);
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the start of a machine that is kept down is tried again.
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What is due at some time.
pub(crate) enum Step {
    Fault,
    Heal {
        routes: Vec<Route>,
        resets: bool,
    },
    Continue(Rc<Process>),
    Start(usize),
    Shutdown(Rc<Process>),
    /// Stops write-back once the clients are done, or at the deadline. A node without write-back is killed then.
    AwaitClients(Rc<Process>, Monotonic),
    /// Leaves once the flag says that write-back has stopped.
    AwaitWriteBack(Rc<Process>, Rc<Cell<bool>>),
    /// Exits once the members know, or at the deadline.
    Exit(Rc<Process>, Monotonic),
    EndOutage,
    /// The next stage of a fault that is not defined here.
    Other(Box<dyn FnOnce(&mut Faults<'_>)>),
}

/// See the module.
pub(crate) struct Faults<'a> {
    pub run: &'a mut Run,
    /// Draws a fault and begins it.
    begin: &'a dyn Fn(&mut Faults<'_>),
    /// No fault begins after it.
    end: Monotonic,
    /// By time, then in the order of their creation.
    agenda: BTreeMap<(Monotonic, usize), Step>,
    steps: usize,
    /// How many partitions cut each route.
    cuts: BTreeMap<Route, usize>,
    addresses: usize,
    /// Machines that may not start yet, once for each fault that says so.
    kept_down: Vec<usize>,
}

impl<'a> Faults<'a> {
    fn new(run: &'a mut Run, end: Monotonic, begin: &'a dyn Fn(&mut Faults<'_>)) -> Faults<'a> {
        Faults {
            addresses: run.scene.scenario.nodes,
            run,
            begin,
            end,
            agenda: BTreeMap::new(),
            steps: 0,
            cuts: BTreeMap::new(),
            kept_down: Vec::new(),
        }
    }

    /// Lets `play` begin all faults itself. It must also wait for their end.
    pub(crate) fn direct<T>(run: &mut Run, play: impl FnOnce(&mut Faults<'_>) -> T) -> T {
        let now = run.scene.now();
        play(&mut Faults::new(run, now, &|_| {}))
    }

    /// Lets time pass until `end`, and then until the last fault is over.
    pub(crate) fn inject(
        run: &mut Run,
        end: Monotonic,
        begin: &dyn Fn(&mut Faults<'_>),
    ) -> Result<(), String> {
        let scene = Rc::clone(&run.scene);
        let mut faults = Faults::new(run, end, begin);
        for machine in scene.scenario.first_nodes..scene.scenario.nodes {
            let delay = faults.draw_up_to(scene.scenario.duration);
            faults.schedule(delay, Step::Start(machine));
        }
        faults.schedule_fault();
        while let Some(((at, _), step)) = faults.agenda.pop_first() {
            faults.run.pass(at.since(scene.now()))?;
            faults.take(step);
        }
        faults.run.publish_seeds();
        faults.run.pass(end.since(scene.now()))
    }

    /// Lets time pass, in which the faults that have begun go on. Only for the function that begins a fault.
    pub(crate) fn pass(&mut self, duration: Duration) -> Result<(), String> {
        let end = self.run.scene.now().after(duration);
        while let Some(due) = self.agenda.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), step) = due.remove_entry();
            self.run.pass(at.since(self.run.scene.now()))?;
            self.take(step);
        }
        self.run.pass(end.since(self.run.scene.now()))
    }

    pub(crate) fn draw_up_to(&mut self, most: Duration) -> Duration {
        Duration::from_micros(self.run.rng.below(most.as_micros() as u64))
    }

    /// A period that starts now.
    pub(crate) fn draw_period(&mut self) -> (Duration, Period) {
        let most = Duration::from_millis(pick(&mut self.run.rng, &LENGTHS_MS_MAX));
        let length = self.draw_up_to(most);
        (length, self.period_of(length))
    }

    fn period_of(&self, length: Duration) -> Period {
        let start = self.run.scene.now();
        Period { start, end: start.after(length) }
    }

    pub(crate) fn schedule(&mut self, delay: Duration, step: Step) {
        self.steps += 1;
        self.agenda.insert((self.run.scene.now().after(delay), self.steps), step);
    }

    /// Half of the faults fall into a burst of requests.
    fn schedule_fault(&mut self) {
        let scene = Rc::clone(&self.run.scene);
        let Some(interval_max) = scene.scenario.fault_interval_max else { return };
        let mut at = scene.now().after(self.draw_up_to(interval_max));
        if self.run.rng.chance(1, 2) {
            let into_burst = Duration::from_micros(4 * scene.scenario.origin_delay_us_max + 5000);
            at = scene.scenario.next_burst(at).after(self.draw_up_to(into_burst));
        }
        if at < self.end {
            self.schedule(at.since(scene.now()), Step::Fault);
        }
    }

    fn take(&mut self, step: Step) {
        let now = self.run.scene.now();
        match step {
            Step::Fault => {
                (self.begin)(self);
                self.schedule_fault();
            }
            Step::Heal { routes, resets } => self.heal(&routes, resets),
            Step::Continue(process) => {
                self.run.scene.note(|| format!("{process} continues"));
                process.host.set_paused(false);
            }
            Step::Start(machine) if self.kept_down.contains(&machine) => {
                self.schedule(START_POLL_INTERVAL, Step::Start(machine));
            }
            Step::Start(machine) => self.start(machine),
            Step::Shutdown(process) => self.shut_down(process),
            Step::AwaitClients(process, _) if self.run.dismiss_clients(&process) => {
                self.stop_write_back(process);
            }
            Step::AwaitClients(process, deadline) if now < deadline => {
                self.schedule(SHUTDOWN_POLL_INTERVAL, Step::AwaitClients(process, deadline));
            }
            Step::AwaitClients(process, _) if process.write_back.is_some() => {
                self.stop_write_back(process);
            }
            Step::AwaitWriteBack(process, has_stopped) if has_stopped.get() => self.leave(process),
            step @ Step::AwaitWriteBack(..) => self.schedule(SHUTDOWN_POLL_INTERVAL, step),
            Step::Exit(process, deadline) if now < deadline && !process.cluster.has_left() => {
                self.schedule(SHUTDOWN_POLL_INTERVAL, Step::Exit(process, deadline));
            }
            Step::AwaitClients(process, _) | Step::Exit(process, _) => {
                self.stop(&process, End::Killed);
            }
            Step::EndOutage => self.run.scene.origin_outages.update(|outages| outages - 1),
            Step::Other(step) => step(self),
        }
    }

    /// Begins a clean stop, in the order in which a server stops.
    pub(crate) fn shut_down(&mut self, process: Rc<Process>) {
        if process.is_closed.replace(true) {
            return;
        }
        self.run.scene.note(|| format!("{process} shuts down"));
        process.cluster.begin_leaving();
        process.write_back.iter().for_each(|node| node.durable().begin_leaving());
        let deadline = self.run.scene.now().after(SHUTDOWN_TIME_MAX);
        self.take(Step::AwaitClients(process, deadline));
    }

    fn stop_write_back(&mut self, process: Rc<Process>) {
        if process.write_back.is_none() {
            return self.leave(process);
        }
        let has_stopped = Rc::new(Cell::new(false));
        let flag = Rc::clone(&has_stopped);
        let stopping = Rc::clone(&self.run.backend).stop_store(Rc::clone(&process));
        self.run.scene.reactor.spawn(async move {
            stopping.await;
            flag.set(true);
        });
        self.schedule(SHUTDOWN_POLL_INTERVAL, Step::AwaitWriteBack(process, has_stopped));
    }

    fn leave(&mut self, process: Rc<Process>) {
        process.cluster.leave();
        let deadline = self.run.scene.now().after(PEER_TIMEOUT);
        self.take(Step::Exit(process, deadline));
    }

    /// Postpones the next start of a machine until [`Faults::allow_start`].
    pub(crate) fn keep_down(&mut self, machine: usize) {
        self.kept_down.push(machine);
    }

    pub(crate) fn allow_start(&mut self, machine: usize) {
        let index = self.kept_down.iter().position(|it| *it == machine);
        self.kept_down.remove(index.expect("the machine is kept down"));
    }

    /// Whether all earlier faults have ended, and no node is yet to join. Only for the function that begins a fault.
    pub(crate) fn is_idle(&self) -> bool {
        self.agenda.is_empty()
    }

    pub(crate) fn begin_fault(&mut self) {
        let scene = Rc::clone(&self.run.scene);
        let machine = self.run.rng.below(self.run.machines.len() as u64) as usize;
        let process = self.run.process_on(machine);
        let process = process.filter(|it| !it.is_closed.get() && !it.host.is_paused());
        let kind = if scene.scenario.has_only_partitions { 0 } else { self.run.rng.below(12) };
        match (kind, process) {
            (3 | 4, Some(process)) => {
                let (length, _) = self.draw_period();
                self.pause(process, length);
            }
            (5 | 6, Some(process)) => self.stop(&process, End::Killed),
            (7, Some(process)) => self.stop(&process, End::PowerCut),
            (8, Some(process)) => self.shut_down(process),
            (9, Some(process)) if process.cluster.state() == MemberState::Active => {
                scene.note(|| format!("{process} drains"));
                process.cluster.drain();
                let (length, _) = self.draw_period();
                self.schedule(length.min(scene.scenario.warm_window), Step::Shutdown(process));
            }
            (10 | 11, _) if scene.scenario.lost_one_in.is_some() => {
                let (length, period) = self.draw_period();
                scene.note(|| format!("the origin is down for {length:?}"));
                scene.history.borrow_mut().timeline.origin_outages.push(period);
                scene.origin_outages.update(|outages| outages + 1);
                self.schedule(length, Step::EndOutage);
            }
            _ => self.partition(machine),
        }
    }

    pub(crate) fn pause(&mut self, process: Rc<Process>, length: Duration) {
        let period = self.period_of(length);
        self.run.scene.note(|| format!("{process} is paused for {length:?}"));
        process.host.set_paused(true);
        let scene = Rc::clone(&self.run.scene);
        let timeline = &mut scene.history.borrow_mut().timeline;
        timeline.disruptions.push(period);
        timeline.pauses.push((process.id, period));
        self.schedule(length, Step::Continue(process));
    }

    /// Cuts a machine off from one other or from all, or splits the cluster; in one direction or both.
    pub(crate) fn partition(&mut self, machine: usize) {
        let (nodes, rng) = (self.run.machines.len(), &mut self.run.rng);
        let other = (machine + 1 + rng.below(nodes.max(2) as u64 - 1) as usize) % nodes;
        let (is_one_link, is_split) = (rng.chance(1, 2), rng.chance(1, 2));
        let (directions, resets) = (rng.below(4), rng.chance(1, 3));
        let (near, far): (Vec<usize>, Vec<usize>) = match is_one_link {
            true => (vec![machine], vec![other]),
            false => (0..nodes).partition(|it| *it == machine || (is_split && rng.chance(1, 2))),
        };
        let mut routes = Vec::new();
        for (near, far) in near.iter().flat_map(|near| far.iter().map(move |far| (*near, *far))) {
            routes.extend((directions != 0).then(|| self.run.route(near, far)));
            routes.extend((directions != 1).then(|| self.run.route(far, near)));
        }
        let (length, _) = self.draw_period();
        self.cut(routes, length, resets);
    }

    pub(crate) fn cut(&mut self, routes: Vec<Route>, length: Duration, resets: bool) {
        let period = self.period_of(length);
        self.run.scene.note(|| format!("cut for {length:?}: {routes:?}"));
        self.run.scene.history.borrow_mut().timeline.disruptions.push(period);
        for route @ (from, to, latency) in routes.iter().copied() {
            *self.cuts.entry(route).or_default() += 1;
            self.run.world.set_link(from, to, LinkCondition { latency, is_cut: true });
        }
        self.schedule(length, Step::Heal { routes, resets });
    }

    /// Whether no link is cut.
    pub(crate) fn is_connected(&self) -> bool {
        self.cuts.values().all(|cuts| *cuts == 0)
    }

    /// With `resets`, what the partition held is lost together with its connections.
    fn heal(&mut self, routes: &[Route], resets: bool) {
        self.run.scene.note(|| format!("healed, with resets: {resets}: {routes:?}"));
        for route @ (from, to, latency) in routes.iter().copied() {
            if resets {
                self.run.world.reset_connections(from, to);
            }
            let cuts = self.cuts.entry(route).or_default();
            *cuts -= 1;
            self.run.world.set_link(from, to, LinkCondition { latency, is_cut: *cuts > 0 });
        }
    }

    /// Most nodes come back, and the last one always does.
    pub(crate) fn stop(&mut self, process: &Process, end: End) {
        self.run.end_process(process, end);
        let scene = Rc::clone(&self.run.scene);
        let must_return = scene.scenario.nodes_always_return || scene.running.borrow().is_empty();
        if self.run.rng.chance(7, 8) || must_return {
            let (length, _) = self.draw_period();
            self.schedule(length, Step::Start(process.machine));
        }
    }

    fn start(&mut self, machine: usize) {
        if self.run.rng.chance(1, 3) {
            self.run.move_machine(machine, self.addresses);
            self.addresses += 1;
        }
        self.run.start_process(machine);
    }
}
