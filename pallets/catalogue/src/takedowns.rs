//! Implementation of the calls by which governance bars, spares and releases contents.
//!
//! They use only states and events that all releases with a catalogue know, so that older nodes obey them.

use codec::Decode;
use frame_support::{BoundedVec, ensure, pallet_prelude::DispatchResult};
use pallet_catalogue_runtime_api::{COPIES, ContentId, State};
use sp_runtime::{ArithmeticError, DispatchError, traits::TrailingZeroInput};

use crate::{
    Config, Contents, Error, Event, Ledger, NumberOf, Pallet, Registration, Spared,
    contents::content_key,
};

impl<T: Config> Pallet<T> {
    /// Takes down a content, see [`Call::take_down`](crate::Call::take_down).
    pub(crate) fn take_down_content(id: ContentId) -> DispatchResult {
        let number = NumberOf::<T>::get(id).ok_or(Error::<T>::Unknown)?;
        let content = Contents::<T>::get(content_key(number)).ok_or(Error::<T>::Unknown)?;
        ensure!(content.state != State::TakenDown, Error::<T>::Barred);

        Self::close_content(number, content, State::TakenDown);
        Self::deposit_event(Event::ContentTakenDown { number, id });
        Ok(())
    }

    /// Takes down any id, see [`Call::bar`](crate::Call::bar).
    pub(crate) fn bar_content(id: ContentId) -> DispatchResult {
        if NumberOf::<T>::contains_key(id) {
            return Self::take_down_content(id);
        }

        let mut totals = Ledger::<T>::get();
        let number = totals.next_number;
        totals.next_number = number.checked_add(1).ok_or(ArithmeticError::Overflow)?;
        Ledger::<T>::put(totals);

        let no_account = T::AccountId::decode(&mut TrailingZeroInput::zeroes());
        let placeholder = Registration {
            id,
            publisher: no_account.map_err(|_| DispatchError::CannotLookup)?,
            bytes: 1,
            copies: *COPIES.start(),
            registered: Self::now(),
            until: Self::week(),
            state: State::TakenDown,
            deposit: 0,
            media_type: BoundedVec::new(),
            title: BoundedVec::new(),
        };
        NumberOf::<T>::insert(id, number);
        Contents::<T>::insert(content_key(number), placeholder);
        Self::deposit_event(Event::ContentTakenDown { number, id });
        Ok(())
    }

    /// Retires any content, see [`Call::release`](crate::Call::release).
    pub(crate) fn release_content(id: ContentId) -> DispatchResult {
        let number = NumberOf::<T>::get(id).ok_or(Error::<T>::Unknown)?;
        let content = Contents::<T>::get(content_key(number)).ok_or(Error::<T>::Unknown)?;
        ensure!(content.state != State::Retired, Error::<T>::NotActive);

        Self::close_content(number, content, State::Retired);
        Self::deposit_event(Event::ContentRetired { number });
        Ok(())
    }

    /// Spares a content or ends that, see [`Call::spare`](crate::Call::spare).
    pub(crate) fn set_spared(id: ContentId, spared: bool) {
        Spared::<T>::set(id, spared.then_some(()));
        Self::deposit_late(|extrinsic| Event::ContentSpared { extrinsic, id, spared });
    }
}
