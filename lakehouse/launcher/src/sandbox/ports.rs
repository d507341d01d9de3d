//! Chooses the ports on which a command really listens.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use tokio::net::TcpSocket;

use crate::Spec;

/// By default the kernel assigns none of these, so no connection takes one before the command listens.
const SPARE: RangeInclusive<u16> = 61_000..=u16::MAX;

#[derive(Default)]
pub(super) struct Ports {
    /// By the port in the [`Spec`].
    pub(super) real: BTreeMap<u16, u16>,
    /// Abstract sockets named after ports of the machine, which keep all launchers from choosing the same.
    claims: Vec<UnixDatagram>,
}

impl Ports {
    /// Also sets the variables. In a network of its own, only the ports of the destinations are taken.
    pub(super) fn choose(spec: &mut Spec, has_own_network: bool) -> io::Result<Ports> {
        let mut ports = Ports::default();
        let is_relayed = |port| spec.destinations.iter().any(|it| it.1 == port);
        for (variable, &port) in &spec.ports {
            let real = if has_own_network {
                // A restored snapshot gets the same result.
                let mut candidates = std::iter::once(port).chain(SPARE);
                candidates
                    .find(|&it| !is_relayed(it) && !ports.real.values().any(|&used| used == it))
            } else {
                let first = super::random() as usize % SPARE.len();
                SPARE.cycle().skip(first).take(SPARE.len()).find(|&it| ports.claim(it).is_ok())
            };
            let real =
                real.ok_or_else(|| io::Error::other(format!("no port in {SPARE:?} is free")))?;
            ports.real.insert(port, real);
            spec.environment.insert(variable.clone(), real.to_string());
        }
        Ok(ports)
    }

    fn claim(&mut self, port: u16) -> io::Result<()> {
        let name = SocketAddr::from_abstract_name(format!("nilas-port-{port}"))?;
        let claim = UnixDatagram::bind_addr(&name)?;
        TcpSocket::new_v4()?.bind((Ipv4Addr::UNSPECIFIED, port).into())?;
        self.claims.push(claim);
        Ok(())
    }
}
