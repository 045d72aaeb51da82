//! Root: the one place in which its calls are signed, by a single key or by the members of a group.

pub(crate) mod group;
pub(crate) mod proposal;
pub mod rights;

use nsn_runtime::{AccountId, Balance, Runtime, RuntimeCall};
use serde_json::json;

use self::{
    group::Group,
    proposal::{PROPOSER_WEIGHT, Proposal, hash_of, unique_id},
};
use crate::{
    Error, print_line, print_remark,
    text::count,
    tx::{Approval, Chain, Included, Signer},
};

/// The call by which root's account makes `call` with root's rights.
pub fn sudo(call: impl Into<RuntimeCall>) -> RuntimeCall {
    RuntimeCall::Sudo(pallet_sudo::Call::sudo { call: Box::new(call.into()) })
}

/// The call by which root makes `call` for another account. A failure of `call` does not end a batch.
pub(crate) fn sudo_as(account: &AccountId, call: RuntimeCall) -> RuntimeCall {
    pallet_sudo::Call::sudo_as { who: account.clone().into(), call: Box::new(call) }.into()
}

/// The root of a chain.
pub struct Root<'a> {
    pub(crate) chain: &'a Chain,
    pub(crate) account: AccountId,
    /// `None` for a single key.
    pub(crate) group: Option<Group>,
    /// Whether a waiting call is reported as JSON on standard output.
    pub(crate) is_json: bool,
}

impl<'a> Root<'a> {
    /// Looks root up.
    ///
    /// # Errors
    /// If the node does not answer, or the chain has no root.
    pub async fn read(chain: &'a Chain, is_json: bool) -> Result<Self, Error> {
        let account = chain.read(&pallet_sudo::Key::<Runtime>::hashed_key()).await?;
        let account = account.ok_or_else(|| {
            Error::Argument("only root can do this, and this chain has none".into())
        })?;
        let group = Group::read(chain, &account).await?;
        Ok(Self { chain, account, group, is_json })
    }

    /// Whether a key is that of root, or of a member of its group.
    pub(crate) fn accepts(&self, signer: &Signer) -> bool {
        match &self.group {
            Some(group) => group.members.contains(signer.account()),
            None => *signer.account() == self.account,
        }
    }

    pub(crate) fn describe(&self) -> String {
        self.group.as_ref().map_or_else(|| self.account.to_string(), Group::describe)
    }

    pub(crate) fn check(&self, signer: &Signer) -> Result<(), Error> {
        if self.accepts(signer) {
            return Ok(());
        }

        Err(Error::Argument(format!(
            "only root can do this, which is {} on this chain; the key file is that of {}",
            self.describe(),
            signer.account()
        )))
    }

    /// Makes a call of root's account, and returns once it is executed. A member of a group proposes the call,
    /// or approves it if it is proposed already.
    ///
    /// # Errors
    /// [`Error::Waiting`] if further members must approve. Otherwise like [`Chain::submit`].
    pub async fn submit(&self, signer: &Signer, call: RuntimeCall) -> Result<Included, Error> {
        self.check(signer)?;
        let Some(group) = &self.group else {
            return match call {
                // Each of two equal payments is reported as made, so each must be.
                RuntimeCall::Balances(_) => self.chain.submit(signer, call, 0).await,
                _ => self.chain.submit_shared(signer, call, 0).await,
            };
        };

        let proposal = Proposal::read(self.chain, group, hash_of(&call), None).await?;
        self.sign(group, signer, call, proposal.as_ref()).await
    }

    /// Like [`Self::submit`], but never approves. For a command that goes on to pay, which only one member should.
    pub(crate) async fn propose(
        &self,
        signer: &Signer,
        call: RuntimeCall,
    ) -> Result<Included, Error> {
        let Some(group) = &self.group else { return self.submit(signer, call).await };
        if let Some(proposal) = Proposal::read(self.chain, group, hash_of(&call), None).await? {
            return Err(self.still_waiting(group, &proposal).await?);
        }
        self.check(signer)?;
        self.sign(group, signer, call, None).await
    }

    /// Whether [`Self::submit`] would execute the call now.
    ///
    /// # Errors
    /// If the node does not answer, or the key is not one of root.
    pub async fn would_execute(&self, signer: &Signer, call: &RuntimeCall) -> Result<bool, Error> {
        self.check(signer)?;
        let Some(group) = &self.group else { return Ok(true) };

        let proposal = Proposal::read(self.chain, group, hash_of(call), None).await?;
        Ok(proposal.is_some_and(|it| {
            !it.is_signed_by(signer.account(), group)
                && it.approvals.len() + 1 >= usize::from(group.threshold)
        }))
    }

    /// Signs `call` as a member: approves exactly this proposal of it, or makes a new one. The chain refuses the
    /// signature if that proposal has ended, or another one was made meanwhile.
    pub(crate) async fn sign(
        &self,
        group: &Group,
        signer: &Signer,
        call: RuntimeCall,
        proposal: Option<&Proposal>,
    ) -> Result<Included, Error> {
        let member = signer.account();
        let call_hash = hash_of(&call);
        let (known_id, weight, deposit) = match proposal {
            Some(it) if it.is_signed_by(member, group) => {
                return Err(self.still_waiting(group, it).await?);
            }
            Some(it) => {
                let id = it.details(self.chain).await?.id;
                (Some(id), self.chain.weight_of(member, &call).await?, 0)
            }
            None => (None, PROPOSER_WEIGHT, deposit(group)),
        };

        let signature = group.approve(member, proposal.map(|it| it.opened), call, weight);
        let included = self.chain.submit(signer, signature, deposit).await?;
        let Some(Approval { opened, is_first }) = included.approval else { return Ok(included) };

        included.remark_unless_finalized();
        let number = included.number;
        if is_first {
            print_remark(format_args!(
                "this is a new proposal (block {number}): it is in addition to any equal call that was executed before"
            ));
        } else {
            print_remark(format_args!("your approval is recorded (block {number})"));
        }

        // Other members may have signed meanwhile. The signature holds also if the node no longer answers.
        let stored = Proposal::read(self.chain, group, call_hash, Some(included.block)).await;
        let approvals = match stored {
            Ok(Some(stored)) => stored.approvals,
            _ => proposal.iter().flat_map(|it| &it.approvals).chain([member]).cloned().collect(),
        };
        let id = known_id.unwrap_or_else(|| unique_id(call_hash, opened));
        Err(self.waiting(group, &id, &approvals, is_first)?)
    }

    /// Reports a proposal that this command has not changed, and returns the error that ends the command.
    async fn still_waiting(&self, group: &Group, proposal: &Proposal) -> Result<Error, Error> {
        self.chain.require_current()?;
        let id = proposal.details(self.chain).await?.id;
        print_remark(format_args!(
            "nothing was signed: this call was proposed in block {}, and still waits",
            proposal.opened.height
        ));
        self.waiting(group, &id, &proposal.approvals, false)
    }

    /// Reports that a call waits, and returns the error that ends the command.
    fn waiting(
        &self,
        group: &Group,
        id: &str,
        approvals: &[AccountId],
        is_new: bool,
    ) -> Result<Error, Error> {
        if self.is_json {
            print_line(
                json!({ "waiting": true, "id": id, "new": is_new, "approvals": approvals, "threshold": group.threshold }),
            )?;
        }

        let missing = usize::from(group.threshold).saturating_sub(approvals.len());
        let missing = count(missing as u64, "more approval");
        Ok(Error::Waiting(format!(
            "the call {id} waits for {missing}: the other members see it with `nsn-node root show`"
        )))
    }
}

/// What the proposer of a call deposits until it is executed or cancelled.
pub(crate) fn deposit(group: &Group) -> Balance {
    nsn_runtime::Multisig::deposit(group.threshold)
}
