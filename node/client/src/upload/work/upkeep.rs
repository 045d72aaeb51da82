//! What the worker does for finished films: it retires them, changes their titles, and renews them.

use nsn_overview::WARNING_WEEKS;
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
};

/// A film is renewed when fewer whole weeks are paid for: one week before `doctor` would warn.
const MIN_PAID_WEEKS: u32 = WARNING_WEEKS + 1;

impl Worker<'_> {
    /// Retires the films whose removal the node has recorded. A film that the node merely lacks stays, or a lost
    /// disk would delete the copies too.
    pub(super) async fn retire(&self) -> Result<(), Error> {
        let retirements = self.node.tasks().await?.retirements;
        if retirements.is_empty() {
            return Ok(());
        }

        let turn = self.account.take_turn().await?;
        let Registrar { chain, signer, .. } = &turn.registrar;
        let terms = Terms::read(chain).await?;
        let mut calls = Vec::new();
        for retirement in &retirements {
            calls.extend(self.calls_for(retirement, chain, &terms).await?);
        }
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

    /// The calls that a retirement still needs.
    async fn calls_for(
        &self,
        retirement: &Retirement,
        chain: &Chain,
        terms: &Terms,
    ) -> Result<Vec<RuntimeCall>, Error> {
        let Retirement { link: name, content_id, .. } = retirement;
        let mut calls = Vec::new();

        let link = link::read(chain, &self.account.id, name).await?;
        if link.is_some_and(|link| link.target.content == content_id.0.0) {
            calls.push(Call::set_link { name: name.as_str().into(), target: None }.into());
        }
        if let Some(content) = catalogue::content(chain, *content_id).await?
            && content.publisher == self.account.id
            && terms.is_renewable(&content)
        {
            calls.push(Call::retire { number: content.number }.into());
        }
        Ok(calls)
    }

    /// Writes changed titles and descriptions to the chain.
    pub(super) async fn describe(&self) -> Result<(), Error> {
        for waiting in self.node.tasks().await?.descriptions {
            let turn = self.account.take_turn().await?;
            // Read again within the turn, since a job may have moved the link meanwhile.
            let links = self.node.tasks().await?.descriptions;
            let Some(link) = links.iter().find(|link| link.name == waiting.name) else { continue };

            let id = link.played_id();
            let content = catalogue::content(&turn.registrar.chain, id).await?;
            if content
                .is_some_and(|it| it.state == State::Active && it.publisher == self.account.id)
            {
                turn.set_link(link, id).await?;
            }

            let report = Report::Described {
                title: link.title.clone(),
                description: link.description.clone(),
            };
            self.node.report(link, report).await?;
        }
        Ok(())
    }

    /// Renews all films of the account whose rent ends soon, also those that the node does not know any more.
    pub(super) async fn renew(&self) -> Result<(), Error> {
        let weeks = self.args.weeks;
        let chain = Chain::connect(&self.args.node.rpc_url).await?;
        let renewal =
            BulkRenewal::plan(&chain, &self.account.id, MIN_PAID_WEEKS.min(weeks), weeks).await?;

        for numbers in renewal.batches() {
            let turn = self.account.take_turn().await?;
            let Registrar { chain, signer, .. } = &turn.registrar;
            let Some(payment) = renewal.payment(chain, numbers).await? else { continue };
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
