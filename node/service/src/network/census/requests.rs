//! The requests of the census.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use futures::{StreamExt as _, stream};
use nsn_relay::{
    BlobId, ContentId,
    wire::{self, ExchangeError, MAX_HAS, WHOLE},
};
use tokio::time::timeout;

use super::Situation;
use crate::{
    catalogue::index::Row,
    network::{
        contact::{Contact, Contacts, TIMEOUT, TIMEOUTS},
        copies::Replies,
    },
};

/// Maximum number of storage nodes that are asked at a time.
const PARALLEL: usize = 16;

/// Time for which a node that does not know the request `WasWhole` gets no other one.
const REFUSAL_LASTS: Duration = Duration::from_mins(10);

/// Sends the requests.
pub(super) struct Requests {
    contacts: Contacts,
    /// When storage nodes have refused `WasWhole`, by index.
    refused_at: HashMap<u32, Instant>,
}

/// The result of a round.
#[derive(Default)]
pub(super) struct Round {
    /// By the number of the registration.
    pub(super) replies: BTreeMap<u32, Replies>,
    /// Number of the requests `Kept`.
    pub(super) sent: u32,
}

/// What one storage node has answered.
#[derive(Default)]
struct Inventory {
    /// In the order of the question; empty without an answer.
    shares: Vec<u8>,
    /// Numbers of the registrations of which it remembers a whole copy.
    were_whole: Vec<u32>,
    has_refused: bool,
}

fn request_count(contents: usize) -> u32 {
    u32::try_from(contents.div_ceil(MAX_HAS)).unwrap_or(u32::MAX)
}

impl Requests {
    pub(super) fn new(contacts: Contacts) -> Self {
        Self { contacts, refused_at: HashMap::new() }
    }

    /// Asks each storage node about its rows.
    pub(super) async fn send(
        &mut self,
        situation: &Situation,
        questions: &BTreeMap<u32, Vec<&Row>>,
    ) -> Round {
        self.refused_at.retain(|_, at| at.elapsed() < REFUSAL_LASTS);
        let asking: Vec<_> =
            questions.iter().map(|(node, rows)| self.ask(situation, *node, rows)).collect();
        let inventories: Vec<_> = stream::iter(asking).buffered(PARALLEL).collect().await;

        let mut round = Round::default();
        for ((node, rows), inventory) in questions.iter().zip(inventories) {
            let inventory = inventory.unwrap_or_default();
            round.sent = round.sent.saturating_add(request_count(rows.len()));
            if inventory.has_refused {
                self.refused_at.insert(*node, Instant::now());
            }

            for (position, row) in rows.iter().enumerate() {
                let replies = round.replies.entry(row.content.number).or_default();
                replies.shares.insert(*node, inventory.shares.get(position).copied());
            }
            for number in inventory.were_whole {
                round.replies.entry(number).or_default().was_whole = true;
            }
        }
        round
    }

    async fn ask(&self, situation: &Situation, node: u32, rows: &[&Row]) -> Option<Inventory> {
        let peer = *situation.peers.get(&node).filter(|_| !situation.excluded.contains(&node))?;
        let ids: Vec<_> = rows.iter().map(|row| ContentId(BlobId(row.content.id))).collect();
        let contact = self.contacts.of(peer)?;
        let within = TIMEOUT.saturating_mul(request_count(rows.len()));
        let shares = timeout(within, contact.kept(&ids)).await.ok()??;

        let mut inventory = Inventory { shares, ..Inventory::default() };
        let Contact::Other(link) = contact else { return Some(inventory) };
        if self.refused_at.contains_key(&node) {
            return Some(inventory);
        }

        let unseen = rows
            .iter()
            .zip(&inventory.shares)
            .filter(|(row, share)| row.copies.whole_ms.is_none() && **share < WHOLE);
        let numbers: Vec<u32> = unseen.map(|(row, _)| row.content.number).collect();
        match timeout(within, wire::was_whole(&*link, &numbers, TIMEOUTS)).await.ok()? {
            Ok(answers) => {
                inventory.were_whole = numbers
                    .iter()
                    .zip(answers)
                    .filter_map(|(number, was)| was.then_some(*number))
                    .collect();
            }
            Err(ExchangeError::Refused { code, .. } | ExchangeError::Reset(code)) => {
                inventory.has_refused = code == wire::Code::BadRequest;
            }
            Err(_) => return None,
        }
        Some(inventory)
    }
}
