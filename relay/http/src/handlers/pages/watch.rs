//! The pages of one content: with all that is known of it, and for an `iframe`.

use super::{
    links,
    list::{Card, grid},
    site::{Parts, Site},
    text::{self, Escaped},
    with_status,
};
use crate::{
    facts::{Facts, Kind, Track},
    response::ResponseBody,
};
use http::{Response, StatusCode};
use nsn_media::language::{self, Purpose};

/// The watch page. `audio` is the language to begin in, and `more` are other films.
pub(super) fn page(
    site: &Site<'_>,
    card: &Card,
    audio: Option<&str>,
    more: &[Card],
) -> Response<ResponseBody> {
    let (root, title, file) = (&site.root, Escaped(card.title()), &card.facts.file);
    let ends = card.entry.as_ref().and_then(|entry| entry.ends_ms);
    let facts = [
        card.entry.as_ref().map(|entry| text::day(entry.listed_ms, None)),
        card.facts.probe.duration.map(text::length),
        (card.facts.len > 0).then(|| card.file()),
        ends.map(|ms| format!("online until {}", text::day(ms, None))),
    ];
    let facts = facts.into_iter().flatten().collect::<Vec<_>>().join(" · ");
    let (stage, choices, share) =
        (stage(site, card, audio, "auto"), choices(card, audio), share(site, card));
    let mut main = format!(
        r#"{stage}<h1><bdi>{title}</bdi></h1>
<p class="facts">{facts}</p>
<div class="choices">
{choices}<a class="button" href="{root}v1/content/{file}?download">Download</a>
{share}</div>
"#
    );
    if !more.is_empty() {
        main += &format!(
            "<h2>More films</h2>\n{}",
            grid(site, &more.iter().collect::<Vec<_>>(), "films")
        );
    }
    let head = links::head(site, card);
    site.page(&Parts { title: card.title(), search: "", head, class: "watch", main })
}

/// A page with nothing but the player, which its script starts only with `?autoplay=1`.
pub(super) fn embedded(
    site: &Site<'_>,
    card: &Card,
    audio: Option<&str>,
) -> Response<ResponseBody> {
    let (root, id, title) = (&site.root, card.id, Escaped(card.title()));
    let (stage, choices) = (stage(site, card, audio, "metadata"), choices(card, audio));
    let main = format!(
        r#"{stage}<div class="choices">
<h1><a href="{root}watch/{id}" target="_blank"><bdi>{title}</bdi></a></h1>
{choices}</div>
"#
    );
    site.frame(&Parts { title: card.title(), class: "embed", main, ..Parts::default() })
}

/// Says why there is no player.
pub(super) fn missing(
    site: &Site<'_>,
    status: StatusCode,
    is_embedded: bool,
) -> Response<ResponseBody> {
    let (title, reason) = match status {
        StatusCode::BAD_REQUEST => (
            "This link is incomplete",
            "The link to a film ends with 64 digits and letters. Some may have been cut off.",
        ),
        StatusCode::NOT_FOUND => (
            "This film is not online",
            "No node has it. It was taken back, its time has ended, or the link has a mistake.",
        ),
        StatusCode::UNAVAILABLE_FOR_LEGAL_REASONS => (
            "This film is not shown here",
            "The operator of this node withholds it, or it was taken down.",
        ),
        StatusCode::BAD_GATEWAY => (
            "This film cannot be reached",
            "This node gets it from no other one at the moment. It may not be online any more.",
        ),
        _ => ("This node is busy", "Try again in a minute."),
    };
    let back = if is_embedded {
        String::new()
    } else {
        format!("<p><a href=\"{}\">All films</a></p>\n", site.root)
    };
    let main =
        format!("<div class=\"message\">\n<h1>{title}</h1>\n<p>{reason}</p>\n{back}</div>\n");
    let parts = Parts {
        title,
        main,
        class: if is_embedded { "embed" } else { "list" },
        ..Parts::default()
    };
    with_status(status, if is_embedded { site.frame(&parts) } else { site.page(&parts) })
}

/// The sound track for a language, or else the first.
fn chosen<'a>(facts: &'a Facts, audio: Option<&str>) -> Option<&'a Track> {
    let wanted =
        facts.sounds.iter().find(|it| audio.is_some_and(|tag| tag.eq_ignore_ascii_case(&it.tag)));
    wanted.or(facts.sounds.first())
}

/// The player or the picture, and room for a message.
fn stage(site: &Site<'_>, card: &Card, audio: Option<&str>, preload: &str) -> String {
    let (facts, title, contents) =
        (&card.facts, Escaped(card.title()), format!("{}v1/content/", site.root));
    let (file, download) =
        (&facts.file, format!(r#"<a href="{contents}{}?download">Download it</a>"#, facts.file));
    let shown = match card.kind {
        Kind::Picture => format!("<img src=\"{contents}{file}\" alt=\"{title}\">\n"),
        Kind::Other => {
            format!("<p class=\"notice\"><span>This file is no film.</span> {download}</p>\n")
        }
        Kind::Film | Kind::Sound => {
            let source = chosen(facts, audio)
                .filter(|_| audio.is_some())
                .map_or(file, |sound| &sound.address);
            let poster = card.image().or_else(|| (card.kind == Kind::Sound).then(|| card.cover()));
            let poster =
                poster.map(|it| format!(" poster=\"{}{it}\"", site.root)).unwrap_or_default();
            // The script opens an older film's playlist at once, so the file must not load before it.
            let preload = if facts.is_older { "none" } else { preload };
            let playlist =
                facts.playlist.as_ref().filter(|_| facts.has_qualities || facts.is_older);
            let playlist = playlist.map(|it| format!(r#" data-playlist="{contents}{it}""#));
            let loading = format!(r#"preload="{preload}"{}"#, playlist.unwrap_or_default());
            let tracks: String =
                facts.subtitles.iter().map(|it| subtitle_track(&contents, it)).collect();
            let codecs = facts.probe.uncommon.iter().map(|codec| {
                let (what, name) = (if codec.is_video { "pictures are" } else { "sound is" }, Escaped(&codec.name));
                let parameter = Escaped(codec.parameter.as_deref().unwrap_or("unknown"));
                format!(r#"<span data-codec="{parameter}">Its {what} {name}, which not all browsers play.</span> "#)
            });
            let codecs: String = codecs.collect();
            let hidden = if codecs.is_empty() { " hidden" } else { "" };
            format!(
                r#"<video src="{contents}{source}"{poster} {loading} controls playsinline crossorigin aria-label="{title}">
{tracks}</video>
<p class="notice" role="alert"{hidden}><span>{codecs}</span> {download} for a player such as VLC.</p>
"#
            )
        }
    };
    format!("<div class=\"stage\">\n{shown}</div>\n")
}

fn subtitle_track(contents: &str, Track { tag, address }: &Track) -> String {
    let (name, (tag, purpose)) = (language::name(tag), language::split_purpose(tag));
    let kind = if purpose == Some(Purpose::Captions) { "captions" } else { "subtitles" };
    let default = if purpose == Some(Purpose::Forced) { " default" } else { "" };
    format!(
        "<track src=\"{contents}{address}\" kind=\"{kind}\" srclang=\"{tag}\" label=\"{name}\"{default}>\n"
    )
}

/// The menus of the player. The script fills and shows all but that of the sound, which is a form.
fn choices(card: &Card, audio: Option<&str>) -> String {
    if !card.kind.plays() {
        return String::new();
    }
    let chosen = chosen(&card.facts, audio).map(|sound| &sound.tag);
    let option = |Track { tag, .. }: &Track| {
        let selected = if Some(tag) == chosen { " selected" } else { "" };
        format!(r#"<option value="{tag}"{selected}>{}</option>"#, language::name(tag))
    };
    let mut menus = String::new();
    if chosen.is_some() {
        let options: String = card.facts.sounds.iter().map(option).collect();
        menus = format!(
            r#"<form><label><span>Sound</span> <select name="audio">{options}</select></label><noscript><button>Change</button></noscript></form>
"#
        );
    }
    for (name, label) in [("subtitles", "Subtitles"), ("quality", "Quality"), ("speed", "Speed")] {
        menus += &format!(
            "<label hidden><span>{label}</span> <select name=\"{name}\"></select></label>\n"
        );
    }
    menus
}

fn share(site: &Site<'_>, card: &Card) -> String {
    let link = format!("{}/watch/{}", site.url, card.id);
    let mut fields = vec![("Link", link.clone())];
    if card.kind.plays() {
        fields.push(("For your own site", links::iframe(site, card, (None, None)).0));
        fields.push(("For VLC and mpv", format!("{link}.m3u")));
    }
    let field = |(label, value): (&str, String)| {
        let (value, copy) = (
            Escaped(&value),
            format!(r#"<button hidden aria-label="Copy: {label}">Copy</button>"#),
        );
        format!("<p><label>{label} <input readonly value=\"{value}\"></label>{copy}</p>\n")
    };
    format!(
        "<details><summary>Share</summary>\n{}</details>\n",
        fields.into_iter().map(field).collect::<String>()
    )
}
