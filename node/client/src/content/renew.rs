//! `nsn-node content renew`: pays for more weeks of one registered content, or of all of an account.

use std::time::Duration;

use clap::{Args, value_parser};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use nsn_relay::{BlobId, ContentId};
use nsn_runtime::{
    AccountId, Balance, RuntimeCall,
    catalogue::{Content, MAX_WEEKS, State},
};
use serde_json::json;

use super::{
    ending::is_nowhere,
    known::GivenId,
    lifetime::{LATE_RENEWAL, batch, fields, name, renewable},
    nodes::has_copy,
    parts::PartsArgs,
};
use crate::{
    Error,
    catalogue::{self, Film, Films, Terms},
    parse_account, print_remark,
    submission::{Session, SignArgs, Submission},
    text::{count, units},
    tx::{Chain, Signer},
};

/// Weeks ahead for which `--all` pays by default.
const DEFAULT_WEEKS: u32 = 52;

/// Renewals in one transaction, which then takes about a tenth of a block.
const BATCH: usize = 250;

/// Maximum number of contents whose storage nodes are asked at a time.
const PARALLEL: usize = 2;

/// Time in blocks for which `--all` waits for earlier calls of the account.
const MAX_WAITED_BLOCKS: u32 = 20;

/// `content renew`.
#[derive(Debug, Args)]
pub struct Renew {
    /// Link of a film, or its full content id, as printed by `content publish` and `content list --all`.
    #[arg(required_unless_present = "all")]
    content_id: Option<GivenId>,
    /// Number of weeks to add. With --all, the number of weeks after the current week [default: 52
    /// with --all].
    ///
    /// You can pay up to 104 weeks ahead. If the content has expired, you also pay for the weeks
    /// since then.
    #[arg(
        long,
        value_name = "N",
        required_unless_present = "all",
        value_parser = value_parser!(u32).range(1..=i64::from(MAX_WEEKS))
    )]
    weeks: Option<u32>,
    /// Renew all contents of the account until the same date.
    ///
    /// Running the command again pays nothing twice. Contents that were never delivered are listed
    /// and skipped.
    #[arg(long, conflicts_with_all = ["content_id", "only"])]
    all: bool,
    /// With --all: the account whose contents are renewed [default: that of the key file].
    #[arg(long, value_name = "ADDRESS", value_parser = parse_account, conflicts_with = "content_id")]
    publisher: Option<AccountId>,
    #[command(flatten)]
    parts: PartsArgs,
    #[command(flatten)]
    sign: SignArgs,
}

/// What `--all` does with a content that ends too early.
#[derive(PartialEq, Eq)]
enum Decision {
    Renew,
    /// The chain would refuse it.
    Ignore,
    /// Its rent would buy nothing.
    Skip,
}

/// The renewal of many contents of an account until the same week.
pub(crate) struct BulkRenewal {
    terms: Terms,
    /// The first week that it does not pay for.
    until: u32,
    /// The numbers of the registrations that it renews.
    active: Vec<u32>,
    ended: Vec<u32>,
    /// The ids that it leaves out.
    skipped: Vec<String>,
}

/// One transaction of a [`BulkRenewal`].
pub(crate) struct Payment {
    pub(crate) call: RuntimeCall,
    pub(crate) amount: Balance,
    pub(crate) films: usize,
}

impl Renew {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let session = self.sign.connect().await?;
        let weeks = self.weeks.unwrap_or(DEFAULT_WEEKS);
        match &self.content_id {
            Some(id) => self.renew_one(session, id, weeks).await,
            None => self.renew_all(session, weeks).await,
        }
    }

    async fn renew_all(&self, session: Session, weeks: u32) -> Result<(), Error> {
        let chain = &session.chain;
        let payer = session.signer.as_ref().map(Signer::account);
        let account = self.publisher.as_ref().or(payer);
        let account =
            account.ok_or_else(|| Error::Argument("name the account with --publisher".into()))?;

        let renewal = BulkRenewal::plan(chain, account, weeks, weeks).await?;
        let day = renewal.day();
        let fields = |renewed: usize| {
            let ends = renewal.until.saturating_mul(renewal.terms.summary.week);
            vec![
                ("renewed", json!(renewed)),
                ("skipped", json!(renewal.skipped)),
                ("ends", json!(ends)),
            ]
        };

        let mut has_renewed = false;
        for numbers in renewal.batches() {
            // A renewal adds weeks, so it is computed from what other commands have paid until now.
            if let Some(payer) = payer {
                wait_for_pool(chain, payer).await?;
            }
            let Some(Payment { call, amount, films }) = renewal.payment(chain, numbers).await?
            else {
                continue;
            };

            let fields = fields(films);
            let films = count(films as u64, "film");
            session.remark(&format!("renewing {films} until {day} costs {} UNIT", units(amount)));
            let done = format!("renewed {films} until {day} for {} UNIT", units(amount));
            session.submit_shared(Submission { call, amount, done, fields }).await?;
            has_renewed = true;
        }

        if !has_renewed {
            session.report(
                &format!("nothing to renew: no stored film of the account ends before {day}"),
                fields(0),
            )?;
        }
        Ok(())
    }

    async fn renew_one(&self, session: Session, id: &GivenId, weeks: u32) -> Result<(), Error> {
        let rpc = session.chain.rpc();
        let id = id.whole(rpc).await?;
        let content = renewable(&session, id).await?;
        let terms = Terms::read(&session.chain).await?;
        // All parts of a film get one end.
        let until = terms.first_unpaid(&content) + weeks;
        let mut calls = Vec::new();
        let mut amount: Balance = 0;
        for id in self.parts.find(rpc, id).await? {
            let part = renewable(&session, id).await?;
            if part.state == State::Ended && has_copy(rpc, id).await? != Some(true) {
                return Err(Error::Argument(format!(
                    "the time of {id} has ended, and no storage node that answers has a whole copy; nothing \
                     was paid. Publish the file again"
                )));
            }
            if part.state == State::Active && is_nowhere(rpc, &part).await {
                print_remark(format_args!(
                    "warning: no storage node has a whole copy of {id}; publish the file again"
                ));
            }
            if let Some((call, rent)) = terms.renewal(&part, until) {
                calls.push(call);
                amount = amount.saturating_add(rent);
            }
        }

        let name = name(&content);
        let day = terms.day(until);
        let price = units(amount);
        session.remark(&format!("renewing {name} until {day} costs {price} UNIT"));
        let done = format!(
            "{} {} added to {name} for {price} UNIT: it is paid for until {day}",
            count(weeks.into(), "week"),
            if weeks == 1 { "was" } else { "were" },
        );
        let mut fields = fields(&content);
        fields.push(("ends", json!(until.saturating_mul(terms.summary.week))));
        session.submit(Submission { call: batch(calls), amount, done, fields }).await
    }
}

impl BulkRenewal {
    /// Plans to pay `weeks` ahead for the contents that are paid for less than `min_weeks` ahead. Prints those
    /// that it leaves out.
    pub(crate) async fn plan(
        chain: &Chain,
        account: &AccountId,
        min_weeks: u32,
        weeks: u32,
    ) -> Result<Self, Error> {
        let terms = Terms::read(chain).await?;
        let mut films = Films::read(chain, account).await?.all;
        films.retain(|film| terms.renewal(&film.content, terms.next_week() + min_weeks).is_some());
        let deciding = stream::iter(&films).map(|film| decide(chain, film, &terms));
        let decisions: Vec<_> = deciding.buffered(PARALLEL).try_collect().await?;

        let until = terms.next_week() + weeks;
        let mut plan =
            Self { terms, until, active: Vec::new(), ended: Vec::new(), skipped: Vec::new() };
        for (Film { content, .. }, decision) in films.iter().zip(decisions) {
            if decision == Decision::Renew {
                let list =
                    if content.state == State::Active { &mut plan.active } else { &mut plan.ended };
                list.push(content.number);
            } else if decision == Decision::Skip {
                let id = hex::encode(content.id);
                print_remark(format_args!(
                    "warning: {} is not renewed, since no whole copy of {id} was found; publish the file again",
                    name(content)
                ));
                plan.skipped.push(id);
            }
        }
        Ok(plan)
    }

    /// The day until which it pays.
    pub(crate) fn day(&self) -> String {
        self.terms.day(self.until)
    }

    /// The numbers for each transaction. Ended contents need capacity again, so their failure must not keep the
    /// others from being renewed.
    pub(crate) fn batches(&self) -> impl Iterator<Item = &[u32]> {
        self.active.chunks(BATCH).chain(self.ended.chunks(BATCH))
    }

    /// What a batch lacks at the best block; `None` if it is paid for.
    pub(crate) async fn payment(
        &self,
        chain: &Chain,
        numbers: &[u32],
    ) -> Result<Option<Payment>, Error> {
        let mut contents: Vec<Content<AccountId>> =
            chain.call_runtime("CatalogueApi_contents", &numbers).await?;
        contents.retain(|it| matches!(it.state, State::Active | State::Ended));
        let (calls, rents): (Vec<_>, Vec<_>) =
            contents.iter().filter_map(|it| self.terms.renewal(it, self.until)).unzip();

        let amount = rents.into_iter().fold(0, Balance::saturating_add);
        let films = calls.len();
        Ok((films > 0).then(|| Payment { call: batch(calls), amount, films }))
    }
}

async fn decide(chain: &Chain, film: &Film, terms: &Terms) -> Result<Decision, Error> {
    let content = &film.content;
    let id = ContentId(BlobId(content.id));

    let is_stored = match content.state {
        // Even a lost film can return from a cache or a backup, and its rent is worth less than that.
        State::Active if film.was_whole != Some(false) => true,
        // A film must not end because one of its storage nodes is silent.
        State::Active => !is_nowhere(chain.rpc(), content).await,
        State::Ended if terms.is_renewable(content) && !chain.predates(LATE_RENEWAL) => {
            if catalogue::content(chain, id)
                .await?
                .is_none_or(|latest| latest.number != content.number)
            {
                return Ok(Decision::Ignore);
            }
            has_copy(chain.rpc(), id).await? == Some(true)
        }
        State::Ended | State::Retired | State::TakenDown => return Ok(Decision::Ignore),
    };
    Ok(if is_stored { Decision::Renew } else { Decision::Skip })
}

/// Waits until no call of the paying account is in the pool, as that of an interrupted command may.
pub(crate) async fn wait_for_pool(chain: &Chain, payer: &AccountId) -> Result<(), Error> {
    for _ in 0..MAX_WAITED_BLOCKS {
        let (_, waiting) = chain.account(payer).await?;
        if waiting == 0 {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(chain.slot_ms())).await;
    }
    Err(Error::Argument(
        "an earlier call of the account still waits for a block: repeat this command later".into(),
    ))
}
