//! Implements the auditor's view of the chain with the client, the keystore and the transaction
//! pool.

use std::sync::Arc;

use nsn_primitives::{Hash, catalogue::State};
use nsn_relay::{BlobId, ContentId};
use pallet_audits_runtime_api::{Duty, Report};
use sp_consensus::SyncOracle as _;
use sp_core::{crypto::key_types::IM_ONLINE, sr25519};

use super::{
    Metrics,
    assigned::{self, Assigned},
    driver::AuditChain,
    registered,
};
use crate::catalogue::Catalogue;
use crate::chain::{Client, Pool};
use nsn_overlay::extension::BoxError;

/// The parts of the host that an auditor uses. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ChainHandles {
    pub(crate) client: Arc<Client>,
    pub(crate) pool: Arc<dyn Pool>,
    pub(crate) keystore: sp_keystore::KeystorePtr,
    pub(crate) sync: Arc<sc_network_sync::SyncingService<nsn_primitives::Block>>,
}

/// A full node as an [`AuditChain`].
#[derive(Clone)]
pub(super) struct NodeChain {
    pub(super) chain: ChainHandles,
    /// Hash of block 0, which is part of the signed payload of a report.
    pub(super) genesis: Hash,
    pub(super) catalogue: Catalogue,
    pub(super) metrics: Metrics,
}

impl AuditChain for NodeChain {
    fn keys(&self) -> Vec<sr25519::Public> {
        self.chain.keystore.sr25519_public_keys(IM_ONLINE)
    }

    fn duty(&self, at: Hash, key: &sr25519::Public) -> Result<Option<Duty>, BoxError> {
        Ok(self.chain.client.chain.duty(at, *key)?)
    }

    fn assigned(&self, duty: &Duty) -> Result<Assigned, BoxError> {
        let Some(at) = self.catalogue.at(duty.begins.saturating_sub(1))? else {
            return Ok(Assigned::new());
        };
        Ok(assigned::select(&at, &duty.subjects, |numbers| {
            self.catalogue.registrations(at.hash, numbers)
        })?)
    }

    fn registered(&self, duty: &Duty, count: usize) -> Result<Vec<ContentId>, BoxError> {
        let Some(at) = self.catalogue.at(duty.begins.saturating_sub(1))? else {
            return Ok(Vec::new());
        };
        let numbers = registered::draw(at.hash.0, at.next_number, count);
        let contents = self.catalogue.registrations(at.hash, numbers)?;

        let active = contents.iter().filter(|content| content.state == State::Active);
        Ok(active.take(count).map(|content| ContentId(BlobId(content.id))).collect())
    }

    async fn report(&self, at: Hash, key: sr25519::Public, report: Report) {
        self.sign_and_submit(at, key, report).await;
    }

    fn is_catching_up(&self) -> bool {
        self.chain.sync.is_major_syncing()
    }
}
