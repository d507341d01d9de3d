//! Both sides of a connection's handshake: the checks of origin and name, and the introduction by which two nodes
//! become each other's members. A node that was declared dead learns it here, and outranks its own record.
//!
//! Each side also sends its profile (see `admission`), in an opaque frame before `Introduce` and `Resume`.
//! The acceptor asks for it by the stream number of its `Welcome`. A node that does not ask for a profile, or sends none,
//! is older than 0.3.0 and is refused.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use nilas_net::peer::{Frame, Handshake, Hello, Member, Message, Purpose, Rejection};
use nilas_shards::Socket;

use super::admission::Profile;
use super::link::Link;
use super::refusal::LinkError;
use super::send_queue::SendQueue;
use super::{Cluster, MEMBERS_MAX, millis};
use crate::shard::Shard;

/// The least time for a TCP connection to be established. A new attempt then replaces the kernel's slower retries.
const CONNECT_TIME_MIN: Duration = Duration::from_secs(1);
/// The most time for dialling back. The dialer waits for three seconds or more.
const DIAL_BACK_TIME_MAX: Duration = Duration::from_secs(2);
/// The bit in the stream number of a `Welcome` that asks for a profile.
const WANTS_PROFILE: u32 = 1;

/// The node that accepted a connection.
pub(crate) struct Welcome {
    pub name: String,
    pub incarnation: u64,
    rank_to_beat: Option<u64>,
}

/// The state of the acceptor of a control connection.
pub(crate) struct Resume {
    /// The last event of this node that it has applied; `None` at first contact.
    pub seen: Option<u64>,
    pub uptime: Duration,
}

/// How long a peer has to accept a connection, or to acknowledge something on it before it is replaced.
pub(crate) fn connect_time(cluster: &Cluster) -> Duration {
    CONNECT_TIME_MIN.max(2 * cluster.settings.peer_timeout)
}

/// How long a handshake may take. Either side may probe a third node during it.
pub(crate) fn handshake_time(cluster: &Cluster) -> Duration {
    3 * connect_time(cluster)
}

/// Connects to a node, which must have `expected_name` if that is given.
pub(crate) async fn dial(
    shard: &Rc<Shard>,
    address: SocketAddr,
    expected_name: Option<&str>,
    purpose: Purpose,
    queue: Rc<SendQueue>,
) -> Result<(Link, Welcome), LinkError> {
    let (cluster, reactor) = (&shard.member().shared, &shard.reactor);
    let socket = reactor.timeout(connect_time(cluster), reactor.connect(address)).await??;
    let hello = Hello {
        origin_id: cluster.origin_id,
        name: cluster.settings.name.clone(),
        incarnation: cluster.incarnation,
        expected_name: expected_name.map(str::to_owned),
        purpose,
        timeout_ms: millis(cluster.settings.peer_timeout),
    };
    let greet = async {
        let link = Link::establish(shard, socket, Some(address.ip()), queue).await?;
        link.send_message(&Message::Handshake(Handshake::Hello(hello))).await?;
        let frame = link.receive().await?;
        let wants_profile = matches!(frame, Frame::Message(bits, _) if bits & WANTS_PROFILE != 0);
        match message_of(frame)? {
            Handshake::Welcome { name, .. } if !wants_profile => Err(cluster.refuse_old(&name)),
            Handshake::Welcome { name, incarnation, rank_to_beat } => {
                Ok((link, Welcome { name, incarnation, rank_to_beat }))
            }
            _ => Err(LinkError::unexpected()),
        }
    };
    reactor.timeout(handshake_time(cluster), greet).await?
}

/// The dialer's half of the introduction.
pub(crate) async fn introduce(
    shard: &Rc<Shard>,
    link: &Link,
    welcome: &Welcome,
) -> Result<Resume, LinkError> {
    let cluster = &shard.member().shared;
    let steps = async {
        if let Err(rejection) = admit(shard, &welcome.name, welcome.incarnation).await {
            return Err(reject(link, rejection).await);
        }
        let local = link.socket.local_address().ok().map(|address| address.ip());
        let introduction = cluster.update(|membership| {
            // Gossip would spread a new rank, and so revive a node that is then not admitted.
            let is_postponed = membership.has_doubts(cluster.clock.now());
            Handshake::Introduce {
                member: membership.introduce(local, welcome.rank_to_beat.filter(|_| !is_postponed)),
                rank_to_beat: membership.rank_to_beat(&welcome.name, welcome.incarnation),
            }
        });
        queue_profile(link, &cluster.profile());
        send(link, 0, introduction).await?;
        let (Some(profile), Handshake::Resume { member, others, seen, uptime_ms }) =
            receive_with_profile(link).await?
        else {
            return Err(LinkError::unexpected());
        };
        if profile.has_dial_back_failed {
            cluster.note_one_way(&member, &cluster.view().own().member, profile);
            cluster.add_candidates(others.into_iter().chain([member]));
            return Err(LinkError::Lost);
        }
        cluster.note_two_way(&member.name);
        cluster.update(|membership| {
            membership.add(others.into_iter().chain([member]));
            membership.set_zone(welcome.incarnation, profile.zone.as_deref());
            membership.introduce(local, welcome.rank_to_beat);
        });
        Ok(Resume { seen, uptime: Duration::from_millis(uptime_ms) })
    };
    shard.reactor.timeout(handshake_time(cluster), steps).await?
}

/// The acceptor's handshake, up to where [`resume`] completes it. Returns the dialer's `Hello`.
pub(crate) async fn accept(shard: &Rc<Shard>, socket: Socket) -> Result<(Link, Hello), LinkError> {
    let cluster = &shard.member().shared;
    let link = Link::establish(shard, socket, None, Rc::default()).await?;
    let Handshake::Hello(hello) = message_of(link.receive().await?)? else {
        return Err(LinkError::unexpected());
    };
    if cluster.update(|membership| membership.has_left()) {
        return Err(LinkError::Lost);
    }
    if let Err(rejection) = check(shard, &hello).await {
        return Err(reject(&link, rejection).await);
    }
    let welcome = Handshake::Welcome {
        name: cluster.settings.name.clone(),
        incarnation: cluster.incarnation,
        rank_to_beat: cluster.update(|it| it.rank_to_beat(&hello.name, hello.incarnation)),
    };
    send(&link, WANTS_PROFILE, welcome).await?;
    if hello.purpose != Purpose::Data {
        accept_introduction(shard, &link).await?;
    }
    Ok((link, hello))
}

/// Makes the dialer a member, unless the two are apart and this node cannot dial it.
async fn accept_introduction(shard: &Rc<Shard>, link: &Link) -> Result<(), LinkError> {
    let cluster = &shard.member().shared;
    let (profile, Handshake::Introduce { member, rank_to_beat }) =
        receive_with_profile(link).await?
    else {
        return Err(LinkError::unexpected());
    };
    let Some(profile) = profile else { return Err(cluster.refuse_old(&member.name)) };
    let are_members =
        || rank_to_beat.is_none() && cluster.view().has_incarnation(member.incarnation);
    let limit = connect_time(cluster).min(DIAL_BACK_TIME_MAX);
    // Another member may admit the dialer while this node tries.
    let is_admitted = are_members() || responds(shard, &member, limit).await || are_members();
    let local = link.socket.local_address().ok().map(|address| address.ip());
    // Even without an admission: the new rank may reach the dialer through a third member.
    let own = cluster.update(|membership| membership.introduce(local, rank_to_beat));
    let mut own_profile = cluster.profile();
    own_profile.has_dial_back_failed = !is_admitted;
    queue_profile(link, &own_profile);
    if !is_admitted {
        cluster.note_one_way(&own, &member, profile);
        resume(cluster, link, Purpose::Join, None).await?;
        return Err(LinkError::Lost);
    }
    cluster.note_two_way(&member.name);
    cluster.update(|membership| {
        membership.set_zone(member.incarnation, profile.zone.as_deref());
        membership.add([member]);
    });
    Ok(())
}

/// Whether this incarnation of a member accepts a connection at its address.
async fn responds(shard: &Rc<Shard>, member: &Member, limit: Duration) -> bool {
    let probe = dial(shard, member.address, Some(&member.name), Purpose::Data, Rc::default());
    let probed = shard.reactor.timeout(limit, probe).await;
    matches!(probed, Ok(Ok((_, welcome))) if welcome.incarnation == member.incarnation)
}

/// The acceptor's last message on a connection that is not for data.
pub(crate) async fn resume(
    cluster: &Cluster,
    link: &Link,
    purpose: Purpose,
    seen: Option<u64>,
) -> Result<(), LinkError> {
    let view = cluster.view();
    let others = view.entries.iter().filter(|it| purpose == Purpose::Join && it.peer.is_some());
    let others: Vec<Member> = others.map(|entry| entry.member.clone()).collect();
    let (member, uptime_ms) = (view.own().member.clone(), cluster.uptime().as_millis() as u64);
    send(link, 0, Handshake::Resume { member, others, seen, uptime_ms }).await
}

async fn check(shard: &Rc<Shard>, hello: &Hello) -> Result<(), Rejection> {
    let cluster = &shard.member().shared;
    let actual = &cluster.settings.name;
    if let Some(expected) = hello.expected_name.as_ref().filter(|expected| *expected != actual) {
        return Err(Rejection::Name { expected: expected.clone(), actual: actual.clone() });
    }
    if hello.origin_id != cluster.origin_id {
        return Err(Rejection::Origin);
    }
    // A node that finds itself among its seeds hangs up after the welcome.
    if hello.purpose == Purpose::Data || hello.incarnation == cluster.incarnation {
        return Ok(());
    }
    admit(shard, &hello.name, hello.incarnation).await
}

/// Whether another node may become a member. If a live member has its name, it is that member after a restart only if
/// the earlier incarnation no longer responds.
async fn admit(shard: &Rc<Shard>, name: &str, incarnation: u64) -> Result<(), Rejection> {
    let cluster = &shard.member().shared;
    let view = cluster.view();
    let is_duplicate = match view.named(name) {
        None if view.entries.len() >= MEMBERS_MAX => return Err(Rejection::Full),
        None => false,
        Some(entry) if entry.peer.is_none() => true,
        Some(entry) if entry.member.incarnation == incarnation => false,
        Some(entry) => responds(shard, &entry.member, connect_time(cluster)).await,
    };
    if is_duplicate { Err(Rejection::Duplicate(name.to_owned())) } else { Ok(()) }
}

async fn reject(link: &Link, rejection: Rejection) -> LinkError {
    // The refusal applies even if the other side does not receive the reason.
    let _ = link.send_message(&Message::Handshake(Handshake::Rejected(rejection.clone()))).await;
    rejection.into()
}

/// Queues the profile, which the next [`send`] flushes.
fn queue_profile(link: &Link, profile: &Profile) {
    let json = serde_json::to_vec(profile).expect("a profile has only text and numbers");
    link.queue.send_opaque(0, json.into());
}

async fn send(link: &Link, stream: u32, message: Handshake) -> Result<(), LinkError> {
    if !link.queue.send(stream, &Message::Handshake(message)) {
        return Err(LinkError::Lost);
    }
    link.flush().await
}

async fn receive_with_profile(link: &Link) -> Result<(Option<Profile>, Handshake), LinkError> {
    match link.receive().await? {
        Frame::Opaque(_, json) => {
            let profile = serde_json::from_slice(&json)
                .map_err(|_| LinkError::malformed("it sent a malformed profile"))?;
            Ok((Some(profile), message_of(link.receive().await?)?))
        }
        frame => Ok((None, message_of(frame)?)),
    }
}

fn message_of(frame: Frame) -> Result<Handshake, LinkError> {
    match frame {
        Frame::Message(_, Message::Handshake(Handshake::Rejected(rejection))) => {
            Err(rejection.into())
        }
        Frame::Message(_, Message::Handshake(message)) => Ok(message),
        _ => Err(LinkError::unexpected()),
    }
}
