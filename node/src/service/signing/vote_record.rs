//! A validator's last GRANDPA prevotes, in a file beside its session keys.
//!
//! GRANDPA keeps them in the database, which an operator may delete or leave behind in a move. If
//! finality needs this validator, the round in which it stopped is still open when it returns, and a
//! prevote for another block there is an equivocation.

use std::{
    collections::VecDeque,
    fs, io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
};

use codec::{Decode, Encode};
use nsn_runtime::Hash;

/// Name of the file in the keystore, which ignores names that are not hexadecimal.
pub(super) const FILE_NAME: &str = "last-votes";

/// Version of the file's format.
const VERSION: u8 = 1;

/// Number of prevotes that are kept. A voter that is more than two rounds behind skips them by a
/// catch-up message. The file has at most 418 bytes, so a disk writes it whole or not at all.
const MAX_VOTES: usize = 8;

/// A round of GRANDPA. Later ones are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(super) struct Round {
    pub(super) set_id: u64,
    pub(super) number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Prevote {
    round: Round,
    target: Hash,
}

/// What the record says about a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PastVote {
    /// The validator has not voted in it.
    None,
    /// It has voted for this block.
    For(Hash),
    /// It has voted in later rounds, so it may have voted in this one.
    Unknown,
}

/// The last prevotes on one chain, in the order in which they were cast.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct VoteRecord {
    version: u8,
    genesis: Hash,
    votes: VecDeque<Prevote>,
}

impl VoteRecord {
    pub(super) fn new(genesis: Hash) -> Self {
        Self { version: VERSION, genesis, votes: VecDeque::new() }
    }

    /// Reads the file. The record is empty if the file is missing or belongs to another chain.
    pub(super) fn load(file: &Path, genesis: Hash) -> io::Result<Self> {
        let bytes = match fs::read(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::new(genesis)),
            read => read?,
        };
        let record = Self::decode(&mut bytes.as_slice()).ok();
        let record = record.filter(|record| record.version == VERSION);
        let record = record.ok_or_else(|| io::Error::other("its format is unknown"))?;

        Ok(if record.genesis == genesis { record } else { Self::new(genesis) })
    }

    /// Overwrites the file in place and without a sync, since this happens before each vote. A reader
    /// ignores what is left of a longer record.
    pub(super) fn save(&self, file: &Path) -> io::Result<()> {
        let mut options = fs::OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        options.open(file)?.write_all_at(&self.encode(), 0)
    }

    pub(super) fn past_vote(&self, round: Round) -> PastVote {
        match self.votes.iter().find(|vote| vote.round == round) {
            Some(vote) => PastVote::For(vote.target),
            None if self.votes.iter().any(|vote| vote.round > round) => PastVote::Unknown,
            None => PastVote::None,
        }
    }

    /// Records a prevote unless the round has one. Returns the target that counts.
    pub(super) fn insert(&mut self, round: Round, target: Hash) -> Hash {
        if let PastVote::For(earlier) = self.past_vote(round) {
            return earlier;
        }
        self.votes.push_back(Prevote { round, target });
        while self.votes.len() > MAX_VOTES {
            self.votes.pop_front();
        }
        target
    }

    pub(super) fn clear(&mut self) {
        self.votes.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(set_id: u64, number: u64) -> Round {
        Round { set_id, number }
    }

    fn block(number: u64) -> Hash {
        Hash::from_low_u64_be(number)
    }

    /// The record after the rounds 1 to 100 of set 2.
    fn full_record() -> VoteRecord {
        let mut record = VoteRecord::new(block(0));
        for number in 1..=100 {
            record.insert(round(2, number), block(number));
        }
        record
    }

    #[test]
    fn round_keeps_its_first_vote() {
        let mut record = full_record();

        assert_eq!(record.insert(round(2, 100), block(7)), block(100));
        assert_eq!(record.past_vote(round(2, 98)), PastVote::For(block(98)));
        assert_eq!(record.past_vote(round(2, 1)), PastVote::Unknown);
        assert_eq!(record.past_vote(round(1, 500)), PastVote::Unknown);
        assert_eq!(record.past_vote(round(2, 101)), PastVote::None);
        assert_eq!(record.past_vote(round(3, 1)), PastVote::None);
    }

    #[test]
    fn vote_without_peers_keeps_the_open_round() {
        let mut record = full_record();
        record.insert(round(0, 1), block(0));

        assert_eq!(record.past_vote(round(2, 100)), PastVote::For(block(100)));
    }

    #[test]
    fn file_counts_only_on_its_chain() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE_NAME);
        let empty = VoteRecord::new(block(0));
        assert_eq!(VoteRecord::load(&file, block(0)).unwrap(), empty);

        full_record().save(&file).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 418);
        assert_eq!(VoteRecord::load(&file, block(0)).unwrap(), full_record());
        assert_eq!(VoteRecord::load(&file, block(9)).unwrap(), VoteRecord::new(block(9)));

        empty.save(&file).unwrap();
        assert_eq!(VoteRecord::load(&file, block(0)).unwrap(), empty);
        fs::write(&file, "text").unwrap();
        assert!(VoteRecord::load(&file, block(0)).is_err());
    }
}
