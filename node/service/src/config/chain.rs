//! What a chain's specification contributes to the settings.

use nsn_overlay::extension;
use sc_service::{ChainSpec, ChainType};

use super::Error;

/// The parts of a chain's specification on which settings depend.
#[derive(Clone, Debug)]
pub struct ChainDefaults {
    pub(super) overlay: extension::ChainDefaults,
}

impl ChainDefaults {
    /// Reads them from a specification.
    ///
    /// # Errors
    /// If its [`STUN_PROPERTY`](super::STUN_PROPERTY) is no list of at most 16 servers.
    pub fn of(spec: &dyn ChainSpec) -> Result<Self, Error> {
        let overlay =
            extension::ChainDefaults::of(spec).map_err(|error| Error(error.to_string()))?;
        Ok(Self { overlay })
    }
}

impl From<ChainType> for ChainDefaults {
    fn from(kind: ChainType) -> Self {
        Self { overlay: kind.into() }
    }
}
