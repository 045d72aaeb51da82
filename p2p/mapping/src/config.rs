//! Settings of STUN and of port mapping.

use crate::{AutoSwitch, BuildError, human_duration::HumanDuration};
use nsn_base::setting_checks::{above_zero, require, retransmissions};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

/// Maximum number of STUN servers.
const MAX_SERVERS: usize = 16;

/// Maximum length of a STUN server's name with its port. A DNS name has at most 253 characters.
const MAX_SERVER_NAME: usize = 260;

/// Minimum lease. It is renewed after half of it, and a router may respond slowly.
const MIN_LEASE: Duration = Duration::from_secs(120);

/// Maximum lease. PCP counts seconds in 32 bits; longer mappings would outlive their use.
const MAX_LEASE: Duration = Duration::from_secs(7 * 86_400);

/// STUN client (RFC 8489) and NAT behaviour discovery (RFC 5780).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct StunConfig {
    /// STUN servers as `host:port`, at most 16. Two with different IP addresses are enough to
    /// detect the NAT type. They learn this node's address, so there are no built-in ones.
    /// Default: those of the chain's specification, if it names any.
    #[schemars(extend("operator" = true))]
    pub servers: Vec<String>,
    /// Whether the `stunServers` of the chain's specification are used if `servers` is empty.
    /// Default: true.
    #[schemars(extend("operator" = true))]
    pub from_chain: bool,
    /// Timeouts after each transmission of a request: 1 to 8, each at most 10 s. The request fails
    /// after the last one. Default: 250 ms, 500 ms, 1 s.
    #[schemars(with = "Vec<String>")]
    pub retransmit: Vec<HumanDuration>,
    /// Interval between requests for the public address. A short interval limits how long an
    /// outdated address is advertised. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub every: Duration,
    /// Interval between detections of the NAT type; at least `every`. Default: 30 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub discover_every: Duration,
    /// Timeout for resolving a server's name. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub resolve_timeout: Duration,
}

/// Port mapping on the router: UPnP IGD, PCP (RFC 6887) and NAT-PMP (RFC 6886).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MappingConfig {
    /// Whether the router is asked to map the listen ports: `auto` (only if `address_policy` is
    /// `global`), `on` or `off`. Default: `auto`.
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub enabled: AutoSwitch,
    /// Whether port mappings are requested by UPnP. Default: true.
    #[schemars(extend("operator" = true))]
    pub upnp: bool,
    /// Whether port mappings are requested by PCP, or by NAT-PMP from routers without PCP. PCP also
    /// opens the firewall of an IPv6 router. Default: true.
    #[schemars(extend("operator" = true))]
    pub pcp: bool,
    /// IP address of the router. Default: none, which means the default gateway.
    #[schemars(extend("operator" = true))]
    pub gateway: Option<IpAddr>,
    /// Address to which UPnP searches are sent. Default: `239.255.255.250:1900`.
    pub upnp_search: SocketAddr,
    /// Timeout of one mapping request. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub timeout: Duration,
    /// Timeout of the first PCP or NAT-PMP transmission; it doubles with each retransmission (RFC
    /// 6886, section 3.1). Default: 250 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub pcp_wait: Duration,
    /// Number of PCP and NAT-PMP retransmissions. By default a protocol takes up to 1.75 s, and
    /// both together must fit into `timeout`. Default: 2.
    pub pcp_retries: usize,
    /// Requested lifetime of a mapping, 2 min to 7 days. Mappings are renewed after half of the
    /// granted lifetime. Default: 1 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub lease: Duration,
    /// Delay after a failed mapping request; it doubles with each failure. Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry: Duration,
    /// Maximum delay after failed mapping requests; at least `retry`. Default: 30 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_max: Duration,
    /// Time limit for removing all mappings at shutdown. Default: 1 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub remove_timeout: Duration,
    /// Maximum number of listen ports that are mapped, 1 to 64. Each may have a UPnP and a PCP
    /// mapping. Takes up to 128 KiB per port. Default: 8.
    pub max_ports: usize,
}

impl Default for StunConfig {
    fn default() -> Self {
        Self {
            servers: Vec::new(),
            from_chain: true,
            retransmit: [250, 500, 1000]
                .map(|ms| HumanDuration(Duration::from_millis(ms)))
                .to_vec(),
            every: Duration::from_secs(10),
            discover_every: Duration::from_secs(1800),
            resolve_timeout: Duration::from_secs(2),
        }
    }
}

impl Default for MappingConfig {
    fn default() -> Self {
        Self {
            enabled: AutoSwitch::Auto,
            upnp: true,
            pcp: true,
            gateway: None,
            upnp_search: (Ipv4Addr::new(239, 255, 255, 250), 1900).into(),
            timeout: Duration::from_secs(5),
            pcp_wait: Duration::from_millis(250),
            pcp_retries: 2,
            lease: Duration::from_secs(3600),
            retry: Duration::from_secs(30),
            retry_max: Duration::from_secs(1800),
            remove_timeout: Duration::from_secs(1),
            max_ports: 8,
        }
    }
}

impl StunConfig {
    /// Checks the values and how they fit together.
    pub fn validate(&self) -> Result<(), BuildError> {
        above_zero(self.every, "nat.stun.every")?;
        above_zero(self.resolve_timeout, "nat.stun.resolve_timeout")?;
        let problem = format!("must contain at most {MAX_SERVERS} servers");
        require(self.servers.len() <= MAX_SERVERS, "nat.stun.servers", &problem)?;
        for name in &self.servers {
            let port = name.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            let is_valid = name.len() <= MAX_SERVER_NAME && port.is_some_and(|port| port != 0);
            require(is_valid, "nat.stun.servers", &format!("{name:?} is not host:port"))?;
        }
        retransmissions(&self.retransmit, "nat.stun.retransmit")?;
        let problem = "must be at least nat.stun.every";
        require(self.discover_every >= self.every, "nat.stun.discover_every", problem)
    }
}

impl MappingConfig {
    /// Checks the values and how they fit together.
    pub fn validate(&self) -> Result<(), BuildError> {
        above_zero(self.timeout, "nat.mapping.timeout")?;
        above_zero(self.retry, "nat.mapping.retry")?;
        above_zero(self.remove_timeout, "nat.mapping.remove_timeout")?;
        above_zero(self.max_ports, "nat.mapping.max_ports")?;
        let is_valid = (MIN_LEASE..=MAX_LEASE).contains(&self.lease);
        require(is_valid, "nat.mapping.lease", "must be 2 minutes to 7 days")?;
        let problem = "must be at least nat.mapping.retry";
        require(self.retry_max >= self.retry, "nat.mapping.retry_max", problem)?;
        let fits = !self.pcp_wait.is_zero() && self.max_pcp_time() <= self.timeout;
        let problem = "must be above zero, and short enough that all PCP and NAT-PMP retries fit into nat.mapping.timeout";
        require(!self.pcp || fits, "nat.mapping.pcp_wait", problem)?;
        require(self.max_ports <= 64, "nat.mapping.max_ports", "must be at most 64")
    }

    /// Time until both PCP and NAT-PMP have failed on a router that answers neither.
    fn max_pcp_time(&self) -> Duration {
        let power_of_two = |exponent| 1u32.checked_shl(exponent).unwrap_or(u32::MAX);
        let factor =
            power_of_two(u32::try_from(self.pcp_retries).unwrap_or(u32::MAX).saturating_add(1));
        self.pcp_wait.saturating_mul(factor - 1).saturating_mul(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_stun_settings_are_named() {
        let problem = |change: fn(&mut StunConfig)| {
            let mut config = StunConfig::default();
            config.validate().unwrap();
            change(&mut config);
            config.validate().unwrap_err().to_string()
        };
        let bad = problem(|c| c.servers = vec!["stun.example".to_owned()]);
        assert!(bad.contains("nat.stun.servers") && bad.contains("host:port"), "{bad}");
        let bad = problem(|c| c.servers = vec!["a:1".to_owned(); 17]);
        assert!(bad.contains("at most 16"), "{bad}");
        let bad = problem(|c| c.retransmit = vec![]);
        assert!(bad.contains("nat.stun.retransmit"), "{bad}");
        let bad = problem(|c| c.every = Duration::ZERO);
        assert!(bad.contains("nat.stun.every"), "{bad}");
    }

    #[test]
    fn invalid_mapping_settings_are_named() {
        let problem = |change: fn(&mut MappingConfig)| {
            let mut config = MappingConfig::default();
            config.validate().unwrap();
            change(&mut config);
            config.validate().unwrap_err().to_string()
        };
        let bad = problem(|c| c.lease = Duration::from_secs(60));
        assert!(bad.contains("nat.mapping.lease"), "{bad}");
        for change in [
            (|c| c.pcp_wait = Duration::ZERO) as fn(&mut MappingConfig),
            |c| c.pcp_wait = Duration::from_millis(400),
            |c| c.pcp_retries = usize::MAX,
        ] {
            let bad = problem(change);
            assert!(bad.contains("nat.mapping.pcp_wait"), "{bad}");
        }
    }
}
