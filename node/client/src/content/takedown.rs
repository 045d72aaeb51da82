//! `nsn-node content take-down`, `spare` and `release`: what root decides about contents.

use std::io::{self, IsTerminal as _};

use clap::Args;
use futures::future::try_join_all;
use jsonrpsee::rpc_params;
use nsn_relay::ContentId;
use nsn_runtime::{
    AccountId, RuntimeCall,
    catalogue::{Content, State},
};
use pallet_catalogue::Call;
use serde_json::json;

use super::{
    ending::{is_nowhere, name_registered},
    known::{GivenId, describe_known},
    lifetime::{batch, fields, name},
};
use crate::{
    Error,
    api::RegisteredContent,
    catalogue::{self, require_newer_calls},
    print_remark,
    question::confirm,
    submission::{Session, SignArgs, as_root},
    tx::Chain,
};

/// `content take-down`.
#[derive(Debug, Args)]
pub struct TakeDown {
    /// Link of a film, or its full content id, as printed by `content list --all`.
    content_id: GivenId,
    /// Exempt this content although it has the same bytes, for example the author's own
    /// registration. Takes a link or a full content id. Can be repeated.
    #[arg(long, value_name = "ID")]
    spare: Vec<GivenId>,
    /// Bar the content even if it is not registered on the chain, for example a film that only a
    /// super-node has.
    #[arg(long)]
    unregistered: bool,
    #[command(flatten)]
    sign: SignArgs,
}

/// `content spare`.
#[derive(Debug, Args)]
pub struct Spare {
    /// Link of a film, or its full content id.
    content_id: GivenId,
    /// End the exemption.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    sign: SignArgs,
}

/// `content release`.
#[derive(Debug, Args)]
pub struct Release {
    /// Link of a film, or its full content id, as printed by `content list --all`.
    content_id: GivenId,
    #[command(flatten)]
    sign: SignArgs,
}

impl TakeDown {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let session = self.sign.connect().await?;
        let chain = &session.chain;
        let id = self.content_id.whole(chain.rpc()).await?;
        let spared_ids = try_join_all(self.spare.iter().map(|it| it.whole(chain.rpc()))).await?;
        if spared_ids.contains(&id) {
            return Err(Error::Argument(
                "--spare names the content that stays, not the one that is taken down".into(),
            ));
        }

        let mut calls = Vec::new();
        for spared in &spared_ids {
            calls.push(spare_call(chain, *spared, true).await?);
        }
        let (name, mut fields) = match catalogue::content(chain, id).await? {
            Some(content) => {
                name_registered("taking down", &content);
                Self::warn_of_others(chain, &content, &spared_ids).await;
                calls.push(Call::take_down { id: content.id }.into());
                (name(&content), fields(&content))
            }
            None if self.unregistered => {
                require_newer_calls(chain, "bar a content that is not registered")?;
                print_remark(format_args!(
                    "taking down {}, which has no publisher and no copies on the chain",
                    describe_known(chain.rpc(), id).await
                ));
                calls.push(Call::bar { id: id.0.0 }.into());
                (format!("the content {id}"), vec![("content_id", json!(id)), ("title", json!(""))])
            }
            None => {
                return Err(Error::Argument(format!(
                    "the content {id} is not registered on the chain {:?}; --unregistered bars it anyway",
                    chain.name()
                )));
            }
        };

        let spared: Vec<_> = spared_ids.iter().map(|id| format!("; {id} is spared")).collect();
        let done = format!(
            "{name} is taken down: relays refuse it, and storage nodes delete it{}",
            spared.concat()
        );
        fields.push(("spared", json!(spared_ids)));
        as_root(&session, batch(calls), done, fields).await
    }

    /// Names the registrations that may be the same file, and would be blocked too.
    async fn warn_of_others(chain: &Chain, content: &Content<AccountId>, spared_ids: &[ContentId]) {
        let answer = chain.rpc().request("content_v1_byLength", rpc_params![content.bytes]).await;
        let Ok::<Vec<RegisteredContent>, _>(others) = answer else {
            return print_remark(
                "warning: other registrations of the same file are blocked too, and this node cannot list them",
            );
        };

        for RegisteredContent { number, content_id, title, publisher, .. } in others {
            let Ok(id) = content_id.parse::<ContentId>() else { continue };
            if number != content.number && !spared_ids.contains(&id) {
                print_remark(format_args!(
                    "warning: {title:?} of {publisher} has the same length, and is blocked too if it is the same file; `nsn-node content spare {id}` lets it play"
                ));
            }
        }
    }
}

/// The call that spares a content, or ends that. Warns of an id that may be mistyped.
async fn spare_call(chain: &Chain, id: ContentId, spared: bool) -> Result<RuntimeCall, Error> {
    require_newer_calls(chain, "spare a content")?;
    match catalogue::content(chain, id).await? {
        Some(Content { state: State::TakenDown, .. }) if spared => {
            return Err(Error::Argument(format!(
                "{id} itself was taken down; `nsn-node content release` lifts that"
            )));
        }
        None if spared => {
            print_remark(format_args!("warning: the spared content {id} is not registered"))
        }
        _ => {}
    }
    Ok(Call::spare { id: id.0.0, spared }.into())
}

impl Spare {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let session = self.sign.connect().await?;
        let id = self.content_id.whole(session.chain.rpc()).await?;
        let call = spare_call(&session.chain, id, !self.undo).await?;

        let done = match self.undo {
            true => format!("{id} is no longer spared"),
            false => format!("{id} is spared: the takedown of another content does not block it"),
        };
        as_root(
            &session,
            call,
            done,
            vec![("content_id", json!(id)), ("spared", json!(!self.undo))],
        )
        .await
    }
}

impl Release {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let session = self.sign.connect().await?;
        require_newer_calls(&session.chain, "release a content")?;
        let id = self.content_id.whole(session.chain.rpc()).await?;
        let content = catalogue::registered(&session.chain, id).await?;

        let name = name(&content);
        let done = match content.state {
            State::Retired => {
                return session.report(&format!("{name} is retired already"), fields(&content));
            }
            State::TakenDown => {
                format!("the takedown of {name} is lifted: it can be published again")
            }
            State::Active | State::Ended => {
                name_registered("retiring", &content);
                confirm_retirement(&session, &content).await?;
                format!("{name} is retired: its room is free, and storage nodes delete it in a day")
            }
        };
        as_root(&session, Call::release { id: content.id }.into(), done, fields(&content)).await
    }
}

/// Warns before an active film that was delivered is retired, and lets a person decide. Root may have meant to free a
/// film that the takedown of another one blocks.
async fn confirm_retirement(session: &Session, content: &Content<AccountId>) -> Result<(), Error> {
    if content.state != State::Active || is_nowhere(session.chain.rpc(), content).await {
        return Ok(());
    }
    print_remark(format_args!(
        "warning: this film is not taken down, so it is retired: its copies are deleted, and its rent is lost. If another film's takedown blocks it, use `nsn-node content spare {}` instead",
        hex::encode(content.id)
    ));

    let is_terminal =
        io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
    let asks = is_terminal && !session.json && session.signer.is_some();
    if asks && !confirm("retire it?").await? {
        return Err(Error::Interrupted("nothing was signed".into()));
    }
    Ok(())
}
