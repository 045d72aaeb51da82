//! The providers reported to a lookup, and which of them count.
//!
//! A peer can report any number of invented providers. So that none can end a lookup with a list of
//! its own, each source counts only for its share of the wanted providers. If networks are
//! distinguished, a source is all peers of one network: eight networks are needed to supply all
//! providers, since an attacker that surrounds a key has peers on every path. Otherwise a source is
//! a path: with three paths and six wanted providers, the first two of each path count. Further
//! providers are used if no better ones are found.

use crate::{PeerId, address::IpGroup};

/// Number of networks whose reports are needed to reach the wanted number of providers, if that is
/// at least as large.
const NETWORKS: usize = 8;

/// Source of a reported provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProviderSource {
    /// All peers of a path.
    Path(usize),
    /// All peers of a network.
    Network(Option<IpGroup>),
}

/// A reported provider and its source.
#[derive(Clone, Copy, Debug)]
struct ReportedProvider {
    provider: PeerId,
    /// `None` if it was known before the lookup.
    source: Option<ProviderSource>,
    hops: u32,
}

/// The reported providers: as many as wanted for each path, and those that count in addition. With
/// 64 wanted on three paths, 256 of 96 bytes.
#[derive(Debug)]
pub(super) struct Providers {
    /// In order of arrival.
    reported: Vec<ReportedProvider>,
    /// Paths among which the shares are divided.
    paths: usize,
}

impl Providers {
    pub(super) fn new(paths: usize) -> Self {
        Self { reported: Vec::new(), paths: paths.max(1) }
    }

    /// Adds a provider that was known before the lookup.
    pub(super) fn add_known(&mut self, provider: PeerId) {
        self.reported.push(ReportedProvider { provider, source: None, hops: 0 });
    }

    /// Adds a provider that a peer reported.
    pub(super) fn add_reported(
        &mut self,
        provider: PeerId,
        source: ProviderSource,
        hops: u32,
        wanted: usize,
    ) {
        let from_source =
            || self.reported.iter().filter(|reported| reported.source == Some(source));
        let has_room = from_source().count() < wanted && self.reported.len() < self.paths * wanted;
        let is_spare = has_room && !from_source().any(|reported| reported.provider == provider);
        if is_spare || self.would_count(&provider, source, wanted) {
            self.reported.push(ReportedProvider { provider, source: Some(source), hops });
        }
    }

    /// Number of providers that one source may contribute.
    fn share(&self, source: ProviderSource, wanted: usize) -> usize {
        match source {
            ProviderSource::Path(_) => wanted.div_ceil(self.paths),
            ProviderSource::Network(_) => (wanted / NETWORKS).max(1),
        }
    }

    fn would_count(&self, provider: &PeerId, source: ProviderSource, wanted: usize) -> bool {
        let mut from_source = 0;
        for reported in self.counting(wanted) {
            if reported.provider == *provider {
                return false;
            }
            from_source += usize::from(reported.source == Some(source));
        }
        from_source < self.share(source, wanted)
    }

    /// The providers that count, without duplicates.
    fn counting(&self, wanted: usize) -> impl Iterator<Item = &ReportedProvider> {
        let mut counted: Vec<(PeerId, Option<ProviderSource>)> = Vec::new();
        self.reported.iter().filter(move |reported| {
            let from_source =
                counted.iter().filter(|(_, source)| *source == reported.source).count();
            let counts =
                reported.source.is_none_or(|source| from_source < self.share(source, wanted))
                    && !counted.iter().any(|(provider, _)| *provider == reported.provider);
            if counts {
                counted.push((reported.provider, reported.source));
            }
            counts
        })
    }

    /// The providers that count, at most `wanted`.
    pub(super) fn counted(&self, wanted: usize) -> Vec<PeerId> {
        self.counting(wanted).take(wanted).map(|reported| reported.provider).collect()
    }

    /// Whether no provider is known or was reported.
    pub(super) fn is_empty(&self) -> bool {
        self.reported.is_empty()
    }

    /// Whether at least `wanted` providers count.
    pub(super) fn are_enough(&self, wanted: usize) -> bool {
        self.reported.len() >= wanted && self.counting(wanted).count() >= wanted
    }

    /// Up to `wanted` providers: first those that count, then the others.
    pub(super) fn all(&self, wanted: usize) -> Vec<PeerId> {
        let mut all = self.counted(wanted);
        for reported in &self.reported {
            if all.len() >= wanted {
                break;
            }
            if !all.contains(&reported.provider) {
                all.push(reported.provider);
            }
        }
        all
    }

    /// Number of successive queries that led to the last provider.
    pub(super) fn hops(&self) -> u32 {
        self.reported.last().map_or(0, |reported| reported.hops)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::peer;
    use proptest::prelude::*;

    #[test]
    fn path_counts_only_for_its_share() {
        let mut providers = Providers::new(2);
        for n in [1, 2, 3] {
            providers.add_reported(peer(n), ProviderSource::Path(0), 1, 4);
        }
        assert_eq!(providers.counted(4), [peer(1), peer(2)]);
        for n in [1, 4] {
            providers.add_reported(peer(n), ProviderSource::Path(1), 2, 4);
        }
        assert_eq!(providers.counted(4), [peer(1), peer(2), peer(4)]);
        assert!(!providers.are_enough(4));
        assert_eq!(providers.all(4), [peer(1), peer(2), peer(4), peer(3)]);
        providers.add_reported(peer(3), ProviderSource::Path(1), 2, 4);
        assert!(providers.are_enough(4), "both paths reported it");
        assert_eq!(providers.hops(), 2);
    }

    #[test]
    fn network_counts_for_an_eighth() {
        let network = |n: u8| {
            let ip = std::net::Ipv4Addr::new(8, n, 0, 1);
            ProviderSource::Network(Some(IpGroup::from_ip(ip.into())))
        };
        let mut providers = Providers::new(3);
        for liar in 0..5 {
            for n in 0..20 {
                providers.add_reported(peer(n), network(liar), 1, 8);
            }
        }
        assert_eq!(providers.counted(8).len(), 5);
        assert!(!providers.are_enough(8));
        providers.add_reported(peer(90), network(9), 1, 8);
        assert_eq!(providers.counted(8)[5..], [peer(90)]);
        assert_eq!(providers.all(8).len(), 8, "other reported providers fill the result");
    }

    #[test]
    fn known_providers_always_count() {
        let mut providers = Providers::new(3);
        (1..4).for_each(|n| providers.add_known(peer(n)));
        assert!(providers.are_enough(3));
        assert_eq!((providers.counted(2).len(), providers.hops()), (2, 0));
    }

    proptest! {
        #[test]
        fn paths_keep_their_share_without_duplicates(
            named in proptest::collection::vec((0u8..30, 0usize..3), 0..100),
            wanted in 1usize..20,
        ) {
            let mut providers = Providers::new(3);
            for (n, path) in &named {
                providers.add_reported(peer(*n), ProviderSource::Path(*path), 1, wanted);
            }
            prop_assert!(providers.reported.len() <= 4 * wanted + 2);
            let counted = providers.counted(wanted);
            let all = providers.all(wanted);
            prop_assert!(counted.len() <= all.len() && all.len() <= wanted);
            prop_assert_eq!(&all[..counted.len()], &counted[..]);
            prop_assert_eq!(providers.are_enough(wanted), counted.len() == wanted);
            let mut once = all.clone();
            once.sort();
            once.dedup();
            prop_assert_eq!(once.len(), all.len());
            for path in 0..3 {
                let of_path = |p: &PeerId| named.iter().any(|(n, on)| peer(*n) == *p && *on == path);
                let only = |p: &PeerId| {
                    named.iter().all(|(n, on)| peer(*n) != *p || *on == path)
                };
                let share = wanted.div_ceil(3);
                prop_assert!(counted.iter().filter(|p| of_path(p) && only(p)).count() <= share);
            }
        }
    }
}
