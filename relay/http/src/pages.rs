//! Pages for people: lists of films, and a player to embed. They need no script.

use crate::{
    body::{ResponseBody, full},
    catalogue::{ListedContent, ListedRegistration},
};
use bytes::Bytes;
use http::{
    HeaderValue, Response,
    header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE},
};
use nsn_media::{Table, language};
use nsn_relay::ContentId;
use std::collections::HashSet;

/// Files of the pages: name, media type and content.
const ASSETS: &[(&str, &str, &str)] = &[
    ("style.css", "text/css; charset=utf-8", include_str!("../pages/style.css")),
    ("player.js", "text/javascript; charset=utf-8", include_str!("../pages/player.js")),
];

/// Pages may load nothing but this node's own files. These have no script of a publisher: see `media`.
const POLICY: &str = "default-src 'none'; style-src 'self'; img-src 'self'; media-src 'self'; \
                      script-src 'self'; base-uri 'none'; form-action 'none'";

/// The lists of contents: a page of those registered on the chain, and those published here.
pub(crate) fn index(
    registered: &[ListedRegistration],
    own: &[ListedContent],
) -> Response<ResponseBody> {
    let on_chain: HashSet<_> = registered.iter().map(|content| &content.content_id).collect();
    // A content without a title is part of another one.
    let registered_items: String = registered
        .iter()
        .filter(|content| content.is_available && !content.title.is_empty())
        .map(|content| item(&content.content_id, &content.title, content.total_len))
        .collect();
    let own_items: String = own
        .iter()
        .filter(|content| !on_chain.contains(&content.content_id))
        .map(|content| item(&content.content_id, &content.name, content.total_len))
        .collect();
    let mut body = String::from("<h1>Films</h1>\n");
    if !registered_items.is_empty() {
        body.push_str(&format!("<ul>\n{registered_items}</ul>\n"));
    }
    if let Some(last) = registered.last().filter(|last| last.number > 0) {
        body.push_str(&format!("<p><a href=\"/?before={}\">Older films</a></p>\n", last.number));
    }
    if !own_items.is_empty() {
        body.push_str(&format!("<h2>Published on this node</h2>\n<ul>\n{own_items}</ul>\n"));
    }
    if registered.is_empty() && own.is_empty() {
        body.push_str(
            "<p>None yet. Publish one on this machine:</p>\n\
             <p><code>nsn-node content publish film.mp4</code></p>\n",
        );
    }
    page("Films", "", &body, "'none'")
}

/// An entry of a list.
fn item(id: &str, name: &str, len: u64) -> String {
    // `bdi`: a name cannot change the direction of the text around it.
    format!(
        "<li><a href=\"/embed/{}\"><bdi class=\"name\">{}</bdi><span class=\"facts\">{}</span></a></li>\n",
        escaped(id),
        escaped(name),
        size(len),
    )
}

/// A page with nothing but a player, for an `iframe` on any site. `table` has the parts of a film file,
/// and `audio` is the language to play. The names of parts need no escaping.
pub(crate) fn embed(id: ContentId, table: &Table, audio: Option<&str>) -> Response<ResponseBody> {
    let (film, names) = (format!("/v1/content/{id}"), table.names());
    let labels = |kind: &'static str, extension: &'static str| {
        let labels =
            names.iter().filter_map(move |name| name.strip_prefix(kind)?.strip_suffix(extension));
        labels.filter(|label| language::is_tag(label)).map(|label| (label, language::name(label)))
    };
    let poster = names.iter().find(|name| name.starts_with("poster."));
    let poster = poster.map(|name| format!(" poster=\"{film}/{name}\"")).unwrap_or_default();
    let chosen =
        labels("audio.", ".mp4").map(|(label, _)| label).find(|label| Some(*label) == audio);
    let source = chosen.map_or_else(|| film.clone(), |label| format!("{film}/audio.{label}.mp4"));
    let mut body = format!("<video src=\"{source}\"{poster} controls autoplay playsinline>\n");
    for (tag, name) in labels("subtitles.", ".vtt") {
        body += &format!(
            "<track src=\"{film}/subtitles.{tag}.vtt\" srclang=\"{tag}\" label=\"{name}\">\n"
        );
    }
    body += &format!("<a href=\"{film}\">Download</a></video>\n");
    let link = |(at, (label, name)): (usize, (&str, String))| {
        let is_playing = chosen.map_or(at == 0, |chosen| chosen == label);
        format!("<a href=\"?audio={label}\" aria-current=\"{is_playing}\">{name}</a>\n")
    };
    let links: String = labels("audio.", ".mp4").enumerate().map(link).collect();
    if !links.is_empty() {
        body += &format!(
            "<nav aria-label=\"Language\">\n{links}</nav>\n<script src=\"/web/player.js\"></script>\n"
        );
    }
    page("Player", " class=\"player\"", &body, "*")
}

/// A file of the pages.
pub(crate) fn asset(name: &str) -> Option<Response<ResponseBody>> {
    let (_, media_type, text) = ASSETS.iter().find(|(known, ..)| *known == name)?;
    let mut response = Response::new(full(Bytes::from_static(text.as_bytes())));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("max-age=300"));
    Some(response)
}

/// A page; `ancestors` are the sites that may embed it.
fn page(title: &str, class: &str, body: &str, ancestors: &str) -> Response<ResponseBody> {
    let html = format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>{title}</title>\n\
         <link rel=\"stylesheet\" href=\"/web/style.css\">\n</head>\n<body{class}>\n{body}</body>\n</html>\n"
    );
    let mut response = Response::new(full(html.into()));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    let policy = format!("{POLICY}; frame-ancestors {ancestors}");
    if let Ok(policy) = HeaderValue::from_str(&policy) {
        headers.insert(CONTENT_SECURITY_POLICY, policy);
    }
    response
}

/// Text for HTML, in which names of files stay text.
fn escaped(text: &str) -> String {
    let mut html = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => html.push_str("&amp;"),
            '<' => html.push_str("&lt;"),
            '>' => html.push_str("&gt;"),
            '"' => html.push_str("&quot;"),
            '\'' => html.push_str("&#39;"),
            c if c.is_control() => html.push('\u{fffd}'),
            c => html.push(c),
        }
    }
    html
}

/// A number of bytes for people.
fn size(bytes: u64) -> String {
    let units = [(1_000_000_000, "GB"), (1_000_000, "MB"), (1_000, "kB")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => {
            format!("{}.{} {name}", bytes / unit, bytes % unit / (unit / 10))
        }
        None => format!("{bytes} bytes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    async fn html(response: Response<ResponseBody>) -> String {
        let Ok(body) = response.into_body().collect().await else { panic!("no body") };
        String::from_utf8(body.to_bytes().to_vec()).unwrap()
    }

    fn own(digits: &str, name: &str) -> ListedContent {
        ListedContent {
            content_id: digits.repeat(32),
            name: name.into(),
            media_type: "video/mp4".into(),
            total_len: 1_234_567,
            published_ms: 0,
        }
    }

    fn registered(number: u32, digits: &str, title: &str) -> ListedRegistration {
        ListedRegistration {
            number,
            content_id: digits.repeat(32),
            title: title.into(),
            media_type: "video/mp4".into(),
            total_len: 5_000_000_000,
            publisher: String::new(),
            is_available: true,
        }
    }

    #[tokio::test]
    async fn names_stay_text() {
        let name = "<script>alert(\"1\")</script>\u{1b}[31m.mp4";
        let html = html(index(&[registered(0, "cd", name)], &[own("ab", name)])).await;
        assert!(!html.contains("<script") && !html.contains('\u{1b}'), "{html}");
        assert_eq!(html.matches("&lt;script&gt;").count(), 2, "{html}");
        assert!(html.contains("1.2 MB") && html.contains("5.0 GB"), "{html}");
    }

    #[tokio::test]
    async fn registered_films_come_first_and_once() {
        let ended = ListedRegistration { is_available: false, ..registered(6, "ee", "ended") };
        let chain = [
            registered(7, "ab", "new"),
            ended,
            registered(5, "cd", ""),
            registered(4, "ef", "old"),
        ];
        let page = html(index(&chain, &[own("ab", "copy.mp4"), own("99", "private.mp4")])).await;
        let positions: Vec<_> =
            [">new<", ">old<", "/?before=4", "Published on this node", ">private.mp4<"]
                .map(|text| page.find(text))
                .to_vec();
        assert!(positions.is_sorted() && positions.iter().all(Option::is_some), "{page}");
        assert!(!page.contains("ended") && !page.contains("copy.mp4"), "{page}");
        assert_eq!(page.matches("<li>").count(), 3, "parts of films are left out: {page}");
        let last = html(index(&[registered(0, "ab", "first")], &[])).await;
        assert!(!last.contains("before="), "{last}");
    }

    #[tokio::test]
    async fn empty_node_explains_how_to_publish() {
        assert!(html(index(&[], &[])).await.contains("content publish"));
        assert_eq!(size(999), "999 bytes");
    }

    #[test]
    fn embedded_player_may_be_framed() {
        let response = embed("ab".repeat(32).parse().unwrap(), &Table::default(), None);
        let policy = response.headers()[CONTENT_SECURITY_POLICY].to_str().unwrap();
        assert!(policy.contains("frame-ancestors *") && policy.contains("default-src 'none'"));
        assert!(asset("style.css").is_some() && asset("other").is_none());
    }
}
