//! The sandbox's network: a namespace with only a loopback interface, and a listening socket for each destination.
//! A destination keeps its name and port, so TLS and request signatures work without proxy settings.
//! For an open port, every address is local to the namespace, so one socket accepts the connections to all of them.

use std::fs;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags,
    SocketType,
};
use rustix::process::{getegid, geteuid};
use rustix::thread::UnshareFlags;

use super::Spec;

/// Host names get the addresses from here upwards.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);
pub(super) const DNS_PORT: u16 = 53;
const LOOPBACK_INDEX: u32 = 1;
const NETLINK_HEADER_BYTES: usize = 16;
/// Each socket in transit takes most of a KiB of this buffer, which the kernel doubles. So about ten are ready.
const CONTROL_BUFFER_BYTES: usize = 4 << 10;
const SUPPLY_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Connections to `inside` go to the same port of `host`, or without one to the address that they were made to.
pub(super) struct Route {
    pub(super) host: Option<String>,
    pub(super) inside: SocketAddr,
}

/// One route for each distinct destination or open port. The parent and the launcher both compute this.
pub(super) fn routes(spec: &Spec) -> Vec<Route> {
    if !spec.open_ports.is_empty() {
        assert!(
            spec.destinations.is_empty(),
            "their sockets could collide with those of open ports"
        );
        let mut ports = spec.open_ports.clone();
        ports.insert(DNS_PORT);
        let route = |port| Route { host: None, inside: (Ipv4Addr::UNSPECIFIED, port).into() };
        return ports.into_iter().map(route).collect();
    }
    let mut routes: Vec<Route> = Vec::new();
    for (host, port) in &spec.destinations {
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        let address = if let Ok(address) = host.parse() {
            address
        } else if host == "localhost" {
            Ipv4Addr::LOCALHOST.into()
        } else if let Some(earlier) = routes.iter().find(|route| route.host.as_ref() == Some(&host))
        {
            earlier.inside.ip()
        } else {
            Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + routes.len() as u32).into()
        };
        let inside = SocketAddr::new(address, *port);
        if routes.iter().all(|route| route.inside != inside) {
            routes.push(Route { host: Some(host), inside });
        }
    }
    routes
}

/// Moves this process into the namespaces that runc inherits, and sends the listening sockets to the launcher.
pub(super) fn enter_namespaces(spec: &Spec) -> io::Result<()> {
    let (user, group) = (geteuid(), getegid());
    if !user.is_root() {
        let enter = || {
            unshare(UnshareFlags::NEWUSER)?;
            fs::write("/proc/self/setgroups", "deny")?;
            fs::write("/proc/self/uid_map", format!("0 {} 1", user.as_raw()))?;
            fs::write("/proc/self/gid_map", format!("0 {} 1", group.as_raw()))
        };
        enter().map_err(|error| failed("create a user namespace", error))?;
    }
    if spec.has_host_network {
        return Ok(());
    }
    unshare(UnshareFlags::NEWNET)
        .and_then(|()| enable_loopback())
        .map_err(|error| failed("create a network namespace", error))?;
    if !spec.open_ports.is_empty() {
        make_all_addresses_local().map_err(|error| failed("add a route", error))?;
    }
    for Route { host, inside } in routes(spec) {
        let name = host.unwrap_or_else(|| format!("port {}", inside.port()));
        listen(inside).map_err(|error| failed(&format!("relay {name}"), error))?;
    }
    if !spec.ports.is_empty() {
        // The command has no capabilities, but may listen on port 80. This applies only to the new namespace.
        let _ = fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0");
        rustix::net::sockopt::set_socket_send_buffer_size(io::stdin(), CONTROL_BUFFER_BYTES)?;
        thread::spawn(supply_sockets);
    }
    Ok(())
}

/// Sends the launcher sockets with which it can connect to the command, and blocks while it has enough.
fn supply_sockets() {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    loop {
        match rustix::net::socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)
            .and_then(send)
        {
            Ok(()) => {}
            Err(Errno::PIPE) => return,
            Err(_) => thread::park_timeout(SUPPLY_RETRY_DELAY),
        }
    }
}

fn failed(action: &str, error: io::Error) -> io::Error {
    io::Error::other(format!("cannot {action}: {error}"))
}

#[expect(deprecated, reason = "it is unsound only with the flag FILES")]
fn unshare(namespace: UnshareFlags) -> io::Result<()> {
    Ok(rustix::thread::unshare(namespace)?)
}

fn listen(address: SocketAddr) -> io::Result<()> {
    if !address.ip().is_loopback() && !address.ip().is_unspecified() {
        add_address(address.ip())?;
    }
    Ok(send(TcpListener::bind(address)?)?)
}

fn send(socket: impl AsFd) -> Result<(), Errno> {
    let descriptors = [socket.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    ancillary.push(SendAncillaryMessage::ScmRights(&descriptors));
    rustix::net::sendmsg(io::stdin(), &[IoSlice::new(&[0])], &mut ancillary, SendFlags::empty())?;
    Ok(())
}

/// `ip link set lo up`. The body is an `ifinfomsg` of rtnetlink(7): family and type, index, flags, and their mask.
fn enable_loopback() -> io::Result<()> {
    let up = libc::IFF_UP as u32;
    netlink(libc::RTM_NEWLINK, 0, &[0, LOOPBACK_INDEX, up, up].map(u32::to_ne_bytes).concat())
}

/// `ip address replace ADDRESS dev lo`. The body is an `ifaddrmsg` and one attribute.
fn add_address(address: IpAddr) -> io::Result<()> {
    let (family, octets) = match address {
        IpAddr::V4(address) => (libc::AF_INET, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::AF_INET6, address.octets().to_vec()),
    };
    let prefix_bits = 8 * octets.len() as u8;
    let mut body = vec![family as u8, prefix_bits, libc::IFA_F_NODAD as u8, libc::RT_SCOPE_HOST];
    body.extend(LOOPBACK_INDEX.to_ne_bytes());
    body.extend((4 + octets.len() as u16).to_ne_bytes());
    body.extend(libc::IFA_LOCAL.to_ne_bytes());
    body.extend(octets);
    netlink(libc::RTM_NEWADDR, libc::NLM_F_CREATE | libc::NLM_F_REPLACE, &body)
}

/// `ip route add local default dev lo`. The body is an `rtmsg` and one attribute.
fn make_all_addresses_local() -> io::Result<()> {
    let (family, table) = (libc::AF_INET as u8, libc::RT_TABLE_LOCAL);
    let mut body =
        vec![family, 0, 0, 0, table, libc::RTPROT_BOOT, libc::RT_SCOPE_HOST, libc::RTN_LOCAL];
    body.extend(0_u32.to_ne_bytes());
    body.extend([8, libc::RTA_OIF].map(u16::to_ne_bytes).concat());
    body.extend(LOOPBACK_INDEX.to_ne_bytes());
    netlink(libc::RTM_NEWROUTE, libc::NLM_F_CREATE, &body)
}

/// Sends the kernel one request. Its acknowledgement has a negated error number after the header.
fn netlink(kind: u16, flags: i32, body: &[u8]) -> io::Result<()> {
    let mut request = Vec::from(((NETLINK_HEADER_BYTES + body.len()) as u32).to_ne_bytes());
    request.extend(kind.to_ne_bytes());
    request.extend(((flags | libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16).to_ne_bytes());
    request.resize(NETLINK_HEADER_BYTES, 0);
    request.extend(body);
    let socket = rustix::net::socket(AddressFamily::NETLINK, SocketType::RAW, None)?;
    rustix::net::send(&socket, &request, SendFlags::empty())?;
    let mut response = [0; NETLINK_HEADER_BYTES + 4];
    rustix::net::recv(&socket, &mut response, RecvFlags::empty())?;
    match i32::from_ne_bytes(*response.last_chunk().expect("it has four bytes")) {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(-code)),
    }
}
