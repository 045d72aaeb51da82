//! The kernel of all hosts: their UDP sockets, and which host runs next.
//!
//! The replaced functions of libc call it, so it must not call them while it is locked. A `HashMap` would, for its keys.

use crate::{
    clock,
    internet::{Host, Internet, Packet},
};
use nsn_base::sync::lock;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddrV4,
    ops::RangeInclusive,
    os::fd::RawFd,
    sync::{LazyLock, Mutex, MutexGuard},
    task::Waker,
    time::Duration,
};

/// The ports that Linux gives to sockets without one.
const EPHEMERAL_PORTS: RangeInclusive<u16> = 32768..=60999;

/// The kernel of the running simulation.
pub fn kernel() -> MutexGuard<'static, Kernel> {
    static KERNEL: LazyLock<Mutex<Kernel>> = LazyLock::new(|| Mutex::new(Kernel::new(0)));
    lock(&KERNEL)
}

/// A socket that has become ready. As with `EPOLLET`, only the change is reported.
#[derive(Clone, Copy, Debug)]
pub struct Readiness {
    /// What the runtime has registered the socket with.
    pub token: u64,
    /// Whether packets have arrived. Sockets are always writable.
    pub is_readable: bool,
}

/// What a file descriptor is to the simulation.
#[derive(Clone, Copy)]
enum Descriptor {
    /// A UDP socket, with its port once it is bound.
    Socket { host: Host, port: Option<u16> },
    /// A second descriptor of a socket. libp2p-quic reads the address from one.
    Duplicate(SocketAddrV4),
    /// Another descriptor that a runtime waits for. Tokio writes to one when a timer has changed.
    Waker(Host),
}

/// The receiving side of a bound socket.
#[derive(Default)]
struct Port {
    host: Host,
    token: Option<u64>,
    inbox: VecDeque<Packet>,
}

#[derive(Default)]
struct HostState {
    /// Time of its next turn; `None` while it waits for packets only.
    due: Option<Duration>,
    ready: Vec<Readiness>,
    ports_given: usize,
}

/// How far the turn of the running host is.
#[derive(Default)]
enum Turn {
    /// The tasks of a host run. Waking `end` ends the turn.
    Running { host: Host, end: Waker, is_woken: bool },
    /// All its tasks wait, at most for this time.
    Idle(Option<Duration>),
    #[default]
    Between,
}

/// The sockets and the turns of all hosts.
pub struct Kernel {
    /// What lies between the hosts.
    pub internet: Internet,
    /// The host whose code is running. New sockets belong to it.
    pub(crate) current: Host,
    turn: Turn,
    hosts: BTreeMap<Host, HostState>,
    /// Each host with its `due`, the earliest first.
    agenda: BTreeSet<(Duration, Host)>,
    descriptors: BTreeMap<RawFd, Descriptor>,
    ports: BTreeMap<SocketAddrV4, Port>,
}

impl Kernel {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            internet: Internet::new(seed),
            current: Host::default(),
            turn: Turn::default(),
            hosts: BTreeMap::new(),
            agenda: BTreeSet::new(),
            descriptors: BTreeMap::new(),
            ports: BTreeMap::new(),
        }
    }

    /// The host whose code is running.
    pub fn current(&self) -> Host {
        self.current
    }

    /// Makes a descriptor a UDP socket of the current host.
    pub fn open_socket(&mut self, fd: RawFd) {
        self.descriptors.insert(fd, Descriptor::Socket { host: self.current, port: None });
    }

    /// Number of the bound sockets of all hosts.
    pub fn sockets(&self) -> usize {
        self.ports.len()
    }

    /// The address of a socket, with port 0 until it is bound; `None` for other descriptors.
    pub fn local_addr(&self, fd: RawFd) -> Option<SocketAddrV4> {
        match self.descriptors.get(&fd)? {
            Descriptor::Socket { host, port } => {
                Some(SocketAddrV4::new(host.ip(), port.unwrap_or(0)))
            }
            Descriptor::Duplicate(addr) => Some(*addr),
            Descriptor::Waker(_) => None,
        }
    }

    /// Binds a socket to a port, or to any for 0. Returns false if the port is taken.
    pub fn bind(&mut self, fd: RawFd, wanted: u16) -> bool {
        let Some(&Descriptor::Socket { host, .. }) = self.descriptors.get(&fd) else {
            return false;
        };
        let is_free = |port: &u16| !self.ports.contains_key(&SocketAddrV4::new(host.ip(), *port));
        let port = if wanted == 0 {
            let given = &mut self.hosts.entry(host).or_default().ports_given;
            *given = (*given + 1) % EPHEMERAL_PORTS.len();
            EPHEMERAL_PORTS.skip(*given).chain(EPHEMERAL_PORTS).find(is_free)
        } else {
            Some(wanted).filter(is_free)
        };

        let Some(port) = port else { return false };
        self.descriptors.insert(fd, Descriptor::Socket { host, port: Some(port) });
        self.ports.insert(SocketAddrV4::new(host.ip(), port), Port { host, ..Port::default() });
        true
    }

    /// Forgets a descriptor that was closed.
    pub fn close(&mut self, fd: RawFd) {
        if let Some(Descriptor::Socket { host, port: Some(port) }) = self.descriptors.remove(&fd) {
            self.ports.remove(&SocketAddrV4::new(host.ip(), port));
        }
    }

    /// Notes that `copy` is a second descriptor of `fd`.
    pub fn duplicate(&mut self, fd: RawFd, copy: RawFd) {
        self.descriptors
            .extend(self.local_addr(fd).map(|addr| (copy, Descriptor::Duplicate(addr))));
    }

    /// Lets the runtime of the current host wait for a descriptor.
    pub fn register(&mut self, fd: RawFd, token: u64) {
        let Some(port) = self.port(fd) else {
            self.descriptors.entry(fd).or_insert(Descriptor::Waker(self.current));
            return;
        };
        port.token = Some(token);
        let readiness = Readiness { token, is_readable: !port.inbox.is_empty() };
        let host = port.host;
        self.report(host, readiness);
    }

    /// Ends the reports on a descriptor. The runtime frees what its token points to.
    pub fn deregister(&mut self, fd: RawFd) {
        let Some(port) = self.port(fd) else { return };
        let token = port.token.take();
        let host = port.host;
        self.hosts.entry(host).or_default().ready.retain(|ready| Some(ready.token) != token);
    }

    /// Sends a packet from a socket. Returns false for other descriptors.
    pub fn send(&mut self, fd: RawFd, to: SocketAddrV4, data: Vec<u8>) -> bool {
        let Some(from) = self.local_addr(fd) else { return false };
        let Some(&Port { host, .. }) = self.ports.get(&from) else { return false };
        self.internet.send(host, Packet { from, to, data }, clock::now());
        true
    }

    /// The next packet that a socket has received.
    pub fn receive(&mut self, fd: RawFd) -> Option<Packet> {
        self.port(fd)?.inbox.pop_front()
    }

    /// Handles a write to a descriptor. Returns whether that wakes a runtime.
    pub fn wake(&mut self, fd: RawFd) -> bool {
        let Some(&Descriptor::Waker(host)) = self.descriptors.get(&fd) else { return false };
        match &mut self.turn {
            Turn::Running { host: running, is_woken, .. } if *running == host => *is_woken = true,
            _ => self.set_due(host, Some(clock::now())),
        }
        true
    }

    /// Takes up to `limit` of the reports for the current host.
    pub fn take_ready(&mut self, limit: usize) -> Vec<Readiness> {
        let ready = &mut self.hosts.entry(self.current).or_default().ready;
        ready.drain(..limit.min(ready.len())).collect()
    }

    /// Notes that all tasks of the current host wait, at most for `timeout`, unless it was woken meanwhile. The result
    /// ends the turn, and must be woken without the lock.
    #[must_use]
    pub fn become_idle(&mut self, timeout: Option<Duration>) -> Option<Waker> {
        let Turn::Running { end, is_woken, .. } = &mut self.turn else { return None };
        if std::mem::take(is_woken) {
            return None;
        }
        let end = end.clone();
        self.turn = Turn::Idle(timeout);
        Some(end)
    }

    /// Ends the turn if the current host is idle. Otherwise `waker` is woken when it is.
    pub(crate) fn try_end_turn(&mut self, waker: &Waker) -> bool {
        let Turn::Idle(timeout) = self.turn else {
            self.turn = Turn::Running { host: self.current, end: waker.clone(), is_woken: false };
            return false;
        };
        self.turn = Turn::Between;
        self.set_due(self.current, timeout.map(|timeout| clock::now() + timeout));
        true
    }

    /// Advances the clock to the next turn, and returns its host; `None` if nothing can happen any more.
    pub(crate) fn next_turn(&mut self) -> Option<Host> {
        loop {
            let turn = self.agenda.first().copied();
            let is_first = |arrival: &Duration| turn.is_none_or(|(due, _)| *arrival <= due);
            let Some(arrival) = self.internet.next_arrival().filter(is_first) else {
                let (due, host) = turn?;
                clock::advance_to(due);
                self.set_due(host, None);
                self.current = host;
                return Some(host);
            };
            clock::advance_to(arrival);
            self.internet.take_arrivals().into_iter().for_each(|packet| self.deliver(packet));
        }
    }

    pub(crate) fn set_due(&mut self, host: Host, due: Option<Duration>) {
        let state = self.hosts.entry(host).or_default();
        if let Some(old) = std::mem::replace(&mut state.due, due) {
            self.agenda.remove(&(old, host));
        }
        self.agenda.extend(due.map(|due| (due, host)));
    }

    fn deliver(&mut self, packet: Packet) {
        let Some(port) = self.ports.get_mut(&packet.to) else { return };
        let token = port.token.filter(|_| port.inbox.is_empty());
        let host = port.host;
        port.inbox.push_back(packet);
        if let Some(token) = token {
            self.report(host, Readiness { token, is_readable: true });
        }
    }

    fn report(&mut self, host: Host, readiness: Readiness) {
        self.hosts.entry(host).or_default().ready.push(readiness);
        self.set_due(host, Some(clock::now()));
    }

    fn port(&mut self, fd: RawFd) -> Option<&mut Port> {
        let addr = self.local_addr(fd)?;
        self.ports.get_mut(&addr)
    }
}
