//! Benchmarks of the calls and hooks, each in its worst case.

use alloc::{vec, vec::Vec};

use codec::{Decode, Encode};
use frame_benchmarking::v2::*;
use frame_support::traits::{
    EnsureOrigin, Get, UnfilteredDispatchable,
    fungible::{Inspect, Mutate},
};
use frame_system::RawOrigin;
use pallet_audits::{StorageAudits, tally::Verdict};
use pallet_catalogue_runtime_api::{
    ContentId, LinkTarget, MAX_DESCRIPTION, MAX_LINK_NAME, MAX_LINK_TITLE, MAX_MEDIA_TYPE,
    MAX_TITLE, MAX_WEEKS, Profile, State,
};
use pallet_reputation::{Bindings, OnWithdraw, OverlayKey};
use sp_io::hashing::blake2_256;

use crate::{
    Call, Config, Contents, Earned, Income, LateEvents, Ledger, LinkLog, NumberOf, Pallet,
    RentPerUnit, Settings, Sizes, Spared, StorageNodes,
    contents::content_key,
    nodes::{FAILED_WINDOWS, node_key},
    retention::MAX_SWEPT,
};

/// Creates bindings for benchmarks.
pub trait BenchmarkHelper<AccountId> {
    /// Binds a key to `account`, and returns it.
    fn bind(account: &AccountId) -> OverlayKey;
}

/// For a runtime that is never benchmarked: binds nothing.
impl<AccountId> BenchmarkHelper<AccountId> for () {
    fn bind(_: &AccountId) -> OverlayKey {
        [0; 32]
    }
}

/// Length of the contents in bytes.
const BYTES: u64 = 1 << 30;

/// An account with enough balance for everything.
fn rich<T: Config>(who: T::AccountId) -> T::AccountId {
    let enough = T::Currency::minimum_balance()
        .saturating_add(T::ContentDeposit::get())
        .saturating_add(T::UnitDeposit::get())
        .saturating_mul(1 << 40);
    T::Currency::set_balance(&who, enough);
    who
}

fn text(length: u32) -> Vec<u8> {
    vec![b'a'; length as usize]
}

fn id(n: u32) -> ContentId {
    blake2_256(&n.to_le_bytes())
}

/// Makes room for contents, and fills the schedule of the totals.
fn prepare<T: Config>() {
    Sizes::<T>::mutate(|sizes| (0..u32::BITS).for_each(|class| sizes.resize(0, 1 << class)));
    Ledger::<T>::mutate(|totals| {
        totals.units = 1 << 30;
        for week in 0..MAX_WEEKS {
            totals.schedule_lease(week, 1, 1, 1);
        }
    });
}

/// Registers the content `n` for `weeks` weeks.
fn published<T: Config>(
    publisher: &T::AccountId,
    n: u32,
    weeks: u32,
) -> Result<u32, BenchmarkError> {
    let number = Ledger::<T>::get().next_number;
    let (media_type, title) = (text(MAX_MEDIA_TYPE), text(MAX_TITLE));
    Pallet::<T>::register_content(publisher.clone(), id(n), BYTES, 3, weeks, media_type, title)?;
    Ok(number)
}

/// Goes to the first block of `week`, with some rent for the shares of the first week.
fn go_to_week<T: Config>(week: u32) {
    let block = Settings::<T>::get().week.saturating_mul(week);
    frame_system::Pallet::<T>::set_block_number(block.into());
    RentPerUnit::<T>::insert(0, 1_000_000u128);
    Ledger::<T>::mutate(|totals| {
        totals.reserve = totals.reserve.saturating_add(1 << 60);
    });
}

/// A storage node of a rich account that has unclaimed rent.
fn earning_node<T: Config>() -> Result<(T::AccountId, OverlayKey, u32), BenchmarkError> {
    let who = rich::<T>(whitelisted_caller());
    let key = T::BenchmarkHelper::bind(&who);
    prepare::<T>();
    Pallet::<T>::add_node(who.clone(), key, 1)?;
    go_to_week::<T>(5);
    let (index, _) = T::Reputation::find(key).ok_or("the key is not bound")?;
    Earned::<T>::insert(index, Income { shares: 1_000, ..Income::default() });
    Ok((who, key, index))
}

fn longest_profile() -> Option<Profile> {
    Some(Profile { name: text(MAX_TITLE), picture: Some(id(0)), live_key: Some([1; 32]) })
}

/// A link to the content `n`, whose description has the most lines.
fn link_to(n: u32, title_len: u32) -> Option<LinkTarget> {
    let description = vec![b'\n'; MAX_DESCRIPTION as usize];
    Some(LinkTarget { content: id(n), title: text(title_len), description })
}

/// Decodes and dispatches a call, and emits its event as the end of the block does.
fn dispatch_and_emit<T: Config>(
    mut call: &[u8],
    origin: T::RuntimeOrigin,
) -> Result<(), BenchmarkError> {
    let call = Call::<T>::decode(&mut call).map_err(|_| "cannot decode the call")?;
    call.dispatch_bypass_filter(origin)?;
    Pallet::<T>::emit_late_events();
    Ok(())
}

#[benchmarks]
mod benchmarks {
    use super::*;

    /// The content was registered before.
    #[benchmark]
    fn publish() -> Result<(), BenchmarkError> {
        let who = rich::<T>(whitelisted_caller());
        prepare::<T>();
        let number = published::<T>(&who, 1, 1)?;
        Pallet::<T>::retire_content(who.clone(), number)?;
        let (media_type, title) = (text(MAX_MEDIA_TYPE), text(MAX_TITLE));

        #[extrinsic_call]
        _(RawOrigin::Signed(who), id(1), BYTES, 3, MAX_WEEKS, media_type, title);

        assert_eq!(NumberOf::<T>::get(id(1)), Some(number + 1));
        Ok(())
    }

    /// The content has ended, so its number and the room are checked.
    #[benchmark]
    fn renew() -> Result<(), BenchmarkError> {
        let who = rich::<T>(whitelisted_caller());
        prepare::<T>();
        let number = published::<T>(&who, 1, 1)?;
        go_to_week::<T>(3);

        #[extrinsic_call]
        _(RawOrigin::Signed(who), number, MAX_WEEKS);

        let content = Contents::<T>::get(content_key(number));
        assert!(content.is_some_and(|content| Pallet::<T>::weeks_ahead(&content) == MAX_WEEKS));
        Ok(())
    }

    /// The content has ended, so its number is read. That costs more than freeing the room of an active one.
    #[benchmark]
    fn retire() -> Result<(), BenchmarkError> {
        let who = rich::<T>(whitelisted_caller());
        prepare::<T>();
        let number = published::<T>(&who, 1, 1)?;
        go_to_week::<T>(3);

        #[extrinsic_call]
        _(RawOrigin::Signed(who), number);

        let content = Contents::<T>::get(content_key(number));
        assert!(content.is_some_and(|content| content.state == State::Retired));
        Ok(())
    }

    #[benchmark]
    fn take_down() -> Result<(), BenchmarkError> {
        let origin =
            T::AdminOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;
        prepare::<T>();
        let number = published::<T>(&rich::<T>(whitelisted_caller()), 1, 1)?;

        #[extrinsic_call]
        _(origin as T::RuntimeOrigin, id(1));

        let content = Contents::<T>::get(content_key(number));
        assert!(content.is_some_and(|content| content.state == State::TakenDown));
        Ok(())
    }

    #[benchmark]
    fn set_price() -> Result<(), BenchmarkError> {
        let origin =
            T::AdminOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;

        #[extrinsic_call]
        _(origin as T::RuntimeOrigin, 12_345);

        assert_eq!(Settings::<T>::get().price, 12_345);
        Ok(())
    }

    /// The node gets more units, and its rent was not claimed.
    #[benchmark]
    fn register_node() -> Result<(), BenchmarkError> {
        let (who, key, index) = earning_node::<T>()?;

        #[extrinsic_call]
        _(RawOrigin::Signed(who), key, 2);

        let node = StorageNodes::<T>::get(node_key(index));
        assert!(node.is_some_and(|node| node.until.is_none()));
        Ok(())
    }

    #[benchmark]
    fn retire_node() -> Result<(), BenchmarkError> {
        let (who, key, index) = earning_node::<T>()?;

        #[extrinsic_call]
        _(RawOrigin::Signed(who), key);

        let node = StorageNodes::<T>::get(node_key(index));
        assert!(node.is_some_and(|node| node.until.is_some()));
        Ok(())
    }

    /// Pays rent and deposit.
    #[benchmark]
    fn claim_rent() -> Result<(), BenchmarkError> {
        let (who, key, index) = earning_node::<T>()?;
        Pallet::<T>::remove_node(who.clone(), key)?;
        go_to_week::<T>(50);

        #[extrinsic_call]
        _(RawOrigin::Signed(who), key);

        let node = StorageNodes::<T>::get(node_key(index));
        assert!(node.is_some_and(|node| node.deposit == 0));
        Ok(())
    }

    /// The channel is new, so its deposit is charged.
    #[benchmark]
    fn set_channel() -> Result<(), BenchmarkError> {
        let who = rich::<T>(whitelisted_caller());
        prepare::<T>();
        let call = Call::<T>::set_channel { profile: longest_profile() }.encode();
        LateEvents::<T>::kill();

        #[block]
        {
            dispatch_and_emit::<T>(&call, RawOrigin::Signed(who.clone()).into())?;
        }

        assert!(Pallet::<T>::channel(&who).is_some());
        Ok(())
    }

    #[benchmark]
    fn bar_channel() -> Result<(), BenchmarkError> {
        let origin =
            T::AdminOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;
        let who = rich::<T>(whitelisted_caller());
        Pallet::<T>::change_channel(&who, longest_profile())?;
        let call = Call::<T>::bar_channel { account: who.clone(), barred: true }.encode();
        LateEvents::<T>::kill();

        #[block]
        {
            dispatch_and_emit::<T>(&call, origin)?;
        }

        assert!(Pallet::<T>::channel(&who).is_some_and(|channel| channel.barred));
        Ok(())
    }

    /// The link moves to a content that another link has left. Its deposit grows, and the log is full.
    #[benchmark]
    fn set_link() -> Result<(), BenchmarkError> {
        let who = rich::<T>(whitelisted_caller());
        prepare::<T>();
        let name = text(MAX_LINK_NAME);
        let other = text(MAX_LINK_NAME - 1);
        for (content, name) in [(1, &other), (2, &other), (3, &name)] {
            published::<T>(&who, content, 1)?;
            Pallet::<T>::change_link(&who, name.clone(), link_to(content, MAX_LINK_TITLE / 2))?;
        }
        LinkLog::<T>::mutate(|log| log.numbers.bounded_resize(usize::MAX, 0));
        let call =
            Call::<T>::set_link { name: name.clone(), target: link_to(1, MAX_LINK_TITLE) }.encode();
        LateEvents::<T>::kill();

        #[block]
        {
            dispatch_and_emit::<T>(&call, RawOrigin::Signed(who.clone()).into())?;
        }

        assert!(Pallet::<T>::link(&who, name).is_some_and(|link| link.previous == Some(id(3))));
        Ok(())
    }

    #[benchmark]
    fn spare() -> Result<(), BenchmarkError> {
        let origin =
            T::AdminOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;
        let call = Call::<T>::spare { id: id(1), spared: true }.encode();
        LateEvents::<T>::kill();

        #[block]
        {
            dispatch_and_emit::<T>(&call, origin)?;
        }

        assert!(Spared::<T>::contains_key(id(1)));
        Ok(())
    }

    /// The content is not registered. Otherwise the call is `take_down`.
    #[benchmark]
    fn bar() -> Result<(), BenchmarkError> {
        let origin =
            T::AdminOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;
        prepare::<T>();

        #[extrinsic_call]
        _(origin as T::RuntimeOrigin, id(1));

        assert!(Pallet::<T>::content(id(1)).is_some_and(|it| it.state == State::TakenDown));
        Ok(())
    }

    /// The content is active, so its room becomes free.
    #[benchmark]
    fn release() -> Result<(), BenchmarkError> {
        let origin =
            T::AdminOrigin::try_successful_origin().map_err(|_| BenchmarkError::Weightless)?;
        prepare::<T>();
        published::<T>(&rich::<T>(whitelisted_caller()), 1, 1)?;

        #[extrinsic_call]
        _(origin as T::RuntimeOrigin, id(1));

        assert!(Pallet::<T>::content(id(1)).is_some_and(|it| it.state == State::Retired));
        Ok(())
    }

    #[benchmark]
    fn raise_copies() -> Result<(), BenchmarkError> {
        let who = rich::<T>(whitelisted_caller());
        prepare::<T>();
        let number = published::<T>(&who, 1, MAX_WEEKS)?;
        let call = Call::<T>::raise_copies { number, copies: 5 }.encode();
        LateEvents::<T>::kill();

        #[block]
        {
            dispatch_and_emit::<T>(&call, RawOrigin::Signed(who.clone()).into())?;
        }

        assert!(Pallet::<T>::content(id(1)).is_some_and(|it| it.copies == 5));
        Ok(())
    }

    /// Ends a pause, and turns the shares of an earlier week into rent.
    #[benchmark]
    fn record() -> Result<(), BenchmarkError> {
        let (_, _, index) = earning_node::<T>()?;
        for _ in 0..FAILED_WINDOWS {
            <Pallet<T> as StorageAudits>::record(index, Verdict::Silent, 1);
        }

        #[block]
        {
            <Pallet<T> as StorageAudits>::record(index, Verdict::Delivered, 1);
        }

        assert_eq!(Earned::<T>::get(index).delivered, 1);
        Ok(())
    }

    #[benchmark]
    fn draw_seed() -> Result<(), BenchmarkError> {
        let who = rich::<T>(whitelisted_caller());
        let key = T::BenchmarkHelper::bind(&who);
        Pallet::<T>::add_node(who, key, 1)?;

        #[block]
        {
            Pallet::<T>::draw_seeds();
        }

        assert!(StorageNodes::<T>::iter_values().all(|node| node.seed.is_some()));
        Ok(())
    }

    #[benchmark]
    fn on_withdraw() -> Result<(), BenchmarkError> {
        let (who, key, index) = earning_node::<T>()?;
        Pallet::<T>::remove_node(who.clone(), key)?;
        go_to_week::<T>(50);

        #[block]
        {
            <Pallet<T> as OnWithdraw<T::AccountId>>::on_withdraw(index, key, &who)?;
        }

        assert_eq!(StorageNodes::<T>::iter().count(), 0);
        Ok(())
    }

    #[benchmark]
    fn begin_week() -> Result<(), BenchmarkError> {
        prepare::<T>();

        #[block]
        {
            Pallet::<T>::end_week(1);
        }

        assert!(RentPerUnit::<T>::contains_key(1));
        Ok(())
    }

    /// All checked contents are removed, each with a deposit of another account.
    #[benchmark]
    fn on_idle(n: Linear<1, MAX_SWEPT>) -> Result<(), BenchmarkError> {
        prepare::<T>();
        for content in 0..n {
            published::<T>(&rich::<T>(account("publisher", content, 0)), content, 1)?;
        }
        go_to_week::<T>(50);

        #[block]
        {
            Pallet::<T>::sweep_next(n);
        }

        assert_eq!(Contents::<T>::iter().count(), 0);
        Ok(())
    }

    impl_benchmark_test_suite!(Pallet, crate::mock::new_chain(), crate::mock::Test);
}
