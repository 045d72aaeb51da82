//! What the worker does for finished films: it retires them, changes their titles, and renews them.

use std::collections::{BTreeSet, HashSet, VecDeque};

use nsn_relay::{BlobId, ContentId};
use nsn_runtime::{RuntimeCall, catalogue::State};
use nsn_upload::{Report, Retirement};
use pallet_catalogue::Call;
use serde_json::json;

use super::Worker;
use crate::{
    Error,
    catalogue::{self, Terms},
    content::{BulkRenewal, Registrar, batch, link},
    text::{count, units},
    tx::Chain,
    upload::funds::MIN_PAID_WEEKS,
};

impl Worker<'_> {
    /// Retires the films whose removal the node has recorded. A film that the node merely lacks stays, or a lost
    /// disk would delete the copies too.
    pub(super) async fn retire(&self) -> Result<(), Error> {
        if self.node.tasks().await?.retirements.is_empty() {
            return Ok(());
        }

        let turn = self.account.take_turn().await?;
        let Registrar { chain, signer, .. } = &turn.registrar;
        // Read again within the turn, since a job may have set a link meanwhile.
        let retirements = self.node.tasks().await?.retirements;
        let calls = self.calls_for(&retirements, chain).await?;
        if !calls.is_empty() {
            chain.submit_shared(signer, batch(calls), 0).await?;
        }

        let ids: Vec<_> = retirements.iter().map(|it| it.content_id).collect();
        self.node.confirm_retirements(&ids).await?;
        for Retirement { link, content_id, .. } in retirements {
            self.print(
                json!({ "event": "retired", "link": link, "content_id": content_id }),
                &format!("{link}: retired {content_id}"),
            );
        }
        Ok(())
    }

    /// The calls that these retirements still need, each once.
    async fn calls_for(
        &self,
        retirements: &[Retirement],
        chain: &Chain,
    ) -> Result<Vec<RuntimeCall>, Error> {
        let mut names = BTreeSet::new();
        let mut ids: HashSet<_> = retirements.iter().map(|it| it.content_id).collect();
        for retirement in retirements {
            let Some(link) = link::read(chain, &self.account.id, &retirement.link).await? else {
                continue;
            };
            let linked_id = ContentId(BlobId(link.target.content));
            if retirement.is_link_removed || linked_id == retirement.content_id {
                names.insert(link.name);
                ids.insert(linked_id);
            }
        }

        let terms = Terms::read(chain).await?;
        let mut calls: Vec<_> =
            names.into_iter().map(|name| Call::set_link { name, target: None }.into()).collect();
        for id in ids {
            if let Some(content) = catalogue::content(chain, id).await?
                && content.publisher == self.account.id
                && terms.is_renewable(&content)
            {
                calls.push(Call::retire { number: content.number }.into());
            }
        }
        Ok(calls)
    }

    /// Writes changed titles and descriptions to the chain. One that fails does not hold up the others.
    pub(super) async fn describe(&self) -> Result<(), Error> {
        let mut result = Ok(());
        for link in self.node.tasks().await?.descriptions {
            result = result.and(self.describe_link(&link.name).await);
        }
        result
    }

    async fn describe_link(&self, name: &str) -> Result<(), Error> {
        let turn = self.account.take_turn().await?;
        let chain = &turn.registrar.chain;
        let links = self.node.tasks().await?.descriptions;
        let Some(link) = links.iter().find(|link| link.name == name) else { return Ok(()) };

        // The film stays that of the chain, which may be newer than a restored backup.
        if let Some(linked) = link::read(chain, &self.account.id, name).await?
            && let id = ContentId(BlobId(linked.target.content))
            && let Some(content) = catalogue::content(chain, id).await?
            && content.state == State::Active
            && content.publisher == self.account.id
        {
            turn.require_balance(0).await?;
            turn.set_link(link, id).await?;
        }

        let report =
            Report::Described { title: link.title.clone(), description: link.description.clone() };
        self.node.report(link, report).await.map(drop)
    }

    /// Renews all films of the account whose rent ends soon, also those that the node does not know any more.
    pub(super) async fn renew(&self) -> Result<(), Error> {
        let weeks = self.args.weeks;
        let chain = Chain::connect(&self.args.node.rpc_url).await?;
        let renewal =
            BulkRenewal::plan(&chain, &self.account.id, MIN_PAID_WEEKS.min(weeks), weeks).await?;

        let mut batches: VecDeque<_> = renewal.batches().collect();
        if batches.is_empty() {
            chain.require_current()?;
        }
        while let Some(numbers) = batches.pop_front() {
            let turn = self.account.take_turn().await?;
            let Registrar { chain, signer, .. } = &turn.registrar;
            let Some(payment) = renewal.payment(chain, numbers).await? else { continue };

            // A low balance still renews the films that end first.
            let affordable = turn.require_balance(payment.amount).await;
            if affordable.is_err() && numbers.len() > 1 {
                let (sooner, later) = numbers.split_at(numbers.len() / 2);
                batches.push_front(later);
                batches.push_front(sooner);
                continue;
            }
            affordable?;
            chain.submit_shared(signer, payment.call, payment.amount).await?;

            let films = count(payment.films as u64, "film");
            self.print(
                json!({ "event": "renewed", "films": payment.films }),
                &format!(
                    "renewed {films} until {} for {} UNIT",
                    renewal.day(),
                    units(payment.amount)
                ),
            );
        }
        Ok(())
    }
}
