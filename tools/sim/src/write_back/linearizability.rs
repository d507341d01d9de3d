//! Checks that the operations on one key are linearizable: that some order which respects their times explains every
//! response. A write without a definite response may take effect after its start, or never. Once its client has had an
//! error, it may no longer take effect after an acknowledged write that started later.
//! The search is that of Wing and Gong, with Lowe's cache of visited states.

use nilas_base::HashSet;

/// The end of an operation whose outcome is unknown.
pub(crate) const OPEN: u64 = u64::MAX;
/// A search that visits more states is given up.
const STATES_MAX: usize = 2_000_000;

/// One version of an object. Several writes may have the same ETag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Version {
    pub write: usize,
    pub etag: usize,
}

/// What a response shows, or a condition demands, of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Test {
    Any,
    Absent,
    Present,
    Write(usize),
    Etag(usize),
    /// Absent, or with another ETag.
    NotEtag(usize),
}

impl Test {
    pub(crate) fn accepts(self, value: Option<Version>) -> bool {
        match self {
            Test::Any => true,
            Test::Absent => value.is_none(),
            Test::Present => value.is_some(),
            Test::Write(write) => value.is_some_and(|it| it.write == write),
            Test::Etag(etag) => value.is_some_and(|it| it.etag == etag),
            Test::NotEtag(etag) => value.is_none_or(|it| it.etag != etag),
        }
    }
}

/// What an operation does once its test has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    /// `None` deletes.
    Set(Option<Version>),
}

/// One operation. Two whose times touch are concurrent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    pub start: u64,
    pub end: u64,
    /// Of a write whose outcome is unknown, when its client had the error. [`OPEN`] lets it take effect at any time.
    pub failed_at: u64,
    pub test: Test,
    pub effect: Effect,
}

/// Why a history is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// No order gets past this operation.
    Unexplained(Operation),
    TooManyStates,
}

/// Checks the history of a key that is absent at first.
pub(crate) fn check(operations: &[Operation]) -> Result<(), Rejection> {
    let mut operations = operations.to_vec();
    operations.sort_by_key(|it| it.start);
    let first = State { is_placed: vec![false; operations.len()], value: None };
    let (mut stack, mut visited, mut furthest) = (vec![first], HashSet::default(), None);
    while let Some(mut state) = stack.pop() {
        state.place_reads(&operations);
        let Some(due) = state.due(&operations) else { return Ok(()) };
        if !visited.insert(state.clone()) {
            continue;
        }
        if visited.len() > STATES_MAX {
            return Err(Rejection::TooManyStates);
        }
        furthest = furthest.max(Some((operations[due].end, due)));
        stack.extend(state.successors(&operations));
    }
    let (_, due) = furthest.expect("the first state was visited");
    Err(Rejection::Unexplained(operations[due]))
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    is_placed: Vec<bool>,
    value: Option<Version>,
}

impl State {
    /// Of the operations that must still be placed, the one that ends first.
    fn due(&self, operations: &[Operation]) -> Option<usize> {
        let left = (0..operations.len()).filter(|&at| !self.is_placed[at]);
        left.filter(|&at| operations[at].end != OPEN).min_by_key(|&at| operations[at].end)
    }

    /// The operations that may come next.
    fn candidates(&self, operations: &[Operation]) -> Vec<usize> {
        let limit = self.due(operations).map_or(OPEN, |due| operations[due].end);
        let started = (0..operations.len()).take_while(|&at| operations[at].start <= limit);
        started.filter(|&at| !self.is_placed[at]).collect()
    }

    /// A read that fits now loses nothing by being placed now.
    fn place_reads(&mut self, operations: &[Operation]) {
        loop {
            let mut reads = self.candidates(operations);
            reads.retain(|&at| {
                operations[at].effect == Effect::Read && operations[at].test.accepts(self.value)
            });
            if reads.is_empty() {
                return;
            }
            reads.into_iter().for_each(|at| self.is_placed[at] = true);
        }
    }

    /// The latest start of an acknowledged write that is placed.
    fn last_write_start(&self, operations: &[Operation]) -> u64 {
        let placed = operations.iter().zip(&self.is_placed).filter(|(_, is_placed)| **is_placed);
        let mut writes = placed.filter(|(it, _)| it.end != OPEN && it.effect != Effect::Read);
        writes.next_back().map_or(0, |(it, _)| it.start)
    }

    /// An open write need not happen, so it is placed only where it lets another operation pass. Of equal open writes,
    /// the one that failed first stands for all.
    fn successors(&self, operations: &[Operation]) -> Vec<State> {
        let (mut candidates, last_write_start) =
            (self.candidates(operations), self.last_write_start(operations));
        candidates.retain(|&at| last_write_start <= operations[at].failed_at);
        candidates.sort_by_key(|&at| operations[at].failed_at);
        let (mut successors, mut open_writes) = (Vec::new(), Vec::new());
        for &at in &candidates {
            let Operation { test, effect: Effect::Set(value), end, .. } = operations[at] else {
                continue;
            };
            if !test.accepts(self.value) {
                continue;
            }
            if end == OPEN {
                let mut tests = candidates.iter().map(|&other| operations[other].test);
                let is_needed = tests.any(|it| it.accepts(value) && !it.accepts(self.value));
                if !is_needed || open_writes.contains(&(test, value)) {
                    continue;
                }
                open_writes.push((test, value));
            }
            let mut is_placed = self.is_placed.clone();
            is_placed[at] = true;
            successors.push((end, State { is_placed, value }));
        }
        // The stack tries the last one first, and the write that ends first is the likeliest.
        successors.sort_by_key(|(end, _)| std::cmp::Reverse(*end));
        successors.into_iter().map(|(_, state)| state).collect()
    }
}

#[cfg(test)]
mod tests;
