//! The directory keys that applications provide at this node.
//!
//! They have a namespace and a quota of their own, so they cannot withdraw or displace those of the relay.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use nsn_p2p::{
    DhtHandle,
    dht::{AnnounceStatus, Key, MAX_APPLICATION_KEYS, ProvideClass, ProvideError},
};
use tokio::{sync::Mutex, time::sleep};

use crate::error::{Error, ErrorKind};

/// Maximum length of a key, in bytes.
const MAX_LEN: usize = 256;

/// Pause after a busy directory has refused to restore a key.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The directory's key for the text that an application has chosen.
pub(crate) fn parse(text: &str) -> Result<Key, Error> {
    match text.len() {
        1..=MAX_LEN => Ok(Key::application(text)),
        len => Err(Error::invalid(format!("a key has 1 to {MAX_LEN} bytes, not {len}"))),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyState {
    Provided,
    /// It counts until its records expire, since peers store a limited number for each provider.
    Withdrawn {
        expires: Instant,
    },
}

#[derive(Default)]
struct Quota(HashMap<Key, KeyState>);

impl Quota {
    /// Marks a key as provided, or returns false if it is one too many.
    fn try_add(&mut self, key: Key, now: Instant) -> bool {
        self.0.retain(
            |_, state| !matches!(state, KeyState::Withdrawn { expires } if *expires <= now),
        );

        let fits = self.0.len() < MAX_APPLICATION_KEYS || self.0.contains_key(&key);
        if fits {
            self.0.insert(key, KeyState::Provided);
        }
        fits
    }

    /// Undoes [`Self::try_add`], so that the next start of the overlay provides no key whose call has failed.
    fn reset(&mut self, key: Key, before: Option<KeyState>) {
        match before {
            Some(state) => self.0.insert(key, state),
            None => self.0.remove(&key),
        };
    }

    /// Returns whether the key was provided.
    fn withdraw(&mut self, key: &Key, expires: Instant) -> bool {
        let state = self.0.get_mut(key).filter(|state| **state == KeyState::Provided);
        state.map(|state| *state = KeyState::Withdrawn { expires }).is_some()
    }
}

/// The keys of all applications.
pub(crate) struct ApplicationKeys {
    /// Locked during each call of the directory, so that both see the same order of changes.
    quota: Mutex<Quota>,
    record_ttl: Duration,
}

impl ApplicationKeys {
    pub(crate) fn new(record_ttl: Duration) -> Self {
        Self { quota: Mutex::default(), record_ttl }
    }

    /// Returns whether the key is announced already.
    pub(crate) async fn provide(&self, dht: &DhtHandle, key: Key) -> Result<bool, Error> {
        let mut quota = self.quota.lock().await;
        let before = quota.0.get(&key).copied();
        if !quota.try_add(key, Instant::now()) {
            return Err(Error::new(
                ErrorKind::Full,
                format!(
                    "applications have their maximum of {MAX_APPLICATION_KEYS} keys at this node, including \
                 withdrawn ones whose records have not expired: use fewer keys"
                ),
            ));
        }

        let status = dht.provide(key, ProvideClass::Application).await;
        if status.is_err() {
            quota.reset(key, before);
        }
        drop(quota);
        Ok(status.map_err(Error::of_provide)? == AnnounceStatus::Confirmed)
    }

    /// Returns whether the key was provided.
    pub(crate) async fn withdraw(&self, dht: &DhtHandle, key: Key) -> Result<bool, Error> {
        let mut quota = self.quota.lock().await;
        dht.stop_providing(key).await.map_err(Error::of_provide)?;
        Ok(quota.withdraw(&key, Instant::now() + self.record_ttl))
    }

    /// Provides all keys again, in an overlay that has just started.
    pub(crate) async fn restore(&self, dht: &DhtHandle) {
        let quota = self.quota.lock().await;
        for (key, _) in quota.0.iter().filter(|(_, state)| **state == KeyState::Provided) {
            while dht.provide(*key, ProvideClass::Application).await == Err(ProvideError::Busy) {
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nsn_testnet::Testnet;

    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn key(number: usize) -> Key {
        Key::application(&number.to_string())
    }

    #[test]
    fn withdrawn_key_counts_until_its_records_expire() {
        let now = Instant::now();
        let mut quota = Quota::default();
        assert_eq!((0..999).filter(|n| quota.try_add(key(*n), now)).count(), MAX_APPLICATION_KEYS);
        assert!(quota.try_add(key(0), now), "a key can be provided twice");

        assert!(quota.withdraw(&key(0), now + DAY) && !quota.withdraw(&key(0), now));
        assert!(!quota.try_add(key(999), now));
        assert!(quota.try_add(key(999), now + DAY));
    }

    #[tokio::test]
    async fn keys_leave_room_for_the_relay_and_move_to_the_next_overlay() {
        let net = Testnet::start(2, |config| config.dht.max_kept = 1).await.unwrap();
        let [first, next] = [0, 1].map(|index| &net.nodes[index].overlay.dht);
        let keys = ApplicationKeys::new(DAY);
        for number in 0..3 {
            keys.provide(first, key(number)).await.unwrap();
        }
        assert_eq!(keys.withdraw(first, key(0)).await, Ok(true));

        first.provide_list(vec![(Key::content(&[1; 32]), ProvideClass::Kept)]).await.unwrap();
        assert_eq!(first.status().await.unwrap().provided, 3);

        keys.restore(next).await;
        assert_eq!(next.status().await.unwrap().provided, 2);
        net.stop().await.unwrap();
    }

    #[tokio::test]
    async fn key_of_a_failed_call_is_not_restored() {
        let first = Testnet::start(1, |_| {}).await.unwrap();
        let stopped = first.nodes[0].overlay.dht.clone();
        let keys = ApplicationKeys::new(DAY);
        keys.provide(&stopped, key(0)).await.unwrap();
        first.stop().await.unwrap();

        assert!(keys.provide(&stopped, key(0)).await.is_err());
        assert!(keys.provide(&stopped, key(1)).await.is_err());

        let next = Testnet::start(1, |_| {}).await.unwrap();
        let dht = &next.nodes[0].overlay.dht;
        keys.restore(dht).await;
        assert_eq!(dht.status().await.unwrap().provided, 1);
        assert_eq!(keys.withdraw(dht, key(0)).await, Ok(true));
        next.stop().await.unwrap();
    }
}
