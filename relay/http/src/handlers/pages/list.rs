//! The list: films with their pictures, and other files below.

use super::{
    site::{Parts, Site},
    text::{self, Escaped},
};
use crate::{
    facts::{Facts, Kind, Track},
    library::{Entry, Selection},
    response::ResponseBody,
};
use http::Response;
use nsn_media::language;
use nsn_relay::{ContentId, content::extension_of};
use std::sync::Arc;

/// Number of languages that a list names for a film.
const MAX_LANGUAGES: usize = 3;

/// Number of pictures that are loaded before they are scrolled to.
const EAGER: usize = 5;

/// All that a page shows of a content.
pub(super) struct Card {
    pub(super) id: ContentId,
    pub(super) kind: Kind,
    /// `None` if it is neither registered nor stored here.
    pub(super) entry: Option<Entry>,
    pub(super) facts: Arc<Facts>,
    /// Whether this node has a picture for it beside the content.
    pub(super) has_picture: bool,
}

impl Card {
    pub(super) fn title(&self) -> &str {
        let title = self.entry.as_ref().map(|entry| entry.title.trim());
        title.filter(|title| !title.is_empty()).unwrap_or("Untitled")
    }

    /// Address of its poster or picture, relative to the site.
    pub(super) fn image(&self) -> Option<String> {
        let own = (self.kind == Kind::Picture).then_some(&self.facts.file);
        let part =
            self.facts.poster.as_ref().or(own).map(|address| format!("v1/content/{address}"));
        part.or_else(|| self.has_picture.then(|| format!("poster/{}", self.id)))
    }

    /// Like [`Self::image`], or else the address of whatever stands in for it.
    pub(super) fn cover(&self) -> String {
        self.image().unwrap_or_else(|| format!("poster/{}", self.id))
    }

    /// Type and size: `PDF, 1.2 MB`.
    pub(super) fn file(&self) -> String {
        let kind = match self.kind {
            Kind::Picture => "Picture".into(),
            _ => extension_of(&self.facts.media_type).map_or("File".into(), str::to_uppercase),
        };
        format!("{kind}, {}", text::size(self.facts.len))
    }

    /// `Sound: Deutsch, English` and the same for subtitles, as far as there is a choice.
    pub(super) fn languages(&self) -> impl Iterator<Item = String> {
        let named = |(what, tracks): (&str, &Vec<Track>)| {
            let names: Vec<_> =
                tracks.iter().take(MAX_LANGUAGES).map(|it| language::name(&it.tag)).collect();
            let more = tracks.len() - names.len();
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            (!names.is_empty()).then(|| format!("{what}: {}{more}", names.join(", ")))
        };
        [("Sound", &self.facts.sounds), ("Subtitles", &self.facts.subtitles)]
            .into_iter()
            .filter_map(named)
    }
}

/// A page of the list or of a search. `next` begins the page after it.
pub(super) fn page(
    site: &Site<'_>,
    selection: &Selection,
    cards: &[Card],
    next: Option<ContentId>,
) -> Response<ResponseBody> {
    let (search, root) = (selection.search.trim(), &site.root);
    let is_first = *selection == Selection::default();
    let (films, files): (Vec<_>, Vec<_>) = cards.iter().partition(|card| card.kind.plays());
    let title =
        if search.is_empty() { String::new() } else { format!("Search for “{search}”") };
    let mut main =
        format!("<h1>{}</h1>\n", Escaped(if search.is_empty() { "Films" } else { &title }));
    main += &grid(site, &films, if is_first { "films newest" } else { "films" });
    if !files.is_empty() {
        let items: String = files.iter().map(|card| file_item(site, card)).collect();
        main += &format!("<h2>Other files</h2>\n<ul class=\"files\">\n{items}</ul>\n");
    }
    if let Some(next) = next {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs((!search.is_empty()).then_some(("q", search)));
        let query = query.append_pair("after", &next.to_string()).finish();
        let link = format!(
            r#"<a class="button" rel="next" href="{root}?{}">Older films</a>"#,
            Escaped(&query)
        );
        main += &format!("<p class=\"pages\">{link}</p>\n");
    } else if cards.is_empty() && is_first {
        main += "<p>There are none yet.</p>\n";
        if site.is_local {
            main += "<p>On a super-node, <code>nsn-node content publish film.mp4</code> adds one.</p>\n";
        }
    } else if cards.is_empty() {
        main += &format!("<p>Nothing was found. <a href=\"{root}\">All films</a></p>\n");
    }
    let head = format!("<meta property=\"og:title\" content=\"{}\">\n", Escaped(site.name));
    site.page(&Parts { title: &title, search, head, class: "list", main })
}

/// Films with their pictures. The link covers all of an entry, but is read as its title alone.
pub(super) fn grid(site: &Site<'_>, films: &[&Card], class: &str) -> String {
    let item = |(at, card): (usize, &&Card)| {
        let (root, id, title, cover) = (&site.root, card.id, Escaped(card.title()), card.cover());
        let loading = if at < EAGER && class.contains("newest") { "eager" } else { "lazy" };
        let length = card.facts.probe.duration.map(|it| {
            format!(r#"<time datetime="PT{}S">{}</time>"#, text::seconds(it), text::clock(it))
        });
        let day = card.entry.as_ref().map(|entry| text::day(entry.listed_ms, Some(site.now_ms)));
        let sound = (card.kind == Kind::Sound).then(|| "Sound only".to_owned());
        let facts: Vec<_> = day.into_iter().chain(sound).chain(card.languages()).collect();
        let (length, facts) = (length.unwrap_or_default(), facts.join(" · "));
        format!(
            r#"<li><span class="cover"><img src="{root}{cover}" alt="" loading="{loading}">{length}</span>
<a href="{root}watch/{id}"><bdi>{title}</bdi></a><p>{facts}</p></li>
"#
        )
    };
    let items: String = films.iter().enumerate().map(item).collect();
    if items.is_empty() { items } else { format!("<ul class=\"{class}\">\n{items}</ul>\n") }
}

/// A picture leads to its page, and any other file is downloaded.
fn file_item(site: &Site<'_>, card: &Card) -> String {
    let address = match card.kind {
        Kind::Picture => format!("watch/{}", card.id),
        _ => format!("v1/content/{}?download", card.facts.file),
    };
    let (root, title, file) = (&site.root, Escaped(card.title()), card.file());
    format!("<li><a href=\"{root}{address}\"><bdi>{title}</bdi></a><span>{file}</span></li>\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;

    #[tokio::test]
    async fn only_local_visitors_learn_how_to_publish() {
        for is_local in [true, false] {
            let site = Site {
                partners: Vec::new(),
                name: "",
                url: "".into(),
                root: "".into(),
                now_ms: 0,
                is_local,
            };
            let body = page(&site, &Selection::default(), &[], None).into_body();
            let html = body.collect().await.unwrap().to_bytes();
            assert_eq!(String::from_utf8_lossy(&html).contains("content publish"), is_local);
        }
    }
}
