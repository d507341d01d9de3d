//! What one run of fleet operations consists of. It is drawn before the run starts, so a seed keeps its operations
//! when the node's code changes.

use std::time::Duration;

use nilas_base::Rng;
use nilas_block::Settings;
use nilas_ec::Durability;

use crate::key::BUCKET;
use crate::scenario::pick;
use crate::write_back::scenario::Scenario;

/// Short, because the hand-over of the cache is not what these runs are about.
pub(crate) const WARM_WINDOW: Duration = Duration::from_secs(8);

/// The durability that a user gives a stream or a device. `None` if they choose none.
pub(crate) type Choice = Option<Durability>;

/// One run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub nodes: usize,
    /// The cluster's tolerance.
    pub tolerate: u8,
    pub zones: usize,
    /// Whether the stores outside the first zone are so small that the objects of a step fill them.
    pub has_small_zones: bool,
    pub has_policy: bool,
    pub stream: Option<Choice>,
    pub device: Option<Choice>,
    pub steps: Vec<Step>,
}

/// An action, and the state of the world while it is taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    pub origin: OriginState,
    /// What is wrong with one member.
    pub defect: Option<Defect>,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OriginState {
    Healthy,
    /// It takes no upload for longer than any notice. The layout can still change.
    Throttling,
    /// It goes down once it has all objects.
    Down,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
    /// It may read the origin, but not write to it.
    RefusedWrites,
    /// Its links to the other members drop large packets.
    SmallMtu,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// So many machines get `SIGTERM`, and are erased after the notice, as in a scale-in or a Spot interruption.
    Stop { count: usize, notice: Duration },
    /// So many members are drained, and erased when they have exited.
    Drain { count: usize },
    /// As many machines as are tolerated are destroyed without notice, once the redundancy is complete.
    Destroy,
    /// The first zone is destroyed, if the status said before the step's writes that this is survived.
    DestroyZone,
}

impl Action {
    /// The members that leave in good order.
    pub(crate) fn leaving(self) -> usize {
        match self {
            Action::Stop { count, .. } | Action::Drain { count } => count,
            Action::Destroy | Action::DestroyZone => 0,
        }
    }
}

impl Plan {
    pub(crate) fn draw(rng: &mut Rng) -> Plan {
        let nodes = pick(rng, &[2, 3, 3, 3, 4, 4, 5, 6]) as usize;
        let choice = |rng: &mut Rng| match rng.below(4) {
            0 => Some(Durability::Local),
            1 => Some(Durability::Quorum),
            _ => None,
        };
        let stream = rng.chance(1, 3).then(|| choice(rng));
        let device = rng.chance(1, 3).then(|| choice(rng));
        let has_policy = (stream.is_none() && device.is_none()) || rng.chance(2, 3);
        let zones = if nodes >= 3 && rng.chance(1, 3) { 3 } else { 0 };
        let mut plan = Plan {
            nodes,
            tolerate: if has_policy && nodes >= 3 && rng.chance(1, 3) { 2 } else { 1 },
            zones,
            has_small_zones: zones > 0 && has_policy && rng.chance(1, 2),
            has_policy,
            stream,
            device,
            steps: Vec::new(),
        };
        plan.steps = (0..pick(rng, &[1, 1, 1, 2])).map(|_| plan.draw_step(rng)).collect();
        plan
    }

    fn draw_step(&self, rng: &mut Rng) -> Step {
        let count = 1 + rng.below(self.nodes as u64) as usize;
        let action = match rng.below(8) {
            0..3 if self.zones > 0 => Action::DestroyZone,
            0 | 3 => Action::Destroy,
            4 | 5 => Action::Drain { count },
            // A short grace period, the default of `write_back.stop_timeout`, and what a Spot notice leaves.
            _ => Action::Stop { count, notice: Duration::from_secs(pick(rng, &[25, 50, 110])) },
        };
        let origin = match rng.below(8) {
            0 => OriginState::Down,
            1..5 => OriginState::Throttling,
            _ => OriginState::Healthy,
        };
        let defect = match rng.below(12) {
            0 => Some(Defect::RefusedWrites),
            1 => Some(Defect::SmallMtu),
            _ => None,
        };
        Step { origin, defect, action }
    }

    /// Whether the user has chosen `local` for the stream or the device.
    pub(crate) fn has_local_log(&self) -> bool {
        [self.stream, self.device].contains(&Some(Some(Durability::Local)))
    }

    /// Whether a step leaves enough members for a write to have the cluster's tolerance.
    pub(crate) fn do_enough_stay(&self, step: &Step) -> bool {
        let unfit = step.action.leaving() + usize::from(step.defect.is_some());
        self.nodes.saturating_sub(unfit) > self.tolerate.into()
    }

    pub(crate) fn scenario(&self, rng: &mut Rng) -> Scenario {
        let mut scenario = Scenario::draw_for(rng, self.nodes);
        scenario.tolerate = self.tolerate;
        scenario.geometry = None;
        scenario.has_room = true;
        scenario.has_small_zones = self.has_small_zones;
        scenario.partitions = scenario.partitions.min(2);
        scenario.scrub_interval = Duration::from_secs(3600);
        scenario.works_during_drain = false;
        scenario.lost_upload_one_in = None;
        scenario.wal = self.stream;
        scenario.block =
            self.device.map(|_| Settings::new(BUCKET.to_owned(), "devices/".to_owned()));
        let cluster = &mut scenario.cluster;
        cluster.first_nodes = self.nodes;
        cluster.zones = self.zones;
        cluster.warm_window = WARM_WINDOW;
        cluster.lost_one_in = None;
        // The clients judge failed requests themselves.
        cluster.fault_interval_max = Some(Duration::MAX);
        scenario
    }
}
