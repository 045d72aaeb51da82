//! Implementation of the calls and the runtime API about channels.

use frame_support::{ensure, pallet_prelude::DispatchResult, traits::Get};
use pallet_catalogue_runtime_api::{Channel, Profile};

use crate::{ChannelRecord, Channels, Config, Error, Event, Ledger, Pallet, contents::is_line};

impl<T: Config> Pallet<T> {
    /// See `ChannelApi::channel`. One read.
    pub fn channel(account: &T::AccountId) -> Option<Channel> {
        let ChannelRecord { name, picture, live_key, barred, .. } = Channels::<T>::get(account)?;
        Some(Channel { profile: Profile { name: name.into_inner(), picture, live_key }, barred })
    }

    /// Creates, changes or deletes a channel, see [`Call::set_channel`](crate::Call::set_channel).
    pub(crate) fn change_channel(
        account: &T::AccountId,
        profile: Option<Profile>,
    ) -> DispatchResult {
        Self::store_channel(account, profile.clone())?;
        Self::deposit_late(|extrinsic| Event::ChannelChanged {
            extrinsic,
            account: account.clone(),
            profile,
        });
        Ok(())
    }

    fn store_channel(account: &T::AccountId, profile: Option<Profile>) -> DispatchResult {
        let known = Channels::<T>::get(account);
        ensure!(!known.as_ref().is_some_and(|it| it.barred), Error::<T>::ChannelBarred);
        let Some(Profile { name, picture, live_key }) = profile else {
            let deposit = known.ok_or(Error::<T>::NoChannel)?.deposit;
            Channels::<T>::remove(account);
            Ledger::<T>::mutate(|totals| Self::pay_out(totals, account, deposit));
            return Ok(());
        };
        ensure!(!name.is_empty() && is_line(&name), Error::<T>::BadName);
        let name = name.try_into().map_err(|_| Error::<T>::BadName)?;
        let deposit = known.as_ref().map_or_else(T::ContentDeposit::get, |it| it.deposit);
        if known.is_none() {
            Ledger::<T>::try_mutate(|totals| Self::charge(totals, account, deposit))?;
        }
        Channels::<T>::insert(
            account,
            ChannelRecord { name, picture, live_key, barred: false, deposit },
        );
        Ok(())
    }

    /// Bars or allows a channel, see [`Call::bar_channel`](crate::Call::bar_channel).
    pub(crate) fn set_barred(account: &T::AccountId, barred: bool) -> DispatchResult {
        let channel = Channels::<T>::get(account).ok_or(Error::<T>::NoChannel)?;
        Channels::<T>::insert(account, ChannelRecord { barred, ..channel });
        Self::deposit_late(|extrinsic| Event::ChannelBarChanged {
            extrinsic,
            account: account.clone(),
            barred,
        });
        Ok(())
    }
}
