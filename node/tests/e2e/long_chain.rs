//! Chains of thousands of blocks, which are written into the validator's database without waiting for slots.

mod old_blocks;
mod warp;
mod without_finality;

use std::{collections::HashMap, fs, time::Duration};

use codec::{Decode as _, Encode as _};
use nsn_base::clock::unix_ms;
use nsn_runtime::{Hash, RuntimeCall, UncheckedExtrinsic, VERSION};
use sc_block_builder::BlockBuilderBuilder;
use sc_client_api::{Finalizer as _, HeaderBackend as _};
use sc_consensus::{
    BlockImport as _, BlockImportParams, ForkChoiceStrategy, StateAction, StorageChanges,
};
use sp_consensus::BlockOrigin;
use sp_keyring::Sr25519Keyring::{self, Alice};
use sp_runtime::{Digest, DigestItem, OpaqueExtrinsic};

use crate::{
    harness::{Film, Node, Setup, VALIDATOR, curl, stop_all, until, with_database},
    tx,
};

const AURA: [u8; 4] = *b"aura";
const SLOT_MS: u64 = 1_000;
const FILM_BYTES: usize = 100_000;

/// A transaction, and the number of its block.
struct Planned {
    block: u32,
    signer: Sr25519Keyring,
    call: RuntimeCall,
}

/// A stopped super-node with two films, on the fast dev chain without blocks.
struct Founder {
    setup: Setup,
    genesis: Hash,
    films: [Film; 2],
}

impl Founder {
    async fn new() -> Self {
        let setup = Setup::dev(&["--super-node", "--rpc-methods=unsafe"]);
        let node = Node::start(&setup);
        let genesis = node.genesis().await;
        let films = [
            node.publish_film("a.mp4", FILM_BYTES).await,
            node.publish_film("b.mp4", FILM_BYTES).await,
        ];

        stop_all([node]);
        Self { setup: setup.with(&VALIDATOR), genesis, films }
    }

    /// Writes `count` blocks that end at the present time. Those up to `finalized` are finalised.
    fn write_blocks(&self, count: u32, finalized: u32, planned: &[Planned]) {
        let first_slot = unix_ms() / SLOT_MS - u64::from(count);
        let mut nonces = HashMap::new();

        with_database(&self.setup, async |parts| {
            for number in 1..=count {
                let calls = planned.iter().filter(|it| it.block == number).map(|it| {
                    let nonce =
                        *nonces.entry(it.signer).and_modify(|nonce| *nonce += 1).or_insert(0);
                    tx::signed(
                        it.call.clone(),
                        it.signer,
                        nonce,
                        self.genesis,
                        VERSION.spec_version,
                    )
                });
                author(parts, first_slot + u64::from(number), calls.collect()).await;

                if number <= finalized {
                    parts.client.finalize_block(parts.client.info().best_hash, None, true).unwrap();
                }
            }
        });
    }

    /// Calls that make room for films, and register the first one.
    fn first_calls(&self) -> Vec<Planned> {
        let mut planned = vec![Planned { block: 3, signer: Alice, call: register(&self.films[0]) }];
        for (signer, secret) in [(Sr25519Keyring::Eve, [1; 32]), (Sr25519Keyring::Ferdie, [2; 32])]
        {
            let key = nsn_base::Identity::from_secret(secret).unwrap().key();
            let register_node = pallet_catalogue::Call::register_node { key, units: 1 };
            let calls = [tx::bind(&secret, signer, self.genesis), register_node.into()];
            planned.extend(calls.map(|call| Planned { block: 1, signer, call }));
        }
        planned
    }
}

/// Imports a block that Alice has sealed.
async fn author(parts: &nsn_node::service::Partial, slot: u64, calls: Vec<UncheckedExtrinsic>) {
    let parent = parts.client.info();
    let mut builder = BlockBuilderBuilder::new(&*parts.client)
        .on_parent_block(parent.best_hash)
        .with_parent_block_number(parent.best_number)
        .with_inherent_digests(Digest { logs: vec![DigestItem::PreRuntime(AURA, slot.encode())] })
        .build()
        .unwrap();
    let time =
        UncheckedExtrinsic::new_bare(pallet_timestamp::Call::set { now: slot * SLOT_MS }.into());
    for extrinsic in [time].into_iter().chain(calls) {
        builder.push(OpaqueExtrinsic::decode(&mut &*extrinsic.encode()).unwrap()).unwrap();
    }
    let built = builder.build().unwrap();

    let seal = Alice.sign(built.block.header.hash().as_ref());
    let mut import = BlockImportParams::new(BlockOrigin::File, built.block.header);
    import.post_digests.push(DigestItem::Seal(AURA, seal.encode()));
    import.body = Some(built.block.extrinsics);
    import.state_action = StateAction::ApplyChanges(StorageChanges::Changes(built.storage_changes));
    import.fork_choice = Some(ForkChoiceStrategy::LongestChain);
    parts.client.import_block(import).await.unwrap();
}

fn id_of(film: &Film) -> [u8; 32] {
    hex::decode(&film.id).unwrap().try_into().unwrap()
}

fn register(film: &Film) -> RuntimeCall {
    RuntimeCall::Catalogue(pallet_catalogue::Call::publish {
        id: id_of(film),
        bytes: FILM_BYTES as u64,
        copies: 2,
        weeks: 1,
        media_type: b"video/mp4".to_vec(),
        title: "A film".into(),
    })
}

fn as_root(call: impl Into<RuntimeCall>) -> RuntimeCall {
    pallet_sudo::Call::sudo { call: Box::new(call.into()) }.into()
}

/// Waits until curl finds a film in the node's list, and gets it.
async fn lists_and_plays(node: &Node, film: &Film, limit: Duration) {
    let list = node.url("/v1/registered").await;
    let bytes = fs::read(&film.file).unwrap();

    let works = async || {
        let is_listed = curl(&list, &[]).await.text().contains(&film.id);
        (is_listed && node.curl_content(&film.id).await.body == bytes).then_some(())
    };
    until(limit, "the film", works).await;
}
