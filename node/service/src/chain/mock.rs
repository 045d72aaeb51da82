//! A chain in memory for tests. It has no audits, and forgets the blocks that it reverts.

use std::collections::BTreeMap;

use codec::Encode as _;
use futures::StreamExt as _;
use nsn_primitives::Header;
use sp_blockchain::{BlockStatus, Info};
use sp_runtime::{Digest, DigestItem, traits::Header as _};

use super::*;

pub(crate) const BLOCK_MS: u64 = 3_000;

/// The state of a block.
#[derive(Clone, Default)]
pub(crate) struct MockBlock {
    pub(crate) time_ms: u64,
    pub(crate) slot: Option<u64>,
    pub(crate) contents: Vec<Content<AccountId>>,
    pub(crate) nodes: Vec<StorageNode<AccountId>>,
    /// Instead of the one that follows from `contents` and `nodes`.
    pub(crate) summary: Option<Summary>,
    pub(crate) links: BTreeMap<u32, Link>,
    pub(crate) link_changes: LinkChanges,
    pub(crate) storage: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Tells it from a reverted block of the same number.
    pub(crate) fork: u32,
}

/// The hash of a block is its fork and its number.
#[derive(Default)]
pub(crate) struct MockChain {
    blocks: Mutex<Vec<Arc<MockBlock>>>,
    finalized: Mutex<u32>,
    first_state: Mutex<u32>,
}

impl MockChain {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { blocks: Mutex::new(vec![Arc::default()]), ..Self::default() })
    }

    pub(crate) fn client(self: &Arc<Self>) -> Arc<Client> {
        Arc::new(Client::new(self.clone(), Duration::from_millis(BLOCK_MS)))
    }

    /// Appends a block of the present time, with the changed state of its parent.
    pub(crate) fn author(&self, change: impl FnOnce(&mut MockBlock)) {
        let mut blocks = lock(&self.blocks);
        let mut block = MockBlock::clone(blocks.last().unwrap());
        block.time_ms = nsn_base::clock::unix_ms();
        change(&mut block);
        blocks.push(block.into());
    }

    pub(crate) fn finalize(&self, number: u32) {
        *lock(&self.finalized) = number;
    }

    pub(crate) fn prune_below(&self, number: u32) {
        *lock(&self.first_state) = number;
    }

    /// Removes the blocks after this one, finalised or not, as restoring an older database does.
    pub(crate) fn revert_to(&self, number: u32) {
        lock(&self.blocks).truncate(number as usize + 1);
        for mut limit in [lock(&self.finalized), lock(&self.first_state)] {
            *limit = number.min(*limit);
        }
    }

    fn hash_of(&self, number: u32) -> Hash {
        let fork = lock(&self.blocks)[number as usize].fork;
        Hash::from_low_u64_be(u64::from(fork) << 32 | u64::from(number))
    }

    pub(crate) fn state(&self, at: Hash) -> Result<Arc<MockBlock>, ApiError> {
        if self.is_pruned(at) {
            return Err(missing());
        }
        Ok(lock(&self.blocks)[number_of(at) as usize].clone())
    }
}

fn number_of(hash: Hash) -> u32 {
    (hash.to_low_u64_be() % (1 << 32)).try_into().unwrap()
}

fn missing() -> ApiError {
    ApiError::Application("the mock does not have it".into())
}

impl HeaderBackend<Block> for MockChain {
    fn header(&self, hash: Hash) -> sp_blockchain::Result<Option<Header>> {
        let number = number_of(hash);
        let slot = lock(&self.blocks)[number as usize].slot;
        let logs = slot.iter().map(|it| DigestItem::PreRuntime(time::AURA, it.encode())).collect();
        let parent = self.hash_of(number.saturating_sub(1));
        Ok(Some(Header::new(number, hash, hash, parent, Digest { logs })))
    }

    fn info(&self) -> Info<Block> {
        let best_number = u32::try_from(lock(&self.blocks).len()).unwrap() - 1;
        let finalized_number = *lock(&self.finalized);
        Info {
            best_hash: self.hash_of(best_number),
            best_number,
            genesis_hash: self.hash_of(0),
            finalized_hash: self.hash_of(finalized_number),
            finalized_number,
            finalized_state: None,
            number_leaves: 1,
            block_gap: None,
        }
    }

    fn status(&self, _: Hash) -> sp_blockchain::Result<BlockStatus> {
        Ok(BlockStatus::InChain)
    }

    fn number(&self, hash: Hash) -> sp_blockchain::Result<Option<u32>> {
        Ok(Some(number_of(hash)))
    }

    fn hash(&self, number: u32) -> sp_blockchain::Result<Option<Hash>> {
        Ok((number <= self.info().best_number).then(|| self.hash_of(number)))
    }
}

impl Chain for MockChain {
    fn headers(&self) -> &dyn HeaderBackend<Block> {
        self
    }

    fn wakeups(&self) -> BoxStream<'static, ()> {
        futures::stream::pending().boxed()
    }

    fn is_pruned(&self, at: Hash) -> bool {
        number_of(at) < *lock(&self.first_state)
    }

    fn storage(&self, at: Hash, key: &[u8]) -> Option<Vec<u8>> {
        let state = self.state(at).ok()?;
        let time = (key == nsn_overlay::extension::value_key("Timestamp", "Now"))
            .then(|| state.time_ms.encode());
        time.or_else(|| state.storage.get(key).cloned())
    }

    fn storage_keys(&self, at: Hash, prefix: &[u8], limit: usize) -> Option<Vec<Vec<u8>>> {
        Some(
            self.state(at)
                .ok()?
                .storage
                .keys()
                .filter(|it| it.starts_with(prefix))
                .take(limit)
                .cloned()
                .collect(),
        )
    }

    fn spec_version(&self, _: Hash) -> Result<u32, ApiError> {
        Ok(nsn_runtime::VERSION.spec_version)
    }

    fn metadata(&self, _: Hash) -> Result<Vec<u8>, ApiError> {
        let encode = || {
            sp_io::TestExternalities::default()
                .execute_with(|| nsn_runtime::Runtime::metadata().encode())
        };
        static METADATA: std::sync::OnceLock<Vec<u8>> = std::sync::OnceLock::new();
        Ok(METADATA.get_or_init(encode).clone())
    }

    fn has_catalogue(&self, at: Hash) -> Result<bool, ApiError> {
        self.state(at).map(|_| true)
    }

    fn summary(&self, at: Hash) -> Result<Summary, ApiError> {
        let state = self.state(at)?;
        Ok(state.summary.unwrap_or(Summary {
            next_number: state.contents.len().try_into().unwrap(),
            nodes_revision: state.nodes.len().try_into().unwrap(),
            ..Summary::default()
        }))
    }

    fn content(&self, at: Hash, id: ContentId) -> Result<Option<Content<AccountId>>, ApiError> {
        Ok(self.state(at)?.contents.iter().rfind(|it| it.id == id).cloned())
    }

    fn contents(&self, at: Hash, numbers: Vec<u32>) -> Result<Vec<Content<AccountId>>, ApiError> {
        Ok(self
            .state(at)?
            .contents
            .clone()
            .into_iter()
            .filter(|it| numbers.contains(&it.number))
            .collect())
    }

    fn newest(
        &self,
        at: Hash,
        before: Option<u32>,
        limit: u32,
    ) -> Result<Vec<Content<AccountId>>, ApiError> {
        let all = self.state(at)?.contents.clone().into_iter().rev();
        Ok(all.filter(|it| it.number < before.unwrap_or(u32::MAX)).take(limit as usize).collect())
    }

    fn storage_nodes(
        &self,
        at: Hash,
        after: Option<u32>,
        limit: u32,
    ) -> Result<Vec<StorageNode<AccountId>>, ApiError> {
        let all = self.state(at)?.nodes.clone().into_iter();
        Ok(all.filter(|it| Some(it.index) > after).take(limit as usize).collect())
    }

    fn channel(&self, _: Hash, _: AccountId) -> Result<Option<Channel>, ApiError> {
        Ok(None)
    }

    fn link(&self, _: Hash, _: AccountId, _: Vec<u8>) -> Result<Option<Link>, ApiError> {
        Ok(None)
    }

    fn links_of(&self, at: Hash, numbers: Vec<u32>) -> Result<Vec<Option<Link>>, ApiError> {
        let state = self.state(at)?;
        Ok(numbers.iter().map(|number| state.links.get(number).cloned()).collect())
    }

    fn link_changes(&self, at: Hash) -> Result<LinkChanges, ApiError> {
        Ok(self.state(at)?.link_changes.clone())
    }

    fn duty(&self, _: Hash, _: sr25519::Public) -> Result<Option<Duty>, ApiError> {
        Ok(None)
    }

    fn report_extrinsic(
        &self,
        _: Hash,
        _: Report,
        _: sr25519::Signature,
    ) -> Result<OpaqueExtrinsic, ApiError> {
        Err(missing())
    }
}
