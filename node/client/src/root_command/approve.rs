//! `nsn-node root approve` and `root cancel`.

use clap::Args;
use nsn_base::input::parse_hex_array;
use nsn_runtime::RuntimeCall;
use serde_json::json;

use super::{MemberArgs, hand_over, words};
use crate::{
    Error, print_remark,
    root::{
        Root,
        group::Group,
        proposal::{Details, ID_BYTES, Proposal},
    },
    tx::Chain,
    validator::{
        guard::{self, Change},
        stalled,
    },
};

/// `root approve`.
#[derive(Debug, Args)]
pub struct Approve {
    #[command(flatten)]
    choice: Choice,

    /// Approve even if the call would stop blocks or finality, or this program does not know it.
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

/// A waiting call that a member has named.
struct Chosen {
    group: Group,
    proposal: Proposal,
    details: Details,
    /// The group's proposals that were made before it.
    older: Vec<Proposal>,
}

impl Choice {
    async fn find(&self, root: &Root<'_>) -> Result<Chosen, Error> {
        let unknown = |advice: &str| {
            root.chain.require_current().err().unwrap_or_else(|| {
                Error::Argument(format!(
                    "no call of root with the id {:?} waits: {advice}",
                    self.id
                ))
            })
        };
        let ended = || {
            unknown("`nsn-node root show` lists them. An executed or cancelled call keeps no id")
        };
        let malformed = |_| {
            unknown(
                "that is no id, which has 40 hexadecimal digits; copy it from `nsn-node root show`",
            )
        };
        let id = hex::encode(parse_hex_array::<ID_BYTES>(&self.id).map_err(malformed)?);
        let group = root.group.clone().ok_or_else(ended)?;

        let mut older = Proposal::list(root.chain, &group).await?;
        let position = older.iter().position(|it| it.unique_id() == id || it.call_id() == id);
        let proposal = position.and_then(|it| older.drain(it..).next()).ok_or_else(ended)?;
        let details = proposal.details(root.chain).await?;
        if id != details.id && id != proposal.unique_id() && details.call.is_some() {
            return Err(unknown(&format!(
                "it is an id of 0.4.0, whose call may have been executed. An equal call was proposed in block {}, and has the id {}",
                proposal.opened.height, details.id
            )));
        }
        Ok(Chosen { group, proposal, details, older })
    }

    pub(super) async fn cancel(&self) -> Result<(), Error> {
        let (chain, signer) = self.member.connect().await?;
        let Chosen { group, proposal, details, .. } =
            self.find(&Root::read(&chain, false).await?).await?;
        if proposal.proposer != *signer.account() {
            return Err(Error::Argument(format!(
                "only {}, which has proposed the call, can cancel it",
                proposal.proposer
            )));
        }

        let included = chain.submit(&signer, proposal.cancellation(&group), 0).await?;
        self.member.report(included, "the call is cancelled", vec![("id", json!(details.id))])
    }
}

impl Approve {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let member = &self.choice.member;
        let (chain, signer) = member.connect().await?;
        let root = Root::read(&chain, member.node.json).await?;
        let Chosen { group, proposal, details, older } = self.choice.find(&root).await?;
        let call = details.call.ok_or_else(|| {
            Error::Argument("this node's blocks do not show the call: ask another node, or run the proposer's command with your own key".into())
        })?;

        let lines = words::describe(&chain, Some(&call)).await;
        lines.iter().for_each(|line| print_remark(format_args!("approving: {line}")));
        root.check(&signer)?;
        if !self.force {
            check(&root, &words::steps(&call)).await?;
            if !proposal.is_signed_by(signer.account(), &group) {
                check_finality(&chain, &call, &older).await?;
            }
        }

        let included = root.sign(&group, &signer, call, Some(&proposal)).await?;
        member.report(
            included,
            "the call is executed",
            vec![("id", json!(details.id)), ("steps", json!(lines))],
        )
    }
}

/// What a call changes in the list of validators.
fn change_of(call: &RuntimeCall) -> Change {
    Change::of(words::steps(call).into_iter().filter_map(|step| match step {
        RuntimeCall::Validators(call) => Some(call),
        _ => None,
    }))
}

/// Fails if a call changes the validators so that finality would stop.
///
/// Other members may approve another change at the same moment, and each could be safe only alone. So the older
/// proposals count as executed: of two such calls, only the older passes.
async fn check_finality(
    chain: &Chain,
    call: &RuntimeCall,
    older: &[Proposal],
) -> Result<(), Error> {
    let change = change_of(call);
    if change.is_empty() {
        return Ok(());
    }

    let mut ids = Vec::new();
    let mut possible = Vec::new();
    for proposal in older {
        let Details { id, call } = proposal.details(chain).await?;
        if let Some(other) = call.as_ref().map(change_of).filter(|it| !it.is_empty()) {
            ids.push(id);
            possible.push(other);
        }
    }

    let Some(risk) = guard::objection(chain, &change, &possible).await? else {
        if let Some(risk) = guard::warning(chain, &change).await {
            print_remark(format_args!("warning: {risk}"));
        }
        return Ok(());
    };
    let others = match ids.is_empty() {
        true => String::new(),
        false => {
            format!(
                " Older calls that wait count too, as far as they would do harm: {}.",
                ids.join(" and ")
            )
        }
    };
    Err(Error::Argument(format!(
        "nothing was signed: {risk}.{others} First start or remove the validators that have failed, and bind the node of a new one; --force signs it anyway"
    )))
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
