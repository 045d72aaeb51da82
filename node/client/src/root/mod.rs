//! Root: the one place in which its calls are signed, by a single key or by the members of a group.

pub(crate) mod group;
pub(crate) mod proposal;

use nsn_runtime::{AccountId, Balance, Runtime, RuntimeCall};
use serde_json::json;

use self::{
    group::Group,
    proposal::{Proposal, hash_of},
};
use crate::{
    Error, print_line,
    text::count,
    tx::{Chain, Included, Signer},
};

/// The call by which root's account makes `call` with root's rights.
pub fn sudo(call: impl Into<RuntimeCall>) -> RuntimeCall {
    RuntimeCall::Sudo(pallet_sudo::Call::sudo { call: Box::new(call.into()) })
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
            return self.chain.submit_shared(signer, call, 0).await;
        };

        let member = signer.account();
        let call_hash = hash_of(&call);
        let proposal = Proposal::read(self.chain, group, call_hash, None).await?;
        let has_signed = |it: &&Proposal| {
            it.approvals.contains(member) && it.approvals.len() < usize::from(group.threshold)
        };
        if let Some(proposal) = proposal.as_ref().filter(has_signed) {
            return Err(self.waiting(group, proposal));
        }

        let deposit = if proposal.is_some() { 0 } else { deposit(group) };
        let weight = self.chain.weight_of(member, &call).await?;
        let approval = group.approve(member, proposal.map(|it| it.opened), call, weight);
        let included = self.chain.submit(signer, approval, deposit).await?;

        match Proposal::read(self.chain, group, call_hash, Some(included.block)).await? {
            Some(proposal) => Err(self.waiting(group, &proposal)),
            None => Ok(included),
        }
    }

    /// Like [`Self::submit`], but never approves. For a command that goes on to pay, which only one member should.
    pub(crate) async fn propose(
        &self,
        signer: &Signer,
        call: RuntimeCall,
    ) -> Result<Included, Error> {
        if let Some(group) = &self.group
            && let Some(proposal) = Proposal::read(self.chain, group, hash_of(&call), None).await?
        {
            return Err(self.waiting(group, &proposal));
        }
        self.submit(signer, call).await
    }

    /// Reports that a call waits, and returns the error that ends the command.
    fn waiting(&self, group: &Group, proposal: &Proposal) -> Error {
        let id = proposal.id();
        let missing = usize::from(group.threshold).saturating_sub(proposal.approvals.len());
        let fields = json!({ "waiting": true, "id": id, "approvals": proposal.approvals, "threshold": group.threshold });
        if self.is_json
            && let Err(error) = print_line(fields)
        {
            return error.into();
        }

        let missing = count(missing as u64, "more approval");
        Error::Waiting(format!(
            "the call {id} waits for {missing}: the other members see it with `nsn-node root show`"
        ))
    }
}

/// What the proposer of a call deposits until it is executed or cancelled.
pub(crate) fn deposit(group: &Group) -> Balance {
    nsn_runtime::Multisig::deposit(group.threshold)
}
