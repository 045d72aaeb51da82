//! The lines of all hosts, and the packets in flight. Pure: it gets the time, and its randomness from a seed.
//!
//! A packet passes the sender's uplink, the delay between the two places, and the receiver's downlink.

use crate::geography::Location;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
    time::Duration,
};

/// Headers of IPv4 and UDP, and the longest packet with them, in bytes.
const HEADERS: usize = 28;
const MTU: usize = 1500;

/// Packets arrive at multiples of this time, so that a busy host reads several in one turn.
const GRID: Duration = Duration::from_millis(1);

/// Address of the first host. Each has a public /16 of its own, as limits by network expect.
const FIRST_IP: Ipv4Addr = Ipv4Addr::new(11, 0, 0, 2);

/// A machine, by its number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host(pub(crate) usize);

impl Host {
    /// Its public address.
    pub fn ip(self) -> Ipv4Addr {
        let number = u32::try_from(self.0).expect("fewer hosts than networks");
        Ipv4Addr::from_bits(FIRST_IP.to_bits() + (number << 16))
    }

    fn at(ip: Ipv4Addr) -> Option<Self> {
        let offset = ip.to_bits().checked_sub(FIRST_IP.to_bits())?;
        Some(Self((offset >> 16) as usize)).filter(|host| host.ip() == ip)
    }
}

/// The line of a host, which is the same in both directions.
#[derive(Clone, Copy, Debug)]
pub struct Line {
    /// Rate in Mbit/s.
    pub mbit: u32,
    /// Longest time for which a packet waits for the line. A later one is dropped.
    pub queue: Duration,
    /// Share of the sent packets that is lost at random, from 0 to 1.
    pub loss: f64,
}

impl Line {
    /// Queues a packet behind those that keep the line busy until `busy_until`. Returns when it has passed.
    fn pass(&self, busy_until: &mut Duration, packet: &Packet, now: Duration) -> Option<Duration> {
        if *busy_until > now + self.queue {
            return None;
        }
        let bits = 8 * packet.len() as u64;
        *busy_until = now.max(*busy_until) + Duration::from_micros(bits) / self.mbit;
        Some(*busy_until)
    }
}

/// A UDP datagram.
#[derive(Debug)]
pub struct Packet {
    /// The sending socket.
    pub from: SocketAddrV4,
    /// The receiving socket.
    pub to: SocketAddrV4,
    /// The payload.
    pub data: Vec<u8>,
}

impl Packet {
    fn len(&self) -> usize {
        HEADERS + self.data.len()
    }
}

/// Counters of all packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes that hosts have sent, with the headers of IP and UDP.
    pub bytes: u64,
    /// Packets that a full queue, a loss or a split has dropped.
    pub dropped: u64,
}

struct Access {
    location: Location,
    line: Line,
    uplink_busy_until: Duration,
    downlink_busy_until: Duration,
    is_silent: bool,
}

struct Flight {
    packet: Packet,
    receiver: Host,
    has_passed_downlink: bool,
}

/// All hosts and packets.
pub struct Internet {
    accesses: Vec<Access>,
    /// The packets by the time of their next stage, each list in the order of sending.
    flights: BTreeMap<Duration, Vec<Flight>>,
    /// For each split, the hosts on one side.
    splits: Vec<BTreeSet<Host>>,
    /// Share of all packets that a fault drops.
    extra_loss: f64,
    traffic: Traffic,
    /// Separate, so that the places do not depend on the traffic.
    places: StdRng,
    losses: StdRng,
}

impl Internet {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            accesses: Vec::new(),
            flights: BTreeMap::new(),
            splits: Vec::new(),
            extra_loss: 0.0,
            traffic: Traffic::default(),
            places: StdRng::seed_from_u64(seed),
            losses: StdRng::seed_from_u64(!seed),
        }
    }

    /// Adds a host at a random place.
    pub fn add_host(&mut self, line: Line) -> Host {
        self.accesses.push(Access {
            location: Location::random(&mut self.places),
            line,
            uplink_busy_until: Duration::ZERO,
            downlink_busy_until: Duration::ZERO,
            is_silent: false,
        });
        Host(self.accesses.len() - 1)
    }

    /// The delay between two hosts in one direction, without their lines.
    pub fn delay(&self, from: Host, to: Host) -> Duration {
        self.accesses[from.0].location.delay_to(&self.accesses[to.0].location)
    }

    /// The counters so far.
    pub fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// Drops all packets from and to a host.
    pub fn silence(&mut self, host: Host) {
        self.accesses[host.0].is_silent = true;
    }

    /// Drops all packets between these hosts and the others.
    pub fn split(&mut self, side: BTreeSet<Host>) {
        self.splits.push(side);
    }

    /// Drops a further share of all packets, from 0 to 1.
    pub fn lose(&mut self, share: f64) {
        self.extra_loss = either(self.extra_loss, share);
    }

    /// Ends all faults.
    pub fn repair(&mut self) {
        self.splits.clear();
        self.extra_loss = 0.0;
        self.accesses.iter_mut().for_each(|access| access.is_silent = false);
    }

    /// Takes a packet from a host.
    pub(crate) fn send(&mut self, sender: Host, packet: Packet, now: Duration) {
        let receiver = Host::at(*packet.to.ip()).filter(|host| host.0 < self.accesses.len());
        let Some(receiver) = receiver.filter(|_| packet.len() <= MTU) else { return };
        self.traffic.bytes += packet.len() as u64;

        let Access { line, uplink_busy_until, .. } = &mut self.accesses[sender.0];
        let sent = line.pass(uplink_busy_until, &packet, now);
        let is_lost = self.losses.random_bool(either(line.loss, self.extra_loss));
        let sent = sent.filter(|_| !is_lost && self.has_path(sender, receiver));

        let arrival = sent.map(|sent| sent + self.delay(sender, receiver));
        self.schedule(Flight { packet, receiver, has_passed_downlink: false }, arrival);
    }

    /// When [`Self::take_arrivals`] has something to do next.
    pub(crate) fn next_arrival(&self) -> Option<Duration> {
        self.flights.keys().next().copied()
    }

    /// Moves the packets that are due first. Returns those that have reached their hosts.
    pub(crate) fn take_arrivals(&mut self) -> Vec<Packet> {
        let Some((now, flights)) = self.flights.pop_first() else { return Vec::new() };
        let mut arrived = Vec::new();
        for flight in flights {
            if flight.has_passed_downlink {
                arrived.push(flight.packet);
                continue;
            }
            let Access { line, downlink_busy_until, .. } = &mut self.accesses[flight.receiver.0];
            let received = line.pass(downlink_busy_until, &flight.packet, now);
            self.schedule(Flight { has_passed_downlink: true, ..flight }, received);
        }
        arrived
    }

    /// Keeps a packet until the point of the grid that is nearest to `time`, or drops it.
    fn schedule(&mut self, flight: Flight, time: Option<Duration>) {
        let Some(time) = time else {
            self.traffic.dropped += 1;
            return;
        };
        let latest = time + GRID / 2;
        let on_grid = latest - Duration::from_nanos_u128(latest.as_nanos() % GRID.as_nanos());
        self.flights.entry(on_grid).or_default().push(flight);
    }

    fn has_path(&self, from: Host, to: Host) -> bool {
        let is_split = self.splits.iter().any(|side| side.contains(&from) != side.contains(&to));
        !is_split && !self.accesses[from.0].is_silent && !self.accesses[to.0].is_silent
    }
}

/// The probability of at least one of two independent events.
fn either(first: f64, second: f64) -> f64 {
    1.0 - (1.0 - first) * (1.0 - second)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It carries a packet of [`send`] in a millisecond.
    const LINE: Line = Line { mbit: 8, queue: Duration::from_millis(100), loss: 0.0 };

    fn internet() -> (Internet, [Host; 3]) {
        let mut internet = Internet::new(1);
        let hosts = [LINE; 3].map(|line| internet.add_host(line));
        (internet, hosts)
    }

    fn send(internet: &mut Internet, from: Host, to: Host, count: u8) {
        for number in 0..count {
            let [source, target] = [from, to].map(|host| SocketAddrV4::new(host.ip(), 1));
            let packet = Packet { from: source, to: target, data: vec![number; 1000 - HEADERS] };
            internet.send(from, packet, Duration::ZERO);
        }
    }

    /// The numbers of the packets that arrive, and the time of the last one.
    fn receive(internet: &mut Internet) -> (Vec<u8>, Duration) {
        let mut numbers = Vec::new();
        let mut last = Duration::ZERO;
        while let Some(time) = internet.next_arrival() {
            numbers.extend(internet.take_arrivals().iter().map(|packet| packet.data[0]));
            last = time;
        }
        (numbers, last)
    }

    #[test]
    fn burst_arrives_in_order_at_the_rate_until_the_queue_is_full() {
        let (mut internet, [a, b, _]) = internet();
        send(&mut internet, a, b, 200);

        let (numbers, last) = receive(&mut internet);
        assert_eq!(numbers, Vec::from_iter(0..=100));
        assert_eq!(internet.traffic(), Traffic { bytes: 200_000, dropped: 99 });
        assert!(last.abs_diff(internet.delay(a, b) + Duration::from_millis(102)) <= GRID);
    }

    #[test]
    fn faults_drop_packets_until_the_repair() {
        let (mut internet, [a, b, c]) = internet();
        let arrivals = |internet: &mut Internet, from, to| {
            internet.accesses.iter_mut().for_each(|it| it.uplink_busy_until = Duration::ZERO);
            internet.accesses.iter_mut().for_each(|it| it.downlink_busy_until = Duration::ZERO);
            send(internet, from, to, 100);
            receive(internet).0.len()
        };

        internet.split([a].into());
        assert_eq!(
            [(a, b), (b, a), (b, c)].map(|(x, y)| arrivals(&mut internet, x, y)),
            [0, 0, 100]
        );
        internet.silence(c);
        assert_eq!(arrivals(&mut internet, b, c), 0);

        internet.repair();
        assert_eq!(arrivals(&mut internet, a, c), 100);
        internet.lose(0.5);
        assert!((35..65).contains(&arrivals(&mut internet, a, c)));
    }
}
