//! Decides which blobs are cached on disk and which are evicted. Does not access the disk.

use super::{
    absence_log::{AbsenceLog, AbsenceReason},
    policy::{AdmitReason, Entry, EvictionCause, Policy, PolicyKind, SpaceNeeded, cost},
    segmented::{SegmentedLru, Size},
    snapshot::RestoredEntry,
};
use crate::content::BlobId;
use serde::Serialize;
use std::{collections::HashSet, io};

/// Limits of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Bytes on disk.
    pub capacity: u64,
    /// Number of blobs.
    pub entries: usize,
    /// Bytes that pinned blobs may use, as a part of the capacity.
    pub pinned: u64,
    /// Seconds after which a blob expires; 0 disables expiry.
    pub ttl: u32,
}

/// Why a blob was not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum AdmitRefusal {
    /// The blob needs more space than can be evicted.
    #[error("no space can be freed for it")]
    NoRoom,
    /// The blobs to be evicted are requested more often.
    #[error("the blobs it would evict are requested more often")]
    Unwanted,
}

/// Result of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TouchResult {
    /// The blob is cached; its length in bytes.
    Hit(u32),
    /// The blob has expired and was removed; its length in bytes. The space is reserved until
    /// [`Index::release`].
    Expired(u32),
    /// The blob is not cached.
    Miss,
}

/// Why a blob could not be pinned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum PinError {
    /// The blob is not cached.
    #[error("not in the cache; fetch it first")]
    NotHeld,
    /// The limit for pinned blobs is reached.
    #[error("the limit for pinned blobs is reached; unpin others or raise cache.pinned_percent")]
    Full,
    /// The pin list could not be written, so the pin lasts until the node stops.
    #[error("pinned until the next restart only, because the pin list cannot be written: {0}")]
    Disk(#[serde(skip)] io::ErrorKind),
}

/// A cached blob's entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryView {
    pub(super) entry: Entry,
    pub(super) pinned: bool,
}

/// The cached blobs, limited in bytes and number. Space is reserved before a blob is written, and
/// released after a file is deleted, so the files never exceed the limit. The exception is the
/// deletion of a blob larger than the space needed. Pinned blobs are outside of the policy: they
/// are neither evicted nor expired.
///
/// Each entry uses 64 bytes in a list, up to 54 in hash tables, and 32 to 64 for the policy's
/// counters: 152 to 182 MB for a million entries, as measured by `relay.index.bytes_per_entry`.
pub struct Index {
    bounds: Bounds,
    policy: Policy,
    pinned: SegmentedLru<Entry>,
    /// Pinned blobs whose files were lost. They are pinned again when they are cached again.
    /// Together with the pinned blobs they are limited in number.
    lost_pins: HashSet<BlobId>,
    reserved: u64,
    reservations: usize,
    log: AbsenceLog,
}

impl Index {
    /// An empty index. `seed` randomises the policy's counters; if it were known, blob ids could be
    /// chosen so that they count as popular.
    pub fn new(bounds: Bounds, policy: PolicyKind, seed: u64) -> Self {
        Self {
            bounds,
            policy: Policy::new(policy, seed),
            pinned: SegmentedLru::new(),
            lost_pins: HashSet::new(),
            reserved: 0,
            reservations: 0,
            log: AbsenceLog::default(),
        }
    }

    /// Looks up a blob at `now`, in seconds since 1970. Counts as a request and as a use.
    pub fn touch(&mut self, id: BlobId, now: u32) -> TouchResult {
        if let Some(entry) = self.pinned.refresh(id) {
            return TouchResult::Hit(entry.len);
        }
        let Some(entry) = self.policy.touch(id) else { return TouchResult::Miss };
        if self.is_expired(&entry, now) {
            self.forget(id, AbsenceReason::Expired, now);
            return TouchResult::Expired(entry.len);
        }
        self.policy.record_request(id);
        TouchResult::Hit(entry.len)
    }

    /// Counts a request for a blob that was served from memory or upstream. Returns the recent
    /// number of requests.
    pub fn record_request(&mut self, id: BlobId) -> u8 {
        self.policy.record_request(id);
        self.policy.frequency(id)
    }

    fn is_expired(&self, entry: &Entry, now: u32) -> bool {
        self.bounds.ttl > 0 && now.saturating_sub(entry.since) >= self.bounds.ttl
    }

    /// Removes a blob if it has expired, and returns its length. The space is reserved until
    /// [`Self::release`].
    pub(super) fn expire(&mut self, id: BlobId, now: u32) -> Option<u32> {
        self.policy.entries.peek(id).filter(|entry| self.is_expired(entry, now))?;
        self.forget(id, AbsenceReason::Expired, now)
    }

    /// The entry of a cached blob.
    pub(super) fn peek(&self, id: BlobId) -> Option<EntryView> {
        let pinned = self.pinned.peek(id).map(|entry| EntryView { entry: *entry, pinned: true });
        pinned.or_else(|| {
            self.policy.entries.peek(id).map(|entry| EntryView { entry: *entry, pinned: false })
        })
    }

    /// Length of a cached blob.
    pub fn len_of(&self, id: BlobId) -> Option<u32> {
        self.peek(id).map(|view| view.entry.len)
    }

    /// Recent number of requests for a blob, as estimated by the policy.
    pub(super) fn frequency(&self, id: BlobId) -> u8 {
        self.policy.frequency(id)
    }

    /// Reserves space for a fetched blob of `len` bytes until [`Self::commit`] or
    /// [`Self::release`]. Returns the blobs evicted for it. Call [`Self::record_request`] before,
    /// to count the request.
    ///
    /// # Errors
    /// If the blobs to be evicted are requested more often, or not enough can be evicted.
    pub fn reserve(&mut self, id: BlobId, len: u32, now: u32) -> Result<Vec<BlobId>, AdmitRefusal> {
        let cost = cost(len);
        // Pinned by the operator, so it takes precedence over all others.
        let lost_pin = self.lost_pins.contains(&id);
        let cause = if lost_pin { EvictionCause::Shrinking } else { EvictionCause::Blob(id, cost) };
        let result = self.free_space(cause, cost, 1);
        match &result {
            Ok(victims) => {
                self.add_reservation(len);
                for victim in victims {
                    self.log.push(*victim, AbsenceReason::EvictedFor(id), now);
                }
            }
            Err(AdmitRefusal::NoRoom) => self.log.push(id, AbsenceReason::NoRoom, now),
            Err(AdmitRefusal::Unwanted) => self.log.push(id, AbsenceReason::Unwanted, now),
        }
        result
    }

    fn add_reservation(&mut self, len: u32) {
        self.reserved += cost(len);
        self.reservations += 1;
    }

    /// Whether [`Self::reserve`] would succeed after one more request for the blob.
    pub(super) fn would_admit(&self, id: BlobId, len: u32) -> bool {
        let cost = cost(len);
        let need = self.need(cost, 1);
        if need.is_zero() {
            return true;
        }
        need.bytes <= self.policy.entries.bytes()
            && need.entries <= self.policy.entries.len()
            && (self.lost_pins.contains(&id) || self.policy.would_evict_for(need, id, cost))
    }

    /// Space to be freed before this much can be added.
    fn need(&self, bytes: u64, entries: usize) -> SpaceNeeded {
        let used = self.bytes().saturating_add(self.reserved).saturating_add(bytes);
        let count = self.len() + self.reservations + entries;
        SpaceNeeded {
            bytes: used.saturating_sub(self.bounds.capacity),
            entries: count.saturating_sub(self.bounds.entries),
        }
    }

    fn free_space(
        &mut self,
        cause: EvictionCause,
        bytes: u64,
        entries: usize,
    ) -> Result<Vec<BlobId>, AdmitRefusal> {
        let need = self.need(bytes, entries);
        if need.is_zero() {
            return Ok(Vec::new());
        }
        if need.bytes > self.policy.entries.bytes() || need.entries > self.policy.entries.len() {
            return Err(AdmitRefusal::NoRoom);
        }
        self.policy.evict_for(need, cause).ok_or(AdmitRefusal::Unwanted)
    }

    /// Adds a blob after it was written to reserved space. `displaced`: others were evicted for it.
    pub fn commit(&mut self, id: BlobId, len: u32, now: u32, displaced: bool) {
        self.release(len);
        let why = if displaced { self.policy.admit_reason() } else { AdmitReason::Room };
        let entry = Entry { len, since: now, why };
        // A pinned blob that was written again stays pinned.
        if self.pinned.peek(id).is_some() {
            return self.pinned.insert(id, entry);
        }
        self.policy.insert(id, entry);
        if self.lost_pins.remove(&id) {
            // Fails if other pins have used up the limit meanwhile.
            let _ = self.pin(id);
        }
    }

    /// Releases reserved space without adding a blob.
    pub fn release(&mut self, len: u32) {
        self.reserved = self.reserved.saturating_sub(cost(len));
        self.reservations = self.reservations.saturating_sub(1);
    }

    /// Adds the blobs found at startup, in eviction order. They must fit, and the index must be
    /// empty.
    pub(super) fn restore(&mut self, entries: &[RestoredEntry]) {
        self.policy.restore(entries);
    }

    /// Adds a blob that was found on the disk while the complete index loads. Nothing is evicted for it.
    pub(super) fn insert_found(&mut self, id: BlobId, len: u32, since: u32) {
        self.policy.insert(id, Entry { len, since, why: AdmitReason::Found });
    }

    /// Removes a blob and logs the reason. Returns its length; the space is reserved until
    /// [`Self::release`], when its file is deleted.
    pub(super) fn forget(&mut self, id: BlobId, event: AbsenceReason, now: u32) -> Option<u32> {
        let pinned = self.pinned.remove(id);
        if event == AbsenceReason::Lost && pinned.is_some() {
            self.lost_pins.insert(id);
        }
        let len = pinned.or_else(|| self.policy.entries.remove(id))?.len;
        self.add_reservation(len);
        self.log.push(id, event, now);
        Some(len)
    }

    /// Protects a blob from eviction and expiry.
    ///
    /// # Errors
    /// See [`PinError`].
    pub(super) fn pin(&mut self, id: BlobId) -> Result<(), PinError> {
        if self.pinned.peek(id).is_some() {
            return Ok(());
        }
        let entry = *self.policy.entries.peek(id).ok_or(PinError::NotHeld)?;
        let max_bytes = self.bounds.pinned.min(self.bounds.capacity);
        if self.pinned.bytes().saturating_add(entry.size()) > max_bytes {
            return Err(PinError::Full);
        }
        self.policy.entries.remove(id);
        self.pinned.insert(id, entry);
        Ok(())
    }

    /// Whether a blob is pinned, or will be when it is cached.
    pub(super) fn has_pin(&self, id: BlobId) -> bool {
        self.pinned.peek(id).is_some() || self.lost_pins.contains(&id)
    }

    /// The number of such blobs.
    pub(super) fn pin_count(&self) -> usize {
        self.pinned.len() + self.lost_pins.len()
    }

    /// Whether all these blobs, each with its length, may be pinned together with the pinned ones.
    pub(super) fn has_room_for_pins(&self, blobs: impl IntoIterator<Item = (BlobId, u32)>) -> bool {
        let new = blobs.into_iter().filter(|(id, _)| self.pinned.peek(*id).is_none());
        let bytes: u64 = new.map(|(_, len)| cost(len)).sum();
        let max_bytes = self.bounds.pinned.min(self.bounds.capacity);
        bytes == 0 || self.pinned.bytes().saturating_add(bytes) <= max_bytes
    }

    /// Pins a blob now, or else when it is cached. Beyond the limit, which may have been lowered, it does nothing.
    pub(super) fn restore_pin(&mut self, id: BlobId) {
        if self.pin(id) == Err(PinError::NotHeld) {
            self.lost_pins.insert(id);
        }
    }

    /// Removes a pin, and returns whether there was one.
    pub(super) fn unpin(&mut self, id: BlobId) -> bool {
        if self.lost_pins.remove(&id) {
            return true;
        }
        let Some(entry) = self.pinned.remove(id) else { return false };
        self.policy.insert(id, entry);
        self.policy.touch(id);
        true
    }

    /// Pinned blobs in descending order of use, followed by those whose files were lost.
    pub(super) fn pins(&self) -> Vec<BlobId> {
        self.pinned.ids().rev().chain(self.lost_pins.iter().copied()).collect()
    }

    /// Changes the capacity and returns the evicted blobs. Pinned blobs and running writes remain,
    /// so the size may reach the new capacity only with a later call.
    pub(super) fn resize(&mut self, capacity: u64, now: u32) -> Vec<BlobId> {
        self.bounds.capacity = capacity;
        let evictable = self.policy.entries.bytes();
        let used = self.bytes().saturating_add(self.reserved);
        let need = SpaceNeeded { bytes: used.saturating_sub(capacity).min(evictable), entries: 0 };
        let evicted = self.policy.evict_for(need, EvictionCause::Shrinking).unwrap_or_default();
        for id in &evicted {
            self.log.push(*id, AbsenceReason::Shrunk, now);
        }
        evicted
    }

    /// Sets the limits for further blobs and pins. It evicts nothing.
    pub(super) fn set_bounds(&mut self, bounds: Bounds) {
        self.bounds = bounds;
    }

    /// Capacity in bytes.
    pub fn capacity(&self) -> u64 {
        self.bounds.capacity
    }

    /// Bytes of the cached blobs, without running writes.
    pub fn bytes(&self) -> u64 {
        self.policy.entries.bytes() + self.pinned.bytes()
    }

    /// Bytes of the pinned blobs.
    pub(super) fn pinned_bytes(&self) -> u64 {
        self.pinned.bytes()
    }

    /// Number of cached blobs.
    pub(super) fn len(&self) -> usize {
        self.policy.entries.len() + self.pinned.len()
    }

    /// The most recently used blobs, at most `limit`: first the pinned ones, then the others, each
    /// in descending order of use.
    pub(super) fn most_recent(&self, limit: usize) -> Vec<BlobId> {
        self.pinned.ids().rev().chain(self.policy.entries.ids().rev()).take(limit).collect()
    }

    /// All blobs in eviction order, with id, entry, whether it was used since it was cached, and the
    /// number of requests.
    pub(super) fn entries(&self) -> impl DoubleEndedIterator<Item = (BlobId, &Entry, bool, u8)> {
        let others = self.policy.entries.iter();
        let others = others.map(|(id, entry, hot)| (id, entry, hot, self.policy.frequency(id)));
        others.chain(self.pinned.iter().map(|(id, entry, _)| (id, entry, true, 0)))
    }

    /// Why and when a blob was last removed or refused, in seconds since 1970. Only the last 1,024
    /// events are kept.
    pub(super) fn last(&self, id: BlobId) -> Option<(AbsenceReason, u32)> {
        self.log.last(id)
    }
}

#[cfg(test)]
mod tests;
