//! What all pages have: the site's name and address, and the Content Security Policy.

use crate::assets::STYLE;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use sha2::{Digest as _, Sha256};
use std::sync::LazyLock;

static STYLE_HASH: LazyLock<String> = LazyLock::new(|| STANDARD.encode(Sha256::digest(STYLE)));

/// The site as a request sees it.
#[derive(Debug, Default)]
pub struct Site {
    /// The operator's name for it.
    pub name: String,
    /// Its absolute address without a slash at the end, for links that leave it.
    pub url: String,
    /// Its address relative to the request, with a slash at the end.
    pub root: String,
    /// The time, in milliseconds since 1970.
    pub now_ms: u64,
    /// Whether the visitor is on this node's machine, and so probably its operator.
    pub is_local: bool,
    /// Whether the page is for an `iframe` on any site. It then has no header and no footer.
    pub is_frame: bool,
    /// Addresses of the other relays from which a page may load pictures and video.
    pub partners: Vec<String>,
}

impl Site {
    /// The value of `Content-Security-Policy`. Pages run nothing but this node's own scripts.
    pub fn policy(&self) -> String {
        let authorities = self.partners.iter().filter_map(|url| url.split('/').nth(2));
        let hosts: String = authorities.map(|authority| format!(" https://{authority}")).collect();
        // `frame-ancestors *` would refuse a page that is opened from a file.
        let ancestors = if self.is_frame { "" } else { "; frame-ancestors 'none'" };
        format!(
            "default-src 'none'; script-src 'self'; base-uri 'none'; img-src 'self' blob:{hosts}; \
             media-src 'self' blob:{hosts}; connect-src 'self'{hosts}; form-action 'self'{hosts}; \
             style-src 'sha256-{}'{ancestors}",
            *STYLE_HASH
        )
    }
}
