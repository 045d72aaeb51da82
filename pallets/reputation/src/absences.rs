//! The rule for bound keys that do not answer.
//!
//! A machine that is off has not cheated. Scores belong to accounts, so graylisting it would shut down the
//! account's other machines too, and it could not fetch what it has missed.

use frame_support::weights::Weight;

use crate::{
    Absences, Absent, Bound, Component, Config, OverlayKey, Pallet, ScoreReader, WeightInfo,
};

impl<T: Config> Absences for Pallet<T> {
    fn note_silence(key: OverlayKey, delta: i16) -> i16 {
        let Some(binding) = Bound::<T>::get(key) else { return 0 };
        if binding.leaves.is_some() || Absent::<T>::contains_key(key) {
            return 0;
        }

        Absent::<T>::insert(key, ());
        Self::limit_loss(&binding.account, Component::Seeder, delta)
    }

    fn note_presence(key: OverlayKey) {
        // Unlike `remove`, this writes nothing for a key that is present.
        Absent::<T>::take(key);
    }

    fn weight() -> Weight {
        T::WeightInfo::note_silence()
    }
}
