//! The stores of all shards on one device, through changes of the shard count. Every block stays readable for its new
//! owner until its slot is reused, and what is read is always right.

use std::ops::Range;

use nilas_base::ByteRange;
use nilas_shards::area::{AreaConfig, AreaPolicies, AreaStore, DevicePools, IoQueue, Offered};
use nilas_shards::disk::{AreaKind, DeviceId, Layout, Superblock};
use nilas_shards::journal::OfflineJournals;
use nilas_shards::share::ShareId;
use nilas_shards::{File, SimulatedWorld};

use crate::content::block;

/// With its header, a record has five pages, so some cross the borders of slots.
const BLOCK_BYTES: usize = 16 << 10;
/// Records that would fill the data areas.
const CAPACITY: u32 = 400;

struct Node {
    world: SimulatedWorld,
    file: File,
    layout: Layout,
    stores: Vec<AreaStore>,
}

impl Node {
    fn format() -> Node {
        let sizes = [(AreaKind::Mappings, 2), (AreaKind::Metadata, 2), (AreaKind::Data, 8)];
        let areas = sizes.map(|(kind, mib)| (kind, 0, mib << 20));
        let table = Superblock::lay_out(DeviceId([1; 16]), 1 << 20, BLOCK_BYTES as u32, &areas);
        let world = SimulatedWorld::new(1);
        let file = world.create_file(table.device_bytes);
        Node { world, file, layout: table.into(), stores: Vec::new() }
    }

    /// Abandons the stores with their open segments, and starts others.
    fn restart(&mut self, shards: u16) {
        self.world.run_for(std::time::Duration::from_secs(10));
        let reactor = self.world.reactor();
        if !self.layout.serves(shards) {
            let mut journals =
                OfflineJournals::new(&reactor, self.file.clone(), self.layout.clone());
            self.world.block_on(journals.stage([0; 16], &[])).expect("the disk is sound");
            let empty = vec![Vec::new(); shards.into()];
            self.world.block_on(journals.divide([0; 16], &empty)).expect("the disk is sound");
            self.layout = journals.layout().clone();
        }
        let pools = DevicePools::new(&self.layout);
        let formatted = self.layout.superblock.place(AreaKind::Data, 0).expect("it was formatted");
        let start = |shard| {
            let share = pools.as_ref().map(|pools| pools.share(AreaKind::Data, shard));
            let config = AreaConfig {
                reactor: reactor.clone(),
                file: self.file.clone(),
                place: share.as_ref().map_or(formatted, |share| share.nominal_place()),
                queue: IoQueue::default(),
                index_bytes_max: 1 << 20,
                small_index_bytes_max: 0,
                header_bytes_max: 1 << 20,
                buffer_bytes_max: 1 << 20,
                policies: AreaPolicies::default(),
            };
            let store = AreaStore::new(config, share);
            assert_eq!(self.world.block_on(store.recover()).damaged, 0);
            store
        };
        self.stores = (0..shards).map(start).collect();
    }

    fn owner(&self, number: u32) -> &AreaStore {
        &self.stores[number as usize % self.stores.len()]
    }

    fn keep(&self, numbers: Range<u32>) {
        for number in numbers {
            let (store, bytes) = (self.owner(number), content(number));
            let offer =
                || store.offer(block(number), ShareId::NONE, b"object", 0, Vec::new(), &[&bytes]);
            while offer() == Offered::Busy {
                self.world.block_on(store.room());
            }
        }
        self.stores.iter().for_each(|store| self.world.block_on(store.flush()));
    }

    fn hits(&self, numbers: Range<u32>) -> u32 {
        let mut hits = 0;
        for number in numbers {
            let (store, whole) = (self.owner(number), ByteRange::new(0, BLOCK_BYTES as u64));
            if let Ok(bytes) = self.world.block_on(store.read(block(number), b"object", whole)) {
                assert!(bytes.pieces().collect::<Vec<_>>().concat() == content(number));
                hits += 1;
            }
            assert_eq!(store.usage().counts.damaged, 0, "block {number}");
        }
        hits
    }
}

fn content(number: u32) -> Vec<u8> {
    number.to_le_bytes().repeat(BLOCK_BYTES / 4)
}

#[test]
fn every_change_of_shards_keeps_all_blocks_while_there_is_room() {
    let mut node = Node::format();
    for (round, shards) in (0..).zip([1, 2, 5, 3, 1, 5, 5]) {
        node.restart(shards);
        assert_eq!(node.hits(0..20 * round), 20 * round, "{shards} shards");
        node.keep(20 * round..20 * (round + 1));
    }
    node.restart(5);
    node.restart(5);
    assert!(node.stores.iter().all(|store| store.recovered().unsealed == 0));
}

#[test]
fn a_full_device_keeps_its_newest_blocks_and_then_replaces_them() {
    let mut node = Node::format();
    node.restart(1);
    node.keep(0..500);
    node.restart(3);
    assert_eq!(node.hits(260..500), 240);
    node.keep(500..600);
    assert!(node.hits(0..500) < CAPACITY - 100);
    node.restart(3);
    assert_eq!(node.hits(410..600), 190);
    node.keep(600..600 + CAPACITY);
    assert_eq!(node.hits(0..500), 0);
    let indexed: u64 = node.stores.iter().map(|store| store.usage().blocks).sum();
    assert_eq!(indexed, u64::from(node.hits(500..600 + CAPACITY)));
    assert!(indexed > u64::from(CAPACITY * 2 / 3));
}
