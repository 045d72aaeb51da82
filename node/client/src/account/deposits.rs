//! Sums up the deposits of an account.
//!
//! The catalogue takes its deposits out of the account, so wallets do not show them as reserved.

use nsn_runtime::{AccountId, Balance, Runtime, catalogue::State};
use pallet_catalogue::{ChannelRecord, Channels, Node, StorageNodes};
use pallet_reputation::KeysOf;
use serde_json::{Value, json};

use crate::{
    Error,
    catalogue::{FIRST_VERSION, Films, Terms},
    content::link,
    storage::binding_of,
    text::exact_units,
    tx::Chain,
};

/// Maximum number of registrations that are searched at a node without an index, newest first.
const MAX_SEARCHED: u32 = 20_000;

/// What an account has deposited and will get back, at the best block.
#[derive(Debug, Default)]
pub(super) struct Deposits {
    /// For bound keys, session keys, proxies and multisig calls.
    reserved: Balance,
    contents: Balance,
    channel: Balance,
    links: Balance,
    storage_nodes: Balance,
    /// Whether older registrations were left out.
    is_partial: bool,
}

impl Deposits {
    pub(super) async fn read(chain: &Chain, account: &AccountId) -> Result<Self, Error> {
        let reserved = chain.account_info(account).await?.data.reserved;
        let mut deposits = Self { reserved, ..Self::default() };
        if chain.predates(FIRST_VERSION) {
            return Ok(deposits);
        }

        let channel = chain.read(&Channels::<Runtime>::hashed_key_for(account)).await?;
        deposits.channel = channel.map_or(0, |channel: ChannelRecord| channel.deposit);

        deposits.links = link::all_of(chain, account).await?.iter().map(|link| link.deposit).sum();

        let keys: Option<Vec<[u8; 32]>> =
            chain.read(&KeysOf::<Runtime>::hashed_key_for(account)).await?;
        for key in keys.unwrap_or_default() {
            let deposit = deposit_of(chain, &key).await?;
            deposits.storage_nodes = deposits.storage_nodes.saturating_add(deposit);
        }

        deposits.add_contents(chain, account).await?;
        Ok(deposits)
    }

    async fn add_contents(&mut self, chain: &Chain, account: &AccountId) -> Result<(), Error> {
        let films = Films::read_within(chain, account, MAX_SEARCHED).await?;
        // A takedown forfeits the deposit.
        let returned = films.all.iter().filter(|film| film.content.state != State::TakenDown);
        self.contents = chain.deposits().content.saturating_mul(returned.count() as Balance);
        self.is_partial = films.is_partial;

        if !films.all.is_empty() {
            films.warn_of_ends(&Terms::read(chain).await?);
        }
        Ok(())
    }

    /// The amounts are text, in 10^-12 UNIT.
    pub(super) fn to_json(&self) -> Value {
        json!({
            "reserved": self.reserved.to_string(),
            "contents": self.contents.to_string(),
            "channel": self.channel.to_string(),
            "links": self.links.to_string(),
            "storage_nodes": self.storage_nodes.to_string(),
            "partial": self.is_partial,
        })
    }

    /// A line for each kind of deposit that the account has.
    pub(super) fn lines(&self) -> Vec<String> {
        let kinds = [
            (self.reserved, "bound keys, session keys and proxies"),
            (self.storage_nodes, "storage nodes"),
            (self.channel, "its channel"),
            (self.links, "links"),
            (self.contents, "registered contents"),
        ];
        let mut lines: Vec<_> = kinds
            .into_iter()
            .filter(|(amount, _)| *amount > 0)
            .map(|(amount, kind)| format!("deposited for {kind}: {} UNIT", exact_units(amount)))
            .collect();

        if self.is_partial {
            lines.push(format!(
                "only the chain's newest {MAX_SEARCHED} registrations were searched for deposits"
            ));
        }
        lines
    }
}

/// The deposit of the storage node with `key`; 0 if it is none.
async fn deposit_of(chain: &Chain, key: &[u8; 32]) -> Result<Balance, Error> {
    let Some(binding) = binding_of(chain, key).await? else { return Ok(0) };
    let key = StorageNodes::<Runtime>::hashed_key_for(binding.index.to_be_bytes());
    Ok(chain.read(&key).await?.map_or(0, |node: Node| node.deposit))
}
