//! Finds the account that has signed a message.

use std::{
    num::NonZeroUsize,
    sync::{Arc, Mutex},
};

use lru::LruCache;
use nsn_base::sync::lock;
use nsn_p2p::gossip::Message;
use nsn_types::{AccountId, Hash};
use sp_io::hashing::blake2_256;

use super::{MessageId, message::UserMessage};
use crate::chain::{Accounts, At};

/// Maximum difference between the time that a user has signed and that of its node, in milliseconds. A node cannot
/// publish a message again later.
pub(super) const MAX_DELAY_MS: u64 = 60_000;

/// Number of payloads whose check is remembered, of 120 bytes each. Each page and each reader would repeat it.
const MAX_CHECKED: NonZeroUsize = NonZeroUsize::new(65_536).unwrap();

/// The user who has sent a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) account: AccountId,
    pub(crate) id: MessageId,
}

/// Names the accounts of messages. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Senders {
    pub(crate) accounts: Accounts,
    pub(crate) genesis: Hash,
    /// By the hash of topic and payload; `None` if a signature is wrong.
    checked: Arc<Mutex<LruCache<[u8; 32], Option<MessageId>>>>,
}

impl Senders {
    pub(crate) fn new(accounts: Accounts, genesis: Hash) -> Self {
        Self { accounts, genesis, checked: Arc::new(Mutex::new(LruCache::sparse(MAX_CHECKED))) }
    }

    /// The sender of a user's message; `None` for any other, and for one that fails a check. Costs two database reads.
    pub(crate) fn of(&self, message: &Message) -> Option<Sender> {
        let parsed = parse_timely(message)?;
        let key = blake2_256(&[&[message.topic as u8], &message.payload[..]].concat());
        let known = lock(&self.checked).get(&key).copied();
        let id = known.unwrap_or_else(|| {
            let id = parsed.verify(self.genesis, message.topic).ok();
            lock(&self.checked).put(key, id);
            id
        })?;

        // The node that has taken the message may have seen a block become final a moment earlier.
        let account = parsed.proof.account;
        let exists =
            [At::Settled, At::Best].into_iter().any(|at| self.accounts.exists(&account, at));
        (exists && !self.accounts.is_graylisted(&account)).then_some(Sender { account, id })
    }
}

/// A user's message that its node has published in time.
pub(super) fn parse_timely(message: &Message) -> Option<UserMessage<'_>> {
    let parsed = UserMessage::parse(&message.payload).ok()?;
    (parsed.proof.created_ms.abs_diff(message.created_ms) <= MAX_DELAY_MS).then_some(parsed)
}
