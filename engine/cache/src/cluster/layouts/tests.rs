//! Tests when a layout counts as missing, and which peers are trusted.

use super::*;

fn layout(id: u8, has_policy: Option<bool>) -> LayoutUse {
    LayoutUse { id: [id; 16], has_policy }
}

fn is_missing_after(own: Option<LayoutUse>, reviews: &[&[LayoutUse]]) -> bool {
    let mut layouts = Layouts { own, missing: None };
    reviews.iter().for_each(|reports| layouts.review(reports));
    layouts.missing.is_some()
}

#[test]
fn only_a_policy_in_a_layout_that_the_node_does_not_use_is_missing() {
    let with_policy = layout(1, Some(true));
    assert!(is_missing_after(None, &[&[layout(1, Some(false)), with_policy]]));
    assert!(is_missing_after(Some(layout(2, Some(false))), &[&[with_policy]]));
    assert!(is_missing_after(Some(layout(2, Some(true))), &[&[with_policy]]));
    assert!(!is_missing_after(Some(layout(1, None)), &[&[with_policy]]));
    assert!(!is_missing_after(None, &[&[layout(1, Some(false)), layout(1, None)]]));
}

#[test]
fn a_layout_stays_missing_until_a_live_member_supersedes_it() {
    let before = [layout(1, Some(true))];
    for own in [None, Some(layout(2, Some(false)))] {
        for unaware in [&[][..], &[layout(1, None)], &[layout(2, Some(false))]] {
            assert!(is_missing_after(own, &[&before, unaware]), "{own:?}, {unaware:?}");
        }
        assert!(!is_missing_after(own, &[&before, &[], &[layout(1, Some(false))]]));
    }
    assert!(!is_missing_after(Some(layout(2, Some(true))), &[&before, &[]]));
}

#[test]
fn a_peer_without_the_layout_is_trusted_only_if_there_is_no_policy() {
    let reports = [None, Some(layout(2, Some(false))), Some(layout(1, None))];
    let trusted = |own| reports.map(|it| Layouts { own, missing: None }.are_shared_by(it));
    assert_eq!(trusted(Some(layout(1, Some(true)))), [false, false, true]);
    assert_eq!(trusted(Some(layout(1, None))), [false, false, true]);
    assert_eq!(trusted(Some(layout(1, Some(false)))), [true; 3]);
    assert_eq!(trusted(None), [true; 3]);
}
