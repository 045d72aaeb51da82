//! `nsn-node content retire` and `raise-copies`, and what all commands that change a registration share.

use clap::{Args, value_parser};
use nsn_relay::{BlobId, ContentId};
use nsn_runtime::{
    AccountId, RuntimeCall,
    catalogue::{COPIES, Content, State},
};
use serde_json::{Value, json};
use sp_core::crypto::Ss58Codec as _;

use super::{
    ending::name_registered,
    known::GivenId,
    parts::{PartsArgs, is_playlist},
};
use crate::{
    Error,
    catalogue::{self, Films, KEPT_WEEKS, Terms},
    submission::{Session, SignArgs, Submission},
    text::{count, escape, units},
};

/// Version of the first runtime that renews and retires a content after its end.
pub(super) const LATE_RENEWAL: u32 = 5;

/// `content retire`.
#[derive(Debug, Args)]
pub struct Retire {
    /// Link of a film, or its full content id, as printed by `content publish` and `content list --all`.
    content_id: GivenId,
    #[command(flatten)]
    parts: PartsArgs,
    #[command(flatten)]
    sign: SignArgs,
}

/// `content raise-copies`.
#[derive(Debug, Args)]
pub struct RaiseCopies {
    /// Link of a film, or its full content id, as printed by `content publish` and `content list --publisher`.
    content_id: GivenId,
    /// New total number of copies, at most 5.
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(i64::from(*COPIES.start())..=i64::from(*COPIES.end())))]
    copies: u8,
    #[command(flatten)]
    parts: PartsArgs,
    #[command(flatten)]
    sign: SignArgs,
}

impl Retire {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let session = self.sign.connect().await?;
        let rpc = session.chain.rpc();
        let id = self.content_id.whole(rpc).await?;
        let content = renewable(&session, id).await?;
        require_publisher(&session, &content, "retire the content")?;
        let mut ids = self.parts.find_some(rpc, id).await;
        if ids.len() > 1 {
            let others = playlists_of(&session, &content.publisher).await?;
            self.parts.keep_shared(rpc, &mut ids, others).await;
        }
        let mut calls = Vec::new();
        for id in ids {
            // Parts that have gone, or that another account has registered, stay as they are.
            if let Ok(Content { number, publisher, .. }) = renewable(&session, id).await
                && publisher == content.publisher
            {
                calls.push(RuntimeCall::Catalogue(pallet_catalogue::Call::retire { number }));
            }
        }
        name_registered("retiring", &content);

        let terms = Terms::read(&session.chain).await?;
        let done = format!(
            "storage nodes refuse {} now, and delete it in a day; viewers and other nodes may have copies. The \
             deposit returns from {}",
            name(&content),
            terms.day((terms.next_week() - 1).min(terms.week_of(content.ends)) + KEPT_WEEKS)
        );
        session
            .submit(Submission { call: batch(calls), amount: 0, done, fields: fields(&content) })
            .await
    }
}

impl RaiseCopies {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let session = self.sign.connect().await?;
        let chain = &session.chain;
        catalogue::require_newer_calls(chain, "raise copies")?;
        let id = self.content_id.whole(chain.rpc()).await?;
        let content = renewable(&session, id).await?;
        require_publisher(&session, &content, "raise the copies")?;
        let name = name(&content);
        if content.state == State::Ended {
            return Err(Error::Argument(format!("the time of {name} has ended: renew it first")));
        }

        let terms = Terms::read(chain).await?;
        let copies = self.copies;
        let mut calls = Vec::new();
        let mut amount = 0_u128;
        for id in self.parts.find(chain.rpc(), id).await? {
            let part = renewable(&session, id).await?;
            if part.copies < copies && part.publisher == content.publisher {
                let weeks = terms.first_unpaid(&part) - terms.next_week();
                amount = amount.saturating_add(terms.rent(part.bytes, copies - part.copies, weeks));
                calls.push(
                    pallet_catalogue::Call::raise_copies { number: part.number, copies }.into(),
                );
            }
        }

        let mut fields = fields(&content);
        fields.push(("copies", json!(copies.max(content.copies))));
        if calls.is_empty() {
            return session.report(
                &format!("{name} has {} copies already; nothing was paid", content.copies),
                fields,
            );
        }
        if let Some(accounts) =
            catalogue::accounts(chain).await?.filter(|it| *it < usize::from(copies))
        {
            return Err(Error::Argument(format!(
                "the chain has storage nodes of {} only, and each keeps one copy; nothing was paid",
                count(accounts as u64, "account")
            )));
        }

        let done = format!(
            "{name} gets {copies} copies for {} UNIT; storage nodes fetch the new ones",
            units(amount)
        );
        session.submit(Submission { call: batch(calls), amount, done, fields }).await
    }
}

/// Fails if the key file is that of another account. `action` completes "only its publisher can".
fn require_publisher(
    session: &Session,
    content: &Content<AccountId>,
    action: &str,
) -> Result<(), Error> {
    match &session.signer {
        Some(signer) if *signer.account() != content.publisher => Err(Error::Argument(format!(
            "only its publisher can {action}, which is {}; the key file is that of {}",
            content.publisher.to_ss58check(),
            signer.account().to_ss58check()
        ))),
        _ => Ok(()),
    }
}

/// One call that makes all of these, or none.
pub(crate) fn batch(calls: Vec<RuntimeCall>) -> RuntimeCall {
    match <[RuntimeCall; 1]>::try_from(calls) {
        Ok([call]) => call,
        Err(calls) => RuntimeCall::Utility(pallet_utility::Call::batch_all { calls }),
    }
}

/// The active playlists of an account.
async fn playlists_of(session: &Session, account: &AccountId) -> Result<Vec<ContentId>, Error> {
    let contents =
        Films::read(&session.chain, account).await?.all.into_iter().map(|film| film.content);
    let playlists = contents.filter(|it| {
        it.state == State::Active && is_playlist(&String::from_utf8_lossy(&it.media_type))
    });
    Ok(playlists.map(|it| ContentId(BlobId(it.id))).collect())
}

/// The title of a content, or its id if it is part of another one.
pub(super) fn name(content: &Content<AccountId>) -> String {
    match &*content.title {
        [] => format!("the content {}", hex::encode(content.id)),
        title => escape(&String::from_utf8_lossy(title)),
    }
}

/// What the JSON output states about a content.
pub(super) fn fields(content: &Content<AccountId>) -> Vec<(&'static str, Value)> {
    let title = String::from_utf8_lossy(&content.title);
    vec![("content_id", json!(hex::encode(content.id))), ("title", json!(title))]
}

/// The registration of a content that can be renewed and retired.
pub(super) async fn renewable(
    session: &Session,
    id: ContentId,
) -> Result<Content<AccountId>, Error> {
    let content = catalogue::registered(&session.chain, id).await?;
    let reason = match content.state {
        State::Active => return Ok(content),
        State::Ended if !session.chain.predates(LATE_RENEWAL) => return Ok(content),
        State::Ended => "its time has ended, and publishing it again registers it anew",
        State::Retired => "its publisher has retired it",
        State::TakenDown => "it was taken down on this chain",
    };
    Err(Error::Argument(format!("the content {id} is not kept any more: {reason}")))
}
