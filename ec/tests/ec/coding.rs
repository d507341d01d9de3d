//! Any k fragments of a blob rebuild any range of it, and fewer never yield bytes.
//! Also the rules for geometries.

use bytes::Bytes;
use nilas_base::{ByteRange, Rng};
use nilas_ec::blob::{FRAGMENTS_MAX, TOLERATE_MAX};
use nilas_ec::{Blob, Geometry, code};
use proptest::prelude::*;

use crate::samples::{blob_id, random_bytes};

/// A blob with its content, and the chunks of each stripe.
struct Coded {
    blob: Blob,
    content: Bytes,
    stripes: Vec<Vec<Bytes>>,
}

impl Coded {
    fn new((data, parity): (u8, u8), chunk_bytes: u32, content: Bytes) -> Coded {
        let holders = vec![None; usize::from(data + parity)];
        let blob =
            Blob { id: blob_id(1), length: content.len() as u64, data, chunk_bytes, holders };
        let encode = |stripe| {
            let range = blob.stripe_range(stripe);
            let bytes = content.slice(range.start as usize..range.end as usize);
            let chunks = code::encode(data, parity, &bytes);
            assert_eq!(chunks.len(), blob.holders.len());
            assert!(chunks.iter().all(|chunk| chunk.len() == blob.chunk_length(stripe)));
            chunks
        };
        let stripes = blob.stripes(blob.whole()).map(encode).collect();
        Coded { blob, content, stripes }
    }

    /// Reads a range from the fragments whose bit is set in `present`.
    fn read(&self, present: u32, range: ByteRange) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        for stripe in self.blob.stripes(range) {
            let chunks = self.stripes[stripe as usize].iter().enumerate();
            let chunks = chunks.map(|(at, chunk)| (present >> at & 1 == 1).then(|| chunk.clone()));
            let decoded = code::decode(self.blob.data, &chunks.collect::<Vec<_>>())?;
            for (fragment, wanted) in self.blob.pieces(stripe, range) {
                bytes.extend_from_slice(&decoded[fragment][wanted]);
            }
        }
        Some(bytes)
    }
}

/// A mask with `count` of `fragments` bits set.
fn choose(rng: &mut Rng, fragments: u8, count: u8) -> u32 {
    let mut all: Vec<u8> = (0..fragments).collect();
    rng.shuffle(&mut all);
    all[..count.into()].iter().map(|at| 1 << at).sum()
}

fn shapes() -> impl Iterator<Item = (u8, u8)> {
    (1..=FRAGMENTS_MAX).flat_map(|data| (0..=FRAGMENTS_MAX - data).map(move |it| (data, it)))
}

proptest! {
    #![proptest_config(crate::cases(300))]

    #[test]
    fn any_k_fragments_rebuild_any_range(
        (data, parity) in prop::sample::select(shapes().collect::<Vec<_>>()),
        half_chunk in prop_oneof![1..40_u32, 1..3000_u32],
        seed: u64,
    ) {
        let mut rng = Rng::from_seed(seed);
        let stripe_bytes = u64::from(data) * 2 * u64::from(half_chunk);
        let last = [1, stripe_bytes, 1 + rng.below(stripe_bytes)][rng.below(3) as usize];
        let length = rng.below(3) * stripe_bytes + last;
        let coded = Coded::new((data, parity), 2 * half_chunk, random_bytes(&mut rng, length as usize));
        let start = rng.below(length + 1);
        for range in [coded.blob.whole(), ByteRange::new(start, start + rng.below(length - start + 1))] {
            let count = data + rng.below(2).min(parity.into()) as u8;
            let read = coded.read(choose(&mut rng, data + parity, count), range);
            prop_assert!(read.unwrap() == coded.content[range.start as usize..range.end as usize]);
        }
        let too_few = choose(&mut rng, data + parity, data - 1);
        prop_assert!(coded.read(too_few, coded.blob.whole()).is_none());
    }
}

#[test]
fn every_geometry_survives_the_loss_of_its_first_m_fragments() {
    let mut rng = Rng::from_seed(1);
    for (data, parity) in shapes() {
        let coded =
            Coded::new((data, parity), 128, random_bytes(&mut rng, 100 * data as usize + 1));
        let read = coded.read(u32::MAX << parity, coded.blob.whole());
        assert!(read.unwrap() == coded.content, "{data}+{parity}");
    }
}

#[test]
fn default_geometries_are_readable_from_exactly_the_subsets_of_k_or_more() {
    let content = random_bytes(&mut Rng::from_seed(2), (512 << 10) + 333);
    for (data, parity) in [(1, 2), (2, 2), (4, 2)] {
        let coded = Coded::new((data, parity), 128 << 10, content.clone());
        for present in 0..1_u32 << (data + parity) {
            let expected = (present.count_ones() >= data.into()).then_some(&content[..]);
            let read = coded.read(present, coded.blob.whole());
            assert!(read.as_deref() == expected, "{data}+{parity} from {present:b}");
        }
    }
}

#[test]
fn chunks_of_different_lengths_are_not_decoded() {
    let chunks = code::encode(2, 2, &random_bytes(&mut Rng::from_seed(3), 256));
    for missing in [0, 3] {
        let mut chunks: Vec<_> = chunks.iter().cloned().map(Some).collect();
        chunks[1] = chunks[1].as_ref().map(|chunk| chunk.slice(2..));
        chunks[missing] = None;
        assert_eq!(code::decode(2, &chunks), None);
    }
}

#[test]
fn the_default_geometry_fits_the_nodes_and_keeps_the_tolerance() {
    for (tolerate, nodes) in (0..=TOLERATE_MAX).flat_map(|t| (0..300).map(move |n| (t, n))) {
        let geometry = Geometry::fitting(tolerate, nodes);
        assert_eq!(geometry.is_some(), nodes > tolerate.into());
        if let Some(geometry) = geometry {
            assert_eq!(geometry.check(tolerate), Ok(()));
            assert!(geometry.fragments() <= nodes);
            assert_eq!(geometry.to_string().parse(), Ok(geometry));
        }
    }
    let chosen = [2, 3, 4, 5, 6].map(|nodes| Geometry::fitting(1, nodes).unwrap().to_string());
    assert_eq!(chosen, ["1,1,2", "1,1,2", "2,2,3", "2,2,3", "4,2,5"]);
}

#[test]
fn unsafe_and_malformed_geometries_are_refused() {
    for text in ["4,2,4", "4,2,7", "4,0,4", "0,2,1", "15,2,16", "255,255,255"] {
        assert!(text.parse::<Geometry>().unwrap().check(1).is_err(), "{text}");
    }
    for text in ["", "4,2", "4,2,5,1", "4+2", "256,1,1", "-1,2,3"] {
        assert!(text.parse::<Geometry>().unwrap_err().contains("K,M,W"), "{text}");
    }
}
