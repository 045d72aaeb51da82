//! Decides whether an upload may begin, and which ones are deleted. No I/O.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use crate::{Config, Error, Record};

/// Maximum number of uploads under way.
const MAX_OPEN: usize = 256;

/// Maximum number of those of one invitation. Uppy sends 20 files at a time, and begins the next ones while these
/// wait to be stored. It gives up on a refused file after 9 s.
const MAX_OPEN_PER_INVITATION: usize = 64;

/// Maximum number of those of one account at a gateway.
const MAX_OPEN_PER_ACCOUNT: usize = 4;

/// Maximum number of outcomes that are kept.
const MAX_OUTCOMES: usize = 1_024;

/// Time without progress after which an upload is evicted if another one needs its place.
const MAX_IDLE: Duration = Duration::from_mins(15);

/// The records of all uploads by their ids.
pub(crate) type Records = BTreeMap<String, Record>;

/// An upload that wants to begin.
pub(crate) struct Candidate<'a> {
    pub(crate) record: &'a Record,
    /// Bytes that its owner may still store.
    pub(crate) quota: u64,
    pub(crate) config: &'a Config,
    /// Free bytes of the disk above its reserve.
    pub(crate) disk_free: u64,
}

impl Candidate<'_> {
    /// Returns the ids of the idle uploads that must be evicted for it. None is evicted in vain.
    pub(crate) fn admit(&self, records: &Records, now_ms: u64) -> Result<Vec<String>, Error> {
        let open = records.iter().filter(|(_, record)| record.outcome.is_none());
        let (mut idle, active): (Vec<_>, Vec<_>) =
            open.partition(|(_, it)| is_evictable(it, now_ms));
        let mut kept: Vec<&Record> = active.into_iter().map(|(_, record)| record).collect();
        self.check(&kept)?;

        let mut evicted = Vec::new();
        idle.sort_by_key(|(_, record)| Reverse(record.progress_ms));
        for (id, record) in idle {
            kept.push(record);
            if self.check(&kept).is_err() {
                kept.pop();
                evicted.push(id.clone());
            }
        }
        Ok(evicted)
    }

    /// Checks that it fits beside the `open` uploads.
    fn check(&self, open: &[&Record]) -> Result<(), Error> {
        let Self { record, quota, config, disk_free } = *self;
        if record.len > config.max_len() {
            return Err(Error::TooLarge(config.max_len()));
        }
        if record.len > quota {
            return Err(Error::InvitationFull(quota));
        }

        let own = || open.iter().filter(|it| it.owner == record.owner);
        let own_bytes = record.len + own().map(|it| it.len).sum::<u64>();
        let max_own = match record.registered {
            Some(_) => MAX_OPEN_PER_ACCOUNT,
            None => MAX_OPEN_PER_INVITATION,
        };
        if own().count() >= max_own || own_bytes > config.share().min(quota) {
            return Err(Error::Busy(
                "other uploads of yours have to end first, or rest for 15 minutes",
            ));
        }

        let all_bytes = record.len + open.iter().map(|it| it.len).sum::<u64>();
        if open.len() >= MAX_OPEN || all_bytes > config.room {
            return Err(Error::Busy("too many uploads are under way"));
        }
        check_disk(open.iter().copied().chain([record]), disk_free)
    }
}

/// Whether an upload is idle, or storage nodes can make its further copies from the first one.
fn is_evictable(record: &Record, now_ms: u64) -> bool {
    record.copies > 0 || (!record.is_complete() && record.idle_time(now_ms) >= MAX_IDLE)
}

/// Checks that the disk has room for what these uploads still need.
pub(crate) fn check_disk<'a>(
    records: impl Iterator<Item = &'a Record>,
    disk_free: u64,
) -> Result<(), Error> {
    let needed: u64 = records.filter(|it| it.outcome.is_none()).map(Record::disk_needed).sum();
    if needed > disk_free { Err(Error::DiskFull) } else { Ok(()) }
}

/// The ids of the uploads whose time is over, and of the oldest outcomes beyond their limit.
pub(crate) fn expired(records: &Records, now_ms: u64) -> Vec<String> {
    let can_expire = |it: &Record| !it.is_storing() || it.registered.is_some();
    let (over, mut rest): (Vec<_>, Vec<_>) =
        records.iter().partition(|(_, it)| can_expire(it) && it.expires_ms() <= now_ms);

    rest.retain(|(_, record)| record.outcome.is_some());
    rest.sort_by_key(|(_, record)| Reverse(record.progress_ms));
    over.into_iter().chain(rest.into_iter().skip(MAX_OUTCOMES)).map(|(id, _)| id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NewUpload, Outcome};

    const MINUTE: u64 = 60_000;

    fn record(invitation: &str, len: u64, minute: u64) -> Record {
        Record::new(invitation, NewUpload { len, ..NewUpload::default() }, minute * MINUTE).unwrap()
    }

    fn numbered(records: &[Record]) -> Records {
        (0..).map(|number: u32| number.to_string()).zip(records.to_vec()).collect()
    }

    /// Admits an upload of `a` in minute 20. The node has room for 1,000 bytes, and the invitation for 400.
    fn admit(len: u64, others: &[Record], disk_free: u64) -> Result<Vec<String>, Error> {
        let config = &Config { room: 1_000, ..Config::default() };
        Candidate { record: &record("a", len, 20), quota: 400, config, disk_free }
            .admit(&numbered(others), 20 * MINUTE)
    }

    #[test]
    fn each_bound_refuses_one_more() {
        assert_eq!(admit(400, &[], 800), Ok(Vec::new()));
        assert_eq!(admit(400, &[], 799), Err(Error::DiskFull));
        assert_eq!(admit(401, &[], 9_000), Err(Error::InvitationFull(400)));
        assert_eq!(admit(501, &[], 9_000), Err(Error::TooLarge(500)));

        for (owner, len, count) in
            [("a", 1, MAX_OPEN_PER_INVITATION), ("a", 200, 2), ("b", 1, MAX_OPEN), ("b", 500, 2)]
        {
            let others = vec![record(owner, len, 10); count];
            assert!(matches!(admit(1, &others, 9_000), Err(Error::Busy(_))));
            admit(1, &others[1..], 9_000).unwrap();
        }
    }

    #[test]
    fn idle_uploads_are_evicted_only_if_that_helps() {
        let others = [record("b", 100, 0), record("a", 150, 1), record("a", 150, 2)];

        assert_eq!(admit(100, &others, 9_000), Ok(Vec::new()));
        assert_eq!(admit(200, &others, 9_000).unwrap(), ["1"]);
        assert_eq!(admit(200, &others, 399), Err(Error::DiskFull));
    }

    #[test]
    fn upload_expires_a_day_after_its_last_shard() {
        let records = [10, 1 << 20, 2 << 20].map(|offset| {
            let mut record = record("a", 2 << 20, 0);
            record.advance(offset, MINUTE);
            record
        });

        assert_eq!(expired(&numbered(&records), 24 * 60 * MINUTE), ["0"]);
        assert_eq!(expired(&numbered(&records), u64::MAX), ["0", "1"], "the third is being stored");
    }

    #[test]
    fn oldest_outcome_goes_first() {
        let outcome = Some(Outcome::failed(&Error::Disk));
        let ended = (0..=MAX_OUTCOMES as u64)
            .map(|minute| Record { outcome: outcome.clone(), ..record("a", 1, minute) });

        assert_eq!(expired(&numbered(&ended.collect::<Vec<_>>()), 0), ["0"]);
    }
}
