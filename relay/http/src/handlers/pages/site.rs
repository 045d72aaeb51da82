//! What all pages have: head, header, footer and policy.

use super::text::Escaped;
use crate::{
    public_url::PublicUrl,
    response::{ResponseBody, document},
};
use http::{HeaderValue, Response, header::CONTENT_SECURITY_POLICY};

/// Pages run nothing but this node's own scripts. A publisher's file is none: see `media`.
const POLICY: &str = "default-src 'none'; script-src 'self'; base-uri 'none'";

/// The style sheet. It is part of each page, since browsers paint nothing until a linked one has arrived.
const STYLE: &str = include_str!("../../../pages/style.css");

/// Its hash for the policy. The test of the pages in browsers names the new one after a change.
const STYLE_HASH: &str = "sha256-qPx35s+v7zonRQ+iMI1MMAQh+lRJX3vlWWT04PYm6oE=";

/// The site as a request sees it.
pub(super) struct Site<'a> {
    /// The operator's name for it.
    pub(super) name: &'a str,
    /// Its absolute address without a slash at the end, for links that leave it.
    pub(super) url: String,
    /// Its address relative to the request, with a slash at the end.
    pub(super) root: String,
    pub(super) now_ms: u64,
    /// Whether the visitor is on this node's machine, and so probably its operator.
    pub(super) is_local: bool,
    /// The other relays from which a page may load pictures and video.
    pub(super) partners: Vec<PublicUrl>,
}

/// The parts of a page. All but the title and the search are HTML.
#[derive(Default)]
pub(super) struct Parts<'a> {
    pub(super) title: &'a str,
    pub(super) search: &'a str,
    pub(super) head: String,
    pub(super) class: &'a str,
    pub(super) main: String,
}

impl Site<'_> {
    /// A page with the site's name and its search.
    pub(super) fn page(&self, parts: &Parts<'_>) -> Response<ResponseBody> {
        let (name, root, search, main) =
            (Escaped(self.name), &self.root, Escaped(parts.search), &parts.main);
        let body = format!(
            r##"<header><a class="skip" href="#main">Skip to the content</a>
<a class="home" href="{root}"><bdi>{name}</bdi></a>
<form role="search" action="{root}"><input type="search" name="q" value="{search}" maxlength="200" aria-label="Search" placeholder="Search"></form>
</header>
<main id="main">
{main}</main>
<footer>Served by a node of <a href="{root}network">an NSN network</a> · <a href="{root}feed.xml">Feed of new films</a></footer>
"##
        );
        self.document(parts, &body, "'none'")
    }

    /// A page for an `iframe` on any site.
    pub(super) fn frame(&self, parts: &Parts<'_>) -> Response<ResponseBody> {
        self.document(parts, &format!("<main>\n{}</main>\n", parts.main), "*")
    }

    /// `ancestors` are the sites that may embed it.
    fn document(&self, parts: &Parts<'_>, body: &str, ancestors: &str) -> Response<ResponseBody> {
        let (Parts { head, class, .. }, name, root) = (parts, Escaped(self.name), &self.root);
        let title = if parts.title.is_empty() {
            String::new()
        } else {
            format!("{} · ", Escaped(parts.title))
        };
        // Chromium requests the film only after the first paint, unless that waits for the script.
        let blocking = if *class == "watch" { r#" blocking="render""# } else { "" };
        let partners: Vec<_> = self.partners.iter().map(ToString::to_string).collect();
        let partners = match partners.join(" ") {
            urls if urls.is_empty() => urls,
            urls => format!("<meta name=\"partners\" content=\"{urls}\">\n"),
        };
        let html = format!(
            r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>{title}{name}</title>
{partners}<script type="module" src="{root}web/player.js"{blocking}></script>
<link rel="icon" href="{root}web/icon.svg">
<link rel="alternate" type="application/atom+xml" href="{root}feed.xml" title="{name}">
{head}<style>{STYLE}</style>
</head>
<body class="{class}">
{body}</body>
</html>
"#
        );
        let mut response = document("text/html; charset=utf-8", "no-cache", html);
        let hosts: String =
            self.partners.iter().map(|url| format!(" https://{}", url.authority())).collect();
        if let Ok(policy) = HeaderValue::from_str(&format!(
            "{POLICY}; img-src 'self'{hosts}; media-src 'self' blob:{hosts}; connect-src 'self'{hosts}; \
             form-action 'self'{hosts}; style-src '{STYLE_HASH}'; frame-ancestors {ancestors}"
        )) {
            response.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
        }
        response
    }
}
