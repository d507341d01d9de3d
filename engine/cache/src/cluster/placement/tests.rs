//! Placement against fixed vectors, and its properties over many keys.

use proptest::prelude::*;

use super::*;

const MEMBERS: [(&str, u64); 4] = [("a", 1), ("node-1:7100", 2), ("nilas-2", 4), ("ü", 16)];

/// The scores of `MEMBERS`, computed from the formula with another implementation of XXH3 and of the logarithm.
const VECTORS: [(&str, &str, [f64; 4]); 5] = [
    (
        "lake",
        "t/data/00000-0.parquet",
        [2.082662161444335, 3.8192607228891773, 25.53859094062357, 101.27510112741811],
    ),
    (
        "lake",
        "t/metadata/v1.metadata.json",
        [0.7717639310589756, 1.8958658439413931, 39.743215627730926, 8.91419689071554],
    ),
    ("b", "", [0.6943755632133104, 0.5302383662549821, 15.12080811642671, 118.92805679398595]),
    (
        "lake",
        "日本/x",
        [0.3528132088735279, 15.33317395838459, 3.689675499524048, 44.34800797473457],
    ),
    (
        "other",
        "t/data/00000-0.parquet",
        [2.8831777053802075, 1.709487031072857, 8.478672295995304, 26.894344352050158],
    ),
];

fn key(number: u32) -> KeyHash {
    KeyHash::of(NameRef { bucket: "lake", key: &format!("table/data/{number}.parquet") })
}

#[test]
fn scores_match_the_golden_vectors() {
    for (bucket, key, scores) in VECTORS {
        let hash = KeyHash::of(NameRef { bucket, key });
        for ((name, weight), expected) in MEMBERS.into_iter().zip(scores) {
            let score = hash.claim(name, weight).score;
            assert!((score / expected - 1.0).abs() < 1e-15, "{key} on {name}: {score}");
        }
    }
}

#[test]
fn equal_scores_go_to_the_smaller_name() {
    assert!(Claim { score: 1.0, name: "a" } > Claim { score: 1.0, name: "b" });
}

#[test]
fn a_member_without_weight_owns_nothing() {
    assert_eq!(owner(key(1), [("a", 0)]), None);
    assert!((0..1000).all(|number| owner(key(number), [("a", 0), ("b", 1)]) == Some("b")));
}

#[test]
fn shares_of_a_million_keys_are_within_three_percent_of_the_weights() {
    let mut counts = [0.0; 4];
    for number in 0..1_000_000 {
        let name = owner(key(number), MEMBERS).unwrap();
        counts[MEMBERS.iter().position(|member| member.0 == name).unwrap()] += 1.0;
    }
    for (count, (name, weight)) in counts.into_iter().zip(MEMBERS) {
        let expected = 1_000_000.0 * weight as f64 / 23.0;
        assert!((count / expected - 1.0).abs() < 0.03, "{name} owns {count} keys");
    }
}

fn members() -> impl Strategy<Value = Vec<(String, u64)>> {
    let members = proptest::collection::btree_map("[a-z]{1,8}", 0..1_u64 << 44, 2..12);
    members.prop_map(Vec::from_iter).prop_shuffle()
}

fn owner_among(members: &[(String, u64)], number: u32) -> Option<&str> {
    owner(key(number), members.iter().map(|(name, weight)| (name.as_str(), *weight)))
}

proptest! {
    #[test]
    fn the_order_of_members_does_not_matter(members in members(), number: u32) {
        let mut sorted = members.clone();
        sorted.sort();
        prop_assert_eq!(owner_among(&members, number), owner_among(&sorted, number));
    }

    /// A join is a resize from weight zero, and a leave one to weight zero.
    #[test]
    fn a_resize_moves_only_keys_that_the_member_gains_or_loses(
        before in members(),
        weight in prop_oneof![Just(0), 0..1_u64 << 44],
    ) {
        let mut after = before.clone();
        after[0].1 = weight;
        let resized = Some(before[0].0.as_str());
        for number in 0..100 {
            let (old, new) = (owner_among(&before, number), owner_among(&after, number));
            let mover = if weight > before[0].1 { new } else { old };
            prop_assert!(old == new || mover == resized);
            prop_assert!(weight > 0 || new == owner_among(&before[1..], number));
        }
    }
}
