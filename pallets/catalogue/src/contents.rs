//! Implementation of the calls about contents.

use alloc::vec::Vec;

use frame_support::{ensure, pallet_prelude::DispatchResult, traits::Get};
use pallet_catalogue_runtime_api::{
    COPIES, ContentId, MAX_BYTES, MAX_WEEKS, State, rent, started_week,
};
use sp_runtime::ArithmeticError;

use crate::{
    Config, Contents, Error, Event, Ledger, NumberOf, Pallet, Settings, Sizes, Totals,
    types::Registration,
};

/// Number of weeks for which a content stays listed after its end, and can be renewed.
pub(crate) const KEPT_WEEKS: u32 = 4;

/// Key of the content `number` in [`Contents`].
pub(crate) fn content_key(number: u32) -> [u8; 4] {
    (!number).to_be_bytes()
}

/// Number of the content with this `key` in [`Contents`].
pub(crate) fn number_of_key(key: [u8; 4]) -> u32 {
    !u32::from_be_bytes(key)
}

/// Whether `text` is UTF-8 without control characters.
pub(crate) fn is_line(text: &[u8]) -> bool {
    core::str::from_utf8(text).is_ok_and(|text| !text.chars().any(char::is_control))
}

impl<T: Config> Pallet<T> {
    /// Registers a content, see [`Call::publish`](crate::Call::publish).
    pub(crate) fn register_content(
        publisher: T::AccountId,
        id: ContentId,
        bytes: u64,
        copies: u8,
        weeks: u32,
        media_type: Vec<u8>,
        title: Vec<u8>,
    ) -> DispatchResult {
        ensure!((1..=MAX_BYTES).contains(&bytes), Error::<T>::BadSize);
        ensure!(COPIES.contains(&copies), Error::<T>::BadCopies);
        ensure!((1..=MAX_WEEKS).contains(&weeks), Error::<T>::BadTime);
        let is_printable = media_type.iter().all(|byte| (b' '..=b'~').contains(byte));
        ensure!(is_printable, Error::<T>::BadMediaType);
        ensure!(is_line(&title), Error::<T>::BadTitle);

        let (terms, now) = (Settings::<T>::get(), Self::now());
        let week = terms.week_of(now);
        let earlier =
            NumberOf::<T>::get(id).and_then(|number| Contents::<T>::get(content_key(number)));
        match earlier.map(|content| content.state_in(week)) {
            Some(State::Active) => return Err(Error::<T>::AlreadyPublished.into()),
            Some(State::TakenDown) => return Err(Error::<T>::Barred.into()),
            Some(State::Ended | State::Retired) | None => {}
        }
        let content = Registration {
            id,
            publisher,
            bytes,
            copies,
            registered: now,
            until: week.saturating_add(1).saturating_add(weeks),
            state: State::Active,
            deposit: T::ContentDeposit::get(),
            media_type: media_type.try_into().map_err(|_| Error::<T>::BadMediaType)?,
            title: title.try_into().map_err(|_| Error::<T>::BadTitle)?,
        };

        let mut totals = Ledger::<T>::get();
        let stored = content.stored_bytes();
        Self::check_room(&totals, &content)?;
        let number = totals.next_number;
        totals.next_number = number.checked_add(1).ok_or(ArithmeticError::Overflow)?;
        totals.add_bytes(stored, 0);
        let weekly = rent(terms.price, bytes, copies, 1);
        totals.schedule_lease(0, weeks, weekly, stored);
        let started = started_week(weekly, now, terms.week);
        totals.carry = totals.carry.saturating_add(started);
        let paid = rent(terms.price, bytes, copies, weeks).saturating_add(started);
        let charged = paid.saturating_add(content.deposit);
        Self::charge(&mut totals, &content.publisher, charged)?;
        Ledger::<T>::put(totals);

        NumberOf::<T>::insert(id, number);
        Contents::<T>::insert(content_key(number), &content);
        Self::deposit_event(Event::ContentPublished {
            number,
            id,
            publisher: content.publisher,
            bytes,
            copies,
            ends: content.until.saturating_mul(terms.week),
            rent: paid,
            media_type: content.media_type.into_inner(),
            title: content.title.into_inner(),
        });
        Ok(())
    }

    /// Pays for more weeks, see [`Call::renew`](crate::Call::renew).
    pub(crate) fn renew_content(payer: T::AccountId, number: u32, weeks: u32) -> DispatchResult {
        let terms = Settings::<T>::get();
        let mut content = Self::renewable_content(number)?;
        let ahead = Self::weeks_ahead(&content);
        let total = ahead.saturating_add(weeks);
        ensure!(weeks > 0 && total <= MAX_WEEKS, Error::<T>::BadTime);

        let mut totals = Ledger::<T>::get();
        let (bytes, copies) = (content.bytes, content.copies);
        let weekly = rent(terms.price, bytes, copies, 1);
        // The weeks since its end, with this one. Storage nodes get their rent with that of this week.
        let missed = Self::week().saturating_add(1).saturating_sub(content.until);
        if missed > 0 {
            Self::check_room(&totals, &content)?;
            totals.add_bytes(content.stored_bytes(), 0);
            totals.carry = totals.carry.saturating_add(rent(terms.price, bytes, copies, missed));
            content.registered = Self::now();
        }
        totals.schedule_lease(ahead, weeks, weekly, content.stored_bytes());
        let weeks = weeks.saturating_add(missed);
        let paid = rent(terms.price, bytes, copies, weeks);
        Self::charge(&mut totals, &payer, paid)?;
        Ledger::<T>::put(totals);

        content.until = content.until.saturating_add(weeks);
        let ends = content.until.saturating_mul(terms.week);
        Contents::<T>::insert(content_key(number), content);
        Self::deposit_event(Event::ContentRenewed { number, payer, ends, rent: paid });
        Ok(())
    }

    /// Withdraws a content, see [`Call::retire`](crate::Call::retire).
    pub(crate) fn retire_content(publisher: T::AccountId, number: u32) -> DispatchResult {
        let content = Self::renewable_content(number)?;
        ensure!(content.publisher == publisher, Error::<T>::NotPublisher);
        Self::close_content(number, content, State::Retired);
        Self::deposit_event(Event::ContentRetired { number });
        Ok(())
    }

    /// Pays for more copies, see [`Call::raise_copies`](crate::Call::raise_copies).
    pub(crate) fn add_copies(publisher: &T::AccountId, number: u32, copies: u8) -> DispatchResult {
        let mut content = Contents::<T>::get(content_key(number)).ok_or(Error::<T>::Unknown)?;
        ensure!(content.state_in(Self::week()) == State::Active, Error::<T>::NotActive);
        ensure!(content.publisher == *publisher, Error::<T>::NotPublisher);
        ensure!(COPIES.contains(&copies), Error::<T>::BadCopies);
        ensure!(copies > content.copies, Error::<T>::EnoughCopies);

        let added = copies.saturating_sub(content.copies);
        let stored = content.bytes.saturating_mul(added.into());
        let mut totals = Ledger::<T>::get();
        totals.add_bytes(stored, 0);
        ensure!(Sizes::<T>::get().has_room_for(totals.bytes, copies), Error::<T>::NoRoom);

        let terms = Settings::<T>::get();
        let weeks = Self::weeks_ahead(&content);
        let weekly = rent(terms.price, content.bytes, added, 1);
        let started = started_week(weekly, Self::now(), terms.week);
        let paid = weekly.saturating_mul(weeks.into()).saturating_add(started);
        totals.schedule_lease(0, weeks, weekly, stored);
        totals.carry = totals.carry.saturating_add(started);
        Self::charge(&mut totals, publisher, paid)?;
        Ledger::<T>::put(totals);

        content.copies = copies;
        Contents::<T>::insert(content_key(number), content);
        Self::deposit_late(|extrinsic| Event::CopiesRaised {
            extrinsic,
            number,
            copies,
            rent: paid,
        });
        Ok(())
    }

    fn check_room(totals: &Totals, content: &Registration<T::AccountId>) -> DispatchResult {
        let bytes = totals.bytes.saturating_add(content.stored_bytes());
        ensure!(Sizes::<T>::get().has_room_for(bytes, content.copies), Error::<T>::NoRoom);
        Ok(())
    }

    /// Ends a content now. Its rent still goes to the storage nodes, but its room becomes free.
    pub(crate) fn close_content(
        number: u32,
        mut content: Registration<T::AccountId>,
        state: State,
    ) {
        let week = Self::week();
        if content.state_in(week) == State::Active {
            let ahead = Self::weeks_ahead(&content);
            Ledger::<T>::mutate(|totals| totals.remove_bytes(content.stored_bytes(), ahead));
            content.until = week;
        }
        content.state = state;
        Contents::<T>::insert(content_key(number), content);
    }

    /// A content that is active, or that ended less than [`KEPT_WEEKS`] ago and was not registered again.
    fn renewable_content(number: u32) -> Result<Registration<T::AccountId>, Error<T>> {
        let content = Contents::<T>::get(content_key(number)).ok_or(Error::<T>::Unknown)?;
        let is_renewable = match content.state_in(Self::week()) {
            State::Active => true,
            State::Ended => {
                Self::week() < content.until.saturating_add(KEPT_WEEKS)
                    && NumberOf::<T>::get(content.id) == Some(number)
            }
            State::Retired | State::TakenDown => false,
        };
        ensure!(is_renewable, Error::<T>::NotActive);
        Ok(content)
    }

    /// Number of paid weeks of a `content` that have not begun yet.
    pub(crate) fn weeks_ahead(content: &Registration<T::AccountId>) -> u32 {
        content.until.saturating_sub(Self::week()).saturating_sub(1)
    }
}
