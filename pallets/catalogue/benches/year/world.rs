//! Films, disks and audits, in steps of an hour.

use std::{convert::Infallible, time::Duration};

use nsn_placement::{
    MAX_LINE, Placement,
    audit::{Active, draw, witnesses},
    plan::{NEXT_IN_LINE, Plan, Registration, Stored, Task, Timing, predecessors},
};
use pallet_audits::{Counts, DELIVERIES};
use pallet_catalogue_runtime_api::{GIB, UNIT_BYTES};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    chain::{self, AUDITORS, Catalogue, WINDOWS},
    operators::{Kind, NETWORK, YEAR, log_normal, outages},
};

const COPIES: u8 = 3;
const HOUR: Duration = Duration::from_secs(3_600);

/// Mean length of a film in GiB.
const MEAN: f64 = 4.0;

#[derive(Default)]
pub(crate) struct Report {
    /// Kind, units and rent of each node.
    pub(crate) rents: Vec<(Kind, u32, f64)>,
    /// Mean share of the films with fewer copies online than are paid for.
    pub(crate) below: f64,
    /// GiB that nodes have fetched from each other.
    pub(crate) moved: f64,
    pub(crate) pauses: u32,
    /// Nodes that were ever graylisted.
    pub(crate) graylisted: u32,
}

struct Film {
    bytes: u64,
    ends: f64,
    line: Vec<u32>,
    /// The nodes that have it, as bits.
    holders: u64,
    /// The lazy nodes that leave it out, as bits.
    left_out: u64,
}

struct Node {
    kind: Kind,
    listed: nsn_placement::Node,
    plan: Plan,
    /// Bytes that it fetches in an hour, and that it may still fetch.
    rate: f64,
    credit: f64,
    /// Bytes on its disk.
    used: u64,
    off: Vec<bool>,
    loses_disk: Option<u32>,
    is_paused: bool,
}

struct World {
    rng: StdRng,
    now: Duration,
    nodes: Vec<Node>,
    placement: Placement,
    /// By number. Those below `oldest` have ended.
    films: Vec<Film>,
    oldest: u32,
    /// The nodes that others reach now, as bits.
    online: u64,
    report: Report,
}

fn new_plan(kind: Kind) -> Plan {
    // Cheats would refuse the same films every hour.
    let retry_max = if kind.cheats() { 7 * 24 * HOUR } else { HOUR };
    Plan::new(Timing { retry_max, retry: retry_max / 8, ..Timing::default() })
}

/// Simulates so many `weeks`. Half of the room is sold all the time, and each film lives for a year.
pub(crate) fn run(seed: u8, weeks: u32) -> Report {
    let hours = weeks * 7 * 24;
    let operators =
        NETWORK.iter().flat_map(|(kind, count, units, line)| vec![(*kind, *units, *line); *count]);
    let operators: Vec<_> = operators.collect();
    chain::new(operators.len() as u32).execute_with(|| {
        chain::register(operators.iter().map(|(_, units, _)| *units), seed);
        let mut rng = StdRng::seed_from_u64(seed.into());
        let nodes = operators.iter().zip(Catalogue::storage_nodes(None, 100)).map(
            |((kind, _, line), it)| {
                let (off, loses_disk) = outages(*kind, *line, hours, &mut rng);
                let listed = nsn_placement::Node {
                    index: it.index,
                    account: it.key,
                    units: it.units,
                    seed: it.seed,
                };
                let (plan, rate) = (new_plan(*kind), line.rate * GIB as f64);
                Node {
                    kind: *kind,
                    listed,
                    plan,
                    rate,
                    credit: 0.0,
                    used: 0,
                    off,
                    loses_disk,
                    is_paused: false,
                }
            },
        );
        let nodes: Vec<_> = nodes.collect();
        let placement = Placement::new(nodes.iter().map(|node| node.listed).collect());
        let (now, films, report) = Default::default();
        let mut world =
            World { rng, now, nodes, placement, films, oldest: 0, online: u64::MAX, report };
        let count =
            (Catalogue::summary().units * UNIT_BYTES / GIB) as f64 / 2.0 / f64::from(COPIES) / MEAN;
        (0..count as u32).for_each(|film| world.publish(f64::from(film) / count * YEAR));
        let mut graylisted = 0_u64;
        for hour in 0..hours {
            graylisted |= world.step(hour);
        }
        chain::begin_hour(hours);
        Catalogue::check_state().unwrap();
        let rents =
            world.nodes.iter().map(|it| (it.kind, it.listed.units, chain::rent(it.listed.index)));
        let (below, graylisted) = (world.report.below / f64::from(hours), graylisted.count_ones());
        Report { rents: rents.collect(), below, graylisted, ..world.report }
    })
}

impl World {
    /// Runs an hour. Returns the graylisted nodes, as bits.
    fn step(&mut self, hour: u32) -> u64 {
        self.now = hour * HOUR;
        chain::begin_hour(hour);
        let all = 0..self.nodes.len() as u32;
        let bits = |is_set: &dyn Fn(u32) -> bool| {
            all.clone().filter(|it| is_set(*it)).map(|it| 1 << it).sum()
        };
        let graylisted: u64 = bits(&chain::is_graylisted);
        let last = ((hour + 1) * WINDOWS - 1) as usize;
        // Other nodes refuse a graylisted one.
        self.online = bits(&|node| !self.nodes[node as usize].off[last]) & !graylisted;
        while self.films[self.oldest as usize].ends <= hour.into() {
            self.end_oldest();
            self.publish(f64::from(hour) + YEAR);
        }
        let revision = Catalogue::summary().nodes_revision;
        for node in all.clone() {
            if self.nodes[node as usize].loses_disk == Some(hour) {
                self.lose_disk(node);
            }
            self.audit(node, hour);
        }
        if Catalogue::summary().nodes_revision != revision {
            self.follow_list();
        }
        all.for_each(|node| self.work(node));
        let active = &self.films[self.oldest as usize..];
        let below =
            active.iter().filter(|it| (it.holders & self.online).count_ones() < COPIES.into());
        self.report.below += below.count() as f64 / active.len() as f64;
        graylisted
    }

    fn registration(&self, film: u32) -> Registration {
        Registration {
            bytes: self.films[film as usize].bytes,
            copies: COPIES,
            is_active: true,
            ..Registration::GONE
        }
    }

    /// Registers a film, and offers it along its line until it has its copies.
    fn publish(&mut self, ends: f64) {
        let number = self.films.len() as u32;
        let bytes = (log_normal(MEAN * (-0.5_f64).exp(), 1.0, &mut self.rng).clamp(0.05, 64.0)
            * GIB as f64) as u64;
        let left_out =
            (0..self.nodes.len()).map(|node| u64::from(self.rng.random_bool(0.3)) << node).sum();
        self.films.push(Film { bytes, ends, line: Vec::new(), holders: 0, left_out });
        self.reassign(number);
        let line = self.films[number as usize].line.clone();
        for node in line.into_iter().take(usize::from(COPIES) + NEXT_IN_LINE) {
            let is_missing = self.films[number as usize].holders.count_ones() < COPIES.into();
            if is_missing && self.online >> node & 1 == 1 && self.takes(node, number) {
                let registration = self.registration(number);
                self.nodes[node as usize].plan.offer(number, registration, self.now);
                self.set_copy(node, number, true);
                self.nodes[node as usize].plan.fetched(number, Stored::Whole, true, self.now);
            }
        }
    }

    fn end_oldest(&mut self) {
        for node in 0..self.nodes.len() {
            self.set_copy(node as u32, self.oldest, false);
            self.nodes[node].plan.assign(self.oldest, None, self.now);
            self.nodes[node].plan.set_stored(self.oldest, Stored::Nothing, self.now);
        }
        self.oldest += 1;
    }

    fn set_copy(&mut self, node: u32, film: u32, has: bool) {
        let (film, used) = (&mut self.films[film as usize], &mut self.nodes[node as usize].used);
        if (film.holders >> node & 1 == 1) != has {
            film.holders ^= 1 << node;
            *used = if has { *used + film.bytes } else { *used - film.bytes };
        }
    }

    fn lose_disk(&mut self, node: u32) {
        (self.oldest..self.films.len() as u32).for_each(|film| self.set_copy(node, film, false));
        self.nodes[node as usize].plan = new_plan(self.nodes[node as usize].kind);
        self.assign_all(node);
    }

    /// Whether a node stores a film that it gets.
    fn takes(&self, index: u32, number: u32) -> bool {
        let (node, film) = (&self.nodes[index as usize], &self.films[number as usize]);
        let responsible = || film.line.iter().take(COPIES.into());
        let refuses = match node.kind {
            Kind::Oversized => node.used + film.bytes > 16 * UNIT_BYTES,
            _ if responsible().all(|other| *other != index) => false,
            Kind::Lazy => film.left_out >> index & 1 == 1,
            Kind::Colluding => {
                responsible().filter(|it| self.nodes[**it as usize].kind == node.kind).count() > 1
            }
            _ => false,
        };
        !refuses && node.plan.fits(number, film.bytes, u64::from(node.listed.units) * UNIT_BYTES)
    }

    /// The assignment to the active nodes and `node`.
    fn placement_with(&self, node: u32) -> Placement {
        let nodes = self.nodes.iter().filter(|it| !it.is_paused || it.listed.index == node);
        Placement::new(nodes.map(|it| it.listed).collect())
    }

    /// Tells the nodes of a film's old and new line their ranks.
    fn reassign(&mut self, film: u32) {
        let (line, registration) =
            (self.placement.nodes_of(film, MAX_LINE), self.registration(film));
        let old = std::mem::replace(&mut self.films[film as usize].line, line.clone());
        for index in old.iter().filter(|it| !line.contains(it)).chain(&line) {
            let node = &mut self.nodes[*index as usize];
            if !node.is_paused {
                node.plan.assign(film, line.iter().position(|other| other == index), self.now);
                node.plan.register(film, registration, self.now);
            }
        }
    }

    /// Tells a node all its ranks. Returns the films in whose lines it is.
    fn assign_all(&mut self, node: u32) -> Vec<u32> {
        let numbers = self.oldest..self.films.len() as u32;
        let assigned: Vec<_> = self.placement_with(node).assigned(node, numbers.clone()).collect();
        self.nodes[node as usize].plan.assign_all(numbers, assigned.iter().copied(), self.now);
        for film in self.nodes[node as usize].plan.unread(usize::MAX) {
            let registration = self.registration(film);
            self.nodes[node as usize].plan.register(film, registration, self.now);
        }
        assigned.into_iter().map(|(film, _)| film).collect()
    }

    fn follow_list(&mut self) {
        for listed in Catalogue::storage_nodes(None, 100) {
            if std::mem::replace(&mut self.nodes[listed.index as usize].is_paused, listed.dropped)
                != listed.dropped
            {
                self.report.pauses += u32::from(listed.dropped);
                self.placement = self.placement_with(u32::MAX);
                self.assign_all(listed.index).into_iter().for_each(|film| self.reassign(film));
            }
        }
    }

    /// Audits a node in the windows of an hour. Successive windows in which it is on share one draw.
    fn audit(&mut self, node: u32, hour: u32) {
        let off =
            self.nodes[node as usize].off[(hour * WINDOWS) as usize..][..WINDOWS as usize].to_vec();
        for windows in off.chunk_by(|one, next| !one && !next) {
            let served = if windows[0] { None } else { Some(self.served(node)) };
            // 2 of 100 auditors do not report, and 1 of 100 requests fails by chance.
            let reports = (0..AUDITORS).filter_map(|_| {
                let lost =
                    (0..served.unwrap_or(0)).filter(|_| self.rng.random_bool(0.01)).count() as u8;
                let counts =
                    served.map_or(Counts::new(0, 2), |served| Counts::new(served - lost, lost));
                counts.filter(|counts| !counts.is_empty() && self.rng.random_bool(0.98))
            });
            chain::tally(node, &reports.collect::<Vec<_>>(), windows.len() as u32);
        }
    }

    /// How many of the films that a node is asked for it serves.
    fn served(&mut self, index: u32) -> u8 {
        let (seed, node) = (self.rng.random(), &self.nodes[index as usize]);
        let summary = node.plan.summary();
        if !node.is_paused && summary.whole == summary.contents {
            return DELIVERIES;
        }
        let read = |numbers: Vec<u32>| {
            let active = numbers.into_iter().filter(|number| *number >= self.oldest);
            let film = |id: u32| Active {
                number: id,
                bytes: self.films[id as usize].bytes,
                copies: COPIES,
                id,
            };
            Ok::<_, Infallible>(active.map(film).collect())
        };
        let Ok(drawn) =
            draw(&self.placement_with(index), index, (seed, self.films.len() as u32), read);
        let has = |film: u32| self.films[film as usize].holders >> index & 1 == 1;
        let counts = |film: &u32| {
            let (others, needed) = witnesses(&self.placement, index, *film, COPIES);
            has(*film) || self.copies_at(*film, &others) >= needed
        };
        drawn
            .into_iter()
            .filter(counts)
            .cycle()
            .take(DELIVERIES.into())
            .filter(|film| has(*film))
            .count() as u8
    }

    /// Number of `nodes` that are online and have a film.
    fn copies_at(&self, film: u32, nodes: &[u32]) -> usize {
        let holders = self.films[film as usize].holders & self.online;
        nodes.iter().filter(|node| holders >> **node & 1 == 1).count()
    }

    /// Does what the plan of a node says, as far as its line permits in an hour.
    fn work(&mut self, index: u32) {
        let (at, now) = (index as usize, self.now);
        if self.online >> index & 1 == 0 {
            return;
        }
        let node = &mut self.nodes[at];
        let units = if node.kind == Kind::Oversized { 15 } else { node.listed.units };
        node.plan.trim(u64::from(units) * UNIT_BYTES, now);
        node.credit = node.credit.min(0.0) + node.rate;
        let copies = |world: &Self, film: u32| {
            (world.films[film as usize].holders & world.online).count_ones()
        };
        let before = |world: &Self, film| {
            world.copies_at(film, &predecessors(&world.placement, film, COPIES, Some(index)))
        };
        while let Some(task) = self.nodes[at].plan.next_task(now) {
            match task {
                Task::Locate(film) => {
                    let copies = copies(self, film) as usize;
                    self.nodes[at].plan.located(film, copies, now);
                }
                Task::Count(film) => {
                    let copies = before(self, film);
                    self.nodes[at].plan.counted(film, copies, now);
                }
                Task::Release(film, proofs) => {
                    let is_deleted = before(self, film) >= proofs.into();
                    self.set_copy(index, film, !is_deleted);
                    self.nodes[at].plan.deleted(film, is_deleted, now);
                }
                Task::Delete(film) => self.nodes[at].plan.deleted(film, true, now),
            }
        }
        while self.nodes[at].credit > 0.0
            && let Some(film) = self.nodes[at].plan.next_fetch()
        {
            let is_stored = copies(self, film) > 0 && self.takes(index, film);
            if is_stored {
                let bytes = self.films[film as usize].bytes as f64;
                self.nodes[at].credit -= bytes;
                self.report.moved += bytes / GIB as f64;
                self.set_copy(index, film, true);
            }
            let stored = if is_stored { Stored::Whole } else { Stored::Nothing };
            self.nodes[at].plan.fetched(film, stored, is_stored, now);
        }
    }
}
