//! A real client for tests, whose blocks the test authors.

use std::sync::Arc;

use clap::Parser as _;
use codec::Encode as _;
use nsn_runtime::{Hash, RuntimeCall, VERSION, opaque::Block};
use sc_block_builder::BlockBuilderBuilder;
use sc_cli::SubstrateCli as _;
use sc_client_api::HeaderBackend as _;
use sc_consensus::{BlockImport as _, BlockImportParams, ForkChoiceStrategy};
use sp_consensus::BlockOrigin;
use sp_consensus_aura::{Slot, sr25519::AuthoritySignature};
use sp_runtime::{Digest, DigestItem, OpaqueExtrinsic, traits::Block as _};

use crate::{cli::Cli, service};

pub(super) use nsn_e2e as tx;

/// A client with a data folder of its own, and the values that keep both alive.
pub(crate) struct TestClient {
    pub(crate) client: Arc<crate::client::Client>,
    pub(crate) pool: Arc<crate::client::Pool>,
    _parts: Box<dyn std::any::Any>,
    _dir: tempfile::TempDir,
}

/// A client of the dev chain.
pub(crate) fn test_client() -> TestClient {
    let dir = tempfile::tempdir().unwrap();
    let base = dir.path().to_str().unwrap();
    let cli = Cli::parse_from(["nsn-node", "--dev", "--base-path", base]);
    let config = cli.create_configuration(&cli.run, tokio::runtime::Handle::current()).unwrap();
    let parts = service::partial(&config).unwrap();
    TestClient {
        client: parts.client.clone(),
        pool: parts.transaction_pool.clone(),
        _parts: Box::new(parts),
        _dir: dir,
    }
}

impl TestClient {
    pub(super) fn genesis(&self) -> Hash {
        self.client.info().genesis_hash
    }

    /// Imports a block on `parent` in `slot` with signed `calls`, as the best block if `best`.
    pub(super) async fn author(
        &self,
        parent: Hash,
        slot: u64,
        calls: Vec<(RuntimeCall, sp_keyring::Sr25519Keyring, u32)>,
        best: bool,
    ) -> Hash {
        let number = self.client.number(parent).unwrap().unwrap();
        let pre_digest = <DigestItem as sp_consensus_aura::digests::CompatibleDigestItem<
            AuthoritySignature,
        >>::aura_pre_digest(Slot::from(slot));
        let mut builder = BlockBuilderBuilder::new(&*self.client)
            .on_parent_block(parent)
            .with_parent_block_number(number)
            .with_inherent_digests(Digest { logs: vec![pre_digest] })
            .build()
            .unwrap();
        let now = slot * nsn_runtime::SLOT_DURATION_MS;
        let timestamp = nsn_runtime::UncheckedExtrinsic::new_bare(RuntimeCall::Timestamp(
            pallet_timestamp::Call::set { now },
        ));
        builder.push(opaque(&timestamp)).unwrap();
        for (call, who, nonce) in calls {
            let signed = tx::signed(call, who, nonce, self.genesis(), VERSION.spec_version);
            builder.push(opaque(&signed)).unwrap();
        }
        let built = builder.build().unwrap();
        let (header, body) = built.block.deconstruct();
        let hash = header.hash();
        let mut import = BlockImportParams::<Block>::new(BlockOrigin::Own, header);
        import.body = Some(body);
        import.state_action = sc_consensus::StateAction::ApplyChanges(
            sc_consensus::StorageChanges::Changes(built.storage_changes),
        );
        import.fork_choice = Some(ForkChoiceStrategy::Custom(best));
        self.client.import_block(import).await.unwrap();
        hash
    }
}

fn opaque(extrinsic: &nsn_runtime::UncheckedExtrinsic) -> OpaqueExtrinsic {
    OpaqueExtrinsic::try_from_encoded_extrinsic(&extrinsic.encode()).unwrap()
}

/// The public key of `secret`.
pub(super) fn key_of(secret: &[u8; 32]) -> [u8; 32] {
    sp_core::Pair::public(&<sp_core::ed25519::Pair as sp_core::Pair>::from_seed(secret)).0
}
