//! Who is a member, by SWIM gossip (`foca`), and which addresses are dialled to find more. A state machine without
//! I/O: packets go to the peers' outboxes, and the caller runs the timers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use foca::{
    AccumulatingRuntime, Codec, Foca, NoCustomBroadcast, PeriodicParams, PostcardCodec, Runtime,
    State,
};
use nilas_base::{Monotonic, Rng, UnixMillis};
use nilas_net::peer::{Control, Member, MemberState};

use super::ClusterSettings;
use super::view::{Entry, Peer, View};

/// Each node probes one member in this period.
const PROBE_PERIOD: Duration = Duration::from_millis(500);
/// How long a member that missed a probe has to respond before it is declared dead.
const SUSPECT_TIME: Duration = Duration::from_secs(5);
/// How long a dead member is listed and dialled. After a longer partition, the seeds reconnect the cluster.
const DEAD_KEPT_TIME: Duration = Duration::from_secs(3600);
/// How long a seed is not dialled after a live member answered there. It may be a load balancer in front of several.
const SEED_QUIET_TIME: Duration = Duration::from_secs(30);
/// Room for all members with the longest names.
const PACKET_BYTES_MAX: usize = 32 << 10;

/// The members as this node knows them.
pub struct Membership {
    foca: Foca<Identity, PostcardCodec, Random, NoCustomBroadcast>,
    effects: AccumulatingRuntime<Identity>,
    /// By deadline, then in the order of their creation.
    timers: BTreeMap<(Monotonic, u64), foca::Timer<Identity>>,
    timers_created: u64,
    view: Arc<View>,
    /// Peers that have no control connection task yet.
    new_peers: Vec<Arc<Peer>>,
    /// With the incarnation that last answered at each, and when.
    seeds: BTreeMap<SocketAddr, Option<(u64, Monotonic)>>,
    has_left: bool,
}

/// What [`Membership::settle`] found.
pub struct Effects {
    /// The members, if they have changed.
    pub view: Option<Arc<View>>,
    /// Whether there is a new peer or timer.
    pub needs_upkeep: bool,
}

/// An address at which there may be a node that is not a live member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Contact {
    pub address: SocketAddr,
    /// `None` for a seed.
    pub name: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct Identity(Member);

impl foca::Identity for Identity {
    type Addr = String;

    fn renew(&self) -> Option<Identity> {
        Some(Identity(Member { rank: self.0.rank.checked_add(1)?, ..self.0.clone() }))
    }

    fn addr(&self) -> String {
        self.0.name.clone()
    }

    fn win_addr_conflict(&self, other: &Identity) -> bool {
        (self.0.rank, self.0.incarnation) > (other.0.rank, other.0.incarnation)
    }
}

struct Random(Rng);

impl rand_core::TryRng for Random {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok((self.0.next_u64() >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.next_u64())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        bytes.fill_with(|| (self.0.next_u64() >> 56) as u8);
        Ok(())
    }
}

fn config() -> foca::Config {
    let count = |count: usize| NonZeroUsize::new(count).expect("not zero");
    let periodic = |frequency: Duration, members: usize| {
        Some(PeriodicParams { frequency, num_members: count(members) })
    };
    foca::Config {
        probe_period: PROBE_PERIOD,
        probe_rtt: PROBE_PERIOD / 2,
        num_indirect_probes: count(3),
        max_transmissions: NonZeroU8::new(8).expect("not zero"),
        suspect_to_down_after: SUSPECT_TIME,
        remove_down_after: Some(DEAD_KEPT_TIME),
        max_packet_size: count(PACKET_BYTES_MAX),
        // There is no connection to a dead member. The handshake tells it when it is reached again.
        notify_down_members: false,
        periodic_announce_to_down_members: None,
        periodic_announce: periodic(Duration::from_secs(10), 1),
        periodic_gossip: periodic(Duration::from_millis(250), 3),
    }
}

/// An error of `foca` concerns one packet or timer, and the protocol repairs the loss.
fn tolerate(result: Result<(), foca::Error>) {
    if let Err(error) = result {
        tracing::debug!(%error, "the membership protocol skipped a step");
    }
}

impl Membership {
    pub fn new(
        settings: &ClusterSettings,
        incarnation: u64,
        now: UnixMillis,
        rng: Rng,
    ) -> Membership {
        let member = Member {
            name: settings.name.clone(),
            incarnation,
            rank: now.0,
            address: settings.advertise,
            weight: settings.weight,
            state: MemberState::Starting,
            active_since_ms: 0,
        };
        Membership {
            foca: Foca::new(Identity(member.clone()), config(), Random(rng), PostcardCodec),
            effects: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            timers_created: 0,
            view: Arc::new(View::new(vec![Entry { member, peer: None }])),
            new_peers: Vec::new(),
            seeds: BTreeMap::new(),
            has_left: false,
        }
    }

    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    pub fn own(&self) -> &Member {
        &self.foca.identity().0
    }

    /// All other members, live or dead, except those that have shut down.
    pub fn others(&self) -> impl Iterator<Item = (&Member, State)> {
        let known = self.foca.iter_membership_state().map(|it| (&it.id().0, it.state()));
        known.filter(|(member, state)| {
            member.name != self.own().name
                && (*state != State::Down || member.state != MemberState::Leaving)
        })
    }

    /// Handles a gossip packet; false if it is malformed.
    pub fn receive(&mut self, packet: &[u8]) -> bool {
        use foca::Error::{DataTooBig, Decode, MalformedPacket};
        if self.has_left {
            return true;
        }
        let result = self.foca.handle_data(packet, &mut self.effects);
        !matches!(result, Err(DataTooBig | Decode(_) | MalformedPacket))
    }

    /// Records members as alive, unless something newer is known of them.
    pub fn add(&mut self, members: impl IntoIterator<Item = Member>) {
        let own_name = self.own().name.clone();
        let others = members.into_iter().filter(|member| member.name != own_name);
        let updates = others.map(|member| foca::Member::alive(Identity(member)));
        tolerate(self.foca.apply_many(updates, true, &mut self.effects));
    }

    /// Records that an incarnation has shut down.
    pub fn remove(&mut self, incarnation: u64) {
        let found = self.others().find(|(member, _)| member.incarnation == incarnation);
        let update = found.map(|(member, _)| {
            let rank = member.rank.saturating_add(1);
            let member = Member { rank, state: MemberState::Leaving, ..member.clone() };
            foca::Member::down(Identity(member))
        });
        tolerate(self.foca.apply_many(update.into_iter(), true, &mut self.effects));
    }

    /// The rank that a node must exceed to become a live member here, if its name is taken by a record that is dead or
    /// of another incarnation.
    pub fn rank_to_beat(&self, name: &str, incarnation: u64) -> Option<u64> {
        let known = self.foca.iter_membership_state().find(|known| known.id().0.name == name)?;
        let Identity(member) = known.id();
        (known.state() == State::Down || member.incarnation != incarnation).then_some(member.rank)
    }

    /// This node as it introduces itself on a connection with this local address.
    pub fn introduce(&mut self, local: Option<IpAddr>, rank_to_beat: Option<u64>) -> Member {
        let mut member = self.own().clone();
        if let Some(local) = local.filter(|_| member.address.ip().is_unspecified()) {
            member.address.set_ip(local.to_canonical());
        }
        if member != *self.own() || rank_to_beat.is_some_and(|rank| rank >= member.rank) {
            member.rank = member.rank.max(rank_to_beat.unwrap_or(0));
            self.change(member);
        }
        self.own().clone()
    }

    /// Moves this node to a later stage.
    pub fn advance(&mut self, state: MemberState, now: UnixMillis) {
        let mut member = self.own().clone();
        if state > member.state {
            if state == MemberState::Active {
                member.active_since_ms = now.0.max(1);
            }
            self.change(Member { state, ..member });
        }
    }

    /// Replaces this node's description, and tells every member at once, because placement depends on it.
    fn change(&mut self, member: Member) {
        if self.has_left {
            return;
        }
        let member = Member { rank: member.rank.saturating_add(1), ..member };
        tolerate(self.foca.change_identity(Identity(member), &mut self.effects));
        // Restarts the probes, which a change of identity stops.
        self.add([]);
        let live: Vec<Identity> = self.foca.iter_members().map(|it| it.id().clone()).collect();
        for member in live {
            tolerate(self.foca.announce(member, &mut self.effects));
        }
    }

    /// Stops taking part, so that this node does not refute its own departure.
    pub fn leave(&mut self) {
        self.has_left = true;
    }

    pub fn has_left(&self) -> bool {
        self.has_left
    }

    pub fn set_seeds(&mut self, seeds: Vec<SocketAddr>) {
        self.seeds = seeds.into_iter().map(|address| (address, None)).collect();
    }

    /// Records who answers at a seed's address, which may differ from the one that it advertises.
    pub fn note_seed(&mut self, address: SocketAddr, incarnation: u64, now: Monotonic) {
        self.seeds.entry(address).and_modify(|known| *known = Some((incarnation, now)));
    }

    /// The dead members, and the seeds that are not known to be live members.
    pub fn contacts(&self, now: Monotonic) -> Vec<Contact> {
        let is_live = |address: SocketAddr| {
            self.view.entries.iter().any(|entry| entry.member.address == address)
        };
        let seeds = self.seeds.iter().filter(|(_, known)| {
            !known.is_some_and(|(incarnation, answered_at)| {
                self.view.has_incarnation(incarnation) && now.since(answered_at) < SEED_QUIET_TIME
            })
        });
        let seeds = seeds.map(|(address, _)| Contact { address: *address, name: None });
        let dead = self.others().filter(|(member, state)| {
            *state == State::Down && !self.seeds.contains_key(&member.address)
        });
        let dead = dead.map(|(it, _)| Contact { address: it.address, name: Some(it.name.clone()) });
        seeds.chain(dead).filter(|contact| !is_live(contact.address)).collect()
    }

    pub fn run_timers(&mut self, now: Monotonic) {
        while let Some(due) = self.timers.first_entry().filter(|timer| timer.key().0 <= now) {
            let timer = due.remove();
            if matches!(timer, foca::Timer::ProbeRandomMember(_)) {
                self.warn_suspects();
            }
            tolerate(self.foca.handle_timer(timer, &mut self.effects));
        }
    }

    /// Tells each suspect member of the suspicion. Only it can refute that, and `foca` gossips it only a few times: a
    /// member that missed those would stay suspect, and be declared dead after one more missed probe.
    fn warn_suspects(&mut self) {
        for suspect in self.foca.iter_members().filter(|it| it.state() == State::Suspect) {
            let header = foca::Header {
                src: self.foca.identity().clone(),
                // The lowest, which claims nothing new about this node.
                src_incarnation: 0,
                dst: suspect.id().clone(),
                message: foca::Message::Gossip,
            };
            // The layout that `foca::Header` documents: the header, the number of updates, the updates.
            let mut packet = Vec::new();
            let has_header = PostcardCodec.encode_header(&header, &mut packet).is_ok();
            packet.extend(1_u16.to_be_bytes());
            if has_header && PostcardCodec.encode_member(suspect, &mut packet).is_ok() {
                self.effects.send_to(header.dst, &packet);
            }
        }
    }

    pub fn next_timer(&self) -> Option<Monotonic> {
        self.timers.keys().next().map(|(deadline, _)| *deadline)
    }

    pub fn take_new_peers(&mut self) -> Vec<Arc<Peer>> {
        std::mem::take(&mut self.new_peers)
    }

    /// Carries out what `foca` has asked for since the last call.
    pub fn settle(&mut self, now: Monotonic) -> Effects {
        let mut has_changed = self.view.own().member != *self.own();
        while self.effects.to_notify().is_some() {
            has_changed = true;
        }
        if has_changed {
            self.rebuild_view();
        }
        while let Some((Identity(to), packet)) = self.effects.to_send() {
            if let Some(peer) = self.view.named(&to.name).and_then(|entry| entry.peer.as_ref()) {
                peer.post(Control::Gossip(packet.to_vec()));
            }
        }
        let next_before = self.next_timer();
        while let Some((delay, timer)) = self.effects.to_schedule() {
            self.timers_created += 1;
            self.timers.insert((now.after(delay), self.timers_created), timer);
        }
        let needs_upkeep = !self.new_peers.is_empty() || self.next_timer() != next_before;
        Effects { view: has_changed.then(|| self.view()), needs_upkeep }
    }

    fn rebuild_view(&mut self) {
        let mut entries = vec![Entry { member: self.own().clone(), peer: None }];
        for Identity(member) in self.foca.iter_members().map(foca::Member::id) {
            let known = self.view.named(&member.name).and_then(|entry| entry.peer.clone());
            let known = known.filter(|peer| peer.incarnation == member.incarnation);
            let peer = known.unwrap_or_else(|| {
                tracing::info!(name = member.name, address = %member.address, "a member joined");
                let peer = Arc::new(Peer::new(member));
                self.new_peers.push(Arc::clone(&peer));
                peer
            });
            entries.push(Entry { member: member.clone(), peer: Some(peer) });
        }
        let before = std::mem::replace(&mut self.view, Arc::new(View::new(entries)));
        for peer in before.peers().filter(|peer| !self.view.has_incarnation(peer.incarnation)) {
            peer.finish();
            if self.others().any(|(member, _)| member.incarnation == peer.incarnation) {
                tracing::warn!(
                    name = peer.name,
                    address = %peer.address,
                    "a member stopped responding and is declared dead; the others take over its keys"
                );
            } else {
                tracing::info!(name = peer.name, "a member left");
            }
        }
    }
}
