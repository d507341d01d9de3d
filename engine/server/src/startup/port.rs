//! The addresses: free, and ours to take. The trial bind does not share a port as the shards do
//! among themselves, so that a second node cannot slip in beside a first one.

use std::io::{Error, ErrorKind};
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};

use nilas_base::ReleaseWait;
use nilas_shards::Finding;
use tokio::net::TcpSocket;

use super::fatal;

/// Tries to bind `address`, which `key` sets, and `flag` changes.
pub(super) fn probe(key: &str, flag: &str, address: SocketAddr) -> Result<(), Finding> {
    retry(|| bind(address)).map(drop).map_err(|error| finding(key, flag, address, &error))
}

/// An address that is kept for the shards until they listen on it.
pub(crate) struct Reservation {
    /// With the port that the kernel chose for port 0.
    pub(crate) address: SocketAddr,
    _socket: TcpSocket,
    _lock: Option<UnixDatagram>,
}

/// Binds `address`, which `key` sets, without listening on it.
pub(crate) fn reserve(key: &str, address: SocketAddr) -> Result<Reservation, Finding> {
    let reserved = retry(|| {
        let lock = if address.port() == 0 { None } else { lock(address)? };
        let socket = bind(address)?;
        Ok(Reservation { address: socket.local_addr()?, _socket: socket, _lock: lock })
    });
    reserved.map_err(|error| finding(key, &format!("--{key}"), address, &error))
}

/// Two nodes that start together could both bind an address before either listens, and would then share it. An
/// abstract socket name excludes that: it is unique in the network namespace, and is released with its process.
fn lock(address: SocketAddr) -> Result<Option<UnixDatagram>, Error> {
    let name = net::SocketAddr::from_abstract_name(format!("nilas-listen-{address}"))?;
    match UnixDatagram::bind_addr(&name) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(error),
        // A sandbox may forbid Unix sockets.
        other => Ok(other.ok()),
    }
}

fn retry<T>(attempt: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    ReleaseWait::SOCKET.retry(attempt, |error| error.kind() == ErrorKind::AddrInUse)
}

/// Binds without listening: a client that waits for the node would be accepted, and then reset.
fn bind(address: SocketAddr) -> Result<TcpSocket, Error> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

fn finding(key: &str, flag: &str, address: SocketAddr, error: &Error) -> Finding {
    let change = format!("set {key} ({flag} IP:PORT)");
    match error.kind() {
        ErrorKind::AddrInUse => fatal(
            format!("The address {address} ({key}) is in use by another process."),
            "The node cannot listen there.",
            format!("Stop that process (ss -ltnp 'sport = :{}'), or {change}.", address.port()),
        ),
        ErrorKind::AddrNotAvailable => fatal(
            format!("No interface of this machine has the address {} ({key}).", address.ip()),
            "The node cannot listen there.",
            format!("Use 127.0.0.1, 0.0.0.0 or an address that ip addr shows: {change}."),
        ),
        ErrorKind::PermissionDenied => fatal(
            format!("This user may not listen on port {} ({key}).", address.port()),
            "The node cannot listen there.",
            format!("Use port 1024 or higher, or grant CAP_NET_BIND_SERVICE: {change}."),
        ),
        _ => fatal(
            format!("Cannot listen on {address} ({key}): {error}."),
            "Clients would be unable to connect.",
            format!("Change the address: {change}."),
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_address_in_use_is_named_with_the_key_that_changes_it() {
        let holder = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let address = holder.local_addr().expect("it is bound");
        let told = probe("server.listen", "--listen", address).expect_err("it is taken");
        let told = told.to_string();
        for part in [&address.to_string(), "in use", "server.listen", "--listen"] {
            assert!(told.contains(part), "{part} is not in: {told}");
        }
        drop(holder);
        probe("server.listen", "--listen", address).expect("it is free again");
    }

    #[test]
    fn an_address_that_is_free_in_a_moment_is_waited_for() {
        let holder = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let address = holder.local_addr().expect("it is bound");
        let holding = std::thread::spawn(move || {
            std::thread::park_timeout(Duration::from_millis(75));
            drop(holder);
        });
        probe("server.listen", "--listen", address).expect("it is free by then");
        holding.join().expect("it only sleeps");
    }

    #[test]
    fn a_reserved_address_is_refused_to_a_second_node_before_the_first_listens() {
        let any = reserve("cluster.listen", SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let first = reserve("cluster.listen", any.address).expect("nothing listens");
        let refused = reserve("cluster.listen", any.address).err().expect("it is reserved");
        assert!(refused.to_string().contains("(cluster.listen) is in use"), "{refused}");
        drop(first);
        reserve("cluster.listen", any.address).expect("it is free again");
    }

    #[test]
    fn no_client_is_accepted_by_the_trial() {
        let reserved = bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
        let address = reserved.local_addr().expect("it is bound");
        let is_refused = move |_| {
            TcpStream::connect(address).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
        };
        let client = std::thread::spawn(move || (0..20_000).all(is_refused));
        while !client.is_finished() {
            probe("server.listen", "--listen", address).expect("nothing listens");
        }
        assert!(client.join().expect("it does not panic"));
    }

    #[test]
    fn an_address_of_another_machine_is_told() {
        // Reserved for documentation (RFC 5737): no interface has it.
        let address = SocketAddr::from(([192, 0, 2, 1], 9000));
        let told = probe("server.admin", "--server.admin", address).expect_err("it is not ours");
        assert!(told.to_string().contains("192.0.2.1"), "{told}");
    }
}
