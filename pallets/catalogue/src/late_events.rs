//! Events at the end of the block.
//!
//! Commands of release 6e46441 fail at an event that they do not know, but stop decoding at the result of their
//! own call. So each newer event waits until all calls of the block have their results. It waits in storage,
//! where a failed batch takes it back. The weight of a call includes emitting it.

use crate::{Config, Event, LateEvents, Pallet};

impl<T: Config> Pallet<T> {
    /// Queues the event that `event` makes from the index of the current extrinsic.
    pub(crate) fn deposit_late(event: impl FnOnce(Option<u32>) -> Event<T>) {
        LateEvents::<T>::append(event(frame_system::Pallet::<T>::extrinsic_index()));
    }

    pub(crate) fn emit_late_events() {
        LateEvents::<T>::take().into_iter().for_each(Self::deposit_event);
    }
}
