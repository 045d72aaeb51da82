//! Runtime API and types for auditors.
//!
//! In each *window* of blocks, the chain draws a committee of reporters for every bound overlay key
//! (a *subject*). A member queries its [`Duty`], fetches random parts of shards that its subjects
//! announce, counts the results ([`Counts`]), and submits one [`Report`], signed with its session
//! key over [`report_payload`].

#![cfg_attr(not(feature = "std"), no_std)]

extern crate alloc;

use alloc::vec::Vec;
use codec::{Codec, Compact, Decode, DecodeWithMemTracking, Encode, MaxEncodedLen};
use pallet_reputation_runtime_api::OverlayKey;
use scale_info::TypeInfo;

/// Maximum number of fetches in [`Counts`].
pub const MAX_COUNT: u8 = 15;

/// Number of fetches that a storage node has to serve to deliver a window.
pub const DELIVERIES: u8 = 3;

/// First field of a report's signed payload (domain separation), so that signatures for other
/// purposes are invalid here.
const REPORT_CONTEXT: [u8; 12] = *b"nsn/report/1";

/// Results of one reporter's fetches from one subject in one window, in one byte: the upper four
/// bits count served fetches, the lower four missed ones.
#[derive(
    Clone,
    Copy,
    Debug,
    Decode,
    DecodeWithMemTracking,
    Default,
    Encode,
    Eq,
    MaxEncodedLen,
    PartialEq,
    TypeInfo,
)]
pub struct Counts(u8);

impl Counts {
    /// Stands for a storage node that has sent wrong bytes. No other audit has these counts, since an
    /// auditor stops when most fetches are missed.
    pub const WRONG_BYTES: Self = Self(MAX_COUNT);

    /// Creates the counts of `served` and `missed` fetches; `None` if they exceed [`MAX_COUNT`]
    /// together.
    pub fn new(served: u8, missed: u8) -> Option<Self> {
        let fetches = served.checked_add(missed)?;
        (fetches <= MAX_COUNT).then_some(Self(served << 4 | missed))
    }

    /// Whether the counts are valid in a report: between one and [`MAX_COUNT`] fetches. Decoded
    /// counts may have any value.
    pub fn is_good(self) -> bool {
        (1..=MAX_COUNT).contains(&self.served().saturating_add(self.missed()))
    }

    /// Number of fetches that returned the correct bytes in time.
    pub fn served(self) -> u8 {
        self.0 >> 4
    }

    /// Number of fetches that returned nothing, too late, or wrong bytes.
    pub fn missed(self) -> u8 {
        self.0 & MAX_COUNT
    }

    /// Whether there are no fetches, so that there is nothing to report.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// Result for one subject in a report. Takes two to six bytes.
#[derive(Clone, Copy, Debug, Decode, DecodeWithMemTracking, Encode, Eq, PartialEq, TypeInfo)]
pub struct Entry {
    /// Index of the subject's binding.
    #[codec(compact)]
    pub binding: u32,
    /// Results of the fetches from it.
    pub counts: Counts,
}

// The derived implementation ignores that the number is compact, whose maximum length is one byte
// more.
impl MaxEncodedLen for Entry {
    fn max_encoded_len() -> usize {
        Compact::<u32>::max_encoded_len().saturating_add(Counts::max_encoded_len())
    }
}

/// The report of one reporter for one window.
#[derive(Clone, Debug, Decode, DecodeWithMemTracking, Encode, Eq, PartialEq, TypeInfo)]
pub struct Report {
    /// Index of the session.
    pub session: u32,
    /// Number of the window in its session, from 0.
    pub window: u32,
    /// Index of the reporter among the session's reporters.
    pub reporter: u16,
    /// Subjects in ascending order of their bindings, without duplicates.
    pub entries: Vec<Entry>,
}

/// An overlay key to audit.
#[derive(
    Clone,
    Copy,
    Debug,
    Decode,
    DecodeWithMemTracking,
    Encode,
    Eq,
    MaxEncodedLen,
    PartialEq,
    TypeInfo,
)]
pub struct Subject {
    /// Index of the binding.
    pub binding: u32,
    /// The bound overlay key.
    pub key: OverlayKey,
}

/// Subjects and times of a reporter in a window. Block numbers are those of this chain, as `u32`.
#[derive(Clone, Debug, Decode, DecodeWithMemTracking, Encode, Eq, PartialEq, TypeInfo)]
pub struct Duty {
    /// Index of the session.
    pub session: u32,
    /// Number of the window in its session.
    pub window: u32,
    /// Index of the reporter among the session's reporters.
    pub reporter: u16,
    /// First block of the window.
    pub begins: u32,
    /// First block in which reports are accepted. Once it exists, nodes that are one block behind
    /// propagate reports as well.
    pub reports_from: u32,
    /// Last block in which reports are accepted, which is the last of the window.
    pub ends: u32,
    /// Subjects whose committee includes the reporter.
    pub subjects: Vec<Subject>,
    /// Whether its report for this window was already accepted.
    pub reported: bool,
}

/// The payload that a reporter signs with its session key: the SCALE encoding of `("nsn/report/1",
/// genesis, session, window, entries)`. `genesis` is the hash of the genesis block, so that a
/// report is valid on one chain only.
pub fn report_payload(genesis: &[u8; 32], session: u32, window: u32, entries: &[Entry]) -> Vec<u8> {
    (REPORT_CONTEXT, genesis, session, window, entries).encode()
}

sp_api::decl_runtime_apis! {
    /// Audits, in the state of a block.
    pub trait AuditsApi<ReporterId, Signature>
    where
        ReporterId: Codec,
        Signature: Codec,
    {
        /// The subjects and times of `reporter` in this block's window. `None` between windows, and
        /// for a key that is not a reporter's in this session.
        fn duty(reporter: ReporterId) -> Option<Duty>;

        /// Encodes `report` with the reporter's signature over [`report_payload`] as a transaction.
        /// Does not validate it.
        fn report_extrinsic(report: Report, signature: Signature) -> Block::Extrinsic;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_two_nibbles() {
        let counts = Counts::new(3, 12).unwrap();
        assert_eq!((counts.served(), counts.missed()), (3, 12));
        assert_eq!(counts.encode(), [0x3c]);
        for (served, missed) in [(16, 0), (0, 16), (8, 8), (255, 1)] {
            assert_eq!(Counts::new(served, missed), None);
        }
        assert!(Counts::new(0, 0).unwrap().is_empty());
        assert!(!Counts::new(0, 1).unwrap().is_empty());
    }

    #[test]
    fn decoded_counts_are_validated() {
        for byte in 0..=u8::MAX {
            let counts = Counts::decode(&mut &[byte][..]).unwrap();
            let valid = Counts::new(counts.served(), counts.missed());
            assert_eq!(counts.is_good(), valid.is_some_and(|valid| !valid.is_empty()));
            assert!(valid.is_none_or(|valid| valid == counts));
        }
    }

    #[test]
    fn entry_takes_two_to_six_bytes() {
        let entry = |binding| Entry { binding, counts: Counts::new(1, 0).unwrap() };
        assert_eq!(entry(63).encode().len(), 2);
        assert_eq!(entry(16_383).encode().len(), 3);
        assert_eq!(entry(u32::MAX).encode().len(), Entry::max_encoded_len());
    }

    /// Nodes and runtimes of different versions exchange these values. To change one, add a type,
    /// raise `api_version` and keep the old method with `changed_in`.
    #[test]
    fn version_1_keeps_its_encodings() {
        assert_eq!(runtime_decl_for_audits_api::VERSION, 1);
        let duty = Duty {
            session: 1,
            window: 2,
            reporter: 3,
            begins: 4,
            reports_from: 5,
            ends: 6,
            subjects: alloc::vec![Subject { binding: 7, key: [8; 32] }],
            reported: true,
        };
        let times = [1u8, 0, 0, 0, 2, 0, 0, 0, 3, 0, 4, 0, 0, 0, 5, 0, 0, 0, 6, 0, 0, 0];
        let subjects = [&[4u8, 7, 0, 0, 0][..], &[8; 32]].concat();
        assert_eq!(duty.encode(), [&times[..], &subjects[..], &[1]].concat());
        let entries = alloc::vec![Entry { binding: 4, counts: Counts::new(5, 6).unwrap() }];
        let report = Report { session: 1, window: 2, reporter: 3, entries };
        assert_eq!(report.encode(), [1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 4, 16, 0x56]);
    }

    #[test]
    fn payload_contains_chain_session_and_window() {
        let entries = [Entry { binding: 1, counts: Counts::new(2, 3).unwrap() }];
        let payload = report_payload(&[7; 32], 5, 6, &entries);
        let mut expected = b"nsn/report/1".to_vec();
        expected.extend([7; 32]);
        expected.extend([5, 0, 0, 0, 6, 0, 0, 0]);
        expected.extend([4, 4, 0x23]);
        assert_eq!(payload, expected);
    }
}
