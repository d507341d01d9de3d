//! Tests the guarantees and maximums of shares on a full device, and their cost in writes.

use std::ops::Range;
use std::time::Duration;

use nilas_base::{ByteRange, Monotonic};
use nilas_shards::admission::AdmissionKind;
use nilas_shards::area::{AreaPolicies, AreaSet};
use nilas_shards::carry_over::CarryOverKind;
use nilas_shards::protection::Protection;
use nilas_shards::share::{ShareId, ShareLimits};

use crate::content::block;
use crate::model::{Medium, StoreRun};

/// What [`StoreRun::keep_all`] writes of a block. A segment holds five, and twenty segments are in use.
const RANGE: ByteRange = ByteRange { start: 0, end: 200_000 };
const SEGMENTS: u64 = 22;
const TEAM: ShareId = ShareId::new(1);

struct Device {
    life: StoreRun,
    set: AreaSet,
}

impl Device {
    /// Creates a device with `blocks` blocks in the team's share, numbered from 0.
    fn new(carry_over: CarryOverKind, blocks: u32, guaranteed: f64, max: Option<f64>) -> Device {
        let medium = std::rc::Rc::new(Medium::simulated(5, SEGMENTS));
        medium.set_policies(AreaPolicies { admission: AdmissionKind::Always, carry_over });
        let mut life = StoreRun::begin(&medium);
        life.keep_all(0..blocks);
        let set = AreaSet::new([(0, life.area())]).with_protection(1 << 20);
        set.set_share_limits(&ShareLimits::default().with(TEAM, guaranteed, max));
        (0..blocks).for_each(|number| set.set_share(block(number), TEAM));
        Device { life, set }
    }

    fn tick(&mut self, after: Duration) {
        self.set.trim_shares(Monotonic(0).after(after));
        self.life.pause(Duration::from_secs(1));
    }

    fn held(&self, numbers: Range<u32>) -> usize {
        numbers.filter(|number| self.set.find(block(*number), RANGE).is_some()).count()
    }

    fn end(self) {
        drop(self.set);
        self.life.end();
    }
}

#[test]
fn a_guarantee_holds_against_a_neighbour_that_is_warmed_and_read() {
    for carry_over in CarryOverKind::ALL {
        let mut device = Device::new(*carry_over, 60, 0.6, None);
        device.tick(Duration::ZERO);
        for number in 100..300 {
            device.set.protect(block(number), RANGE, 1 << 20, Protection::Warmed);
            device.life.keep_all(number..number + 1);
            assert_eq!(device.life.hits(number..number + 1), 1);
        }
        assert_eq!(device.held(0..60), 60, "{carry_over}");
        assert_eq!(device.set.share_usage().held.of(TEAM), 60 * 50 * 4096);
        device.end();
    }
}

#[test]
fn beside_a_full_guarantee_uploads_give_way_to_warming() {
    let mut device = Device::new(CarryOverKind::Never, 60, 0.6, None);
    device.tick(Duration::ZERO);
    for (numbers, kind) in [(100..130, Protection::Written), (200..215, Protection::Warmed)] {
        numbers.for_each(|it| assert!(device.set.protect(block(it), RANGE, 1 << 20, kind)));
    }
    assert!((200..215).all(|number| device.set.is_protected(block(number), RANGE)));
    device.end();
}

#[test]
fn a_guarantee_of_the_whole_device_leaves_room_to_reclaim_segments() {
    let mut device = Device::new(CarryOverKind::Touched, 100, 1.0, None);
    device.life.keep_all(100..300);
    assert!(device.held(0..100) >= 70 && device.held(290..300) == 10);
    assert!(device.life.usage().counts.carried_bytes <= 2 * 200 * RANGE.len());
    device.end();
}

#[test]
fn a_share_at_its_maximum_gives_up_unread_blocks_for_new_ones() {
    let mut device = Device::new(CarryOverKind::Touched, 58, 0.0, Some(0.2));
    assert_eq!(device.life.hits(0..5), 5);
    device.tick(Duration::ZERO);
    assert_eq!((device.held(0..5), device.held(0..58)), (5, 20));
    (1..200).for_each(|minutes| device.tick(Duration::from_mins(minutes)));
    assert_eq!(device.held(0..58), 20, "a share that writes nothing loses nothing");

    let offer = |device: &Device| {
        device.set.get(0).offer(block(1000), TEAM, b"new", 0, Vec::new(), &[&[0; 200_000]])
    };
    assert_eq!(offer(&device), nilas_shards::area::Offered::Refused);
    [200, 201].into_iter().for_each(|minutes| device.tick(Duration::from_mins(minutes)));
    assert_eq!(offer(&device), nilas_shards::area::Offered::Taken);
    device.set.set_share_limits(&ShareLimits::default().with(TEAM, 0.0, Some(0.0)));
    [202, 202].into_iter().for_each(|minutes| device.tick(Duration::from_mins(minutes)));
    assert_eq!(device.set.share_usage().held.of(TEAM), 0);
    device.end();
}

#[test]
fn nothing_is_evicted_while_reclaim_is_held() {
    let mut device = Device::new(CarryOverKind::Never, 90, 0.0, None);
    device.set.hold_reclaim(true);
    device.life.keep_all(100..300);
    assert_eq!(device.held(0..90), 90);
    device.set.hold_reclaim(false);
    device.life.keep_all(300..500);
    assert_eq!((device.held(0..90), device.held(490..500)), (0, 10));
    device.end();
}
