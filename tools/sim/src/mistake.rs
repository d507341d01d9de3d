//! The mistakes that can be planted in a simulated node: those of its stories, and those of its store on a device.

use nilas_cache::mutation::Mutation;
use nilas_shards::mutation::{DiskMutation, JournalMutation};

/// A mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Of the node's stories.
    Node(Mutation),
    /// Of what it keeps on its cache device.
    Disk(DiskMutation),
    /// Of the journal of its mappings.
    Journal(JournalMutation),
    /// In the durable log or in write-back.
    WriteBack(nilas_ec::mutation::Mutation),
    /// In a block device.
    Block(nilas_block::mutation::Mutation),
}

impl Mistake {
    /// All of them.
    pub fn all() -> Vec<Mistake> {
        let mut all: Vec<Mistake> = Mutation::ALL.map(Mistake::Node).to_vec();
        all.extend(Mutation::OF_CLUSTER.map(Mistake::Node));
        all.extend(DiskMutation::ALL.map(Mistake::Disk));
        all.extend(JournalMutation::ALL.map(Mistake::Journal));
        all.extend(nilas_ec::mutation::Mutation::ALL.map(Mistake::WriteBack));
        all.extend(nilas_block::mutation::Mutation::ALL.map(Mistake::Block));
        all
    }

    /// Its name on a command line.
    pub fn name(self) -> &'static str {
        match self {
            Mistake::Node(mutation) => mutation.name(),
            Mistake::Disk(mutation) => name_of_disk(mutation),
            Mistake::Journal(mutation) => name_of_journal(mutation),
            Mistake::WriteBack(mutation) => mutation.name(),
            Mistake::Block(mutation) => mutation.name(),
        }
    }

    /// The one of this name.
    pub fn named(name: &str) -> Option<Mistake> {
        Mistake::all().into_iter().find(|mistake| mistake.name() == name)
    }
}

fn name_of_disk(mutation: DiskMutation) -> &'static str {
    match mutation {
        DiskMutation::ChecksumUnread => "checksum-unread",
        DiskMutation::ChecksumUnbound => "checksum-unbound",
        DiskMutation::SummaryUnchecked => "summary-unchecked",
        DiskMutation::SegmentReusedEarly => "segment-reused-early",
    }
}

fn name_of_journal(mutation: JournalMutation) -> &'static str {
    match mutation {
        JournalMutation::LedgerBeforeSync => "ledger-before-sync",
        JournalMutation::GapsIgnored => "gaps-ignored",
        JournalMutation::ReusedBeforeLedger => "reused-before-ledger",
        JournalMutation::SequenceIgnored => "sequence-ignored",
    }
}

/// Plants a mistake on this thread, or none.
pub fn plant(mistake: Option<Mistake>) {
    let cure = "planting a fault needs a debug build or the feature `mutations`";
    assert!(nilas_shards::mutation::ENABLED || mistake.is_none(), "{cure}");
    let (mut node, mut disk, mut journal, mut write_back, mut block) = Default::default();
    match mistake {
        None => {}
        Some(Mistake::Node(mutation)) => node = Some(mutation),
        Some(Mistake::Disk(mutation)) => disk = Some(mutation),
        Some(Mistake::Journal(mutation)) => journal = Some(mutation),
        Some(Mistake::WriteBack(mutation)) => write_back = Some(mutation),
        Some(Mistake::Block(mutation)) => block = Some(mutation),
    }
    nilas_cache::mutation::plant(node);
    DiskMutation::plant(disk);
    nilas_shards::mutation::plant_in_journal(journal);
    nilas_ec::mutation::plant(write_back);
    nilas_block::mutation::plant(block);
}
