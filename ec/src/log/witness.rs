//! Whether the replicas that a takeover has fenced are sure to have every acknowledged record between them.
//! A record is on a quorum of N + 1 replicas. It can be missed only if each of those is silent, lost, or in doubt and
//! really damaged. At most N stores are lost or damaged, so every lost one leaves one less that can be damaged.

use crate::layout::Term;

/// What a takeover knows of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Witness {
    /// It has all that it has acknowledged.
    Sure,
    /// It cannot tell whether its last batch was torn or has been damaged.
    InDoubt,
    /// It does not respond, and may come back.
    Silent,
    /// Its store has failed or was replaced, or its copy is gone.
    Lost,
}

impl Term {
    /// Whether the longest copy among these witnesses, one for each replica, has every acknowledged record. Those that
    /// are not fenced are then no quorum either.
    pub fn is_recoverable(&self, witnesses: &[Witness]) -> bool {
        assert_eq!(witnesses.len(), self.replicas.len(), "one witness for each replica");
        let count = |kind: Witness| witnesses.iter().filter(|it| **it == kind).count();
        let lost = count(Witness::Lost);
        let damaged = count(Witness::InDoubt).min((self.quorum - 1).saturating_sub(lost));
        let unknown = count(Witness::Silent) + lost + damaged;
        witnesses.len() - unknown >= self.fences_needed()
    }

    /// Whether it has too few replicas to survive the loss of so many stores.
    pub fn is_short(&self, tolerate: u8) -> bool {
        self.replicas.len() <= usize::from(tolerate)
    }
}
