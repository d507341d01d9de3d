//! Tests how a node handles the deaths that another node reports. The simulator covers whole clusters.

use proptest::{prop_assert_eq, proptest, sample};

use super::*;

fn node(number: u64) -> Membership {
    let settings = ClusterSettings {
        name: format!("node-{number}"),
        advertise: ([127, 0, 0, 1], number as u16).into(),
        weight: 1,
        peer_timeout: Duration::ZERO,
        request_timeout: Duration::ZERO,
        warm_window: Duration::ZERO,
        events_kept_max: 1,
    };
    Membership::new(&settings, number, UnixMillis(1), Rng::from_seed(number))
}

/// The packet in which node 2 tells node 1 the state of node 3.
fn report(state: State) -> Vec<u8> {
    let [dst, src, subject] = [1, 2, 3].map(|number| Identity(node(number).own().clone()));
    let header = foca::Header { src, src_incarnation: 0, dst, message: foca::Message::Gossip };
    Packet { header, updates: vec![Record::new(subject, 0, state)] }.encode()
}

/// Whether node 3 is live for node 1 after these reports, each with its time in seconds.
fn survives(reports: &[(State, u64)]) -> bool {
    let mut membership = node(1);
    for (state, seconds) in [(State::Alive, 0)].iter().chain(reports) {
        let now = Monotonic(0).after(Duration::from_secs(*seconds));
        assert!(membership.receive(&report(*state), now, UnixMillis(1)));
        membership.settle(now);
    }
    membership.view().has_incarnation(3)
}

#[test]
fn a_reported_death_counts_only_after_the_member_had_time_to_respond() {
    assert!(survives(&[(State::Down, 10), (State::Down, 10)]));
    assert!(survives(&[(State::Suspect, 10), (State::Down, 11)]));
    assert!(!survives(&[(State::Suspect, 10), (State::Down, 15)]));
}

proptest! {
    #[test]
    fn no_damaged_packet_panics(index: sample::Index, byte: u8, is_cut: bool) {
        let (mut membership, mut packet) = (node(1), report(State::Down));
        membership.add([node(3).own().clone()]);
        let index = index.index(packet.len());
        packet[index] = byte;
        if is_cut {
            packet.truncate(index);
        }
        membership.receive(&packet, Monotonic(0), UnixMillis(1));
        if let Some(decoded) = Packet::decode(&packet) {
            prop_assert_eq!(Packet::decode(&decoded.encode()).unwrap().updates, decoded.updates);
        }
    }
}
