//! What other programs show of a link: Open Graph, oEmbed, an Atom feed, and a playlist with a title.

use super::{
    list::Card,
    site::Site,
    text::{self, Escaped},
};
use crate::{
    facts::Kind,
    response::{ResponseBody, document, media},
};
use chrono::SecondsFormat;
use http::Response;
use serde_json::{Value, json};

/// Maximum width and height of a frame in pixels, unless a site asks for less.
const FRAME: (u32, u32) = (640, 640);

/// Size of pictures if it is not known.
const USUAL_SIZE: (u16, u16) = (1280, 720);

/// Length or type, and languages.
fn description(card: &Card) -> String {
    let first = card.facts.probe.duration.map_or_else(|| card.file(), text::length);
    [first].into_iter().chain(card.languages()).collect::<Vec<_>>().join(" · ")
}

/// Open Graph, and the link to [`preview`], for the head of a watch page.
pub(super) fn head(site: &Site<'_>, card: &Card) -> String {
    let (url, link) = (&site.url, format!("{}/watch/{}", site.url, card.id));
    let is_film = card.kind == Kind::Film;
    let mut properties = vec![
        ("type", if is_film { "video.other" } else { "website" }.to_owned()),
        ("site_name", site.name.to_owned()),
        ("title", card.title().to_owned()),
        ("description", description(card)),
        ("url", link.clone()),
    ];
    properties.extend(card.image().map(|image| ("image", format!("{url}/{image}"))));
    if is_film {
        let (width, height) = card.facts.probe.size.unwrap_or(USUAL_SIZE);
        properties.extend([
            ("video", format!("{url}/v1/content/{}", card.facts.file)),
            ("video:type", media::policy(&card.facts.media_type).content_type),
            ("video:width", width.to_string()),
            ("video:height", height.to_string()),
        ]);
    }
    let meta = |(name, value): &(&str, String)| {
        format!("<meta property=\"og:{name}\" content=\"{}\">\n", Escaped(value))
    };
    let properties: String = properties.iter().map(meta).collect();
    let query = form_urlencoded::Serializer::new(String::new()).append_pair("url", &link).finish();
    let url = Escaped(url);
    format!(
        r#"{properties}<meta name="twitter:card" content="summary_large_image">
<link rel="alternate" type="application/json+oembed" href="{url}/v1/oembed?{query}">
"#
    )
}

/// The HTML that embeds a film in at most this width and height, and its width and height.
pub(super) fn iframe(
    site: &Site<'_>,
    card: &Card,
    max: (Option<u32>, Option<u32>),
) -> (String, u32, u32) {
    let (wide, high) = card.facts.probe.size.unwrap_or(USUAL_SIZE);
    let (wide, high) = (u32::from(wide), u32::from(high));
    let (max_width, max_height) =
        (max.0.unwrap_or(FRAME.0).min(FRAME.0), max.1.unwrap_or(FRAME.1).min(FRAME.1));
    let width = max_width.min(max_height * wide / high);
    let (height, url, id, title) =
        (width * high / wide, Escaped(&site.url), card.id, Escaped(card.title()));
    let html = format!(
        r#"<iframe src="{url}/embed/{id}" width="{width}" height="{height}" title="{title}" allow="fullscreen" style="border:0;max-width:100%"></iframe>"#
    );
    (html, width, height)
}

/// The answer of oEmbed 1.0.
pub(super) fn preview(site: &Site<'_>, card: &Card, max_size: (Option<u32>, Option<u32>)) -> Value {
    let mut fields = vec![
        ("version", json!("1.0")),
        ("type", json!(if card.kind.plays() { "video" } else { "link" })),
        ("title", json!(card.title())),
        ("provider_name", json!(site.name)),
        ("provider_url", json!(format!("{}/", site.url))),
    ];
    if card.kind.plays() {
        let (html, width, height) = iframe(site, card, max_size);
        fields.extend([("html", json!(html)), ("width", json!(width)), ("height", json!(height))]);
        // Sites show it in place of the frame.
        if let Some(image) = card.image() {
            fields.extend([
                ("thumbnail_url", json!(format!("{}/{image}", site.url))),
                ("thumbnail_width", json!(width)),
                ("thumbnail_height", json!(height)),
            ]);
        }
    }
    fields.into_iter().collect()
}

/// The newest films as Atom (RFC 4287).
pub(super) fn feed(site: &Site<'_>, cards: &[Card]) -> Response<ResponseBody> {
    let (url, name) = (Escaped(&site.url), Escaped(site.name));
    let time = |ms| text::time(ms).to_rfc3339_opts(SecondsFormat::Secs, true);
    let films = || {
        cards
            .iter()
            .filter(|card| card.kind.plays())
            .filter_map(|card| Some((card, card.entry.as_ref()?.listed_ms)))
    };
    let entry = |(card, listed_ms): (&Card, u64)| {
        let (id, title, updated, summary) =
            (card.id, Escaped(card.title()), time(listed_ms), description(card));
        let (file, len, media_type) =
            (&card.facts.file, card.facts.len, media::policy(&card.facts.media_type).content_type);
        let picture = card
            .image()
            .map(|image| format!("<media:thumbnail url=\"{url}/{image}\"/>\n"))
            .unwrap_or_default();
        format!(
            r#"<entry>
<id>{url}/watch/{id}</id><title>{title}</title><updated>{updated}</updated><summary>{summary}</summary>
<link rel="alternate" type="text/html" href="{url}/watch/{id}"/>
<link rel="enclosure" type="{media_type}" length="{len}" href="{url}/v1/content/{file}"/>
{picture}</entry>
"#
        )
    };
    let (entries, updated): (String, _) =
        (films().map(entry).collect(), time(films().next().map_or(0, |(_, ms)| ms)));
    let xml = format!(
        r#"<?xml version="1.0" encoding="utf-8"?>
<feed xmlns="http://www.w3.org/2005/Atom" xmlns:media="http://search.yahoo.com/mrss/">
<id>{url}/</id><title>{name}</title><updated>{updated}</updated><author><name>{name}</name></author>
<link rel="self" href="{url}/feed.xml"/><link rel="alternate" type="text/html" href="{url}/"/>
{entries}</feed>
"#
    );
    document("application/atom+xml; charset=utf-8", "no-cache", xml)
}

/// A playlist of one film, so that players show its title instead of its id.
pub(super) fn playlist(site: &Site<'_>, card: &Card) -> Response<ResponseBody> {
    // VLC takes what is before a comma for the artist.
    let title: String =
        card.title().chars().map(|c| if c == ',' { '‚' } else { text::printable(c) }).collect();
    let address = card.facts.playlist.as_ref().unwrap_or(&card.facts.file);
    let text = format!("#EXTM3U\n#EXTINF:-1,{title}\n{}/v1/content/{address}\n", site.url);
    document("audio/x-mpegurl; charset=utf-8", "no-cache", text)
}
