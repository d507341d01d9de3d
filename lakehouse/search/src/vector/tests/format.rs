//! The blob: its documented layout, and its decoder under damage.
//! The fuzz target's body runs here on random edits.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn small_index() -> Index {
    let mut table = Table::new(Metric::Euclidean, 1);
    table.append("f", &[vec![1.0], vec![], vec![2.0], vec![1.0]]);
    table.build(None).index
}

/// Written from docs/FORMATS.md, without the encoder.
fn documented_blob() -> Vec<u8> {
    let numbers = |all: &[u32]| all.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<u8>>();
    let mut blob = [
        &b"NILASVAM"[..],
        &numbers(&[1, 1, 64, 100, 1.2_f32.to_bits(), 1, 2]),
        &(-7_i64).to_le_bytes(),
        &numbers(&[1, 2, 1]),
        &[&numbers(&[1]), &b"f"[..], &numbers(&[4]), &0b1101_u64.to_le_bytes()].concat(),
        &numbers(&[0, 0, 1, 0, 2, 1]),
        &numbers(&[0, 3, 0]),
        &numbers(&[1, 0]),
        &[0; 4],
    ]
    .concat();
    fuzz::seal(&mut blob);
    blob
}

#[test]
fn the_documented_layout_is_read_and_written() {
    let (blob, built) = (documented_blob(), small_index());
    let index = Index::decode(&blob).unwrap();
    let facts = |it: &Index| {
        let counts = [it.dimension(), it.nodes(), it.rows(), it.edges(), it.unreachable_rows()];
        (it.parameters(), it.field_id(), it.snapshot_id(), counts, it.files().collect::<String>())
    };
    assert_eq!(facts(&index), (built.parameters(), 2, -7, [1, 2, 3, 2, 0], "f".into()));
    assert_eq!(facts(&index), facts(&built));
    assert_eq!(index.encode(), blob);
}

#[test]
fn every_truncation_and_every_flipped_bit_is_detected() {
    let blob = small_index().encode();
    for at in 0..blob.len() {
        let mut short = blob[..at].to_vec();
        assert!(Index::decode(&short).is_err());
        fuzz::seal(&mut short);
        assert!(Index::decode(&short).is_err());
        for bit in 0..8 {
            let mut damaged = blob.clone();
            damaged[at] ^= 1 << bit;
            assert!(Index::decode(&damaged).is_err());
        }
    }
}

#[test]
fn no_count_makes_the_decoder_allocate_beyond_the_blobs_length() {
    let blob = documented_blob();
    for at in 0..blob.len() - 4 {
        let mut damaged = blob.clone();
        damaged[at..at + 4].fill(0xff);
        fuzz::seal(&mut damaged);
        let peak = allocation_counter::measure(|| drop(Index::decode(&damaged))).bytes_max;
        assert!(peak < 2048, "{peak} bytes for a count at {at}");
    }
}

#[test]
fn a_table_without_vectors_has_an_empty_index() {
    let table = Table::new(Metric::Cosine, 2);
    let index = Index::decode(&table.build(None).index.encode()).unwrap();
    assert_eq!(table.search(&index, &[1.0, 0.0], 3, 100).hits, []);
}

proptest! {
    #![proptest_config(cases(3000))]

    /// Small bytes are often valid references, and so get past the decoder.
    #[test]
    fn an_edited_blob_is_refused_or_searched_correctly(
        edits in vec((any::<u16>(), prop_oneof![0..4_u8, 0..40_u8, any::<u8>()]), 0..4),
    ) {
        let bytes = edits.iter().flat_map(|&(at, byte)| [at as u8, (at >> 8) as u8, byte]);
        fuzz::run(&bytes.collect::<Vec<_>>());
    }
}
