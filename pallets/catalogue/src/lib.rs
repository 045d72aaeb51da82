//! Registered contents, the storage nodes that keep them, and the rent between the two.
//!
//! - **Contents.** Any account may register a content and pay rent for a number of copies and weeks
//!   ([`Call::publish`]). Any account may pay for more weeks as long as the content is active
//!   ([`Call::renew`]). The publisher can retire it, or pay for more copies.
//! - **Takedowns.** `Config::AdminOrigin` can bar a content, spare another one with the same bytes, and undo both.
//! - **Storage nodes.** An account registers one of its bound overlay keys with a capacity
//!   ([`Call::register_node`]). The chain does not decide or store what a node keeps: every node
//!   computes it from the number of the content and from seed and capacity of the storage nodes.
//! - **Rent.** The rent of a week is shared by room times delivered audit windows. A storage node collects it with [`Call::claim_rent`].
//! - **Audits.** The pallet learns from `pallet-audits` whether a storage node has delivered its
//!   contents, and pauses it from [`FAILED_WINDOWS`] failures in a row until it delivers a window.
//! - **Channels.** An account may have a name, a picture and a key for live streams ([`Call::set_channel`]).
//! - **Links.** A name under an account leads to one of its contents, with texts that can change ([`Call::set_link`]).
//! - **Deposits.** Contents, links, channels and storage nodes cost a deposit, which is returned when the storage is
//!   free again. Deposits and rent are burned, and minted when they are paid out, so that a
//!   publication changes few storage entries. [`Totals::reserve`] limits what can be minted.
//! - **Removal.** `on_idle` removes contents four weeks after their end, so that storage nodes and
//!   relays that were away can learn of it. Contents that were taken down stay, since they must not
//!   be registered again.
//!
//! | module | content |
//! |---|---|
//! | `lib.rs` | storage, calls, events, errors and genesis |
//! | `types` | types in storage |
//! | `totals` | bytes, rent and units over all contents and storage nodes |
//! | `room` | the room that copies can use |
//! | `contents` | calls about contents |
//! | `takedowns` | calls that bar, spare and release contents |
//! | `late_events` | events at the end of the block |
//! | `channels`, `links` | calls about channels and links |
//! | `nodes` | calls about storage nodes, results of audits, and withdrawn bindings |
//! | `payments` | rent and deposits |
//! | `retention` | removal of contents that ended |
//! | `queries` | the runtime API |
//! | `migrations` | from earlier storage versions |
//! | `try_state` | invariants of the state |
//! | `benchmarking`, `weights` | weights of calls and hooks |

#![cfg_attr(not(feature = "std"), no_std)]

extern crate alloc;

#[cfg(feature = "runtime-benchmarks")]
mod benchmarking;
mod channels;
mod contents;
mod late_events;
mod links;
pub mod migrations;
mod nodes;
mod payments;
mod queries;
mod retention;
mod room;
mod takedowns;
mod totals;
mod try_state;
mod types;
pub mod weights;

#[cfg(test)]
mod mock;
#[cfg(test)]
#[allow(clippy::cast_possible_truncation)]
mod tests;

#[cfg(feature = "runtime-benchmarks")]
pub use benchmarking::BenchmarkHelper;
pub use nodes::FAILED_WINDOWS;
pub use pallet::*;
pub use pallet_catalogue_runtime_api::{ContentId, LinkTarget, Profile, State};
pub use room::Classes;
pub use totals::{Change, Totals};
pub use types::{
    Balance, Cause, ChangeLog, ChannelRecord, Income, LinkName, LinkRecord, Node, Registration,
    Sweep, Terms,
};
pub use weights::WeightInfo;

// Needed by the code that the macros generate. Our own code is in the other modules, except for
// genesis.
#[allow(unused_qualifications, clippy::cast_possible_truncation, clippy::expect_used)]
#[frame_support::pallet]
pub mod pallet {
    use alloc::vec::Vec;
    use core::marker::PhantomData;

    use frame_support::{
        pallet_prelude::*,
        traits::fungible::{Inspect, Mutate},
    };
    use frame_system::pallet_prelude::*;
    use pallet_reputation::{Bindings, OverlayKey};
    use sp_runtime::Percent;

    use super::{
        Balance, Cause, ChangeLog, ChannelRecord, Classes, ContentId, Income, LinkName, LinkRecord,
        LinkTarget, Node, Profile, Registration, Sweep, Terms, Totals, WeightInfo,
    };

    const STORAGE_VERSION: StorageVersion = StorageVersion::new(2);

    /// Shortest week in blocks: a day must have at least one.
    const MIN_WEEK: u32 = 7;

    /// The pallet.
    #[pallet::pallet]
    #[pallet::storage_version(STORAGE_VERSION)]
    pub struct Pallet<T>(_);

    /// Configuration by the runtime.
    #[pallet::config]
    pub trait Config: frame_system::Config {
        /// Origin that may take down contents and set the price.
        type AdminOrigin: EnsureOrigin<Self::RuntimeOrigin>;

        /// Currency of rent and deposits.
        type Currency: Inspect<Self::AccountId, Balance = Balance> + Mutate<Self::AccountId>;

        /// Bindings of overlay keys.
        type Reputation: Bindings<Self::AccountId>;

        /// Deposit for a content: the price of its entries in the state. At least the minimum
        /// balance of an account.
        #[pallet::constant]
        type ContentDeposit: Get<Balance>;

        /// Deposit for each unit of a storage node: the price of claiming room.
        #[pallet::constant]
        type UnitDeposit: Get<Balance>;

        /// Price and times, if genesis does not set them.
        #[pallet::constant]
        type DefaultTerms: Get<Terms>;

        /// Weights of the calls and hooks.
        type WeightInfo: WeightInfo;

        /// Creates bindings for benchmarks.
        #[cfg(feature = "runtime-benchmarks")]
        type BenchmarkHelper: super::BenchmarkHelper<Self::AccountId>;
    }

    /// Registrations of contents. The key is 2^32 - 1 minus the number, in big-endian order, so that
    /// the newest come first.
    #[pallet::storage]
    pub type Contents<T: Config> = StorageMap<_, Identity, [u8; 4], Registration<T::AccountId>>;

    /// Number of the latest registration of each content.
    #[pallet::storage]
    pub type NumberOf<T: Config> = StorageMap<_, Blake2_128Concat, ContentId, u32>;

    /// Storage nodes, including those that have stopped. The key is the index of the binding, in
    /// big-endian order.
    #[pallet::storage]
    pub type StorageNodes<T: Config> = StorageMap<_, Identity, [u8; 4], Node>;

    /// Storage nodes that were registered for the first time in this block, by the index of their
    /// binding. The next block draws their seeds. As many as fit into a block.
    #[pallet::storage]
    #[pallet::unbounded]
    #[pallet::whitelist_storage]
    pub type Unseeded<T: Config> = StorageValue<_, Vec<u32>, ValueQuery>;

    /// Totals over all contents and storage nodes. Each block reads and writes them once, whatever
    /// the number of calls.
    #[pallet::storage]
    #[pallet::whitelist_storage]
    pub type Ledger<T: Config> = StorageValue<_, Totals, ValueQuery>;

    /// What storage nodes have earned, by the index of their binding.
    #[pallet::storage]
    pub type Earned<T: Config> = StorageMap<_, Twox64Concat, u32, Income, ValueQuery>;

    /// Units of the active storage nodes of each account.
    #[pallet::storage]
    pub type RoomOf<T: Config> = StorageMap<_, Blake2_128Concat, T::AccountId, u32, ValueQuery>;

    /// The accounts of [`RoomOf`] by size. Read and written once in each block, like [`Ledger`].
    #[pallet::storage]
    #[pallet::whitelist_storage]
    pub type Sizes<T: Config> = StorageValue<_, Classes, ValueQuery>;

    /// Rent for one share of each week that has ended. A share is a GiB of room in a delivered audit
    /// window. One entry of 16 bytes a week.
    #[pallet::storage]
    pub type RentPerUnit<T: Config> = StorageMap<_, Twox64Concat, u32, Balance, ValueQuery>;

    /// Price and times. Read in each block.
    #[pallet::storage]
    #[pallet::whitelist_storage]
    pub type Settings<T: Config> = StorageValue<_, Terms, ValueQuery, T::DefaultTerms>;

    /// Progress of the weekly removal of contents that ended.
    #[pallet::storage]
    pub type Sweeping<T: Config> = StorageValue<_, Sweep>;

    /// Channels by account.
    #[pallet::storage]
    pub type Channels<T: Config> = StorageMap<_, Blake2_128Concat, T::AccountId, ChannelRecord>;

    /// Links by account and name.
    #[pallet::storage]
    pub type Links<T: Config> =
        StorageDoubleMap<_, Blake2_128Concat, T::AccountId, Blake2_128Concat, LinkName, LinkRecord>;

    /// Name of the link that leads to a registration, or has last done so. Removed with the registration.
    #[pallet::storage]
    pub type LinkOf<T: Config> = StorageMap<_, Twox64Concat, u32, LinkName>;

    /// The latest changes of links.
    #[pallet::storage]
    pub type LinkLog<T: Config> = StorageValue<_, ChangeLog, ValueQuery>;

    /// Contents that are served although they share shards with one that was taken down.
    #[pallet::storage]
    pub type Spared<T: Config> = StorageMap<_, Blake2_128Concat, ContentId, ()>;

    /// Events that the end of this block emits. As many as fit into a block; empty between blocks.
    #[pallet::storage]
    #[pallet::unbounded]
    #[pallet::whitelist_storage]
    pub type LateEvents<T: Config> = StorageValue<_, Vec<Event<T>>, ValueQuery>;

    /// Times of a chain, fixed at genesis.
    #[pallet::genesis_config]
    pub struct GenesisConfig<T: Config> {
        /// Length of a week in blocks, at least 7. `None` for that of `DefaultTerms`, which may depend on
        /// the genesis of earlier pallets.
        pub week_length: Option<u32>,
        /// Number of blocks after which a stopped storage node gets its deposit back; `None` as above.
        pub grace: Option<u32>,
        /// Share of all units that audits may pause in a day, in percent. 100 is no limit; `None` as above.
        pub max_drops_per_day: Option<Percent>,
        #[serde(skip)]
        #[allow(missing_docs)]
        pub marker: PhantomData<T>,
    }

    impl<T: Config> Default for GenesisConfig<T> {
        fn default() -> Self {
            Self { week_length: None, grace: None, max_drops_per_day: None, marker: PhantomData }
        }
    }

    #[pallet::genesis_build]
    impl<T: Config> BuildGenesisConfig for GenesisConfig<T> {
        // Called when a chain specification is built. The trait has no other way to reject an
        // invalid genesis than a panic.
        fn build(&self) {
            let default = T::DefaultTerms::get();
            let week = self.week_length.unwrap_or(default.week);
            assert!(
                week >= MIN_WEEK,
                "genesis: catalogue.weekLength is {week} blocks, must be at least {MIN_WEEK}"
            );

            Settings::<T>::put(Terms {
                price: default.price,
                week,
                grace: self.grace.unwrap_or(default.grace),
                max_drops_per_day: self.max_drops_per_day.unwrap_or(default.max_drops_per_day),
            });
        }
    }

    /// Events of this pallet. Those with the field `extrinsic` come at the end of the block.
    #[pallet::event]
    #[pallet::generate_deposit(pub(crate) fn deposit_event)]
    pub enum Event<T: Config> {
        /// A content was registered. Once it has ended or was retired, the same content can be
        /// registered again, with another number.
        ContentPublished {
            /// Number of the registration.
            number: u32,
            /// The content id.
            id: ContentId,
            /// The account that registered it.
            publisher: T::AccountId,
            /// Length in bytes.
            bytes: u64,
            /// Number of copies.
            copies: u8,
            /// Block in which it ends, unless its rent is renewed.
            ends: u32,
            /// Rent that was paid.
            rent: Balance,
            /// Media type.
            media_type: Vec<u8>,
            /// Title; empty for a part of another content.
            title: Vec<u8>,
        },
        /// The rent of a content was renewed.
        ContentRenewed {
            /// Number of the registration.
            number: u32,
            /// The account that paid.
            payer: T::AccountId,
            /// New block in which it ends.
            ends: u32,
            /// Rent that was paid.
            rent: Balance,
        },
        /// A publisher has withdrawn a content, or governance has released it. Storage nodes delete it.
        ContentRetired {
            /// Number of the registration.
            number: u32,
        },
        /// A content was taken down. It must not be served, and cannot be registered again.
        ContentTakenDown {
            /// Number of the latest registration.
            number: u32,
            /// The content id.
            id: ContentId,
        },
        /// A storage node was registered, has stopped, or was removed.
        StorageNodeChanged {
            /// Index of its binding.
            index: u32,
            /// Its overlay key.
            key: OverlayKey,
            /// The account that the key is bound to.
            account: T::AccountId,
            /// Its capacity in units of 64 GiB.
            units: u32,
            /// What has happened.
            cause: Cause,
        },
        /// A storage node was paid.
        RentClaimed {
            /// Index of its binding.
            index: u32,
            /// The account that was paid.
            account: T::AccountId,
            /// Its rent since the last claim.
            rent: Balance,
            /// Its deposit, if that was returned.
            deposit: Balance,
        },
        /// The price has changed. Rent that was already paid does not.
        PriceSet {
            /// Price of a GiB, copy and week.
            price: Balance,
        },
        /// A link was created, changed or deleted.
        LinkChanged {
            /// Index of the extrinsic in this block.
            extrinsic: Option<u32>,
            /// The account of the link.
            account: T::AccountId,
            /// Its name.
            name: Vec<u8>,
            /// Number of the registration that it leads to, or led to before it was deleted.
            number: u32,
            /// Its content and texts; `None` if it was deleted.
            target: Option<LinkTarget>,
        },
        /// A channel was created, changed or deleted.
        ChannelChanged {
            /// Index of the extrinsic in this block.
            extrinsic: Option<u32>,
            /// The account of the channel.
            account: T::AccountId,
            /// Its name, picture and key; `None` if it was deleted.
            profile: Option<Profile>,
        },
        /// A channel was barred, or allowed again.
        ChannelBarChanged {
            /// Index of the extrinsic in this block.
            extrinsic: Option<u32>,
            /// The account of the channel.
            account: T::AccountId,
            /// Whether it is barred now.
            barred: bool,
        },
        /// A content was spared from the takedowns of others, or is no longer.
        ContentSpared {
            /// Index of the extrinsic in this block.
            extrinsic: Option<u32>,
            /// The content id.
            id: ContentId,
            /// Whether it is spared now.
            spared: bool,
        },
        /// A publisher has paid for more copies.
        CopiesRaised {
            /// Index of the extrinsic in this block.
            extrinsic: Option<u32>,
            /// Number of the registration.
            number: u32,
            /// New number of copies.
            copies: u8,
            /// Rent that was paid.
            rent: Balance,
        },
    }

    /// Errors of this pallet.
    #[pallet::error]
    pub enum Error<T> {
        /// The content is registered already. Use renew to pay for more weeks.
        AlreadyPublished,
        /// The content was taken down and cannot be registered again.
        Barred,
        /// The content is empty or longer than 64 GiB.
        BadSize,
        /// The number of copies is not 2 to 5.
        BadCopies,
        /// The number of weeks is 0, or the rent would be paid for more than 104 weeks ahead.
        BadTime,
        /// The title is longer than 64 bytes, not UTF-8, or has control characters.
        BadTitle,
        /// The media type is longer than 32 bytes or not printable ASCII.
        BadMediaType,
        /// The storage nodes have no room: half of what copies can use is promised to other contents.
        NoRoom,
        /// No such content is registered.
        Unknown,
        /// The content was retired, taken down or registered again, or ended four weeks ago.
        NotActive,
        /// The content was registered by another account.
        NotPublisher,
        /// The overlay key is not bound to the calling account.
        NotBound,
        /// Not used any more: graylisted accounts may register storage nodes.
        Graylisted,
        /// A storage node has 1 to 65,536 units of 64 GiB.
        BadUnits,
        /// The storage node is registered already, with at least as many units. For fewer, retire it first.
        AlreadyRegistered,
        /// The overlay key is not that of a registered storage node.
        NotRegistered,
        /// The storage node still has to serve its contents. Some time after it was retired, it can
        /// be registered with fewer units, and its key can be withdrawn.
        StillServing,
        /// There is no rent to claim yet, and the deposit is returned only some time after the
        /// storage node was retired.
        NothingToClaim,
        /// The account has no channel.
        NoChannel,
        /// The channel is barred, and can be neither changed nor deleted.
        ChannelBarred,
        /// The name is empty, longer than 64 bytes, not UTF-8, or has control characters.
        BadName,
        /// The name of a link has 1 to 32 of the characters a-z, 0-9 and -.
        BadLinkName,
        /// A title is a line of at most 400 bytes of UTF-8, and a description has lines of 1,000 bytes in all.
        BadLinkText,
        /// The account has no link of this name.
        NoLink,
        /// Another link leads to this content. Delete or move that one first.
        AlreadyLinked,
        /// The content has at least as many copies already.
        EnoughCopies,
    }

    #[pallet::call]
    impl<T: Config> Pallet<T> {
        /// Registers the content `id` of `bytes` bytes, so that storage nodes keep `copies` copies
        /// of it for the rest of this week and `weeks` more. Charges the rent for both, and a deposit that is
        /// returned four weeks after the end.
        ///
        /// `bytes` must be the content's true length, otherwise storage nodes refuse it. A content
        /// without a title is part of another one, such as subtitles, and lists leave it out.
        ///
        /// # Errors
        /// If the content is registered already or was taken down, an argument is out of range, the
        /// storage nodes have no room, or the account cannot pay.
        #[pallet::call_index(0)]
        #[pallet::weight(T::WeightInfo::publish())]
        pub fn publish(
            origin: OriginFor<T>,
            id: ContentId,
            #[pallet::compact] bytes: u64,
            copies: u8,
            #[pallet::compact] weeks: u32,
            media_type: Vec<u8>,
            title: Vec<u8>,
        ) -> DispatchResult {
            let publisher = ensure_signed(origin)?;
            Self::register_content(publisher, id, bytes, copies, weeks, media_type, title)
        }

        /// Pays rent for `weeks` more weeks of a content, at the present price. Any account may.
        /// For four weeks after its end this makes it active again, and costs the missed weeks too.
        ///
        /// # Errors
        /// If the content cannot be renewed any more, `weeks` is out of range, or the account cannot
        /// pay. After its end, also if the storage nodes have no room.
        #[pallet::call_index(1)]
        #[pallet::weight(T::WeightInfo::renew())]
        pub fn renew(origin: OriginFor<T>, number: u32, weeks: u32) -> DispatchResult {
            let payer = ensure_signed(origin)?;
            Self::renew_content(payer, number, weeks)
        }

        /// Withdraws a content: storage nodes and relays delete it. Other copies may remain. Rent is
        /// not refunded, not even to other accounts that have renewed it. After its end, this prevents
        /// a renewal.
        ///
        /// # Errors
        /// If the content cannot be renewed any more, or has another publisher.
        #[pallet::call_index(2)]
        #[pallet::weight(T::WeightInfo::retire())]
        pub fn retire(origin: OriginFor<T>, number: u32) -> DispatchResult {
            let publisher = ensure_signed(origin)?;
            Self::retire_content(publisher, number)
        }

        /// Takes down a content until it is released: storage nodes and relays delete it, and it cannot be
        /// registered again. Neither rent nor deposit is refunded.
        ///
        /// # Errors
        /// If the origin is not allowed, or the content is unknown or was taken down already.
        #[pallet::call_index(3)]
        #[pallet::weight(T::WeightInfo::take_down())]
        pub fn take_down(origin: OriginFor<T>, id: ContentId) -> DispatchResult {
            T::AdminOrigin::ensure_origin(origin)?;
            Self::take_down_content(id)
        }

        /// Sets the price of a GiB, copy and week for rent that is paid from now on.
        ///
        /// # Errors
        /// If the origin is not allowed.
        #[pallet::call_index(4)]
        #[pallet::weight(T::WeightInfo::set_price())]
        pub fn set_price(origin: OriginFor<T>, price: Balance) -> DispatchResult {
            T::AdminOrigin::ensure_origin(origin)?;
            Settings::<T>::mutate(|terms| terms.price = price);
            Self::deposit_event(Event::PriceSet { price });
            Ok(())
        }

        /// Registers the node with the overlay key `key` as a storage node with `units` units of 64
        /// GiB, and charges a deposit for each. It keeps the seed of an earlier registration, so its
        /// old contents are assigned to it again. A node that is registered can get more units at any time.
        ///
        /// # Errors
        /// If the key is not bound to the calling account, the account cannot pay the deposit, `units`
        /// is out of range, or the node is active with as many units. Also if it has stopped recently, and
        /// had more units.
        #[pallet::call_index(5)]
        #[pallet::weight(T::WeightInfo::register_node())]
        pub fn register_node(origin: OriginFor<T>, key: OverlayKey, units: u32) -> DispatchResult {
            let account = ensure_signed(origin)?;
            Self::add_node(account, key, units)
        }

        /// Stops a storage node: other nodes take over its contents. It should go on serving them
        /// until the deposit can be claimed. A paused node then does not return by itself.
        ///
        /// # Errors
        /// If the key is not bound to the calling account or not registered.
        #[pallet::call_index(6)]
        #[pallet::weight(T::WeightInfo::retire_node())]
        pub fn retire_node(origin: OriginFor<T>, key: OverlayKey) -> DispatchResult {
            let account = ensure_signed(origin)?;
            Self::remove_node(account, key)
        }

        /// Pays the rent of a storage node for all weeks that have ended, to the account that its
        /// key is bound to. Also returns the deposit if the node has stopped long enough ago, which
        /// retires a paused one.
        ///
        /// # Errors
        /// If the key is not bound to the calling account or was never registered, or there is
        /// nothing to pay.
        #[pallet::call_index(7)]
        #[pallet::weight(T::WeightInfo::claim_rent())]
        pub fn claim_rent(origin: OriginFor<T>, key: OverlayKey) -> DispatchResult {
            let account = ensure_signed(origin)?;
            Self::pay_node(account, key)
        }

        /// Creates or changes the channel of the calling account, or deletes it with `None`. A channel holds
        /// the deposit of a content.
        ///
        /// # Errors
        /// If the name is invalid, the channel is barred, or the account cannot pay.
        #[pallet::call_index(8)]
        #[pallet::weight(T::WeightInfo::set_channel())]
        pub fn set_channel(origin: OriginFor<T>, profile: Option<Profile>) -> DispatchResult {
            let account = ensure_signed(origin)?;
            Self::change_channel(&account, profile)
        }

        /// Bars a channel, so that no node carries its streams, or allows it again.
        ///
        /// # Errors
        /// If the origin is not allowed, or the account has no channel.
        #[pallet::call_index(9)]
        #[pallet::weight(T::WeightInfo::bar_channel())]
        pub fn bar_channel(
            origin: OriginFor<T>,
            account: T::AccountId,
            barred: bool,
        ) -> DispatchResult {
            T::AdminOrigin::ensure_origin(origin)?;
            Self::set_barred(&account, barred)
        }

        /// Creates a link of the calling account, changes its texts or its content, or deletes it with `None`.
        /// It holds the deposit of a content, and as much again for 500 bytes of text.
        ///
        /// # Errors
        /// If name or texts are invalid, the content is no active registration of the account or has another
        /// link, or the account cannot pay.
        #[pallet::call_index(10)]
        #[pallet::weight(T::WeightInfo::set_link())]
        pub fn set_link(
            origin: OriginFor<T>,
            name: Vec<u8>,
            target: Option<LinkTarget>,
        ) -> DispatchResult {
            let account = ensure_signed(origin)?;
            Self::change_link(&account, name, target)
        }

        /// Lets nodes serve a content although it shares shards with one that was taken down, or ends that. It
        /// need not be registered. A takedown of the content itself still holds.
        ///
        /// # Errors
        /// If the origin is not allowed.
        #[pallet::call_index(11)]
        #[pallet::weight(T::WeightInfo::spare())]
        pub fn spare(origin: OriginFor<T>, id: ContentId, spared: bool) -> DispatchResult {
            T::AdminOrigin::ensure_origin(origin)?;
            Self::set_spared(id, spared);
            Ok(())
        }

        /// Takes down a content that need not be registered. If it is not, it gets a registration of one byte
        /// without a title, a deposit or a publisher.
        ///
        /// # Errors
        /// If the origin is not allowed, or the content was taken down already.
        #[pallet::call_index(12)]
        #[pallet::weight(T::WeightInfo::bar().max(T::WeightInfo::take_down()))]
        pub fn bar(origin: OriginFor<T>, id: ContentId) -> DispatchResult {
            T::AdminOrigin::ensure_origin(origin)?;
            Self::bar_content(id)
        }

        /// Retires a content in place of its publisher. That lifts a takedown, or frees the room of a content
        /// that was never delivered. The deposit is returned, the rent is not, and it can be registered again.
        ///
        /// # Errors
        /// If the origin is not allowed, or the content is unknown or was retired already.
        #[pallet::call_index(13)]
        #[pallet::weight(T::WeightInfo::release())]
        pub fn release(origin: OriginFor<T>, id: ContentId) -> DispatchResult {
            T::AdminOrigin::ensure_origin(origin)?;
            Self::release_content(id)
        }

        /// Raises the number of copies of a content to `copies`. Charges the rent of the further ones until its
        /// end, at the present price. The existing copies stay where they are.
        ///
        /// # Errors
        /// If the content is not active or has another publisher, `copies` is out of range or no more than
        /// before, the storage nodes have no room, or the account cannot pay.
        #[pallet::call_index(14)]
        #[pallet::weight(T::WeightInfo::raise_copies())]
        pub fn raise_copies(origin: OriginFor<T>, number: u32, copies: u8) -> DispatchResult {
            let publisher = ensure_signed(origin)?;
            Self::add_copies(&publisher, number, copies)
        }
    }

    #[pallet::hooks]
    impl<T: Config> Hooks<BlockNumberFor<T>> for Pallet<T> {
        fn on_initialize(_: BlockNumberFor<T>) -> Weight {
            // For this and all calls of the block, whose weights leave out these values: settings,
            // ledger, sizes, new storage nodes and late events.
            let shared = T::DbWeight::get().reads_writes(5, 4);
            shared.saturating_add(Self::begin_week_if_due()).saturating_add(Self::draw_seeds())
        }

        fn on_finalize(_: BlockNumberFor<T>) {
            Self::emit_late_events();
        }

        fn on_runtime_upgrade() -> Weight {
            // The state counts in weeks, so a later release must not change their length.
            if !Settings::<T>::exists() {
                Settings::<T>::put(T::DefaultTerms::get());
            }
            T::DbWeight::get().reads_writes(1, 1)
        }

        fn on_idle(_: BlockNumberFor<T>, remaining: Weight) -> Weight {
            Self::remove_ended_contents(remaining)
        }

        fn integrity_test() {
            assert!(
                T::ContentDeposit::get() >= T::Currency::minimum_balance(),
                "ContentDeposit is below the minimum balance, so it could not always be returned"
            );
            assert!(T::DefaultTerms::get().week >= MIN_WEEK, "a week is too short");
        }

        #[cfg(feature = "try-runtime")]
        fn try_state(_: BlockNumberFor<T>) -> Result<(), sp_runtime::TryRuntimeError> {
            Self::check_state()
        }
    }
}
