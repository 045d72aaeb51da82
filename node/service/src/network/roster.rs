//! The bound nodes and the validators, from the chain's state.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use libp2p::PeerId;
use nsn_chain_view::ChainView;
use nsn_p2p::{OverlayKey, identity::peer_id_of};
use nsn_primitives::{AccountId, Hash};

use crate::chain::{Client, storage};

/// Maximum number of nodes beside this one and its partners. Of more, it lists a fixed sample.
const MAX_NODES: usize = 4096;

/// A bound node.
pub(super) struct Member {
    pub(super) key: OverlayKey,
    pub(super) peer: PeerId,
    /// `peer` as text, which takes long to encode.
    pub(super) peer_id: String,
    pub(super) account: AccountId,
    pub(super) relation: Relation,
}

/// What a node is to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    Own,
    /// Its account is among `http.partners`.
    Trusted,
    Stranger,
}

/// The bound nodes and the validators.
#[derive(Default)]
pub(super) struct Roster {
    /// In the order of their bindings.
    pub(super) members: Vec<Member>,
    /// Their accounts and those of the validators, in SS58.
    pub(super) addresses: HashMap<AccountId, String>,
    pub(super) version: Version,
}

/// What changes whenever the roster does.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Version {
    next_index: u32,
    partners: Option<Vec<AccountId>>,
    pub(super) bound: usize,
    pub(super) validators: Vec<AccountId>,
}

impl Roster {
    /// Reads it again if it has changed, and returns whether it has. Blocks the thread.
    pub(super) fn refresh(
        &mut self,
        client: &Client,
        view: &ChainView,
        own_key: OverlayKey,
        at: Hash,
        partners: Option<&[AccountId]>,
    ) -> bool {
        let validators = storage::validators(client, at);
        // There is no state during a warp sync.
        let Some(validators) = validators else { return false };
        let next_index = storage::next_binding_index(client, at).unwrap_or_default();
        let version = Version {
            next_index,
            partners: partners.map(<[_]>::to_vec),
            bound: view.snapshot().finalized.bound(),
            validators,
        };
        if version == self.version {
            return false;
        }
        let Some(members) = read_members(client, at, own_key, partners) else {
            return false;
        };

        let accounts = members.iter().map(|member| &member.account).chain(&version.validators);
        let addresses = accounts.map(|account| (account.clone(), account.to_string())).collect();
        *self = Self { members, addresses, version };
        true
    }
}

fn read_members(
    client: &Client,
    at: Hash,
    own_key: OverlayKey,
    partners: Option<&[AccountId]>,
) -> Option<Vec<Member>> {
    let binding = |key| storage::binding(client, at, &key);
    let own_account = partners.and(binding(own_key)).map(|binding| binding.account);
    let trusted: BTreeSet<_> = partners.unwrap_or_default().iter().chain(&own_account).collect();
    let keys_of = |account: &&AccountId| -> Vec<OverlayKey> {
        storage::keys_of(client, at, account).unwrap_or_default()
    };
    let required = trusted.iter().flat_map(keys_of).chain([own_key]);
    let sample = storage::bound_keys(client, at, MAX_NODES)?;

    let mut members = BTreeMap::new();
    for key in sample.into_iter().chain(required) {
        let Some(binding) = binding(key) else { continue };
        let Some(peer) = peer_id_of(&key) else { continue };
        let relation = match trusted.contains(&binding.account) {
            _ if key == own_key => Relation::Own,
            true => Relation::Trusted,
            false => Relation::Stranger,
        };
        let member =
            Member { key, peer, peer_id: peer.to_string(), account: binding.account, relation };
        members.insert(binding.index, member);
    }
    Some(members.into_values().collect())
}
