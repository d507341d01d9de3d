//! Everything for which the simulator excuses a node with a store, each with its reason.
//!
//! The runs of `promises` excuse only an [`Exemption`]. The runs of `--write-back`, `--block` and `--wal` look for races
//! instead. They overlap faults at random, and so excuse more:
//!
//! | Excused there | Because | Checked instead by |
//! |---|---|---|
//! | Any failed request in a run with faults, also if its only fault is a drain | A crash or a partition may overlap it. | `promises`, `slowness` |
//! | A stop or a drain that does not release its store in time. The machine keeps its disk. | The same | `promises`, drills |
//! | A second lost store in a run with named logs | Without a policy, they tolerate one. | `promises` |
//! | A failed write that a short term has shown, and that vanishes with the term's stores | The manual states this exception. | |

use super::plan::{Action, Defect, OriginState, Plan, Step};

/// A case in which a promise cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exemption {
    /// A stopping machine keeps its disk if it is still needed: no member stays and the origin takes nothing, so the data
    /// has nowhere to go. A drain waits in that case, also if the origin refuses only the member that has the data.
    NowhereToGo,
    /// The same if the origin takes nothing and the stores are full, since those that stay may have no room for it.
    NoRoom,
    /// Requests may fail while machines are destroyed, until they are replaced. That is not planned.
    UnplannedLoss,
    /// Requests may fail while too few members work for the tolerance. Refusing a write is better than risking it.
    TooFewMembers,
    /// Requests may fail while the origin is down, because logs cannot move without it. The same goes for throttling if the
    /// stores are full, because writes then wait for uploads.
    OriginFails,
    /// Requests may fail until the cluster has had the time to notice a member's defect.
    DefectUnnoticed,
    /// A drain may wait while a member is cut off from the others, because neither side can know whether the other needs its
    /// fragments. If the origin takes nothing either, a stopping machine keeps its disk where its side has too few members.
    CutOff,
    /// A device that has moved may keep its client waiting while the origin takes nothing, because its new owner must first
    /// replace the device's head.
    DeviceMoved,
    /// The redundancy need not become complete if the user has chosen `local` for a log. Nothing is destroyed then.
    LocalByChoice,
    /// The status need not promise that the loss of a zone is survived, since zones may be too uneven for that. No zone is
    /// destroyed then.
    UnevenZones,
}

/// Why the machines that a step stops may keep their disks.
pub(crate) fn for_keeping_disks(plan: &Plan, step: &Step) -> Option<Exemption> {
    let has_sole_copy = plan.has_local_log() || !plan.do_enough_stay(step);
    match step.origin {
        OriginState::Healthy => None,
        _ if step.action.leaving() == plan.nodes => Some(Exemption::NowhereToGo),
        _ if step.defect == Some(Defect::SmallMtu) && has_sole_copy => Some(Exemption::CutOff),
        _ => plan.has_small_zones.then_some(Exemption::NoRoom),
    }
}

/// Why a drain need not end while a member has its defect.
pub(crate) fn for_drain(plan: &Plan, step: &Step) -> Option<Exemption> {
    match step.defect? {
        Defect::SmallMtu => Some(Exemption::CutOff),
        Defect::RefusedWrites => {
            let is_nobody_left = step.action.leaving() == plan.nodes;
            (is_nobody_left && plan.has_local_log()).then_some(Exemption::NowhereToGo)
        }
    }
}

/// Why requests may fail during a step's action.
pub(crate) fn for_errors(plan: &Plan, step: &Step) -> Option<Exemption> {
    match step.action {
        Action::Destroy | Action::DestroyZone => Some(Exemption::UnplannedLoss),
        _ if !plan.do_enough_stay(step) => Some(Exemption::TooFewMembers),
        _ => for_origin(plan, step),
    }
}

/// Why clients may have to wait after the cluster has worked around a defect.
pub(crate) fn for_waiting(plan: &Plan, step: &Step) -> Option<Exemption> {
    let is_throttled = step.origin == OriginState::Throttling;
    (is_throttled && plan.device.is_some()).then_some(Exemption::DeviceMoved)
}

/// Why requests may fail from the start of a step.
pub(crate) fn for_origin(plan: &Plan, step: &Step) -> Option<Exemption> {
    match step.origin {
        OriginState::Healthy => None,
        OriginState::Throttling => plan.has_small_zones.then_some(Exemption::OriginFails),
        OriginState::Down => Some(Exemption::OriginFails),
    }
}
