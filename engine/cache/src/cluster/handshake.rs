//! Both sides of a connection's handshake: the checks of origin and name, and the introduction by which two nodes
//! become each other's members. A node that was declared dead learns it here, and outranks its own record.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use nilas_net::peer::{Frame, Handshake, Hello, Member, Message, Purpose, Rejection};
use nilas_shards::Socket;

use super::link::Link;
use super::refusal::LinkError;
use super::send_queue::SendQueue;
use super::{Cluster, MEMBERS_MAX, millis};
use crate::shard::Shard;

/// The least time for a TCP connection to be established. A new attempt then replaces the kernel's slower retries.
const CONNECT_TIME_MIN: Duration = Duration::from_secs(1);

/// The node that accepted a connection.
pub struct Welcome {
    pub name: String,
    pub incarnation: u64,
    rank_to_beat: Option<u64>,
}

/// Where the acceptor of a control connection stands.
pub struct Resume {
    /// The last event of this node that it has applied; `None` at first contact.
    pub seen: Option<u64>,
    pub uptime: Duration,
}

/// How long a peer has to accept a connection, or to acknowledge something on it before it is replaced.
pub fn connect_time(cluster: &Cluster) -> Duration {
    CONNECT_TIME_MIN.max(2 * cluster.settings.peer_timeout)
}

/// How long a handshake may take. Either side may probe a third node during it.
pub fn handshake_time(cluster: &Cluster) -> Duration {
    3 * connect_time(cluster)
}

/// Connects to a node, which must have `expected_name` if that is given.
pub async fn dial(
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
        match exchange(&link, Handshake::Hello(hello)).await? {
            Handshake::Welcome { name, incarnation, rank_to_beat } => {
                Ok((link, Welcome { name, incarnation, rank_to_beat }))
            }
            _ => Err(LinkError::unexpected()),
        }
    };
    reactor.timeout(handshake_time(cluster), greet).await?
}

/// The dialer's half of the introduction.
pub async fn introduce(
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
        let introduction = cluster.update(|membership| Handshake::Introduce {
            member: membership.introduce(local, welcome.rank_to_beat),
            rank_to_beat: membership.rank_to_beat(&welcome.name, welcome.incarnation),
        });
        match exchange(link, introduction).await? {
            Handshake::Resume { member, others, seen, uptime_ms } => {
                cluster.update(|membership| membership.add(others.into_iter().chain([member])));
                Ok(Resume { seen, uptime: Duration::from_millis(uptime_ms) })
            }
            _ => Err(LinkError::unexpected()),
        }
    };
    shard.reactor.timeout(handshake_time(cluster), steps).await?
}

/// The acceptor's handshake, up to where [`resume`] completes it. Returns the dialer's `Hello`.
pub async fn accept(shard: &Rc<Shard>, socket: Socket) -> Result<(Link, Hello), LinkError> {
    let cluster = &shard.member().shared;
    let link = Link::establish(shard, socket, None, Rc::default()).await?;
    let Handshake::Hello(hello) = receive(&link).await? else {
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
    link.send_message(&Message::Handshake(welcome)).await?;
    if hello.purpose != Purpose::Data {
        let Handshake::Introduce { member, rank_to_beat } = receive(&link).await? else {
            return Err(LinkError::unexpected());
        };
        let local = link.socket.local_address().ok().map(|address| address.ip());
        cluster.update(|membership| {
            membership.introduce(local, rank_to_beat);
            membership.add([member]);
        });
    }
    Ok((link, hello))
}

/// The acceptor's last message on a connection that is not for data.
pub async fn resume(
    cluster: &Cluster,
    link: &Link,
    purpose: Purpose,
    seen: Option<u64>,
) -> Result<(), LinkError> {
    let view = cluster.view();
    let others = view.entries.iter().filter(|it| purpose == Purpose::Join && it.peer.is_some());
    let others: Vec<Member> = others.map(|entry| entry.member.clone()).collect();
    let (member, uptime_ms) = (view.own().member.clone(), cluster.uptime().as_millis() as u64);
    link.send_message(&Message::Handshake(Handshake::Resume { member, others, seen, uptime_ms }))
        .await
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
    let is_duplicate = match view.named(name).map(|entry| &entry.peer) {
        None if view.entries.len() >= MEMBERS_MAX => return Err(Rejection::Full),
        None => false,
        Some(None) => true,
        Some(Some(peer)) if peer.incarnation == incarnation => false,
        Some(Some(peer)) => {
            let probe = dial(shard, peer.address, Some(name), Purpose::Data, Rc::default());
            let probed = shard.reactor.timeout(connect_time(cluster), probe).await;
            matches!(probed, Ok(Ok((_, welcome))) if welcome.incarnation == peer.incarnation)
        }
    };
    if is_duplicate { Err(Rejection::Duplicate(name.to_owned())) } else { Ok(()) }
}

async fn reject(link: &Link, rejection: Rejection) -> LinkError {
    // The refusal stands even if the other side does not hear why.
    let _ = link.send_message(&Message::Handshake(Handshake::Rejected(rejection.clone()))).await;
    rejection.into()
}

async fn exchange(link: &Link, message: Handshake) -> Result<Handshake, LinkError> {
    link.send_message(&Message::Handshake(message)).await?;
    receive(link).await
}

async fn receive(link: &Link) -> Result<Handshake, LinkError> {
    match link.receive().await? {
        Frame::Message(_, Message::Handshake(Handshake::Rejected(rejection))) => {
            Err(rejection.into())
        }
        Frame::Message(_, Message::Handshake(message)) => Ok(message),
        _ => Err(LinkError::unexpected()),
    }
}
