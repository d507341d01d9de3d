//! Socket calls that the standard library lacks: listeners that share an address, sockets that
//! connect later, vectored sends and receives, and TCP options.

use super::message::{Message, RoomsMessage};
use crate::io::buffer::Buffer;
use crate::io::endpoint::Delivery;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

/// The listen backlog. The kernel caps it at `net.core.somaxconn`.
pub(super) const BACKLOG_MAX: i32 = 4096;

/// An address in the kernel's form, with its length.
pub(crate) struct SocketAddress {
    storage: Storage,
}

enum Storage {
    V4(libc::sockaddr_in),
    V6(libc::sockaddr_in6),
}

impl SocketAddress {
    pub(crate) fn new(address: SocketAddr) -> SocketAddress {
        let storage = match address {
            SocketAddr::V4(address) => Storage::V4(libc::sockaddr_in {
                sin_family: libc::AF_INET as libc::sa_family_t,
                sin_port: address.port().to_be(),
                sin_addr: libc::in_addr { s_addr: u32::from_ne_bytes(address.ip().octets()) },
                sin_zero: [0; 8],
            }),
            SocketAddr::V6(address) => Storage::V6(libc::sockaddr_in6 {
                sin6_family: libc::AF_INET6 as libc::sa_family_t,
                sin6_port: address.port().to_be(),
                sin6_flowinfo: address.flowinfo(),
                sin6_addr: libc::in6_addr { s6_addr: address.ip().octets() },
                sin6_scope_id: address.scope_id(),
            }),
        };
        SocketAddress { storage }
    }

    /// The pointer is valid until this value moves.
    pub(crate) fn pointer(&self) -> *const libc::sockaddr {
        match &self.storage {
            Storage::V4(address) => (&raw const *address).cast(),
            Storage::V6(address) => (&raw const *address).cast(),
        }
    }

    pub(crate) fn len(&self) -> libc::socklen_t {
        match &self.storage {
            Storage::V4(address) => size_of_val(address) as libc::socklen_t,
            Storage::V6(address) => size_of_val(address) as libc::socklen_t,
        }
    }
}

/// Opens a listener with `SO_REUSEPORT` and `TCP_NODELAY`. Its connections inherit `TCP_NODELAY`.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = open(address.ip(), false)?;
    set_option(&socket, libc::SOL_SOCKET, libc::SO_REUSEADDR)?;
    set_option(&socket, libc::SOL_SOCKET, libc::SO_REUSEPORT)?;
    set_option(&socket, libc::IPPROTO_TCP, libc::TCP_NODELAY)?;
    let raw_address = SocketAddress::new(address);
    // SAFETY: pointer and length are those of an address that lives until the call returns.
    check(unsafe { libc::bind(socket.as_raw_fd(), raw_address.pointer(), raw_address.len()) })?;
    // SAFETY: listen takes no pointers.
    check(unsafe { libc::listen(socket.as_raw_fd(), BACKLOG_MAX) })?;
    Ok(TcpListener::from(socket))
}

/// Opens an unconnected socket for the family of `address`, with `TCP_NODELAY`.
pub(crate) fn unconnected(address: SocketAddr, nonblocking: bool) -> io::Result<TcpStream> {
    let socket = open(address.ip(), nonblocking)?;
    set_option(&socket, libc::IPPROTO_TCP, libc::TCP_NODELAY)?;
    Ok(TcpStream::from(socket))
}

/// Starts connecting a nonblocking socket, which becomes writable when the outcome is known.
pub(crate) fn begin_connect(socket: &TcpStream, address: SocketAddr) -> io::Result<()> {
    let raw_address = SocketAddress::new(address);
    // SAFETY: pointer and length are those of an address that lives until the call returns.
    let result =
        unsafe { libc::connect(socket.as_raw_fd(), raw_address.pointer(), raw_address.len()) };
    match check(result) {
        Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => Ok(()),
        result => result,
    }
}

/// Sends as much of `message` as the socket accepts now. The caller must keep the message's memory
/// alive.
pub(crate) fn send<const N: usize>(socket: RawFd, message: &Message<N>) -> io::Result<usize> {
    // SAFETY: the message points at itself and at slices that the caller borrowed just before to
    // fill it.
    let sent = unsafe { libc::sendmsg(socket, message.header(), libc::MSG_NOSIGNAL) };
    usize::try_from(sent).map_err(|_| io::Error::last_os_error())
}

/// Receives the bytes that are available now.
pub(crate) fn receive(socket: RawFd, bytes: &mut [u8]) -> io::Result<usize> {
    // SAFETY: pointer and length are those of a slice that is borrowed mutably.
    let received = unsafe { libc::recv(socket, bytes.as_mut_ptr().cast(), bytes.len(), 0) };
    usize::try_from(received).map_err(|_| io::Error::last_os_error())
}

/// As `receive`, into the free space of several buffers. The caller then advances them.
pub(crate) fn receive_vectored(socket: RawFd, buffers: &mut [Buffer]) -> io::Result<usize> {
    let mut message = RoomsMessage::of(buffers);
    // SAFETY: the message points at its own vector, and that at buffers that are borrowed mutably.
    let received = unsafe { libc::recvmsg(socket, message.header(), 0) };
    usize::try_from(received).map_err(|_| io::Error::last_os_error())
}

/// Offsets in the kernel's `struct tcp_info`, which only grows at its end: `tcpi_bytes_acked` (Linux 4.1) and
/// `tcpi_snd_wnd` (Linux 5.4). The first byte is the connection's state.
const ACKNOWLEDGED_AT: usize = 120;
const WINDOW_AT: usize = 228;
const STATE_CLOSED: u8 = 7;

/// Reads the delivery progress of a TCP connection from `TCP_INFO`.
pub(crate) fn delivery(socket: RawFd) -> io::Result<Delivery> {
    let mut info = [0_u8; WINDOW_AT + size_of::<u32>()];
    let mut length = info.len() as libc::socklen_t;
    // SAFETY: pointer and length are those of an array that lives until the call returns; any bytes
    // the kernel writes are integers.
    check(unsafe {
        libc::getsockopt(
            socket,
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut length,
        )
    })?;
    let field = |at: usize| info[..length as usize].get(at..).unwrap_or_default();
    let acknowledged = field(ACKNOWLEDGED_AT).first_chunk().ok_or(io::ErrorKind::Unsupported)?;
    let window = field(WINDOW_AT).first_chunk().map_or(0, |bytes| u32::from_ne_bytes(*bytes));
    Ok(Delivery {
        acknowledged_bytes: u64::from_ne_bytes(*acknowledged),
        window_bytes: window.into(),
        is_reset: info[0] == STATE_CLOSED,
    })
}

/// Estimates the bytes that a TCP socket takes without waiting, given its limit on unsent bytes.
pub(crate) fn send_room_bytes(socket: RawFd, unsent_bytes_max: u32) -> io::Result<usize> {
    let mut memory = [0_u32; libc::SK_MEMINFO_WMEM_QUEUED as usize + 1];
    let mut length = size_of_val(&memory) as libc::socklen_t;
    // SAFETY: pointer and length are those of an array of integers that lives until the call returns.
    check(unsafe {
        let memory = memory.as_mut_ptr().cast();
        libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_MEMINFO, memory, &raw mut length)
    })?;
    let queued_bytes = memory[libc::SK_MEMINFO_WMEM_QUEUED as usize];
    // The buffer also holds the kernel's record of each packet.
    let free_bytes = memory[libc::SK_MEMINFO_SNDBUF as usize].saturating_sub(queued_bytes) / 4 * 3;
    let mut unsent_bytes: u32 = 0;
    if queued_bytes > 0 && unsent_bytes_max < u32::MAX {
        // SAFETY: the pointer is that of an integer that lives until the call returns.
        check(unsafe { libc::ioctl(socket, libc::SIOCOUTQNSD as _, &raw mut unsent_bytes) })?;
    }
    Ok(free_bytes.min(unsent_bytes_max.saturating_sub(unsent_bytes)) as usize)
}

/// Sets `TCP_NOTSENT_LOWAT`.
pub(crate) fn limit_unsent(socket: RawFd, bytes: u32) -> io::Result<()> {
    let bytes = bytes.try_into().unwrap_or(i32::MAX);
    set_integer(socket, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, bytes)
}

/// Makes closing the socket reset the connection and discard undelivered data.
pub(crate) fn reset_on_close(socket: RawFd) -> io::Result<()> {
    let linger = libc::linger { l_onoff: 1, l_linger: 0 };
    let length = size_of_val(&linger) as libc::socklen_t;
    // SAFETY: pointer and length are those of a value that lives until the call returns.
    check(unsafe {
        libc::setsockopt(
            socket,
            libc::SOL_SOCKET,
            libc::SO_LINGER,
            (&raw const linger).cast(),
            length,
        )
    })
}

/// Resets a TCP connection at once. Unlike `shutdown`, this never sends a FIN first.
pub(crate) fn disconnect(socket: RawFd) -> io::Result<()> {
    let nowhere =
        libc::sockaddr { sa_family: libc::AF_UNSPEC as libc::sa_family_t, sa_data: [0; _] };
    let length = size_of_val(&nowhere) as libc::socklen_t;
    // SAFETY: pointer and length are those of an address that lives until the call returns.
    check(unsafe { libc::connect(socket, &raw const nowhere, length) })
}

/// Sets whether calls on a socket fail instead of waiting.
pub(super) fn set_nonblocking(socket: RawFd, nonblocking: bool) -> io::Result<()> {
    let on = libc::c_int::from(nonblocking);
    // SAFETY: the pointer is that of an integer that lives until the call returns.
    check(unsafe { libc::ioctl(socket, libc::FIONBIO, &raw const on) })
}

/// Accepts a connection and makes it nonblocking.
pub(crate) fn accept_nonblocking(listener: RawFd) -> io::Result<OwnedFd> {
    let flags = libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: no address is asked for.
    let socket =
        unsafe { libc::accept4(listener, std::ptr::null_mut(), std::ptr::null_mut(), flags) };
    check(socket)?;
    Ok(adopt(socket))
}

/// Takes ownership of a descriptor that an accept has returned.
pub(super) fn adopt(descriptor: RawFd) -> OwnedFd {
    // SAFETY: called once for each descriptor that an accept has returned; nothing else owns it.
    unsafe { OwnedFd::from_raw_fd(descriptor) }
}

fn open(address: IpAddr, nonblocking: bool) -> io::Result<OwnedFd> {
    open_family(if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 }, nonblocking)
}

/// Opens a stream socket of this address family.
pub(super) fn open_family(family: i32, nonblocking: bool) -> io::Result<OwnedFd> {
    let flags = libc::SOCK_CLOEXEC | if nonblocking { libc::SOCK_NONBLOCK } else { 0 };
    // SAFETY: socket takes no pointers.
    let socket = unsafe { libc::socket(family, libc::SOCK_STREAM | flags, 0) };
    check(socket)?;
    // SAFETY: just made, and owned by nobody else.
    Ok(unsafe { OwnedFd::from_raw_fd(socket) })
}

fn set_option(socket: &OwnedFd, level: i32, option: i32) -> io::Result<()> {
    set_integer(socket.as_raw_fd(), level, option, 1)
}

/// Binds a listener to an interface that does not exist, so that no new SYN finds it. Unlike `close`
/// and `shutdown`, this does not reset queued connections. Unprivileged since Linux 5.7.
pub(crate) fn refuse_new_connections(listener: &TcpListener) -> io::Result<()> {
    set_integer(listener.as_raw_fd(), libc::SOL_SOCKET, libc::SO_BINDTOIFINDEX, i32::MAX)
}

/// Turns on TCP keepalive, which accepted connections inherit: after 60 s of silence, six probes 10 s apart.
pub(crate) fn probe_idle_peers(listener: &TcpListener) -> io::Result<()> {
    let socket = listener.as_raw_fd();
    for (option, value) in
        [(libc::TCP_KEEPIDLE, 60), (libc::TCP_KEEPINTVL, 10), (libc::TCP_KEEPCNT, 6)]
    {
        set_integer(socket, libc::IPPROTO_TCP, option, value)?;
    }
    set_integer(socket, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1)
}

/// Sets `SO_RCVLOWAT`.
pub(crate) fn set_receive_threshold(socket: RawFd, bytes: usize) -> io::Result<()> {
    set_integer(socket, libc::SOL_SOCKET, libc::SO_RCVLOWAT, bytes.try_into().unwrap_or(i32::MAX))
}

fn set_integer(socket: RawFd, level: i32, option: i32, value: i32) -> io::Result<()> {
    let length = size_of_val(&value) as libc::socklen_t;
    // SAFETY: pointer and length are those of an integer that lives until the call returns.
    check(unsafe { libc::setsockopt(socket, level, option, (&raw const value).cast(), length) })
}

pub(super) fn check(result: i32) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
