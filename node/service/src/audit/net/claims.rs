//! Asks storage nodes what they claim to have, to fill the [`Shortlist`] of a subject.

use std::{
    collections::{BTreeMap, HashSet},
    time::Instant,
};

use futures::{StreamExt as _, stream};
use nsn_base::sync::lock;
use nsn_p2p::identity::peer_id_of;
use nsn_relay::{
    ContentId,
    client::probe::Peer,
    placement::audit::{FURTHER_DRAWS, witnesses},
    wire::WHOLE,
};
use pallet_audits_runtime_api::DELIVERIES;
use tokio::task::spawn_blocking;

use super::ProbeNetwork;
use crate::audit::{
    assigned::{Candidate, select_round},
    shortlist::{Claims, Shortlist},
};

/// Maximum number of nodes that are asked at a time for one subject.
const PARALLEL: usize = 8;

/// Time that a witness may take for all its claims, in timeouts of a probe.
const WITNESS_DEADLINES: u32 = 2;

impl ProbeNetwork {
    /// The contents that the storage node `subject` is asked for after a refusal that did not count. `None` if the
    /// chain cannot be read.
    pub(super) async fn upcoming(
        &self,
        subject: u32,
        refused: ContentId,
        failing: &[u32],
    ) -> Option<Vec<ContentId>> {
        // A subject has one probe at a time.
        let mut list = lock(&self.shortlists).remove(&subject).unwrap_or_default();
        if list.round == 0 {
            self.add_round(subject, &mut list).await?;
        }
        list.pass(refused, failing);

        while list.upcoming().len() < usize::from(DELIVERIES) && list.round <= FURTHER_DRAWS {
            self.add_round(subject, &mut list).await?;
        }

        let upcoming = list.upcoming();
        lock(&self.shortlists).insert(subject, list);
        Some(upcoming)
    }

    async fn add_round(&self, subject: u32, list: &mut Shortlist) -> Option<()> {
        let drawn = self.draw(subject, list.round).await?;
        let drawn = list.take_new(drawn);
        let placement = self.catalogue.nodes().view.placement.clone();
        let witnesses_of = |it: &Candidate| witnesses(&placement, subject, it.number, it.copies);

        let mut questions = BTreeMap::<u32, Vec<ContentId>>::new();
        for content in &drawn {
            for node in witnesses_of(content).0.into_iter().chain([subject]) {
                questions.entry(node).or_default().push(content.id);
            }
        }
        questions.retain(|node, _| !list.ignored.contains(node));

        let mut asking = Vec::new();
        for (node, ids) in &questions {
            asking.push(async move {
                let began = Instant::now();
                (self.whole_among(*node, ids).await, began.elapsed())
            });
        }
        let answers: Vec<_> = stream::iter(asking).buffered(PARALLEL).collect().await;
        let mut whole = HashSet::new();
        for (node, (answer, took)) in questions.keys().copied().zip(answers) {
            // A witness that delays each round would make the subject's probes miss the report.
            let waited = list.waited.entry(node).or_default();
            *waited += took;
            let is_slow = node != subject && *waited > self.config.deadline * WITNESS_DEADLINES;

            match answer.filter(|_| !is_slow) {
                Some(ids) => whole.extend(ids.into_iter().map(|id| (node, id))),
                None => list.ignored.extend([node]),
            }
        }

        // A subject that does not answer is probed for everything, so that its silence counts.
        let is_silent = list.ignored.contains(&subject);
        list.extend(drawn.iter().map(|content| {
            let claims = |node: &u32| whole.contains(&(*node, content.id));
            let (mut witnesses, needed) = witnesses_of(content);
            witnesses.retain(claims);
            Claims {
                id: content.id,
                is_claimed_by_subject: is_silent || claims(&subject),
                witnesses,
                needed,
            }
        }));
        Some(())
    }

    async fn draw(&self, subject: u32, round: usize) -> Option<Vec<Candidate>> {
        let catalogue = self.catalogue.clone();
        let block = self.window_begins.saturating_sub(1);
        let draw = move || {
            let at = catalogue.at(block).ok()??;
            select_round(&at, subject, round, |numbers| catalogue.registrations(at.hash, numbers))
                .ok()
        };
        spawn_blocking(draw).await.ok()?
    }

    /// Those of some contents of which a storage node claims to have all; `None` if it does not answer.
    async fn whole_among(&self, node: u32, ids: &[ContentId]) -> Option<Vec<ContentId>> {
        let key = self.catalogue.nodes().get(node)?.key;
        let peer = Peer { id: peer_id_of(&key)?, addrs: self.endpoint(key).await.ok()?.addrs };
        let shares = self.prober.kept(&peer, ids, self.config.deadline).await.ok()?;
        Some(
            ids.iter()
                .zip(shares)
                .filter(|(_, share)| *share == WHOLE)
                .map(|(id, _)| *id)
                .collect(),
        )
    }
}
