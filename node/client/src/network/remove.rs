//! `nsn-node network remove`: takes a living or lost machine out of the network.
//!
//! It ends the validator's seat, retires the storage node, and unbinds the key. Each step looks at the chain
//! first, so the command can be repeated, and once the binding's delay is over it returns the deposits.
//! A living machine is needed until the chain releases it, and others have all its films.

mod films;
mod machine;

use std::path::PathBuf;

use clap::Args;
use libp2p::PeerId;
use nsn_base::input::parse_peer;
use nsn_overview::{Node, Overview};
use nsn_runtime::{AccountId, BlockNumber, Runtime, RuntimeCall};
use serde_json::json;

use self::films::Handover;
use super::{read_signer, seat::change_delay};
use crate::{
    Error, catalogue,
    overview::read_overview,
    print_remark,
    root::{Root, sudo},
    rpc::ClientArgs,
    storage::{Target, binding_of, duration, target},
    text::{count, escape},
    tx::{CallError, Chain, Signer},
    validator::{
        guard::{self, Change},
        seats::{self, Seats},
    },
};

/// Number of copies that a film gets by default.
const USUAL_COPIES: usize = 3;

/// `network remove`.
#[derive(Debug, Args)]
pub struct Remove {
    /// The machine as `network status` shows it: its host or its short id. A PeerId works too.
    machine: String,

    /// Key file of the machine's account. To remove a validator, repeat the option with the key
    /// file of root, or of one of its members.
    #[arg(long, value_name = "FILE", required = true)]
    key_file: Vec<PathBuf>,

    #[command(flatten)]
    node: ClientArgs,
}

/// What the chain still holds of a bound node. Times are in blocks from now.
struct Membership {
    account: AccountId,
    /// Whether it is a storage node that has not retired.
    is_storing: bool,
    /// Time for which it still serves its films.
    serves_for: BlockNumber,
    /// Time until the binding can be withdrawn; `None` before the unbind request.
    bound_for: Option<BlockNumber>,
}

impl Remove {
    /// Takes the steps that are due, and prints what remains.
    ///
    /// # Errors
    /// If the machine is unknown, a key is missing, or finality would stop. Nothing is signed then.
    pub async fn run(&self) -> Result<(), Error> {
        let signers =
            self.key_file.iter().map(|file| read_signer(file)).collect::<Result<Vec<_>, _>>()?;
        let chain = Chain::connect_to_change(&self.node.rpc_url, None).await?;
        let overview = read_overview(chain.rpc()).await?;
        if let Some(halt) = overview.halt_text() {
            return Err(Error::Argument(format!(
                "{halt} No machine is removed until it moves again: see docs/validator.md#finality-stands-still"
            )));
        }

        // A node that is no longer listed is known only by its PeerId.
        let find = || {
            machine::find(&overview, &self.machine).map_err(|text| Error::Argument(escape(&text)))
        };
        let peer: PeerId = match parse_peer(&self.machine) {
            Ok(peer) => peer,
            Err(_) => find()?.peer_id.parse().map_err(|_| CallError::Unreadable("the PeerId"))?,
        };
        let Target { key, .. } = target(chain.rpc(), Some(peer)).await?;
        let Some(membership) = Membership::read(&chain, key).await? else {
            let handover = Handover::read(chain.rpc(), peer).await;
            handover.warnings().into_iter().for_each(print_remark);
            return self.print_end(peer, &handover);
        };
        let node = find()?;

        let account = &membership.account;
        let owner = signers.iter().find(|signer| signer.account() == account).ok_or_else(|| {
            Error::Argument(format!(
                "{peer} is bound to {account}: add --key-file with the key of that account. If that key is lost, root can still end its seat with `nsn-node validator remove {account}`"
            ))
        })?;
        let validates_for = self.end_seat(&chain, &overview, node, account, &signers).await?;
        submit_all(&chain, owner, membership.leaving_calls(key)).await?;

        let is_lost = machine::is_lost(&overview, node);
        let handover = Handover::read(chain.rpc(), peer).await;
        handover.warnings().into_iter().for_each(print_remark);

        // Other nodes may no longer find an unbound one. The deposits of a silent machine need not wait.
        if membership.may_withdraw() && !handover.is_incomplete() {
            let withdrawal = pallet_reputation::Call::withdraw { key };
            submit_all(&chain, owner, vec![withdrawal.into()]).await?;
        }
        let Some(remaining) = Membership::read(&chain, key).await? else {
            return self.print_end(peer, &handover);
        };
        if remaining.serves_for > 0 {
            self.warn_of_copies(&chain).await?;
        }
        if overview.missing_copies.count > 0 || overview.missing_copies.is_incomplete {
            self.remark(&format!(
                "warning: {}; keep this machine's disk until `nsn-node network status` names none",
                overview.missing_copies
            ));
        }

        let needed_for = if is_lost { 0 } else { validates_for.max(remaining.serves_for) };
        self.print_progress(
            &chain,
            peer,
            &handover,
            needed_for,
            remaining.bound_for.unwrap_or(0).max(remaining.serves_for),
        )
    }

    /// Ends the seat if this machine holds it. Returns the blocks for which finality may still need the machine.
    async fn end_seat(
        &self,
        chain: &Chain,
        overview: &Overview,
        node: &Node,
        account: &AccountId,
        signers: &[Signer],
    ) -> Result<BlockNumber, Error> {
        let seats = Seats::read(chain, overview).await?;
        let has_seat =
            seats.listed.contains(account) || seats::is_suspended(chain, account).await?;
        // The overview follows finality, and the old validators have to finalise the change.
        let is_serving =
            seats.serving.contains(account) || overview.validators.contains(&node.account);
        let holds_seat = machine::holds_seat(overview, node, seats.working.contains(account));
        if has_seat && holds_seat == Ok(false) {
            self.remark(&format!(
                "{account} keeps its seat, since another of its machines appears to validate"
            ));
        }
        if holds_seat == Ok(false) || !(has_seat || is_serving) {
            return Ok(0);
        }

        if has_seat {
            holds_seat.map_err(|text| Error::Argument(escape(&text)))?;
            let call = pallet_validators::Call::remove { account: account.clone() };
            if let Some(risk) = guard::objection(chain, &Change::of([&call]), &[]).await? {
                return Err(Error::Argument(format!(
                    "this validator cannot leave, since {risk}: first add another one, or remove those that are lost"
                )));
            }

            let root = Root::read(chain, self.node.json).await?;
            let signer = signers.iter().find(|signer| root.accepts(signer)).ok_or_else(|| {
                Error::Argument(format!(
                    "only root can remove a validator, which is {}: add --key-file with such a key",
                    root.describe()
                ))
            })?;
            let removed = root.submit(signer, sudo(call)).await;
            removed.map_err(|error| error.with_next_step("afterwards repeat this command"))?;
            self.remark(&format!("{account} validates until the session after next"));
        }
        change_delay(chain).await
    }

    async fn warn_of_copies(&self, chain: &Chain) -> Result<(), Error> {
        if let Some(accounts) = catalogue::accounts(chain).await?.filter(|it| *it < USUAL_COPIES) {
            self.remark(&format!(
                "warning: storage nodes of {} remain, and each account keeps one copy of a film; add a machine with --capacity",
                count(accounts as u64, "account")
            ));
        }
        Ok(())
    }

    fn print_progress(
        &self,
        chain: &Chain,
        peer: PeerId,
        handover: &Handover,
        needed_for: BlockNumber,
        bound_for: BlockNumber,
    ) -> Result<(), Error> {
        let time = |blocks| duration(blocks, chain.slot_ms());
        let state = match needed_for {
            0 if handover.films().is_none() => "is removed, but its films are unknown. Keep its disk, and repeat this command if the machine returns".to_owned(),
            _ if !handover.is_complete() => "is leaving. Keep it running until others have all its films, and repeat this command".to_owned(),
            0 => "is removed, and its machine can be switched off".to_owned(),
            _ => format!(
                "is leaving. Keep it running while others take over, for up to {}; repeat this command to see when it can be switched off",
                time(needed_for)
            ),
        };
        let text = format!(
            "{peer} {state}.\nIn {}, `nsn-node network remove {peer}` returns its deposits and its rent.",
            time(bound_for)
        );
        self.print(peer, true, needed_for > 0, handover, &text)
    }

    fn print_end(&self, peer: PeerId, handover: &Handover) -> Result<(), Error> {
        let text = format!("{peer} is bound to no account, and the chain holds no deposit for it.");
        self.print(peer, false, false, handover, &text)
    }

    fn print(
        &self,
        peer: PeerId,
        is_bound: bool,
        has_duties: bool,
        handover: &Handover,
        text: &str,
    ) -> Result<(), Error> {
        let fields = json!({
            "peer_id": peer.to_string(),
            "bound": is_bound,
            "needed": has_duties || !handover.is_complete(),
            "only_copies": handover.films(),
        });
        self.node.print(fields, text)
    }

    fn remark(&self, line: &str) {
        if !self.node.json {
            print_remark(line);
        }
    }
}

impl Membership {
    /// `None` if the key is not bound.
    async fn read(chain: &Chain, key: [u8; 32]) -> Result<Option<Self>, Error> {
        let Some(binding) = binding_of(chain, &key).await? else { return Ok(None) };
        let entry =
            pallet_catalogue::StorageNodes::<Runtime>::hashed_key_for(binding.index.to_be_bytes());
        let storage: Option<pallet_catalogue::Node> = chain.read(&entry).await?;
        let grace = catalogue::summary(chain).await?.grace;
        let best = chain.rpc().best_header().await?.number;

        let serves_until =
            storage.as_ref().map(|it| it.until.unwrap_or(best).saturating_add(grace));
        Ok(Some(Self {
            account: binding.account,
            is_storing: storage.is_some_and(|it| it.until.is_none() || it.is_paused()),
            serves_for: serves_until.unwrap_or(0).saturating_sub(best),
            bound_for: binding.leaves.map(|leaves| leaves.saturating_sub(best)),
        }))
    }

    /// The calls that begin to end it, unless they were made.
    fn leaving_calls(&self, key: [u8; 32]) -> Vec<RuntimeCall> {
        let retirement = pallet_catalogue::Call::retire_node { key };
        let unbinding = pallet_reputation::Call::unbind_peer { key };

        let mut calls = Vec::new();
        calls.extend(self.is_storing.then(|| retirement.into()));
        calls.extend(self.bound_for.is_none().then(|| unbinding.into()));
        calls
    }

    /// Whether the binding can be withdrawn, which also pays the rent and the deposit for the room.
    fn may_withdraw(&self) -> bool {
        self.bound_for == Some(0) && self.serves_for == 0
    }
}

/// Submits calls in one transaction, if there are any.
async fn submit_all(chain: &Chain, owner: &Signer, calls: Vec<RuntimeCall>) -> Result<(), Error> {
    if !calls.is_empty() {
        chain.submit(owner, pallet_utility::Call::batch_all { calls }.into(), 0).await?;
    }
    Ok(())
}
