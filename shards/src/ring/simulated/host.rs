//! Hosts of a simulated world: each is one run of a process, with an IP address and a clock of its own.
//! A test pauses hosts, cuts their power and partitions the links between their addresses.
//! A host's reactors are turned only when they have work, so that idle ones cost almost nothing.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use nilas_base::{Clock, Monotonic, UnixMillis};

use super::SimulatedWorld;
use super::condition::LinkCondition;
use crate::runtime::reactor::Reactor;

/// Drift is counted in parts per 2^20, which is close to parts per million and needs no division.
const DRIFT_SHIFT: u32 = 20;

/// How a host's clock differs from the world's.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockSkew {
    /// The offset of the host's wall time; negative if it is behind.
    pub wall_offset_ms: i64,
    /// How much faster the host's clock runs, in parts per 2^20; negative if it is slower.
    pub drift: i16,
}

/// One run of a process. Its monotonic time starts at zero. Clones are the same host.
#[derive(Clone, Debug)]
pub struct SimulatedHost(Rc<State>);

#[derive(Debug)]
struct State {
    ip: IpAddr,
    clock: Clock,
    started_at: Monotonic,
    /// Host nanoseconds per 2^20 nanoseconds of the world.
    rate: u128,
    is_paused: Cell<bool>,
}

impl SimulatedHost {
    /// The source address of the host's connections.
    pub fn ip(&self) -> IpAddr {
        self.0.ip
    }

    /// The clock that the host's timers use.
    pub fn clock(&self) -> Clock {
        self.0.clock.clone()
    }

    /// Pauses or resumes the host, as `SIGSTOP` and `SIGCONT` do. No task or timer runs during a
    /// pause, but its clock advances, and its kernel still accepts connections and buffers bytes.
    pub fn set_paused(&self, is_paused: bool) {
        self.0.is_paused.set(is_paused);
    }

    pub fn is_paused(&self) -> bool {
        self.0.is_paused.get()
    }

    pub(super) fn follow(&self, world_time: Monotonic) {
        let elapsed = u128::from(world_time.0 - self.0.started_at.0);
        self.0.clock.advance_to(Monotonic(((elapsed * self.0.rate) >> DRIFT_SHIFT) as u64));
    }

    /// The earliest world time at which this host's clock shows `time`.
    pub(super) fn to_world_time(&self, time: Monotonic) -> Monotonic {
        let elapsed = (u128::from(time.0) << DRIFT_SHIFT).div_ceil(self.0.rate);
        Monotonic(self.0.started_at.0.saturating_add(u64::try_from(elapsed).unwrap_or(u64::MAX)))
    }
}

impl SimulatedWorld {
    /// Starts a host. If its address has been silent since a power cut, it responds again.
    pub fn add_host(&self, ip: IpAddr, skew: ClockSkew) -> SimulatedHost {
        let wall = UnixMillis(self.clock.wall().0.saturating_add_signed(skew.wall_offset_ms));
        let host = SimulatedHost(Rc::new(State {
            ip,
            clock: Clock::simulated(wall),
            started_at: self.clock.now(),
            rate: (1_u128 << DRIFT_SHIFT).saturating_add_signed(i128::from(skew.drift)),
            is_paused: Cell::new(false),
        }));
        self.hosts.borrow_mut().push(host.clone());
        self.network.borrow_mut().power_on(ip);
        host
    }

    /// A new shard on a host.
    pub fn reactor_on(&self, host: &SimulatedHost) -> Reactor {
        self.add_reactor(Some(host))
    }

    /// Ends a host as `kill -9` does: its kernel closes its connections and refuses new ones.
    pub fn kill_host(&self, host: &SimulatedHost) {
        let is_it = |other: &SimulatedHost| Rc::ptr_eq(&host.0, &other.0);
        let members = self.reactors.borrow().clone();
        for member in members.iter().filter(|member| member.host.as_ref().is_some_and(is_it)) {
            self.remove_reactor(&member.reactor);
        }
        self.hosts.borrow_mut().retain(|other| !is_it(other));
    }

    /// Stops a host as a power cut does. Its packets in flight are lost, and its address is silent
    /// until another host starts there. Only then are connections to it reset, if they carry bytes.
    pub fn power_off_host(&self, host: &SimulatedHost) {
        self.network.borrow_mut().power_off(host.ip());
        self.kill_host(host);
    }

    /// How packets travel from one address to another from now on. The other direction is not changed.
    pub fn set_link(&self, from: IpAddr, to: IpAddr, condition: LinkCondition) {
        self.network.borrow_mut().set_link((from, to), condition);
    }

    /// Whether hosts can connect to an address. If not, their attempts hang, as behind a firewall that drops them.
    /// Open connections and those that the address's own host makes are not affected.
    pub fn set_dialable(&self, address: SocketAddr, is_dialable: bool) {
        self.network.borrow_mut().set_dialable(address, is_dialable);
    }

    /// Makes a route silently drop packets larger than `bytes_max`; `None` removes the limit. A
    /// connection stalls at its first such packet, as with a wrong MTU.
    pub fn limit_packets(&self, from: IpAddr, to: IpAddr, bytes_max: Option<usize>) {
        self.network.borrow_mut().limit_packets((from, to), bytes_max);
    }

    /// Exempts connections to `ip` from delays and random resets: their bytes arrive before time moves on, and
    /// `abort` resets them. For a server whose timing and faults are modelled elsewhere.
    pub fn set_instant(&self, ip: IpAddr) {
        self.network.borrow_mut().set_instant(ip);
    }

    /// Resets every connection between two addresses at both ends, as when TCP gives up during a partition.
    /// What a cut link holds for them is lost.
    pub fn reset_connections(&self, one: IpAddr, other: IpAddr) {
        self.network.borrow_mut().reset_connections(one, other);
    }
}
