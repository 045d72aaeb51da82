//! Implementation of the call and the runtime API about links.

use alloc::vec::Vec;

use frame_support::{ensure, pallet_prelude::DispatchResult, traits::Get};
use pallet_catalogue_runtime_api::{
    ContentId, Link, LinkChanges, LinkTarget, MAX_LINK_PAGE, MAX_PAGE, State, is_link_name,
};

use crate::{
    Balance, ChangeLog, Config, Contents, Error, Event, Ledger, LinkLog, LinkName, LinkOf,
    LinkRecord, Links, NumberOf, Pallet,
    contents::{content_key, is_line},
};

impl<T: Config> Pallet<T> {
    /// See `LinkApi::link`. Three reads.
    pub fn link(account: &T::AccountId, name: Vec<u8>) -> Option<Link> {
        let name = LinkName::try_from(name).ok()?;
        Links::<T>::get(account, &name).map(|record| Self::describe_link(name, record))
    }

    /// See `LinkApi::links`. Three reads for each link.
    pub fn links(account: &T::AccountId, after: Option<Vec<u8>>) -> Vec<Link> {
        let links = match after.map(LinkName::truncate_from) {
            Some(name) => {
                Links::<T>::iter_prefix_from(account, Links::<T>::hashed_key_for(account, name))
            }
            None => Links::<T>::iter_prefix(account),
        };
        links
            .take(MAX_LINK_PAGE as usize)
            .map(|(name, record)| Self::describe_link(name, record))
            .collect()
    }

    /// See `LinkApi::links_of`. One read for each number, and four more for each link.
    pub fn links_of(numbers: Vec<u32>) -> Vec<Option<Link>> {
        let link_of = |number| {
            let name = LinkOf::<T>::get(number)?;
            Self::link(&Contents::<T>::get(content_key(number))?.publisher, name.into_inner())
        };
        numbers.into_iter().take(MAX_PAGE as usize).map(link_of).collect()
    }

    /// See `LinkApi::changes`. One read.
    pub fn link_changes() -> LinkChanges {
        let ChangeLog { revision, numbers } = LinkLog::<T>::get();
        LinkChanges { revision, numbers: numbers.into_inner() }
    }

    fn describe_link(name: LinkName, record: LinkRecord) -> Link {
        let LinkRecord { content, previous, since, title, description, deposit, .. } = record;
        let mut target = LinkTarget {
            content,
            title: title.into_inner(),
            description: description.into_inner(),
        };

        let registration =
            NumberOf::<T>::get(content).map(content_key).and_then(Contents::<T>::get);
        if registration.is_some_and(|it| it.state == State::TakenDown) {
            target.title.clear();
            target.description.clear();
        }
        Link { name: name.into_inner(), target, previous, since, deposit }
    }

    /// Creates, changes or deletes a link, see [`Call::set_link`](crate::Call::set_link).
    pub(crate) fn change_link(
        account: &T::AccountId,
        name: Vec<u8>,
        target: Option<LinkTarget>,
    ) -> DispatchResult {
        ensure!(is_link_name(&name), Error::<T>::BadLinkName);
        let name = LinkName::truncate_from(name);
        let known = Links::<T>::get(account, &name);

        let Some(target) = target else {
            let known = known.ok_or(Error::<T>::NoLink)?;
            Links::<T>::remove(account, &name);
            LinkOf::<T>::remove(known.number);
            Self::log_change(account, name, known.number, None);
            return Self::change_deposit(account, known.deposit, 0);
        };

        let number = Self::linkable_number(account, &name, target.content)?;
        let record = Self::link_record(target.clone(), number, known.as_ref())?;
        Self::change_deposit(account, known.map_or(0, |it| it.deposit), record.deposit)?;
        Links::<T>::insert(account, &name, record);
        LinkOf::<T>::insert(number, &name);
        Self::log_change(account, name, number, Some(target));
        Ok(())
    }

    /// The number of the account's active registration of a content, to which none of its other links leads.
    fn linkable_number(
        account: &T::AccountId,
        name: &LinkName,
        id: ContentId,
    ) -> Result<u32, Error<T>> {
        let number = NumberOf::<T>::get(id).ok_or(Error::<T>::Unknown)?;
        let content = Contents::<T>::get(content_key(number)).ok_or(Error::<T>::Unknown)?;
        ensure!(content.state_in(Self::week()) == State::Active, Error::<T>::NotActive);
        ensure!(content.publisher == *account, Error::<T>::NotPublisher);

        let other = LinkOf::<T>::get(number).filter(|other| other != name);
        let other = other.and_then(|other| Links::<T>::get(account, other));
        ensure!(other.is_none_or(|other| other.number != number), Error::<T>::AlreadyLinked);
        Ok(number)
    }

    fn link_record(
        target: LinkTarget,
        number: u32,
        known: Option<&LinkRecord>,
    ) -> Result<LinkRecord, Error<T>> {
        let unmoved = known.filter(|known| known.content == target.content);
        let record = LinkRecord {
            content: target.content,
            number,
            previous: unmoved.map_or(known.map(|it| it.content), |it| it.previous),
            since: unmoved.map_or_else(Self::now, |it| it.since),
            deposit: target.deposit(T::ContentDeposit::get()),
            title: target.title.try_into().map_err(|_| Error::<T>::BadLinkText)?,
            description: target.description.try_into().map_err(|_| Error::<T>::BadLinkText)?,
        };

        let are_lines = record.description.split(|byte| *byte == b'\n').all(is_line);
        ensure!(is_line(&record.title) && are_lines, Error::<T>::BadLinkText);
        Ok(record)
    }

    fn change_deposit(account: &T::AccountId, old: Balance, new: Balance) -> DispatchResult {
        Ledger::<T>::try_mutate(|totals| {
            if new > old {
                return Self::charge(totals, account, new.saturating_sub(old));
            }
            Self::pay_out(totals, account, old.saturating_sub(new));
            Ok(())
        })
    }

    /// Reports a change by an event, and in the log that nodes of release 622e5927 read.
    fn log_change(account: &T::AccountId, name: LinkName, number: u32, target: Option<LinkTarget>) {
        let account = account.clone();
        let name = name.into_inner();
        Self::deposit_late(|extrinsic| Event::LinkChanged {
            extrinsic,
            account,
            name,
            number,
            target,
        });

        LinkLog::<T>::mutate(|log| {
            log.revision = log.revision.wrapping_add(1);
            if log.numbers.is_full() {
                log.numbers.remove(0);
            }
            log.numbers.force_push(number);
        });
    }
}
