//! Changes the shard count between two nodes of a run. Attempts are killed at any step, with or without a power cut,
//! and the next one may be for yet another count.

use std::cell::RefCell;
use std::rc::Rc;

use nilas_base::Rng;
use nilas_cache::home::persist::reshard;
use nilas_cache::object::identity::Geometry;
use nilas_shards::disk::{AreaKind, Layout, Superblock};
use nilas_shards::journal::OfflineJournals;
use nilas_shards::{DiskCondition, SimulatedWorld};

use super::Device;
use crate::node::ORIGIN_ID;

const SHARDS_MAX: u64 = 5;
/// After this many attempts, the disks' faults pause.
const FAULTY_ATTEMPTS: u32 = 3;
/// About as many steps of the world as an attempt takes for each disk.
const STEPS_PER_DISK: u64 = 400;
const MAPPING_BYTES: u64 = 1 << 20;

impl Device {
    /// Draws a shard count, prepares the disks that are present for it, and returns it. The caller restores their faults.
    pub(crate) fn reshard(&mut self, world: &SimulatedWorld, rng: &mut Rng) -> u16 {
        let disks = self.others.len() + 1;
        let present: Vec<_> = (0..disks).filter(|number| self.absent != Some(*number)).collect();
        let mut attempts = 0;
        let mut shards = self.draw_shards(rng);
        while !present.iter().all(|number| self.disk(*number).layout().serves(shards)) {
            attempts += 1;
            assert!(attempts < 100, "the journals cannot be divided among {shards} shards");
            if attempts > FAULTY_ATTEMPTS {
                self.files().for_each(|file| world.set_disk(file, DiskCondition::default()));
            }
            let steps = rng.chance(1, 3).then(|| rng.below(STEPS_PER_DISK * disks as u64));
            self.attempt(world, &present, shards, steps.unwrap_or(u64::MAX));
            if rng.chance(1, 2) {
                self.files().for_each(|file| world.crash_disk(file));
            }
            present.iter().for_each(|number| self.disk(*number).reopen(world));
            if steps.is_some() {
                shards = self.draw_shards(rng);
            }
        }
        shards
    }

    fn draw_shards(&self, rng: &mut Rng) -> u16 {
        let drawn = 1 + rng.below(SHARDS_MAX) as u16;
        (1..=drawn).rev().find(|shards| self.layout().fits(*shards)).expect("one shard fits")
    }

    fn attempt(&mut self, world: &SimulatedWorld, present: &[usize], shards: u16, steps: u64) {
        let block_bytes = self.superblock.block_bytes.into();
        let geometry = Geometry { origin_id: ORIGIN_ID, block_bytes, shards };
        let reactor = world.reactor();
        let mut journals = Vec::new();
        for number in present {
            let disk = self.disk(*number);
            // As opening a real device does.
            for offset in Superblock::COPIES_AT {
                world.overwrite_disk(&disk.file, offset, &disk.layout().encode());
            }
            journals.push(OfflineJournals::new(&reactor, disk.file.clone(), disk.layout()));
        }
        let outcomes = Rc::new(RefCell::new(None));
        let (running, result) = (reactor.clone(), Rc::clone(&outcomes));
        reactor.spawn(async move {
            result.replace(Some(reshard(&running, &mut journals, geometry, MAPPING_BYTES).await));
        });
        for _ in (0..steps).take_while(|_| outcomes.borrow().is_none()) {
            assert!(world.step() || outcomes.borrow().is_some(), "dividing the journals hangs");
        }
        world.remove_reactor(&reactor);
    }

    /// Reads the superblock, and formats the disk if misdirected writes have destroyed both copies.
    fn reopen(&mut self, world: &SimulatedWorld) {
        let bytes = world.disk_bytes(&self.file);
        let copy = |offset: u64| Layout::decode(&bytes[offset as usize..]).ok();
        self.stored = Superblock::COPIES_AT.into_iter().find_map(copy);
        if self.stored.is_none() {
            self.superblock.device.0[0] = self.superblock.device.0[0].wrapping_add(1);
        }
    }

    fn disk(&mut self, number: usize) -> &mut Device {
        if number == 0 { self } else { &mut self.others[number - 1] }
    }

    fn layout(&self) -> Layout {
        self.stored.clone().unwrap_or_else(|| {
            let segment_bytes = self.size.segment_bytes;
            let mut superblock = Superblock { segment_bytes, ..self.superblock.clone() };
            for area in &mut superblock.areas {
                area.length = match area.kind {
                    AreaKind::Data => self.size.data_segments * u64::from(segment_bytes),
                    AreaKind::Metadata => self.size.metadata_segments * u64::from(segment_bytes),
                    AreaKind::Mappings => area.length,
                };
            }
            superblock.into()
        })
    }
}
