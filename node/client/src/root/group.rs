//! A group of accounts that is root together: a multisig, whose members the chain's state lists.

use codec::{Decode, Encode};
use nsn_runtime::{AccountId, BlockNumber, Multisig, Runtime, RuntimeCall};
use pallet_multisig::{Call, Timepoint};
use sp_io::hashing::twox_128;
use sp_runtime::Weight;

use crate::{Error, tx::Chain};

/// Maximum number of members. A call with all of them fits a request at an HTTPS front.
const MAX_MEMBERS: usize = 20;

/// The members and the threshold of a multisig.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Group {
    /// Sorted, without duplicates.
    pub(crate) members: Vec<AccountId>,
    /// Number of members that must sign a call.
    pub(crate) threshold: u16,
}

impl Group {
    /// Without a threshold, more than half of the members must sign.
    pub(crate) fn new(mut members: Vec<AccountId>, threshold: Option<u16>) -> Result<Self, String> {
        members.sort();
        let count = members.len();
        if !members.is_sorted_by(|a, b| a < b) || !(3..=MAX_MEMBERS).contains(&count) {
            return Err(format!("name 3 to {MAX_MEMBERS} different accounts"));
        }

        let threshold = threshold.unwrap_or(u16::try_from(count / 2 + 1).unwrap_or(u16::MAX));
        if !(2..count).contains(&usize::from(threshold)) {
            return Err(format!(
                "--threshold must be at least 2 and below {count}, so that one key can neither act alone nor be indispensable"
            ));
        }
        Ok(Self { members, threshold })
    }

    /// Key of root's group in the state. It belongs to no pallet: the multisig pallet stores no members,
    /// and a group that forgot the address of one could never sign again.
    pub(crate) fn storage_key() -> Vec<u8> {
        [twox_128(b"NsnRoot"), twox_128(b"Group")].concat()
    }

    /// The group whose account is `root`, if the state has it. A false record cannot have that account.
    pub(crate) async fn read(chain: &Chain, root: &AccountId) -> Result<Option<Self>, Error> {
        let group: Option<Self> = chain.read(&Self::storage_key()).await?;
        Ok(group.filter(|group| group.account() == *root))
    }

    /// The call by which root writes this group into the state.
    pub(crate) fn record(&self) -> RuntimeCall {
        frame_system::Call::set_storage { items: vec![(Self::storage_key(), self.encode())] }.into()
    }

    /// The group that a call writes into the state.
    pub(crate) fn recorded_by(call: &RuntimeCall) -> Option<Self> {
        let RuntimeCall::System(frame_system::Call::set_storage { items }) = call else {
            return None;
        };
        let (_, value) = items.first()?;
        let Self { members, threshold } = Self::decode(&mut value.as_slice()).ok()?;
        Self::new(members, Some(threshold)).ok().filter(|group| group.record() == *call)
    }

    pub(crate) fn account(&self) -> AccountId {
        Multisig::multi_account_id(&self.members, self.threshold)
    }

    pub(crate) fn describe(&self) -> String {
        let members: Vec<_> = self.members.iter().map(ToString::to_string).collect();
        format!("{} of {}", self.threshold, members.join(", "))
    }

    fn others(&self, member: &AccountId) -> Vec<AccountId> {
        self.members.iter().filter(|other| *other != member).cloned().collect()
    }

    /// A member's approval of `call`, which the last one executes. `opened` is the time of the first.
    pub(crate) fn approve(
        &self,
        member: &AccountId,
        opened: Option<Timepoint<BlockNumber>>,
        call: RuntimeCall,
        max_weight: Weight,
    ) -> RuntimeCall {
        RuntimeCall::Multisig(Call::as_multi {
            threshold: self.threshold,
            other_signatories: self.others(member),
            maybe_timepoint: opened,
            call: Box::new(call),
            max_weight,
        })
    }

    /// Like [`Self::approve`], but the call is never executed, so its approvals stay in the state.
    pub(crate) fn approve_hash(
        &self,
        member: &AccountId,
        opened: Option<Timepoint<BlockNumber>>,
        call_hash: [u8; 32],
    ) -> RuntimeCall {
        RuntimeCall::Multisig(Call::approve_as_multi {
            threshold: self.threshold,
            other_signatories: self.others(member),
            maybe_timepoint: opened,
            call_hash,
            max_weight: Weight::zero(),
        })
    }

    /// The call by which a proposer ends its proposal, and gets its deposit back.
    pub(crate) fn cancel(
        &self,
        proposer: &AccountId,
        timepoint: Timepoint<BlockNumber>,
        call_hash: [u8; 32],
    ) -> RuntimeCall {
        let other_signatories = self.others(proposer);
        Call::<Runtime>::cancel_as_multi {
            threshold: self.threshold,
            other_signatories,
            timepoint,
            call_hash,
        }
        .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(members: &[u8], threshold: Option<u16>) -> Result<Group, String> {
        Group::new(members.iter().map(|n| [*n; 32].into()).collect(), threshold)
    }

    #[test]
    fn group_outlives_one_key_and_needs_two() {
        assert_eq!(group(&[3, 1, 2], None), group(&[1, 2, 3], Some(2)));
        assert_eq!(group(&[1, 2, 3, 4], None).unwrap().threshold, 3);
        for (members, threshold) in
            [(&[1, 2][..], None), (&[1, 2, 2], None), (&[1, 2, 3], Some(1)), (&[1, 2, 3], Some(3))]
        {
            assert!(group(members, threshold).is_err(), "{threshold:?} of {members:?}");
        }
    }

    #[test]
    fn record_hides_no_other_change_of_the_state() {
        let group = group(&[1, 2, 3], None).unwrap();
        assert_eq!(Group::recorded_by(&group.record()), Some(group.clone()));

        let items = vec![(Group::storage_key(), group.encode()), (b":code".to_vec(), Vec::new())];
        assert_eq!(Group::recorded_by(&frame_system::Call::set_storage { items }.into()), None);
    }
}
