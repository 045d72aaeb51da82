//! Metrics on the chain's validators, for dashboards and alerts.

use prometheus_endpoint::{Gauge, PrometheusError, Registry, U64, register};

use super::judge::{Input, Validator};

/// The metrics `nsn_chain_validators` and `nsn_validator_active`.
pub(in crate::service) struct Metrics {
    validators: Gauge<U64>,
    /// `None` if the node was not started as a validator.
    is_active: Option<Gauge<U64>>,
}

impl Metrics {
    /// Registers the metrics.
    ///
    /// # Errors
    /// If a name is already taken in `registry`.
    pub(in crate::service) fn new(
        registry: &Registry,
        is_validator: bool,
    ) -> Result<Self, PrometheusError> {
        let gauge = |name, help| register(Gauge::new(name, help)?, registry);
        let is_active = || {
            let help = "Whether this node is a validator of the session (1) or not (0)";
            gauge("nsn_validator_active", help)
        };
        Ok(Self {
            validators: gauge("nsn_chain_validators", "Validators of the session; 0 if unknown")?,
            is_active: is_validator.then(is_active).transpose()?,
        })
    }

    /// Sets them to what the chain says now.
    pub(super) fn update(&self, input: &Input) {
        self.validators.set(u64::try_from(input.validators).unwrap_or(u64::MAX));
        if let Some(gauge) = &self.is_active {
            let is_active =
                matches!(input.own, Some(Validator::Registered { is_active: true, .. }));
            gauge.set(is_active.into());
        }
    }
}
