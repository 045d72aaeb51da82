//! Bans of peers and IP addresses, set by the operator, temporary or permanent.

use crate::{Closed, PeerId};
use nsn_base::input::parse_peer;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    fmt,
    net::{IpAddr, Ipv6Addr},
    str::FromStr,
    time::Duration,
};
use thiserror::Error;

/// Maximum length of a reason, in bytes.
pub const MAX_REASON: usize = 200;

/// Target of a ban.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BanTarget {
    /// A peer, at any address.
    Peer(
        #[serde(with = "peer_text")]
        #[schemars(with = "String")]
        PeerId,
    ),
    /// All peers at this IPv4 address, or in the /64 of this IPv6 address.
    Ip(IpAddr),
}

mod peer_text {
    use crate::PeerId;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(peer: &PeerId, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(peer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<PeerId, D::Error> {
        String::deserialize(d)?.parse().map_err(D::Error::custom)
    }
}

impl BanTarget {
    /// Normalises the target: an IPv6 address becomes its /64, or the IPv4 address for which it
    /// stands.
    pub(super) fn canonical(self) -> Self {
        match self {
            Self::Peer(_) => self,
            Self::Ip(ip) => Self::Ip(match nsn_base::address::canonical_ip(ip) {
                IpAddr::V6(ip) => {
                    let [a, b, c, d, ..] = ip.segments();
                    Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
                }
                v4 @ IpAddr::V4(_) => v4,
            }),
        }
    }
}

impl fmt::Display for BanTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.canonical() {
            Self::Peer(peer) => peer.fmt(f),
            Self::Ip(ip @ IpAddr::V4(_)) => ip.fmt(f),
            Self::Ip(ip @ IpAddr::V6(_)) => write!(f, "{ip}/64"),
        }
    }
}

/// The text is neither a peer nor an IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("give a PeerId, an IPv4 address, or an IPv6 address, which stands for its /64")]
pub struct ParseBanTargetError;

impl FromStr for BanTarget {
    type Err = ParseBanTargetError;

    fn from_str(text: &str) -> Result<Self, ParseBanTargetError> {
        let text = text.trim();
        if let Ok(ip) = text.strip_suffix("/64").unwrap_or(text).parse::<IpAddr>() {
            let is_invalid = ip.is_ipv4() && text.ends_with("/64");
            return if is_invalid {
                Err(ParseBanTargetError)
            } else {
                Ok(Self::Ip(ip).canonical())
            };
        }
        parse_peer(text).map(Self::Peer).map_err(|_| ParseBanTargetError)
    }
}

/// Ban of a peer or IP address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ban {
    /// Target: `peer` or `ip`.
    #[serde(flatten)]
    pub target: BanTarget,
    /// Reason given by the operator; at most [`MAX_REASON`] bytes.
    pub reason: String,
    /// Start, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// End, in milliseconds since the Unix epoch; `None` if permanent.
    pub until_ms: Option<u64>,
}

impl Ban {
    pub(crate) fn new(
        target: BanTarget,
        duration: Option<Duration>,
        reason: String,
        now_ms: u64,
    ) -> Result<Self, BanError> {
        if !is_valid_reason(&reason) {
            return Err(BanError::Reason);
        }
        if duration.is_some_and(|d| d < Duration::from_millis(1)) {
            return Err(BanError::Duration);
        }
        let until_ms = duration
            .map(|d| now_ms.saturating_add(u64::try_from(d.as_millis()).unwrap_or(u64::MAX)));
        Ok(Self { target: target.canonical(), reason, since_ms: now_ms, until_ms })
    }

    fn is_expired(&self, now_ms: u64) -> bool {
        self.until_ms.is_some_and(|until| until <= now_ms)
    }
}

/// Checks a reason, which is printed on terminals and stored in a file.
fn is_valid_reason(reason: &str) -> bool {
    reason.len() <= MAX_REASON && !reason.chars().any(char::is_control)
}

/// Error of adding a ban.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BanError {
    /// The reason is too long or contains control characters.
    #[error("the reason must be at most {MAX_REASON} bytes long, without control characters")]
    Reason,
    /// The duration is too short.
    #[error("the ban's duration must be at least 1 ms")]
    Duration,
    /// The target is this node.
    #[error("a node cannot ban itself")]
    OwnKey,
    /// The limit of bans is reached.
    #[error("ban limit reached (admission.max_bans); remove a ban first")]
    Full,
    /// Too many requests are pending.
    #[error("too many pending peer requests")]
    Busy,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

/// Error of removing a ban.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum UnbanError {
    /// The target is not banned.
    #[error("the target is not banned")]
    NotBanned,
    /// Too many requests are pending.
    #[error("too many pending peer requests")]
    Busy,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

/// All bans. Bounded by `admission.max_bans`.
#[derive(Debug)]
pub(super) struct BanList {
    /// By canonical target.
    bans: HashMap<BanTarget, Ban>,
    max: usize,
}

impl BanList {
    /// Creates the list from saved bans, without invalid and expired ones.
    pub(super) fn new(max: usize, saved_bans: Vec<Ban>, now_ms: u64) -> Self {
        let mut bans = Self { bans: HashMap::new(), max };
        for ban in saved_bans
            .into_iter()
            .filter(|ban| is_valid_reason(&ban.reason) && !ban.is_expired(now_ms))
        {
            let target = ban.target.canonical();
            if bans.set(Ban { target, ..ban }, now_ms).is_err() {
                tracing::warn!(
                    target: "nsn::overlay",
                    "bans.json has more entries than admission.max_bans; the excess is dropped"
                );
                break;
            }
        }
        bans
    }

    /// Adds a ban, or replaces the one of the same target.
    pub(super) fn set(&mut self, ban: Ban, now_ms: u64) -> Result<(), BanError> {
        if self.len() >= self.max && !self.bans.contains_key(&ban.target) {
            self.expire(now_ms);
            if self.len() >= self.max {
                return Err(BanError::Full);
            }
        }
        self.bans.insert(ban.target, ban);
        Ok(())
    }

    /// Removes a ban. Returns it if it was active.
    pub(super) fn lift(&mut self, target: &BanTarget, now_ms: u64) -> Option<Ban> {
        self.bans.remove(&target.canonical()).filter(|ban| !ban.is_expired(now_ms))
    }

    pub(super) fn is_banned(&self, target: BanTarget, now_ms: u64) -> bool {
        self.bans.get(&target.canonical()).is_some_and(|ban| !ban.is_expired(now_ms))
    }

    /// Removes expired bans. Returns whether there were any.
    pub(super) fn expire(&mut self, now_ms: u64) -> bool {
        let before = self.len();
        self.bans.retain(|_, ban| !ban.is_expired(now_ms));
        self.len() != before
    }

    /// Returns the active bans, the oldest first.
    pub(super) fn list(&self, now_ms: u64) -> Vec<Ban> {
        let all = self.bans.values();
        let mut bans: Vec<Ban> = all.filter(|ban| !ban.is_expired(now_ms)).cloned().collect();
        bans.sort_by_cached_key(|ban| (ban.since_ms, ban.target.to_string()));
        bans
    }

    /// Number of banned peers, and of banned addresses. It reads the whole list.
    pub(super) fn counts(&self) -> (usize, usize) {
        let peers = self.bans.keys().filter(|target| matches!(target, BanTarget::Peer(_))).count();
        (peers, self.len() - peers)
    }

    fn len(&self) -> usize {
        self.bans.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;
    use proptest::prelude::*;

    fn peer(n: u8) -> BanTarget {
        BanTarget::Peer(peer_id_of(&[n; 32]).unwrap())
    }

    fn ip(text: &str) -> BanTarget {
        text.parse().unwrap()
    }

    fn ban(target: BanTarget, secs: Option<u64>, now_ms: u64) -> Ban {
        Ban::new(target, secs.map(Duration::from_secs), "spam".to_owned(), now_ms).unwrap()
    }

    #[test]
    fn ban_ends_by_expiry_or_removal() {
        let mut bans = BanList::new(10, vec![], 0);
        bans.set(ban(peer(1), Some(10), 1000), 1000).unwrap();
        bans.set(ban(ip("2001:db8::1"), None, 1000), 1000).unwrap();
        assert!(bans.is_banned(peer(1), 10_999) && !bans.is_banned(peer(1), 11_000));
        assert!(
            bans.is_banned(BanTarget::Ip("2001:db8::ffff".parse().unwrap()), u64::MAX),
            "the whole /64, permanently"
        );
        assert!(!bans.is_banned(BanTarget::Ip("2001:db8:0:1::".parse().unwrap()), 0));
        assert_eq!(bans.list(11_000).len(), 1);
        assert!(!bans.expire(10_999));
        assert!(bans.expire(11_000));
        assert_eq!(bans.lift(&peer(1), 11_000), None);
        assert!(bans.lift(&ip("2001:db8::2"), 11_000).is_some());
        assert_eq!(bans.len(), 0);
    }

    #[test]
    fn full_list_rejects_new_bans() {
        let mut bans = BanList::new(2, vec![], 0);
        bans.set(ban(peer(1), Some(1), 0), 0).unwrap();
        bans.set(ban(peer(2), None, 0), 0).unwrap();
        assert_eq!(bans.set(ban(peer(3), None, 0), 0), Err(BanError::Full));
        bans.set(ban(peer(2), Some(5), 0), 0).unwrap();
        bans.set(ban(peer(3), None, 1000), 1000).unwrap();
        assert_eq!(bans.list(1000).len(), 2, "the expired ban was replaced");
    }

    #[test]
    fn invalid_bans_are_rejected() {
        let make = |duration, reason: &str| Ban::new(peer(1), duration, reason.to_owned(), 0);
        assert_eq!(make(Some(Duration::ZERO), ""), Err(BanError::Duration));
        assert_eq!(make(None, &"x".repeat(201)), Err(BanError::Reason));
        assert_eq!(make(None, "a\x1b[31m"), Err(BanError::Reason));
        assert_eq!(make(Some(Duration::MAX), "long").unwrap().until_ms, Some(u64::MAX));
    }

    #[test]
    fn targets_are_normalised() {
        for (text, written) in [
            ("8.8.8.8", "8.8.8.8"),
            (" 8.8.8.8\n", "8.8.8.8"),
            ("::ffff:8.8.8.8", "8.8.8.8"),
            ("2001:db8::5", "2001:db8::/64"),
            ("2001:db8::/64", "2001:db8::/64"),
        ] {
            assert_eq!(ip(text).to_string(), written);
        }
        for bad in ["", "8.8.8.8/64", "8.8.8", "12D3", "2001:db8::/32"] {
            assert_eq!(bad.parse::<BanTarget>(), Err(ParseBanTargetError), "{bad}");
        }
    }

    #[test]
    fn json_format_round_trips() {
        let bans = vec![ban(peer(1), Some(5), 7), ban(ip("8.8.8.8"), None, 7)];
        let text = serde_json::to_string(&bans).unwrap();
        assert!(text.contains(r#"{"ip":"8.8.8.8","reason":"spam","since_ms":7,"until_ms":null}"#));
        assert_eq!(serde_json::from_str::<Vec<Ban>>(&text).unwrap(), bans);
        let restored = BanList::new(10, bans, 5007);
        assert_eq!(restored.list(5007), [ban(ip("8.8.8.8"), None, 7)], "the other has expired");
    }

    proptest! {
        #[test]
        fn targets_round_trip(bytes: [u8; 16], kind in 0u8..3) {
            let target = match kind {
                0 => BanTarget::Ip(IpAddr::from(bytes)).canonical(),
                1 => BanTarget::Ip(IpAddr::from([bytes[0], bytes[1], bytes[2], bytes[3]])),
                _ => peer(bytes[0]),
            };
            prop_assert_eq!(target.to_string().parse::<BanTarget>().unwrap(), target);
            let json = serde_json::to_string(&target).unwrap();
            prop_assert_eq!(serde_json::from_str::<BanTarget>(&json).unwrap(), target);
        }

        #[test]
        fn arbitrary_text_does_not_panic(text: String) {
            let _ = text.parse::<BanTarget>();
            let _ = serde_json::from_str::<Vec<Ban>>(&text);
        }

        #[test]
        fn saved_bans_respect_the_limit(
            saved_bans in prop::collection::vec((any::<u8>(), any::<Option<u64>>()), 0..50),
            max in 1usize..20,
        ) {
            let saved_bans = saved_bans.into_iter().map(|(n, until_ms)| Ban {
                target: peer(n), reason: "x".to_owned(), since_ms: 0, until_ms,
            });
            let bans = BanList::new(max, saved_bans.collect(), 1000);
            prop_assert!(bans.len() <= max);
        }
    }
}
