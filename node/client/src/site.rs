//! The sites that a command knows for its links. [`Sites::choose`] decides among them.

use jsonrpsee::{core::ClientError, rpc_params};
use nsn_primitives::site::{LinkKind, Sites, local_site};

use crate::{
    api::{SpecificationPiece, code},
    rpc::{
        Rpc,
        answers::{Http, Shards},
        host_of, is_loopback,
    },
};

/// The site for the link of a film.
pub(crate) struct FilmSite {
    pub(crate) url: Option<String>,
    /// Why the link of a private film may not play for its viewers.
    pub(crate) note: Option<String>,
}

/// Reads the value of `--site`.
pub(crate) fn parse_site(text: &str) -> Result<String, &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":/[].-_~".contains(&byte);
    let is_secure =
        text.starts_with("https://") || (text.starts_with("http://") && is_loopback(text));

    match is_secure && text.bytes().all(is_plain) && !host_of(text).is_empty() {
        true => Ok(text.trim_end_matches('/').to_owned()),
        false => Err("give the address of a node's film page, such as https://films.example"),
    }
}

/// Finds the site for the link of the content `id`. `given` is the value of `--site`.
pub(crate) async fn of_film(
    rpc: &Rpc,
    id: &str,
    kind: LinkKind,
    given: Option<String>,
) -> FilmSite {
    let link = rpc.request::<Option<String>>("network_v1_link", rpc_params![id]).await;
    let suggested =
        link.ok().flatten().and_then(|link| Some(link.rsplit_once("/watch/")?.0.to_owned()));
    let mut sites = Sites { given, suggested, ..Sites::default() };

    // For a public film, the node has suggested itself if it can serve that.
    let is_private = kind == LinkKind::PrivateFilm;
    match rpc.request::<Shards>("relay_v1_status", rpc_params![]).await {
        Ok(Shards { http: Some(http), .. }) => {
            sites.local = http.http.filter(|_| is_loopback(rpc.url())).map(local_site);
            if is_private {
                sites.own = own_site(rpc, &http, sites.suggested.as_deref()).await;
            }
        }
        Err(error) if is_private && is_front(&error) => {
            let front = Some(rpc.url().trim_end_matches('/').to_owned());
            if rpc.url().starts_with("https://") {
                sites.asked = front;
            } else {
                sites.own = stated_site(rpc).await;
                sites.local = front;
            }
        }
        _ => {}
    }

    let url = sites.choose(kind);
    let note = doubt(&sites, url.as_deref()).filter(|_| is_private).map(|doubt| {
        format!(
            "note: {doubt}. The link also plays with the address of any relay before /private/, but that relay can then read its key; --site names one that you trust"
        )
    });
    FilmSite { url, note }
}

/// Finds the site for the link of a channel.
pub(crate) async fn of_channel(rpc: &Rpc) -> Option<String> {
    let http = match rpc.request::<Shards>("relay_v1_status", rpc_params![]).await {
        Ok(status) => status.http?,
        Err(error) => return is_front(&error).then(|| rpc.url().trim_end_matches('/').to_owned()),
    };

    let own = own_site(rpc, &http, None).await;
    Sites { own, local: http.http.map(local_site), ..Sites::default() }.choose(LinkKind::Public)
}

/// The HTTPS address of the node itself. Nodes before 0.3.0 suggest other relays also for private films, so the
/// suggestion counts only if the node has the certificate for it.
async fn own_site(rpc: &Rpc, http: &Http, suggested: Option<&str>) -> Option<String> {
    let is_own = |site: &&str| http.names.iter().any(|name| name == host_of(site));
    match suggested.filter(is_own).or(http.public_url.as_deref()) {
        Some(site) => Some(site.to_owned()),
        None => stated_site(rpc).await,
    }
}

/// The address at which the node lets others join, if it does.
async fn stated_site(rpc: &Rpc) -> Option<String> {
    let piece = rpc.request::<SpecificationPiece>("network_v1_specification", rpc_params![0]);
    piece.await.ok()?.url
}

/// Whether the refusal of `relay_v1_status` comes from an HTTP front. A node's port for JSON-RPC has no pages.
pub(crate) fn is_front(error: &ClientError) -> bool {
    matches!(error, ClientError::Call(refusal) if refusal.code() == code::FAILED)
}

/// Why the `chosen` site may not play a film.
fn doubt(sites: &Sites, chosen: Option<&str>) -> Option<&'static str> {
    if chosen.is_none() {
        Some(
            "the link lacks its site, since the node names no HTTPS address of its own for this film",
        )
    } else if sites.given.is_some() || chosen == sites.suggested.as_deref() {
        None
    } else if chosen == sites.local.as_deref() {
        Some(
            "the link works only on the node's machine, since the node names no HTTPS address of its own for this film",
        )
    } else {
        Some(
            "the link names the node that you asked, which plays the film only if it is a relay or keeps a copy",
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake_node::FakeNode;

    #[tokio::test]
    async fn suggested_site_gets_a_key_only_if_it_is_the_nodes_own() {
        for (site, expected) in [
            ("https://own.example:8443", "https://own.example:8443"),
            ("https://[2001:db8::7]", "https://[2001:db8::7]"),
            ("https://own.example.stranger.example", "http://127.0.0.1:9080"),
            ("https://stranger.example/own.example", "http://127.0.0.1:9080"),
        ] {
            let http = json!({ "http": "0.0.0.0:9080", "names": ["own.example", "2001:db8::7"] });
            let node = FakeNode::answering([
                ("network_v1_link", json!(format!("{site}/watch/ab"))),
                ("relay_v1_status", json!({ "http": http })),
            ])
            .await;

            let private = of_film(&node.rpc(), "ab", LinkKind::PrivateFilm, None).await;
            assert_eq!(private.url.unwrap(), expected);
            assert_eq!(private.note.is_none(), site == expected);
            assert_eq!(of_film(&node.rpc(), "ab", LinkKind::Public, None).await.url.unwrap(), site);
        }
    }

    #[test]
    fn given_site_is_a_plain_https_address() {
        assert_eq!(parse_site("https://a.example/films/").unwrap(), "https://a.example/films");
        for wrong in ["a.example", "http://a.example", "https://", "https://a@b", "https://a/#"] {
            assert!(parse_site(wrong).is_err(), "{wrong}");
        }
    }
}
