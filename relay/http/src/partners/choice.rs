//! Chooses the partner for a request. Pure: no clock or I/O.

use crate::public_url::PublicUrl;
use nsn_relay::gateway::{BUSY_LOAD, FULL_LOAD};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

/// A partner that has passed its last check.
#[derive(Clone, Debug)]
pub(crate) struct Partner {
    pub(super) url: PublicUrl,
    pub(super) region: Option<String>,
    /// Whether it is in this node's region.
    pub(super) is_near: bool,
    pub(super) load: u8,
}

/// How much this node needs a partner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// It is busy, so another busy relay is no better.
    Busy,
    /// It wants no new viewers, so any relay that takes them will do.
    Full,
    /// It reaches no source. If it is cut off, a partner that it cannot check will do too.
    NoSource,
}

/// Chooses among the partners that are not busy, in this node's region if there are any. Within such a
/// group it uses rendezvous hashing, weighted by free capacity: the ranges of one viewer go to one relay,
/// and a popular film is spread.
pub(super) fn choose<'a>(
    partners: impl Iterator<Item = &'a Partner>,
    key: impl Hash,
    urgency: Urgency,
) -> Option<&'a Partner> {
    let limit = match urgency {
        Urgency::Busy => BUSY_LOAD,
        Urgency::Full | Urgency::NoSource => FULL_LOAD,
    };
    let group = |partner: &Partner| (partner.load >= BUSY_LOAD, !partner.is_near);
    let draw = |Partner { url, load, .. }: &Partner| {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let uniform =
            hasher.hash_one((&key, url.authority(), url.folder())) as f64 / u64::MAX as f64;
        -uniform.ln() / f64::from(FULL_LOAD - load)
    };

    partners
        .filter(|partner| partner.load < limit)
        .min_by(|a, b| group(a).cmp(&group(b)).then(draw(a).total_cmp(&draw(b))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partner(name: &str, is_near: bool, load: u8) -> Partner {
        Partner { url: format!("https://{name}").try_into().unwrap(), region: None, is_near, load }
    }

    fn chosen(partners: &[Partner], key: u32, urgency: Urgency) -> Option<&str> {
        choose(partners.iter(), key, urgency).map(|partner| partner.url.host())
    }

    #[test]
    fn own_region_is_preferred_until_busy() {
        let both = |load| [partner("far", false, 0), partner("near", true, load)];
        assert_eq!(chosen(&both(208), 0, Urgency::Full), Some("near"));
        assert_eq!(chosen(&both(BUSY_LOAD), 0, Urgency::Full), Some("far"));
    }

    #[test]
    fn busy_partner_only_replaces_a_refusal() {
        let partners = [partner("full", true, FULL_LOAD), partner("busy", false, 240)];
        assert_eq!(chosen(&partners, 0, Urgency::Busy), None);
        assert_eq!(chosen(&partners, 0, Urgency::Full), Some("busy"));
        assert_eq!(chosen(&partners[..1], 0, Urgency::Full), None);
    }

    #[test]
    fn shares_follow_free_capacity() {
        let partners = [partner("idle", true, 0), partner("used", true, 170)];
        let at_idle =
            (0..4000).filter(|key| chosen(&partners, *key, Urgency::Busy) == Some("idle"));
        assert!((2850..3150).contains(&at_idle.count()));
    }

    #[test]
    fn lost_partner_moves_only_its_viewers() {
        let partners = ["a", "b", "c"].map(|name| partner(name, true, 0));
        for key in 0..1000 {
            let before = chosen(&partners, key, Urgency::Busy);
            assert!(before == Some("c") || before == chosen(&partners[..2], key, Urgency::Busy));
        }
    }
}
