//! The host's chain as the overlay sees it. Its client is behind a trait, so that little in this crate is generic.

use std::{marker::PhantomData, sync::Arc};

use codec::Decode as _;
use nsn_chain_view::{ChainView, settled};
use nsn_p2p::OverlayKey;
use nsn_types::{AccountId, Block};
use pallet_reputation_runtime_api::{Earned, ReputationApi};
use sc_client_api::{Backend, BlockchainEvents, StorageProvider};
use sc_network::service::traits::NetworkService;
use sc_network_sync::SyncingService;
use sp_api::ProvideRuntimeApi;
use sp_blockchain::{HeaderBackend, HeaderMetadata};
use sp_core::{crypto::Ss58Codec as _, storage::StorageKey};
use sp_io::hashing::{blake2_128, twox_128};

/// The parts of a node that the overlay uses.
pub struct Host<C> {
    /// The full client, a [`HostClient`].
    pub client: Arc<C>,
    /// The block network. It and the overlay find peers through each other.
    pub network: Arc<dyn NetworkService>,
    /// The synchronisation of blocks.
    pub sync: Arc<SyncingService<Block>>,
}

/// A full client with the database `B`, such as [`sc_service::TFullClient`], whose runtime has the API of
/// `pallet-reputation`.
pub trait HostClient<B: Backend<Block>>:
    ProvideRuntimeApi<Block, Api: ReputationApi<Block, AccountId>>
    + HeaderBackend<Block>
    + HeaderMetadata<Block, Error = sp_blockchain::Error>
    + BlockchainEvents<Block>
    + StorageProvider<Block, B>
    + 'static
{
}

impl<C, B: Backend<Block>> HostClient<B> for C where
    C: ProvideRuntimeApi<Block, Api: ReputationApi<Block, AccountId>>
        + HeaderBackend<Block>
        + HeaderMetadata<Block, Error = sp_blockchain::Error>
        + BlockchainEvents<Block>
        + StorageProvider<Block, B>
        + 'static
{
}

/// A block whose state is read.
#[derive(Clone, Copy)]
pub(crate) enum At {
    /// The [settled] one.
    Settled,
    Best,
}

/// The state of the chain.
pub(crate) trait State: Send + Sync {
    /// A value; `None` if there is none or the state is missing. Blocks the thread.
    fn get(&self, key: Vec<u8>, at: At) -> Option<Vec<u8>>;
}

struct ClientState<C, B> {
    client: Arc<C>,
    backend: PhantomData<B>,
}

impl<C: HostClient<B>, B: Backend<Block>> State for ClientState<C, B> {
    fn get(&self, key: Vec<u8>, at: At) -> Option<Vec<u8>> {
        let at = match at {
            At::Settled => settled(&*self.client).hash,
            At::Best => self.client.info().best_hash,
        };
        Some(self.client.storage(at, &StorageKey(key)).ok()??.0)
    }
}

/// The block network of the host. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BlockNetwork {
    pub(crate) network: Arc<dyn NetworkService>,
    pub(crate) sync: Arc<SyncingService<Block>>,
}

/// A [`Host`] without its type parameters.
pub(crate) struct Chain {
    pub(crate) reputation: Box<dyn nsn_chain_view::Chain>,
    pub(crate) state: Arc<dyn State>,
    pub(crate) genesis: nsn_types::Hash,
    pub(crate) blocks: BlockNetwork,
}

impl Chain {
    pub(crate) fn of<C: HostClient<B>, B: Backend<Block> + 'static>(host: Host<C>) -> Self {
        let Host { client, network, sync } = host;
        Self {
            reputation: Box::new(nsn_chain_view::ClientChain::new(Arc::clone(&client))),
            genesis: client.info().genesis_hash,
            state: Arc::new(ClientState { client, backend: PhantomData::<B> }),
            blocks: BlockNetwork { network, sync },
        }
    }
}

/// The accounts to which overlay keys are bound. Cheap to clone.
#[derive(Clone)]
pub struct Accounts {
    pub(crate) view: ChainView,
    pub(crate) state: Arc<dyn State>,
}

impl Accounts {
    /// The account that `key` is bound to at the settled block. Costs one database read.
    pub fn account_of(&self, key: &OverlayKey) -> Option<AccountId> {
        // Released runtimes have no API for it. The account is the first field of `pallet_reputation::Binding`.
        let binding = self.state.get(map_key("Reputation", "Bound", key), At::Settled)?;
        AccountId::decode(&mut binding.as_slice()).ok()
    }

    /// Whether an account exists, for which it usually needs the existential deposit.
    pub(crate) fn exists(&self, account: &AccountId, at: At) -> bool {
        self.state.get(map_key("System", "Account", account.as_ref()), at).is_some()
    }

    /// Whether an account is graylisted at the settled block. A read costs far less than the runtime API.
    pub(crate) fn is_graylisted(&self, account: &AccountId) -> bool {
        let stored =
            self.state.get(map_key("Reputation", "ScoresOf", account.as_ref()), At::Settled);
        let earned = stored.and_then(|bytes| Earned::decode(&mut bytes.as_slice()).ok());
        earned.is_some_and(|it| it.scores_on(self.view.snapshot().finalized.day).graylisted())
    }

    /// Like [`Self::account_of`], in SS58 format. An unbound key costs no read.
    pub(crate) fn address_of(&self, key: &OverlayKey) -> Option<String> {
        self.view.scores(key)?;
        self.account_of(key).map(|account| account.to_ss58check())
    }
}

/// The storage key of a pallet's value, which is also the prefix of a map.
pub fn value_key(pallet: &str, item: &str) -> Vec<u8> {
    [twox_128(pallet.as_bytes()), twox_128(item.as_bytes())].concat()
}

/// The storage key of an entry in a map with the hasher `Blake2_128Concat`.
pub fn map_key(pallet: &str, map: &str, entry: &[u8]) -> Vec<u8> {
    [value_key(pallet, map).as_slice(), &blake2_128(entry), entry].concat()
}
