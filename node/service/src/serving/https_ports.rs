//! Decides at which public ports HTTPS is announced. Pure: no clock and no I/O.

use std::time::{Duration, Instant};

use nsn_base::AddressPolicy;
use nsn_p2p::nat::{AddressSource, ServiceAddress};

/// Time for a first proof on a public network. Without any result by then, there may be no peer that can give
/// one, and the listen port is announced.
const PROOF_TIME: Duration = Duration::from_secs(20);

/// The port for each kind of name in the certificate; `None` if that is not announced.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PublicPorts {
    pub(crate) ipv4: Option<u16>,
    pub(crate) ipv6: Option<u16>,
    pub(crate) domain: Option<u16>,
}

/// Chooses the [`PublicPorts`].
pub(crate) struct PortChooser {
    ipv4: PortChoice,
    ipv6: PortChoice,
}

impl PortChooser {
    pub(crate) fn new(policy: AddressPolicy, now: Instant) -> Self {
        // Local chains prove nothing.
        let choice =
            PortChoice::new(if policy == AddressPolicy::Any { now } else { now + PROOF_TIME });
        Self { ipv4: choice, ipv6: choice }
    }

    /// `found` are the addresses that NAT traversal has found by IPv4 and by IPv6.
    pub(crate) fn ports(
        &mut self,
        found: &[Option<ServiceAddress>; 2],
        listen_port: u16,
        now: Instant,
    ) -> PublicPorts {
        let [found_v4, found_v6] = found;
        let ipv4 = self.ipv4.port(found_v4.as_ref(), listen_port, now);
        let ipv6 = self.ipv6.port(found_v6.as_ref(), listen_port, now);

        // A domain waits for a mapping's proof, since its link would change with that.
        let is_ipv4_pending = found_v4
            .as_ref()
            .is_some_and(|it| it.known_from == AddressSource::Router && it.failures == 0);
        let has_ipv6 = found_v6.as_ref().is_some_and(|found| found.advertised);
        PublicPorts { ipv4, ipv6, domain: ipv4.or(ipv6.filter(|_| has_ipv6 && !is_ipv4_pending)) }
    }
}

/// Chooses the port for one family.
#[derive(Clone, Copy)]
struct PortChoice {
    /// From when on the listen port is announced without a proof. `None` after the result of any proof.
    trusted_from: Option<Instant>,
}

impl PortChoice {
    fn new(trusted_from: Instant) -> Self {
        Self { trusted_from: Some(trusted_from) }
    }

    /// The port to announce, given the address that NAT traversal has found.
    fn port(
        &mut self,
        found: Option<&ServiceAddress>,
        listen_port: u16,
        now: Instant,
    ) -> Option<u16> {
        if found.is_some_and(|found| found.proven || found.failures > 0) {
            self.trusted_from = None;
        }

        let is_trusted = self.trusted_from.is_some_and(|from| now >= from);
        match found {
            Some(found) if found.advertised => Some(found.address.port()),
            Some(found) if found.known_from == AddressSource::Router => None,
            _ => is_trusted.then_some(listen_port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(proven: bool, failures: u32) -> ServiceAddress {
        let address = ([203, 0, 113, 7], 9443).into();
        ServiceAddress {
            address,
            known_from: AddressSource::Peers,
            proven,
            advertised: proven,
            failures,
        }
    }

    #[test]
    fn listen_port_is_announced_only_while_nothing_can_be_proven() {
        let start = Instant::now();
        let later = start + PROOF_TIME;
        let mut choice = PortChoice::new(later);

        assert_eq!(choice.port(None, 443, start), None);
        assert_eq!(choice.port(Some(&found(false, 0)), 443, later), Some(443));
        assert_eq!(choice.port(Some(&found(false, 1)), 443, later), None);
        assert_eq!(choice.port(None, 443, later), None, "the address is changing");
        assert_eq!(choice.port(Some(&found(true, 0)), 443, later), Some(9443));
    }
}
