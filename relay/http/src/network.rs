//! What the front knows of other nodes.

use crate::partners::{PartnerLinks, Partners};
use nsn_base::AddressPolicy;
use nsn_overview::Overview;
use std::{path::PathBuf, sync::Arc};
use tokio::sync::watch;

/// What the front and the node share about other nodes.
#[derive(Clone)]
pub struct Network {
    /// The network as the node sees it.
    pub overview: watch::Receiver<Arc<Overview>>,
    /// Receives the results of the checks of partners.
    pub partners: Partners,
    /// The addresses at which partners may be checked.
    pub policy: AddressPolicy,
    /// The links of uploads at partners, which the front looks up.
    pub links: PartnerLinks,
    /// PEM file with the certificate authorities of other fronts; `None` for those of the system.
    pub ca_file: Option<PathBuf>,
}

impl Default for Network {
    /// No other nodes, for tests and tools.
    fn default() -> Self {
        let overview = watch::channel(Arc::default()).1;
        Self {
            overview,
            partners: Partners::default(),
            policy: AddressPolicy::Global,
            links: PartnerLinks::default(),
            ca_file: None,
        }
    }
}
