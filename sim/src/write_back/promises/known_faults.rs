//! The promises that the nodes are known to break, with the steps that may run into each. These are defects and not
//! exemptions: `cargo sim --promises --known-faults` plays their seeds, and fails. Remove an entry with its fix.

use nilas_ec::Durability;

use super::plan::{Action, Defect, OriginState, Plan, Step};

type Applies = fn(&Plan, &Step) -> bool;

const KNOWN_FAULTS: &[(&str, Applies)] = &[
    ("a member that may not write to the origin keeps its work", |_, step| {
        step.defect == Some(Defect::RefusedWrites)
    }),
    ("a member whose links drop large packets keeps its work", |_, step| {
        step.defect == Some(Defect::SmallMtu)
    }),
    ("a stop during an outage of the origin leaves logs behind", |_, step| {
        matches!(step.action, Action::Stop { .. }) && step.origin == OriginState::Down
    }),
    ("a named log is left behind if too few members stay and uploads fail", |plan, step| {
        matches!(step.action, Action::Stop { count, .. } if count < plan.nodes)
            && step.origin == OriginState::Throttling
            && plan.named_logs().any(|choice| choice != Some(Durability::Local))
            && !plan.do_enough_stay(step)
    }),
];

/// The first that a plan may run into.
pub fn find(plan: &Plan) -> Option<&'static str> {
    let is_met = |applies: Applies| plan.steps.iter().any(|step| applies(plan, step));
    KNOWN_FAULTS.iter().find(|(_, applies)| is_met(*applies)).map(|(name, _)| *name)
}
