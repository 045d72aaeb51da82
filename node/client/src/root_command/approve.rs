//! `nsn-node root approve` and `root cancel`.

use clap::Args;
use nsn_runtime::RuntimeCall;
use serde_json::json;

use super::{MemberArgs, hand_over, words};
use crate::{
    Error, print_remark,
    root::{Root, group::Group, proposal::Proposal},
    validator::{seats, stalled},
};

/// `root approve`.
#[derive(Debug, Args)]
pub struct Approve {
    #[command(flatten)]
    choice: Choice,

    /// Approve even if the call fails its checks, or this program does not know it.
    #[arg(long)]
    force: bool,
}

/// `root cancel`, and the common part of both commands.
#[derive(Debug, Args)]
pub struct Choice {
    /// The id of the waiting call, as `root show` prints it.
    id: String,

    #[command(flatten)]
    member: MemberArgs,
}

impl Choice {
    async fn find(&self, root: &Root<'_>) -> Result<(Group, Proposal), Error> {
        let unknown = || {
            Error::Argument(format!(
                "no call of root with the id {:?} waits: `nsn-node root show` lists them",
                self.id
            ))
        };
        let group = root.group.clone().ok_or_else(unknown)?;
        let mut proposals = Proposal::list(root.chain, &group).await?.into_iter();
        let proposal = proposals.find(|it| it.id().eq_ignore_ascii_case(self.id.trim()));
        Ok((group, proposal.ok_or_else(unknown)?))
    }

    pub(super) async fn cancel(&self) -> Result<(), Error> {
        let (chain, signer) = self.member.connect().await?;
        let (group, proposal) = self.find(&Root::read(&chain, false).await?).await?;
        if proposal.proposer != *signer.account() {
            return Err(Error::Argument(format!(
                "only {}, which has proposed the call, can cancel it",
                proposal.proposer
            )));
        }

        let included = chain.submit(&signer, proposal.cancellation(&group), 0).await?;
        self.member.report(included, "the call is cancelled", vec![("id", json!(proposal.id()))])
    }
}

impl Approve {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let member = &self.choice.member;
        let (chain, signer) = member.connect().await?;
        let root = Root::read(&chain, member.node.json).await?;
        let (_, proposal) = self.choice.find(&root).await?;
        let call = proposal.call(&chain).await?.ok_or_else(|| {
            Error::Argument("this node's blocks do not show the call: ask another node, or run the proposer's command with your own key".into())
        })?;

        let lines = words::describe(&chain, Some(&call)).await;
        lines.iter().for_each(|line| print_remark(format_args!("approving: {line}")));
        if !self.force {
            check(&root, &words::steps(&call)).await?;
        }

        let included = root.submit(&signer, call).await?;
        member.report(
            included,
            "the call is executed",
            vec![("id", json!(proposal.id())), ("steps", json!(lines))],
        )
    }
}

/// Makes the checks of the proposer's command again, since the chain may have changed, or a wallet has proposed
/// the call.
async fn check(root: &Root<'_>, steps: &[&RuntimeCall]) -> Result<(), Error> {
    let refuse = |reason: &str| Err(Error::Argument(format!("nothing was signed: {reason}")));
    for step in steps {
        match step {
            _ if words::words(step).is_none() => {
                return refuse(
                    "this program does not know the call; if you have checked it in a wallet, add --force",
                );
            }
            RuntimeCall::System(frame_system::Call::authorize_upgrade { .. }) => {
                return refuse(
                    "a hash does not show what a runtime does; approve with `nsn-node chain upgrade FILE`, which tries the file",
                );
            }
            RuntimeCall::Sudo(pallet_sudo::Call::set_key { .. })
                if !is_proven(root, steps, step).await? =>
            {
                return refuse(
                    "the new root has signed no trial call; use `nsn-node root hand-over`",
                );
            }
            RuntimeCall::Grandpa(pallet_grandpa::Call::note_stalled {
                best_finalized_block_number,
                ..
            }) => {
                stalled::last_finalized(root.chain, Some(*best_finalized_block_number), false)
                    .await?;
            }
            RuntimeCall::Validators(call) => {
                seats::risk_of(root.chain, call)
                    .await
                    .inspect(|risk| print_remark(format_args!("warning: {risk}")));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether `set_key` names the group that `steps` record last, and that group has signed its trial call.
async fn is_proven(
    root: &Root<'_>,
    steps: &[&RuntimeCall],
    set_key: &RuntimeCall,
) -> Result<bool, Error> {
    let group = steps.iter().rev().find_map(|step| Group::recorded_by(step));
    let Some(group) = group.filter(|group| hand_over::set_key(group) == *set_key) else {
        return Ok(false);
    };
    let trial = hand_over::read_trial(root, &group).await?;
    Ok(hand_over::missing_signatures(&group, trial.as_ref()) == 0)
}
