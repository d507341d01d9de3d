//! Tracks the members by SWIM gossip (`foca`), and the addresses that are dialled to find more. It is a state machine
//! without I/O: packets go to the peers' outboxes, and the caller runs the timers.

mod suspicion;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use foca::{
    AccumulatingRuntime, Foca, NoCustomBroadcast, PeriodicParams, PostcardCodec, Runtime, State,
};
use nilas_base::{Monotonic, Rng, UnixMillis};
use nilas_net::peer::{Control, Member, MemberState};

use super::ClusterSettings;
use super::view::{Entry, Peer, View};
use suspicion::{Packet, Record, Suspicions, with_state};

/// Each node probes one member in this period.
const PROBE_PERIOD: Duration = Duration::from_millis(500);
/// How long a member that missed a probe has to respond before it is declared dead.
const SUSPECT_TIME: Duration = Duration::from_secs(5);
/// After this long without gossip, a node assumes that it may be isolated. That must happen before it declares the
/// first member dead.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How long a dead member is listed and dialled. After a longer partition, the seeds reconnect the cluster.
const DEAD_KEPT_TIME: Duration = Duration::from_secs(3600);
/// How long a seed is not dialled after a live member responded there. It may be a load balancer in front of several.
const SEED_QUIET_TIME: Duration = Duration::from_secs(30);
/// Room for all members with the longest names.
const PACKET_BYTES_MAX: usize = 32 << 10;

/// The members as this node knows them.
pub(crate) struct Membership {
    foca: Foca<Identity, PostcardCodec, Random, NoCustomBroadcast>,
    effects: AccumulatingRuntime<Identity>,
    /// By deadline, then in the order of their creation.
    timers: BTreeMap<(Monotonic, u64), foca::Timer<Identity>>,
    timers_created: u64,
    view: Arc<View>,
    /// Peers that have no control connection task yet.
    new_peers: Vec<Arc<Peer>>,
    /// Each seed, with the incarnation that last responded there and the time of that response.
    seeds: BTreeMap<SocketAddr, Option<(u64, Monotonic)>>,
    has_left: bool,
    suspicions: Suspicions,
    /// When gossip last arrived.
    heard_at: Option<(Monotonic, UnixMillis)>,
    /// By incarnation. They come from handshakes, since the format of gossip has no field for them.
    zones: BTreeMap<u64, Arc<str>>,
    has_new_zone: bool,
}

/// What [`Membership::settle`] found.
pub(crate) struct Effects {
    /// The members, if they have changed.
    pub view: Option<Arc<View>>,
    /// Whether there is a new peer or timer.
    pub needs_upkeep: bool,
}

/// An address at which there may be a node that is not a live member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Contact {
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
    pub(crate) fn new(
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
            view: Arc::new(View::new(vec![Entry { member, peer: None, zone: None }])),
            new_peers: Vec::new(),
            seeds: BTreeMap::new(),
            has_left: false,
            suspicions: Suspicions::default(),
            heard_at: None,
            zones: BTreeMap::new(),
            has_new_zone: false,
        }
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    pub(crate) fn own(&self) -> &Member {
        &self.foca.identity().0
    }

    /// All other members, live or dead, except those that have shut down.
    pub(crate) fn others(&self) -> impl Iterator<Item = (&Member, State)> {
        let known = self.foca.iter_membership_state().map(|it| (&it.id().0, it.state()));
        known.filter(|(member, state)| {
            member.name != self.own().name
                && (*state != State::Down || member.state != MemberState::Leaving)
        })
    }

    /// Handles a gossip packet; false if it is malformed.
    pub(crate) fn receive(&mut self, packet: &[u8], now: Monotonic, wall: UnixMillis) -> bool {
        use foca::Error::{DataTooBig, Decode, MalformedPacket};
        if self.has_left {
            return true;
        }
        self.heard_at = Some((now, wall));
        let mut decoded = Packet::decode(packet);
        let mut accused = Vec::new();
        for update in decoded.iter_mut().flat_map(|packet| &mut packet.updates) {
            let is_premature = |known| self.suspicions.is_premature(update, known, now);
            if update.state() == State::Down && self.foca.iter_members().any(is_premature) {
                // The member then outranks the record, which revives it for the node that has declared it dead.
                self.send_to_subject(update.clone());
                accused.push(update.id().0.name.clone());
                *update = with_state(update, State::Suspect);
            }
        }
        let changed = decoded.filter(|_| !accused.is_empty()).map(|packet| packet.encode());
        let result = self.foca.handle_data(changed.as_deref().unwrap_or(packet), &mut self.effects);
        self.suspicions.follow(self.foca.iter_members(), now);
        self.suspicions.set_deadlines(|name| accused.iter().any(|it| it == name), now);
        !matches!(result, Err(DataTooBig | Decode(_) | MalformedPacket))
    }

    /// Whether no gossip has arrived within `SILENCE_MAX`.
    pub(crate) fn hears_nobody(&self, now: Monotonic) -> bool {
        self.heard_at.is_none_or(|(at, _)| now.since(at) >= SILENCE_MAX)
    }

    /// When gossip last arrived; zero if it never did.
    pub(crate) fn heard_at_wall(&self) -> UnixMillis {
        self.heard_at.map_or(UnixMillis(0), |(_, wall)| wall)
    }

    /// Whether so many members are silent that the fault may be this node's. It ends once they respond or are dead.
    pub(crate) fn has_doubts(&self, now: Monotonic) -> bool {
        self.foca.num_members() > 0 && (self.hears_nobody(now) || self.suspicions.is_outnumbered)
    }

    /// Records the zone of this node or of a known member.
    pub(crate) fn set_zone(&mut self, incarnation: u64, zone: Option<&str>) {
        let Some(zone) = zone.filter(|_| !self.zones.contains_key(&incarnation)) else { return };
        let foca = &self.foca;
        self.zones.retain(|incarnation, _| {
            let mut known = foca.iter_membership_state().map(Record::id).chain([foca.identity()]);
            known.any(|Identity(member)| member.incarnation == *incarnation)
        });
        self.zones.insert(incarnation, zone.into());
        self.has_new_zone = true;
    }

    /// `None` if the member has no zone, or has not had a connection with this node.
    pub(crate) fn zone_of(&self, member: &Member) -> Option<Arc<str>> {
        self.zones.get(&member.incarnation).cloned()
    }

    /// Records members as alive, unless something newer is known of them.
    pub(crate) fn add(&mut self, members: impl IntoIterator<Item = Member>) {
        let own_name = self.own().name.clone();
        let others = members.into_iter().filter(|member| member.name != own_name);
        let updates = others.map(|member| foca::Member::alive(Identity(member)));
        tolerate(self.foca.apply_many(updates, true, &mut self.effects));
    }

    /// Records that an incarnation has shut down.
    pub(crate) fn remove(&mut self, incarnation: u64) {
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
    pub(crate) fn rank_to_beat(&self, name: &str, incarnation: u64) -> Option<u64> {
        let known = self.foca.iter_membership_state().find(|known| known.id().0.name == name)?;
        let Identity(member) = known.id();
        (known.state() == State::Down || member.incarnation != incarnation).then_some(member.rank)
    }

    /// This node as it introduces itself on a connection with this local address.
    pub(crate) fn introduce(&mut self, local: Option<IpAddr>, rank_to_beat: Option<u64>) -> Member {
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

    /// Moves this node to a later lifecycle state.
    pub(crate) fn advance(&mut self, state: MemberState, now: UnixMillis) {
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
    pub(crate) fn leave(&mut self) {
        self.has_left = true;
    }

    pub(crate) fn has_left(&self) -> bool {
        self.has_left
    }

    pub(crate) fn set_seeds(&mut self, seeds: Vec<SocketAddr>) {
        self.seeds = seeds.into_iter().map(|address| (address, None)).collect();
    }

    /// Records which incarnation responds at a seed's address, which may differ from the address that it advertises.
    pub(crate) fn note_seed(&mut self, address: SocketAddr, incarnation: u64, now: Monotonic) {
        self.seeds.entry(address).and_modify(|known| *known = Some((incarnation, now)));
    }

    /// The dead members, and the seeds that are not known to be live members.
    pub(crate) fn contacts(&self, now: Monotonic) -> Vec<Contact> {
        let is_live = |address: SocketAddr| {
            self.view.entries.iter().any(|entry| entry.member.address == address)
        };
        let seeds = self.seeds.iter().filter(|(_, known)| {
            !known.is_some_and(|(incarnation, responded_at)| {
                self.view.has_incarnation(incarnation) && now.since(responded_at) < SEED_QUIET_TIME
            })
        });
        let seeds = seeds.map(|(address, _)| Contact { address: *address, name: None });
        let dead = self.others().filter(|(member, state)| {
            *state == State::Down && !self.seeds.contains_key(&member.address)
        });
        let dead = dead.map(|(it, _)| Contact { address: it.address, name: Some(it.name.clone()) });
        // Another node responds at this node's own address if `cluster.advertise` was copied from it.
        let seeds = seeds.filter(|it| it.address == self.own().address || !is_live(it.address));
        seeds.chain(dead.filter(|contact| !is_live(contact.address))).collect()
    }

    pub(crate) fn run_timers(&mut self, now: Monotonic) {
        while let Some(due) = self.timers.first_entry().filter(|timer| timer.key().0 <= now) {
            let timer = due.remove();
            if matches!(timer, foca::Timer::ProbeRandomMember(_)) {
                self.warn_suspects();
            }
            tolerate(self.foca.handle_timer(timer, &mut self.effects));
        }
        self.suspicions.follow(self.foca.iter_members(), now);
        let deaths = self.suspicions.expired(now);
        tolerate(self.foca.apply_many(deaths.into_iter(), true, &mut self.effects));
    }

    /// Tells each suspect member of the suspicion. Only it can refute that, and `foca` gossips it only a few times: a
    /// member that missed those would stay suspect, and be declared dead after one more missed probe.
    fn warn_suspects(&mut self) {
        let suspects = self.foca.iter_members().filter(|it| it.state() == State::Suspect);
        for suspect in suspects.cloned().collect::<Vec<_>>() {
            self.send_to_subject(suspect);
        }
    }

    /// Sends a record to the member that it describes.
    fn send_to_subject(&mut self, record: Record) {
        let header = foca::Header {
            src: self.foca.identity().clone(),
            // The lowest, which claims nothing new about this node.
            src_incarnation: 0,
            dst: record.id().clone(),
            message: foca::Message::Gossip,
        };
        let packet = Packet { header, updates: vec![record] };
        self.effects.send_to(packet.header.dst.clone(), &packet.encode());
    }

    /// Prepares a packet for sending. A node that may be isolated reports no deaths (see `suspicion`).
    fn outgoing(&self, bytes: &[u8], now: Monotonic) -> Vec<u8> {
        if self.has_doubts(now)
            && let Some(mut packet) = Packet::decode(bytes)
        {
            packet.updates.retain(|it| it.state() != State::Down || *it.id() == packet.header.dst);
            return packet.encode();
        }
        bytes.to_vec()
    }

    pub(crate) fn next_timer(&self) -> Option<Monotonic> {
        self.timers.keys().next().map(|(deadline, _)| *deadline)
    }

    pub(crate) fn take_new_peers(&mut self) -> Vec<Arc<Peer>> {
        std::mem::take(&mut self.new_peers)
    }

    /// Applies the notifications, sends and timers that `foca` has requested since the last call.
    pub(crate) fn settle(&mut self, now: Monotonic) -> Effects {
        let mut has_changed = self.view.own().member != *self.own();
        if has_changed {
            // A change of identity has cancelled the timers of `foca`.
            self.suspicions.set_deadlines(|_| true, now);
        }
        has_changed |= std::mem::take(&mut self.has_new_zone);
        while self.effects.to_notify().is_some() {
            has_changed = true;
        }
        if has_changed {
            self.rebuild_view();
        }
        while let Some((Identity(to), packet)) = self.effects.to_send() {
            if let Some(peer) = self.view.named(&to.name).and_then(|entry| entry.peer.as_ref()) {
                peer.post(Control::Gossip(self.outgoing(&packet, now)));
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
        let mut entries =
            vec![Entry { member: self.own().clone(), peer: None, zone: self.zone_of(self.own()) }];
        for Identity(member) in self.foca.iter_members().map(foca::Member::id) {
            let known = self.view.named(&member.name).and_then(|entry| entry.peer.clone());
            let known = known.filter(|peer| peer.incarnation == member.incarnation);
            let peer = known.unwrap_or_else(|| {
                tracing::info!(name = member.name, address = %member.address, "a member joined");
                let peer = Arc::new(Peer::new(member));
                self.new_peers.push(Arc::clone(&peer));
                peer
            });
            entries.push(Entry {
                member: member.clone(),
                peer: Some(peer),
                zone: self.zone_of(member),
            });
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
