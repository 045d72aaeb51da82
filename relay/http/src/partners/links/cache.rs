//! The cache of partners' links, and the rate limit of their lookups. It has no clock and no I/O.

use super::PartnerLinkError;
use lru::LruCache;
use nsn_base::{address::SourcePrefix, rate_limiter::RateLimiter, token_bucket::TokenRate};
use nsn_relay::{ContentId, RemovalKey};
use nsn_site::{Link, LinkName};
use std::{
    collections::HashSet,
    net::IpAddr,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

/// Maximum number of entries in each table. With the longest answers, the links take 17 MB.
const MAX_ENTRIES: NonZeroUsize = NonZeroUsize::new(2048).unwrap();

/// Time after a lookup in which the same link is not looked up again.
const MAX_AGE: Duration = Duration::from_secs(5);

/// Time for which a link is used while its partner does not answer.
const MAX_STALE: Duration = Duration::from_hours(24);

/// Rate limit of one client's lookups, for known links and again for other names. Each opens a connection to a partner.
const LOOKUPS_PER_SECOND: u32 = 5;
const LOOKUP_BURST: u32 = 20;

/// Number of clients that can use their limits at the same time.
const CLIENTS: u32 = 4;

/// The result of a lookup.
pub(super) enum Answer {
    /// The partner with the PeerId `source` has the link.
    Found {
        link: Link,
        source: String,
        has_picture: bool,
    },
    Absent,
    Unknown,
}

/// A link that a partner has or had.
struct Entry {
    /// PeerId of the partner.
    source: String,
    /// `None` after its removal.
    link: Option<Link>,
    found_at: Instant,
}

/// The last lookup of a name.
struct LastLookup {
    ended_at: Instant,
    has_failed: bool,
}

/// Links and lookups have separate tables and budgets, so that requests for random names do not affect known links.
pub(super) struct LinkCache {
    links: LruCache<LinkName, Entry>,
    lookups: LruCache<LinkName, LastLookup>,
    /// PeerId of the partner that has the picture of a content.
    pictures: LruCache<ContentId, String>,
    known_budget: RateLimiter<Option<SourcePrefix>>,
    other_budget: RateLimiter<Option<SourcePrefix>>,
}

impl Default for LinkCache {
    fn default() -> Self {
        let rate =
            |clients| TokenRate::per_second(clients * LOOKUPS_PER_SECOND, clients * LOOKUP_BURST);
        let budget = || RateLimiter::new(Some(rate(1)), Some(rate(CLIENTS)), MAX_ENTRIES.get());
        Self {
            links: LruCache::sparse(MAX_ENTRIES),
            lookups: LruCache::sparse(MAX_ENTRIES),
            pictures: LruCache::sparse(MAX_ENTRIES),
            known_budget: budget(),
            other_budget: budget(),
        }
    }
}

impl LinkCache {
    /// Whether a lookup is due and within the rate limit. If so, it is counted.
    pub(super) fn admit_lookup(
        &mut self,
        viewer: Option<IpAddr>,
        name: &LinkName,
        now: Instant,
    ) -> bool {
        let is_due = self.recent_lookup(name, now).is_none();
        let budget =
            if self.links.contains(name) { &mut self.known_budget } else { &mut self.other_budget };
        is_due && budget.take(viewer.map(SourcePrefix::from_ip), now)
    }

    pub(super) fn record(&mut self, name: LinkName, answer: Answer, now: Instant) {
        let has_failed = matches!(answer, Answer::Unknown);
        self.lookups.put(name.clone(), LastLookup { ended_at: now, has_failed });

        match answer {
            Answer::Found { link, source, has_picture } => {
                if has_picture {
                    self.pictures.put(link.content_id, source.clone());
                }
                self.links.put(name, Entry { source, link: Some(link), found_at: now });
            }
            Answer::Absent => {
                if let Some(entry) = self.links.peek_mut(&name) {
                    entry.link = None;
                }
            }
            Answer::Unknown => {}
        }
    }

    pub(super) fn get(
        &mut self,
        name: &LinkName,
        now: Instant,
    ) -> Result<Option<Link>, PartnerLinkError> {
        if let Some(entry) = self.links.get(name) {
            if now < entry.found_at + MAX_STALE {
                return Ok(entry.link.clone());
            }
            self.links.pop(name);
        }

        let lookup = self.recent_lookup(name, now).ok_or(PartnerLinkError::Busy)?;
        if lookup.has_failed { Err(PartnerLinkError::Unreachable) } else { Ok(None) }
    }

    /// PeerId of the partner that had a link last.
    pub(super) fn source(&self, name: &LinkName) -> Option<String> {
        self.links.peek(name).map(|entry| entry.source.clone())
    }

    pub(super) fn picture_source(&mut self, id: ContentId) -> Option<String> {
        self.pictures.get(&id).cloned()
    }

    /// Drops a partner's links to removed contents. The next request looks them up, since a content may have
    /// been uploaded again.
    pub(super) fn drop_removed(&mut self, source: &str, keys: &HashSet<&RemovalKey>) {
        for (name, entry) in self.links.iter_mut().filter(|(_, entry)| entry.source == source) {
            if entry.link.take_if(|link| keys.contains(&RemovalKey::of(link.content_id))).is_some()
            {
                self.lookups.pop(name);
            }
        }
    }

    fn recent_lookup(&self, name: &LinkName, now: Instant) -> Option<&LastLookup> {
        self.lookups.peek(name).filter(|lookup| now < lookup.ended_at + MAX_AGE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::fixed::id;

    fn name(number: usize) -> LinkName {
        LinkName::parse(&format!("-/{number:016x}")).unwrap()
    }

    /// A cache with link 0, from the partner "source".
    fn cache_with_link(now: Instant) -> LinkCache {
        let link = Link {
            name: name(0),
            content_id: id(0),
            title: String::new(),
            description: String::new(),
            replaced_ms: None,
        };
        let mut cache = LinkCache::default();
        cache.record(
            name(0),
            Answer::Found { link, source: "source".into(), has_picture: false },
            now,
        );
        cache
    }

    #[test]
    fn link_of_a_silent_partner_lasts_a_day() {
        let start = Instant::now();
        let mut cache = cache_with_link(start);
        let mut after_failure = |age| {
            cache.record(name(0), Answer::Unknown, start + age);
            cache.get(&name(0), start + age)
        };

        assert!(after_failure(MAX_STALE / 2).unwrap().is_some());
        assert_eq!(after_failure(MAX_STALE), Err(PartnerLinkError::Unreachable));
    }

    #[test]
    fn link_ends_with_a_removal_at_its_own_partner() {
        let now = Instant::now();
        for (partner, stays) in [("other", true), ("source", false)] {
            let mut cache = cache_with_link(now);
            cache.drop_removed(partner, &[&RemovalKey::of(id(0))].into());
            assert_eq!(cache.get(&name(0), now).unwrap().is_some(), stays);
        }

        let mut cache = cache_with_link(now);
        cache.record(name(0), Answer::Absent, now);
        assert_eq!(cache.get(&name(0), now), Ok(None));
    }

    #[test]
    fn unknown_names_are_limited_and_spare_known_links() {
        let start = Instant::now();
        let mut cache = cache_with_link(start);
        let now = start + MAX_AGE;
        cache.record(name(1), Answer::Absent, now);
        assert!(!cache.admit_lookup(None, &name(1), now));

        let admitted = (2..100).filter(|it| cache.admit_lookup(None, &name(*it), now)).count();
        assert_eq!(admitted, LOOKUP_BURST as usize);
        assert_eq!(cache.get(&name(99), now), Err(PartnerLinkError::Busy));
        assert!(cache.admit_lookup(None, &name(0), now));
        assert!(cache.admit_lookup(Some([192, 0, 2, 1].into()), &name(99), now), "another client");
    }
}
