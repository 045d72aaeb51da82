//! Decides which site a link names.
//!
//! The script of a site reads the secret in a link's fragment, and a deposit makes any machine a relay. So a link
//! with a secret names only a site that its maker has chosen.

use std::net::{Ipv4Addr, SocketAddr};

/// What a link leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    /// A public film or a channel.
    Public,
    /// An encrypted film. The link has its key.
    PrivateFilm,
    /// An invitation to upload or to join. The link has its token, and has to reach one certain node.
    Invitation,
}

/// The sites that the maker of a link knows, each without a slash at its end.
#[derive(Clone, Debug, Default)]
pub struct Sites {
    /// The site that a person has named for this link.
    pub given: Option<String>,
    /// A site that serves the film, but may be a stranger's.
    pub suggested: Option<String>,
    /// The HTTPS front at which the command asks its node.
    pub asked: Option<String>,
    /// The address that the node shares with relays that it trusts fully.
    pub shared: Option<String>,
    /// The node's own HTTPS address.
    pub own: Option<String>,
    /// The node's plain HTTP, which usually only its machine reaches.
    pub local: Option<String>,
}

impl Sites {
    /// The best site that a link of this kind may name.
    pub fn choose(&self, kind: LinkKind) -> Option<String> {
        let Self { given, suggested, asked, shared, own, local } = self;
        let allowed = match kind {
            LinkKind::Public => vec![given, suggested, asked, shared, own, local],
            LinkKind::PrivateFilm => vec![given, asked, shared, own, local],
            LinkKind::Invitation => vec![asked, own, local],
        };
        allowed.into_iter().find_map(Clone::clone)
    }
}

/// The site of plain HTTP that listens at `addr`, for a browser on the same machine.
pub fn local_site(mut addr: SocketAddr) -> String {
    if addr.ip().is_unspecified() {
        addr.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    format!("http://{addr}")
}

#[cfg(test)]
mod tests {
    use super::{LinkKind::*, *};

    #[test]
    fn link_with_a_secret_never_names_a_suggested_site() {
        let chosen = |sites: &Sites| {
            [Public, PrivateFilm, Invitation].map(|kind| sites.choose(kind).unwrap_or_default())
        };
        let mut sites = Sites { suggested: Some("stranger".into()), ..Sites::default() };
        assert_eq!(chosen(&sites), ["stranger", "", ""]);

        sites.own = Some("own".into());
        sites.shared = Some("shared".into());
        assert_eq!(chosen(&sites), ["stranger", "shared", "own"]);

        sites.asked = Some("asked".into());
        assert_eq!(chosen(&sites), ["stranger", "asked", "asked"]);
    }
}
