//! What the programs get as the system's entropy. It follows from the seed, so that a run can be repeated.

use nsn_base::sync::lock;
use rand::{Rng, SeedableRng, rngs::StdRng};
use std::sync::Mutex;

/// `None` until the first use.
static SOURCE: Mutex<Option<StdRng>> = Mutex::new(None);

/// Starts the bytes of a seed.
pub(crate) fn set_seed(seed: u64) {
    *lock(&SOURCE) = Some(StdRng::seed_from_u64(seed));
}

/// Fills a buffer with the next bytes.
pub fn fill(buffer: &mut [u8]) {
    lock(&SOURCE).get_or_insert_with(|| StdRng::seed_from_u64(0)).fill_bytes(buffer);
}
