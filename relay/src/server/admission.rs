//! Admission of connections and requests: limits in total, per address and per second.

use super::Config;
use crate::{
    error::Refusal,
    quota::{ClientId, Slot, Slots},
    sync::lock,
};
use nsn_base::{address::SourcePrefix, rate_limiter::RateLimiter, token_bucket::TokenRate};
use std::{net::IpAddr, sync::Mutex, time::Instant};

/// Limits on connections; 0 disables one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectionLimits {
    /// Open connections per address.
    pub(super) per_source: u32,
    /// New connections per second, which is also the burst.
    pub(super) per_second: u32,
    /// Replaces the default of `per_second` while the CPU is not overloaded.
    pub(super) relaxed_rate: Option<TokenRate>,
    /// New connections per second from one address, which is also the burst.
    pub(super) per_second_per_source: u32,
}

/// Divisor of [`Config::descriptors`] for those that new viewers leave to running players.
pub const SPARE_DESCRIPTORS_DIVISOR: usize = 32;

/// Factor of the default rates while the CPU is not overloaded.
const RELAXED_RATE_FACTOR: u32 = 10;

impl ConnectionLimits {
    /// The defaults. They protect resources that are not always scarce, and many viewers may share
    /// an address or return at once after a restart. So they apply in full only under pressure.
    pub(super) const DEFAULT: Self =
        Self { per_source: 64, per_second: 100, relaxed_rate: None, per_second_per_source: 10 };

    /// The limits in effect. A value other than the default always holds. `is_crowded`: at least
    /// half of all connections are in use. `is_overloaded`: the service lacks CPU time.
    pub(super) fn in_effect(self, is_crowded: bool, is_overloaded: bool) -> Self {
        let rate = |value: u32, default: u32| {
            if value == default && !is_overloaded { value * RELAXED_RATE_FACTOR } else { value }
        };
        let is_relaxed = self.per_source == Self::DEFAULT.per_source && !is_crowded;
        Self {
            per_source: if is_relaxed { 0 } else { self.per_source },
            per_second: rate(self.per_second, Self::DEFAULT.per_second),
            relaxed_rate: self
                .relaxed_rate
                .filter(|_| self.per_second == Self::DEFAULT.per_second && !is_overloaded),
            per_second_per_source: rate(
                self.per_second_per_source,
                Self::DEFAULT.per_second_per_source,
            ),
        }
    }

    /// Whether the rates permit a new connection from `addr`.
    fn permit(self, rates: &Mutex<RateLimiter<SourcePrefix>>, addr: IpAddr, now: Instant) -> bool {
        let [of_source, of_all] = [self.per_second_per_source, self.per_second]
            .map(|rate| (rate > 0).then(|| TokenRate::per_second(rate, rate)));
        let mut rates = lock(rates);
        rates.set_rates(of_source, self.relaxed_rate.or(of_all));
        rates.take(SourcePrefix::from_ip(addr), now)
    }
}

/// Refusals per second that are explained to the client, which is also the burst: in total, and to
/// one address, so that a single one cannot use up the total. Each costs a handshake of some 0.6 ms:
/// together 12 % of a core.
const EXPLAINED: ConnectionLimits = ConnectionLimits {
    per_source: 0,
    per_second: 200,
    relaxed_rate: None,
    per_second_per_source: 100,
};

/// The same while the service lacks CPU time: 3 % of a core.
const EXPLAINED_IN_OVERLOAD: ConnectionLimits = ConnectionLimits {
    per_source: 0,
    per_second: 50,
    relaxed_rate: None,
    per_second_per_source: 25,
};

/// Decides which connections and requests are admitted.
pub(super) struct Admission {
    limits: ConnectionLimits,
    slots: Slots,
    /// Running requests.
    pub(super) requests: Slots,
    /// Those of them that read the chain or its index.
    pub(super) index_reads: Slots,
    /// Maximum of connections and requests together.
    descriptors: Option<usize>,
    rates: Mutex<RateLimiter<SourcePrefix>>,
    /// Counts for `relaxed_rate`. In `rates`, a large burst would block the lower rate for a long time.
    relaxed_rates: Mutex<RateLimiter<SourcePrefix>>,
    relaxed_per_source: u32,
    explained: Mutex<RateLimiter<SourcePrefix>>,
}

impl Admission {
    pub(super) fn new(config: &Config) -> Self {
        let max = usize::try_from(config.max_connections).unwrap_or(usize::MAX);
        // The rates depend on the load.
        let rates = || Mutex::new(RateLimiter::new(None, None, config.source_table));
        Self {
            limits: config.connection_limits(),
            slots: Slots::new(max, Refusal::Connections, Refusal::SourceConnections),
            requests: Slots::new(config.max_requests, Refusal::Requests, Refusal::SourceRequests),
            index_reads: Slots::new(
                config.max_requests,
                Refusal::Requests,
                Refusal::SourceRequests,
            ),
            descriptors: config.descriptors,
            rates: rates(),
            relaxed_rates: rates(),
            relaxed_per_source: config.relaxed_per_source,
            explained: rates(),
        }
    }

    /// Admits a connection from `addr`, or says which limit it exceeds. `is_overloaded`: the
    /// service lacks CPU time.
    pub(super) fn admit(
        &self,
        addr: IpAddr,
        is_overloaded: bool,
        now: Instant,
    ) -> Result<Slot, Refusal> {
        let mut limits = self.limits.in_effect(self.is_crowded(), is_overloaded);
        let is_relaxed = limits.per_source != self.limits.per_source;
        if is_relaxed {
            limits.per_source = self.relaxed_per_source;
        }
        self.admit_within(limits, addr, now)
    }

    /// Admits the connection of a reverse proxy, which no limit per address applies to.
    pub(super) fn admit_proxy(
        &self,
        addr: IpAddr,
        is_overloaded: bool,
        now: Instant,
    ) -> Result<Slot, Refusal> {
        let limits = self.limits.in_effect(self.is_crowded(), is_overloaded);
        let limits = ConnectionLimits { per_source: 0, per_second_per_source: 0, ..limits };
        self.admit_within(limits, addr, now)
    }

    fn admit_within(
        &self,
        limits: ConnectionLimits,
        addr: IpAddr,
        now: Instant,
    ) -> Result<Slot, Refusal> {
        // Checked first, so that its refusals use up no token.
        let slot = self.slots.take(ClientId::at(addr), limits.per_source)?;
        if self.lacks_descriptors() {
            return Err(Refusal::Connections);
        }
        let rates = if limits.relaxed_rate.is_some() { &self.relaxed_rates } else { &self.rates };
        if !limits.permit(rates, addr, now) {
            return Err(Refusal::ConnectionRate);
        }
        Ok(slot)
    }

    /// Admits a request from `addr`, which may have `per_source` of them while they are not scarce.
    pub(super) fn admit_request(&self, addr: IpAddr, per_source: u32) -> Result<Slot, Refusal> {
        let slot =
            self.requests.take(ClientId::at(addr), self.requests.client_limit(per_source))?;
        if self.lacks_descriptors() { Err(Refusal::Requests) } else { Ok(slot) }
    }

    /// Whether viewers could take the file descriptors that the chain's database needs.
    fn lacks_descriptors(&self) -> bool {
        self.descriptors.is_some_and(|max| self.used_descriptors() > max)
    }

    /// Whether only the descriptors for running players are left.
    pub(super) fn has_few_descriptors(&self) -> bool {
        self.descriptors
            .is_some_and(|max| self.used_descriptors() > max - max / SPARE_DESCRIPTORS_DIVISOR)
    }

    fn used_descriptors(&self) -> usize {
        self.slots.used() + self.requests.used()
    }

    /// Whether at least half of the connections are in use.
    pub(super) fn is_crowded(&self) -> bool {
        self.slots.is_scarce()
    }

    /// Whether the service can afford a handshake to explain a refusal to `addr`. `is_overloaded`:
    /// the service lacks CPU time.
    pub(super) fn may_explain(&self, addr: IpAddr, is_overloaded: bool, now: Instant) -> bool {
        let limits = if is_overloaded { EXPLAINED_IN_OVERLOAD } else { EXPLAINED };
        limits.permit(&self.explained, addr, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn default_limits_apply_fully_under_pressure_only() {
        let defaults = ConnectionLimits::DEFAULT;
        assert_eq!(defaults.in_effect(true, true), defaults);
        let relaxed = ConnectionLimits {
            per_source: 0,
            per_second: 1000,
            relaxed_rate: None,
            per_second_per_source: 100,
        };
        assert_eq!(defaults.in_effect(false, false), relaxed);
        assert_eq!(defaults.in_effect(false, true), ConnectionLimits { per_source: 0, ..defaults });
        assert_eq!(defaults.in_effect(true, false), ConnectionLimits { per_source: 64, ..relaxed });
        for chosen in [0, 1, 63, 65, 5000] {
            let chosen = ConnectionLimits {
                per_source: chosen,
                per_second: chosen,
                relaxed_rate: None,
                per_second_per_source: chosen,
            };
            assert_eq!(chosen.in_effect(false, false), chosen);
            assert_eq!(chosen.in_effect(true, true), chosen);
        }
    }

    #[test]
    fn shared_address_is_limited_when_half_is_taken() {
        let start = Instant::now();
        let admission = Admission::new(&Config::default());
        let shared = IpAddr::from([10, 0, 0, 1]);
        let mut open = Vec::new();
        // 100 per second from one address.
        let refusal = loop {
            let now = start + Duration::from_secs(u64::try_from(open.len() / 100).unwrap());
            match admission.admit(shared, false, now) {
                Ok(permit) => open.push(permit),
                Err(refusal) => break refusal,
            }
        };
        assert_eq!((open.len(), refusal), (2048, Refusal::SourceConnections));
        let now = start + Duration::from_secs(60);
        let other = IpAddr::from([10, 0, 0, 2]);
        let others: Vec<_> = (0..65).map(|_| admission.admit(other, false, now).is_ok()).collect();
        assert!(others.iter().all(|is_admitted| *is_admitted), "the permits are dropped at once");
        assert!(admission.admit_proxy(shared, false, now).is_ok());
        open.truncate(2000);
        assert!(admission.admit(shared, false, now).is_ok());
    }

    #[test]
    fn every_viewer_of_a_full_service_returns_within_seconds() {
        let (start, config) = (Instant::now(), Config::default());
        let admission = Admission::new(&config);
        let mut open = Vec::new();
        let mut now = start;
        // From 128 addresses.
        while open.len() < usize::try_from(config.max_connections).unwrap() {
            let host = u8::try_from(open.len() % 128).unwrap();
            match admission.admit(IpAddr::from([10, 0, 0, host]), false, now) {
                Ok(permit) => open.push(permit),
                Err(refusal) => {
                    assert_eq!(refusal, Refusal::ConnectionRate);
                    now += Duration::from_millis(100);
                }
            }
        }
        assert!(now - start <= Duration::from_secs(4), "{:?}", now - start);
        let refusal = admission.admit(IpAddr::from([10, 0, 0, 9]), false, now).err();
        assert_eq!(refusal, Some(Refusal::Connections));
    }

    #[test]
    fn relaxed_rate_admits_a_crowd_unless_the_cpu_is_overloaded() {
        let now = Instant::now();
        let relaxed_rate = Some(TokenRate::per_second(1000, 15_000));
        let admission = Admission::new(&Config { relaxed_rate, ..Config::default() });
        for (is_overloaded, expected) in [(false, 15_000), (true, 100)] {
            let admit = |host: u32| admission.admit(host.to_be_bytes().into(), is_overloaded, now);
            assert_eq!((0..16_000).flat_map(admit).count(), expected);
        }
    }

    #[test]
    fn connections_and_requests_share_the_descriptors() {
        let now = Instant::now();
        let addr = IpAddr::from([10, 0, 0, 1]);
        let admission = Admission::new(&Config { descriptors: Some(2), ..Config::default() });
        let _connection = admission.admit(addr, false, now).unwrap();
        let request = admission.admit_request(addr, 0).unwrap();
        assert_eq!(admission.admit(addr, false, now).err(), Some(Refusal::Connections));
        assert_eq!(admission.admit_request(addr, 0).err(), Some(Refusal::Requests));

        drop(request);
        assert!(admission.admit_request(addr, 0).is_ok());
    }

    #[test]
    fn descriptors_are_few_before_they_run_out() {
        let admission = Admission::new(&Config { descriptors: Some(64), ..Config::default() });
        let request = || admission.admit_request([10, 0, 0, 1].into(), 0).unwrap();
        let _running = [(); 62].map(|()| request());
        assert!(!admission.has_few_descriptors());

        let _further = request();
        assert!(admission.has_few_descriptors());
    }

    #[test]
    fn relaxed_limit_of_an_address_holds_on_an_idle_service() {
        let admission = Admission::new(&Config { relaxed_per_source: 70, ..Config::default() });
        let admit = |_| admission.admit([10, 0, 0, 1].into(), false, Instant::now());
        let open: Vec<_> = (0..100).flat_map(admit).collect();
        assert_eq!(open.len(), 70);
    }

    #[test]
    fn one_address_leaves_explanations_to_others() {
        for (is_overloaded, per_address) in [(false, 100), (true, 25)] {
            let now = Instant::now();
            let admission = Admission::new(&Config::default());
            let explained = [1, 2, 3].map(|host: u8| {
                let addr = IpAddr::from([10, 0, 0, host]);
                (0..1000).filter(|_| admission.may_explain(addr, is_overloaded, now)).count()
            });
            assert_eq!(explained, [per_address, per_address, 0], "two use up the total");
        }
    }
}
