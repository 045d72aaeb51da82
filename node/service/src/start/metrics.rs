//! Registers the metrics of the video services.

use prometheus_endpoint::{PrometheusError, Registry};

use crate::{audit, catalogue, config::retired, network, publish::announcer};

/// Metrics of the video services. Registered once and kept across restarts of a service.
pub(crate) struct Metrics {
    pub(super) catalogue: catalogue::Metrics,
    pub(super) relay: nsn_relay::Metrics,
    pub(super) http: nsn_http::Metrics,
    pub(super) announcer: announcer::Metrics,
    pub(super) network: network::Metrics,
    /// `None` if the node does not audit.
    pub(super) audit: Option<audit::Metrics>,
}

impl Metrics {
    /// Registers the metrics in the node's registry. Without one (`--no-prometheus`) they go to a
    /// registry that is never exported.
    pub(crate) fn register(
        registry: Option<&Registry>,
        audits: bool,
    ) -> Result<Self, PrometheusError> {
        let unexported = Registry::new();
        let registry = registry.unwrap_or(&unexported);
        retired::register_metrics(registry)?;
        Ok(Self {
            catalogue: catalogue::Metrics::register(registry)?,
            relay: nsn_relay::Metrics::register(registry)?,
            http: nsn_http::Metrics::new(Some(registry))?,
            announcer: announcer::Metrics::register(registry)?,
            network: network::Metrics::register(registry)?,
            audit: audits.then(|| audit::Metrics::register(registry)).transpose()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use prometheus_endpoint::{Counter, U64, register};

    use super::*;

    /// A node exports some metrics only after their first use, so this checks the registry.
    #[test]
    fn released_metrics_are_registered() {
        let registry = Registry::new();
        Metrics::register(Some(&registry), true).unwrap();
        nsn_overlay::extension::Metrics::register(&registry).unwrap();
        nsn_base::Problems::new(Some(&registry)).unwrap();
        let released = [
            include_str!("../../../tests/released/2c9b1cb/interface.txt"),
            include_str!("../../../tests/released/6e46441/interface.txt"),
            include_str!("../../../tests/released/b303d338/interface.txt"),
            include_str!("../../../tests/released/622e5927/interface.txt"),
            include_str!("../../../tests/released/910eca11/interface.txt"),
            include_str!("../../../tests/released/e4dc9869/interface.txt"),
        ];
        let lines = released.iter().flat_map(|interfaces| interfaces.lines());
        let names = lines.filter_map(|line| line.strip_prefix("metric ")?.split(' ').next());
        // A name can be registered only once.
        let is_free = |name: &str| {
            register(Counter::<U64>::new(name, "released").unwrap(), &registry).is_ok()
        };
        // The chain node registers those on validators, disks and its JSON-RPC server, and always exports them.
        let is_of_chain =
            |name: &str| ["validator", "nsn_disk_", "nsn_rpc_"].iter().any(|it| name.contains(it));
        let names = names.filter(|name| name.starts_with("nsn_") && !is_of_chain(name));
        let missing: Vec<&str> = names.filter(|name| is_free(name)).collect();
        assert!(missing.is_empty(), "released metrics were removed:\n{}", missing.join("\n"));
    }
}
