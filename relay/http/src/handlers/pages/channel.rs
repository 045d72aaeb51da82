//! A channel with its stream and its films: as a page, as a feed, and as JSON.

use super::{
    list::{Card, grid},
    site::{Parts, Site},
    text::{self, Escaped},
    with_status,
};
use crate::response::{ResponseBody, document, failure::refusal_status, json};
use http::Response;
use nsn_relay::{BlobId, Channel, Refusal, live::StreamStatus};
use serde_json::json;

/// What is shown of a channel.
pub(super) struct View<'a> {
    pub(super) channel: &'a Channel,
    /// Its stream, if one runs or has just ended.
    pub(super) stream: Option<&'a StreamStatus>,
    pub(super) films: &'a [Card],
}

impl View<'_> {
    fn running(&self) -> Option<&StreamStatus> {
        self.stream.filter(|stream| !stream.is_ended)
    }
}

/// The page. Names are not unique, so the address stands below the name.
pub(super) fn page(site: &Site<'_>, view: &View<'_>) -> Response<ResponseBody> {
    let (root, url, address, name) =
        (&site.root, Escaped(&site.url), &view.channel.address, Escaped(&view.channel.name));
    let poster = view
        .channel
        .picture
        .map(|id| format!(r#" poster="{root}v1/content/{id}""#))
        .unwrap_or_default();
    let (live, is_live) = (format!("{root}v1/live/{address}"), view.running().is_some());
    let sources = format!(
        r#"<source src="{live}.mp4" type="video/mp4"><source src="{live}.m3u8" type="application/vnd.apple.mpegurl">"#
    );
    let (sources, state) = if is_live { (&*sources, "Live now") } else { ("", "Not live now") };
    let title = view.running().and_then(|stream| stream.title.as_deref()).map(Escaped);
    let title = title.map(|title| format!(": <bdi>{title}</bdi>")).unwrap_or_default();
    let chat = view.running().and_then(|stream| stream.chat.as_deref()).map(Escaped);
    let chat = chat.map_or("hidden".into(), |url| format!(r#"href="{url}""#));
    let mut main = format!(
        r#"<div class="stage">
<video data-live="{live}" data-channel="{root}channel/{address}.json"{poster} controls playsinline crossorigin aria-label="{name}">{sources}</video>
</div>
<h1><bdi>{name}</bdi><span id="title">{title}</span></h1>
<p class="facts"><strong role="status">{state}</strong> · Account <code>{address}</code></p>
<div class="choices">
<a class="button" id="chat" {chat} target="_blank" rel="nofollow noreferrer">Chat</a>
<a class="button" href="{root}channel/{address}.rss">Feed</a>
<details><summary>Share</summary>
<p><label>Link <input readonly value="{url}/channel/{address}"></label><button hidden aria-label="Copy: Link">Copy</button></p>
<p><label>For VLC and mpv <input readonly value="{url}/v1/live/{address}.mp4"></label><button hidden aria-label="Copy: For VLC and mpv">Copy</button></p>
</details>
</div>
"#
    );
    if !view.films.is_empty() {
        main += &format!(
            "<h2>Films</h2>\n{}",
            grid(site, &view.films.iter().collect::<Vec<_>>(), "films")
        );
    }
    let picture = view
        .channel
        .picture
        .map(|id| format!("<meta property=\"og:image\" content=\"{url}/v1/content/{id}\">\n"));
    let head = format!(
        r#"<meta property="og:title" content="{name}">
<link rel="alternate" type="application/rss+xml" href="{root}channel/{address}.rss" title="{name}">
{}"#,
        picture.unwrap_or_default()
    );
    site.page(&Parts { title: &view.channel.name, search: "", head, class: "watch", main })
}

/// Says why there is no page.
pub(super) fn missing(site: &Site<'_>, refusal: Refusal) -> Response<ResponseBody> {
    let (title, reason) = match refusal {
        Refusal::NotFound => {
            ("There is no such channel", "It was deleted, or the link has a mistake.")
        }
        Refusal::Denied => (
            "This channel is not shown here",
            "It is barred, or the operator of this node withholds it.",
        ),
        _ => ("This node is busy", "Try again in a minute."),
    };
    let main = format!("<div class=\"message\">\n<h1>{title}</h1>\n<p>{reason}</p>\n</div>\n");
    with_status(
        refusal_status(refusal).0,
        site.page(&Parts { title, main, class: "list", ..Parts::default() }),
    )
}

/// RSS 2.0, with a running stream as `liveItem` of the podcast namespace.
pub(super) fn feed(site: &Site<'_>, view: &View<'_>) -> Response<ResponseBody> {
    let (url, address, name) =
        (Escaped(&site.url), &view.channel.address, Escaped(&view.channel.name));
    let link = format!("{url}/channel/{address}");
    let image = |id| {
        format!(
            "<image><url>{url}/v1/content/{id}</url><title>{name}</title><link>{link}</link></image>\n"
        )
    };
    let live = |StreamStatus { stream, title, .. }: &StreamStatus| {
        let name = Escaped(title.as_ref().unwrap_or(&view.channel.name));
        format!(
            r#"<podcast:liveItem status="live" start="{}">
<title>{name}</title><guid isPermaLink="false">{address}/{stream}</guid>
<enclosure url="{url}/v1/live/{address}.m3u8" type="application/vnd.apple.mpegurl" length="0"/>
<podcast:contentLink href="{link}">Watch live</podcast:contentLink>
</podcast:liveItem>
"#,
            text::time(*stream).to_rfc3339()
        )
    };
    let item = |card: &Card| {
        let (id, title, facts) = (card.id, Escaped(card.title()), &card.facts);
        let date = text::time(card.entry.as_ref().map_or(0, |it| it.listed_ms)).to_rfc2822();
        let (file, len, media_type) = (
            &facts.file,
            facts.len,
            crate::response::media::policy(&facts.media_type).content_type,
        );
        format!(
            r#"<item>
<title>{title}</title><link>{url}/watch/{id}</link><guid isPermaLink="false">{id}</guid><pubDate>{date}</pubDate>
<enclosure url="{url}/v1/content/{file}" type="{media_type}" length="{len}"/>
</item>
"#
        )
    };
    let (image, live) = (view.channel.picture.map(image), view.running().map(live));
    let items: String = image.into_iter().chain(live).chain(view.films.iter().map(item)).collect();
    let xml = format!(
        r#"<?xml version="1.0" encoding="utf-8"?>
<rss version="2.0" xmlns:atom="http://www.w3.org/2005/Atom" xmlns:podcast="https://podcastindex.org/namespace/1.0">
<channel>
<title>{name}</title><link>{link}</link><description>Films and streams of the account {address}</description>
<atom:link rel="self" type="application/rss+xml" href="{link}.rss"/>
{items}</channel>
</rss>
"#
    );
    document("application/rss+xml; charset=utf-8", "no-cache", xml)
}

/// The same for programs.
pub(super) fn data(View { channel, stream, films }: &View<'_>) -> Response<ResponseBody> {
    let film = |card: &Card| json!({ "content_id": card.id, "title": card.title() });
    json(&json!({
        "account": channel.address,
        "name": channel.name,
        "picture": channel.picture,
        "live_key": channel.live_key.map(BlobId),
        "stream": stream,
        "films": films.iter().map(film).collect::<Vec<_>>(),
    }))
}
