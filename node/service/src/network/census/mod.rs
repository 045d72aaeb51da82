//! Counts the copies of all registered contents by asking their storage nodes, and saves them in the index.
//!
//! Two loops run side by side. One asks at a fixed rate, whatever the size of the catalogue. The other judges the
//! saved answers again when a storage node stops, joins or leaves, which needs no request.

mod requests;
mod schedule;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use codec::{Decode, Encode};
use libp2p::PeerId;
use nsn_base::clock::unix_ms;
use nsn_overview::CopyState;
use nsn_relay::placement::plan::NEXT_IN_LINE;
use tokio::{sync::watch, time::sleep};

use self::{requests::Requests, schedule::Schedule};
use super::copies::{Circumstances, Replies, judge};
use crate::catalogue::{
    Catalogue, StorageNodes,
    index::{Error, Row, Table, Writer},
};
use crate::network::contact::Contacts;

/// Time for each request to another node, and the shortest pause between two rounds.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
const MIN_PAUSE: Duration = Duration::from_secs(2);

/// Rows that are judged again in one transaction.
const PAGE: usize = 2_000;

/// What the states of all contents depend on, beside the answers.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Conditions {
    /// Revision of the list of storage nodes.
    pub(super) revision: u32,
    /// Indices of the storage nodes that do not serve.
    pub(super) down: BTreeSet<u32>,
}

/// The storage nodes as chain and survey show them.
#[derive(Clone, Default)]
pub(super) struct Situation {
    pub(super) nodes: StorageNodes,
    pub(super) conditions: Conditions,
    /// Those whose copies are counted, by index.
    pub(super) peers: BTreeMap<u32, PeerId>,
    /// Indices of those that have retired, and still serve.
    pub(super) leaving: BTreeSet<u32>,
    /// Indices of those that the setting `survey_every` forbids to ask.
    pub(super) excluded: BTreeSet<u32>,
}

/// The census, and what it shares with the overview.
pub(super) struct Census {
    catalogue: Catalogue,
    contacts: Contacts,
    block_time: Duration,
    /// `None` until the storage nodes are known.
    pub(super) situation: watch::Sender<Option<Arc<Situation>>>,
    /// When the last complete pass began, in milliseconds since 1970.
    pub(super) counted_ms: watch::Sender<Option<u64>>,
}

impl Census {
    pub(super) fn new(catalogue: Catalogue, contacts: Contacts, block_time: Duration) -> Self {
        Self {
            catalogue,
            contacts,
            block_time,
            situation: watch::Sender::new(None),
            counted_ms: watch::Sender::new(None),
        }
    }

    /// Never returns. The index repairs or reports its own failures, so each loop just tries again.
    pub(super) async fn run(self: &Arc<Self>) {
        let asking = async {
            let mut schedule = Schedule::new(rand::random());
            let mut requests = Requests::new(self.contacts.clone());
            loop {
                let sent = self.ask(&mut schedule, &mut requests).await.unwrap_or(0);
                sleep(REQUEST_INTERVAL.saturating_mul(sent).max(MIN_PAUSE)).await;
            }
        };
        let judging = async {
            let mut changes = self.situation.subscribe();
            while changes.changed().await.is_ok() {
                let _ = self.judge_all().await;
            }
        };
        tokio::join!(asking, judging);
    }

    fn situation(&self) -> Option<Arc<Situation>> {
        self.situation.borrow().clone()
    }

    /// Asks about the contents that are due. Returns the number of requests.
    async fn ask(
        self: &Arc<Self>,
        schedule: &mut Schedule,
        requests: &mut Requests,
    ) -> Result<u32, Error> {
        let Some(situation) = self.situation() else { return Ok(0) };
        let index = &self.catalogue.index;
        let nodes = situation.peers.len();
        let contents = situation.nodes.summary.next_number;

        let mut next = schedule.clone();
        let take = index.read(move |view| {
            Ok((next.take_due(view, nodes, contents, Instant::now(), unix_ms())?, next))
        });
        let (rows, next) = take.await?;

        let round = requests.send(&situation, &situation.questions(&rows)).await;
        if !rows.is_empty() {
            let census = Arc::clone(self);
            let saving = index.write(move |writer| {
                let mut current = Vec::new();
                for asked in &rows {
                    let row = writer.view().row(asked.content.number)?;
                    current.extend(row.filter(|it| it.content.id == asked.content.id));
                }
                census.save(writer, &current, &round.replies)
            });
            saving.await?;
        }

        self.counted_ms.send_replace(next.counted_ms);
        *schedule = next;
        Ok(round.sent)
    }

    /// Judges all rows again, unless that was done under the present conditions.
    async fn judge_all(self: &Arc<Self>) -> Result<(), Error> {
        let index = &self.catalogue.index;
        let key = || Table::Judged.key(&[]);
        let conditions = self.situation().map(|it| it.conditions.clone());
        let judged: Option<Conditions> = index.read(move |view| view.get(&key())).await?;
        let Some(conditions) =
            conditions.filter(|it| judged.as_ref() != Some(it) && index.status().is_complete)
        else {
            return Ok(());
        };

        let mut is_uniform = true;
        let mut next = Some(0);
        while let Some(first) = next {
            let census = Arc::clone(self);
            let conditions = conditions.clone();
            is_uniform &= self.situation().is_some_and(|it| it.conditions == conditions);

            let page = index.write(move |writer| {
                let rows = writer.view().by_number(first, u32::MAX, PAGE)?;
                census.save(writer, &rows, &BTreeMap::new())?;
                match rows.len() < PAGE && is_uniform {
                    true => writer.put(&key(), &conditions)?,
                    false => writer.remove(&key())?,
                }
                Ok(rows.get(PAGE - 1).map(|last| last.content.number + 1))
            });
            next = page.await?;
        }
        Ok(())
    }

    /// Judges rows by the newest situation, and writes those that have changed. Blocks the thread.
    fn save(
        &self,
        writer: &mut Writer<'_>,
        rows: &[Row],
        replies: &BTreeMap<u32, Replies>,
    ) -> Result<(), Error> {
        let Some(situation) = self.situation() else { return Ok(()) };
        let nodes = &situation.nodes;
        let active =
            nodes.list.iter().filter(|node| node.until.is_none()).map(|node| node.index).collect();
        let listed = situation.peers.keys().copied().collect();
        let no_replies = Replies::default();

        for row in rows.iter().filter(|row| row.is_active()) {
            let content = &row.content;
            let now = Circumstances {
                paid: content.copies,
                age: self
                    .block_time
                    .saturating_mul(nodes.block.number.saturating_sub(content.registered)),
                responsible: &nodes.view.placement.nodes_of(content.number, content.copies.into()),
                active: &active,
                listed: &listed,
                down: &situation.conditions.down,
                now_ms: unix_ms(),
            };
            let replies = replies.get(&content.number).unwrap_or(&no_replies);
            writer.set_copies(row, judge(&row.copies, replies, &now))?;
        }
        Ok(())
    }
}

impl Situation {
    /// The rows that each storage node is asked about: those that it has to keep or had, and those with too few
    /// copies for which it is next in line. A leaving node is also asked about those without a copy.
    fn questions<'a>(&self, rows: &'a [Row]) -> BTreeMap<u32, Vec<&'a Row>> {
        let mut questions = BTreeMap::<_, Vec<_>>::new();
        for row in rows {
            let further = if row.copies.state == CopyState::Complete { 0 } else { NEXT_IN_LINE };
            let line = self
                .nodes
                .view
                .placement
                .nodes_of(row.content.number, usize::from(row.content.copies) + further);
            let leaving = self.leaving.iter().copied().filter(|_| row.copies.available == 0);
            let asked: BTreeSet<u32> =
                row.copies.answers.iter().map(|it| it.node).chain(line).chain(leaving).collect();

            for node in asked.difference(&self.conditions.down) {
                questions.entry(*node).or_default().push(row);
            }
        }
        questions
    }
}
