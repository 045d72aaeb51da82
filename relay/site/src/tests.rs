//! The pages with texts that try to become markup, and the choices that they make.

use super::*;
use nsn_live::status::StreamStatus;
use nsn_media::Probe;

const MARKUP: &str = "\"><b>\u{202e}";

fn profile() -> Profile {
    Profile { name: MARKUP.into(), picture: None }
}

fn card(facts: Facts) -> Card {
    Card {
        id: "ab".repeat(32).parse().unwrap(),
        title: MARKUP.into(),
        link: Some(
            Link {
                name: LinkName::parse("5F/a").unwrap(),
                content_id: "ab".repeat(32).parse().unwrap(),
                title: MARKUP.into(),
                description: MARKUP.into(),
                replaced_ms: Some(0),
            }
            .into(),
        ),
        listed_ms: Some(0),
        ends_ms: None,
        publisher: Some(Publisher {
            address: "5F".into(),
            has_streamed: false,
            profile: Some(profile()),
        }),
        is_own: false,
        has_picture: false,
        facts: Facts { kind: Kind::Film, ..facts }.into(),
    }
}

fn watch(card: &Card, audio: Option<&str>) -> String {
    WatchPage { site: &Site::default(), player: Player { card, audio }, more: &[] }.to_string()
}

fn empty_list(site: &Site) -> ListPage<'_> {
    ListPage {
        site,
        search: "",
        publisher: None,
        is_first: true,
        is_complete: true,
        shows: &[],
        cards: &[],
        next: None,
    }
}

#[test]
fn texts_of_others_stay_text() {
    let site = &Site { name: MARKUP.into(), url: MARKUP.into(), ..Site::default() };
    let films = &[card(Facts::default())];
    let stream = StreamStatus {
        account: "5F".into(),
        name: MARKUP.into(),
        title: Some(MARKUP.into()),
        chat: Some(MARKUP.into()),
        stream: 0,
        is_ended: false,
        is_paused: false,
        film: None,
        delay_ms: 0,
        depth: 1,
        viewers: 2,
        qualities: Vec::new(),
    };
    let shows = &[Show { stream: stream.clone(), picture: None }];
    let channel = || Channel { address: "5F", profile: profile(), stream: Some(&stream), films };
    let player = || Player { card: &films[0], audio: Some(MARKUP) };

    for page in [
        ListPage {
            search: MARKUP,
            publisher: Some(MARKUP),
            shows,
            cards: films,
            ..empty_list(site)
        }
        .to_string(),
        WatchPage { site, player: player(), more: films }.to_string(),
        EmbedPage { site, player: player() }.to_string(),
        ChannelPage { site, channel: channel() }.to_string(),
        ChannelFrame { site, channel: channel() }.to_string(),
        ChannelFeed { site, channel: channel() }.to_string(),
        Feed { site, films }.to_string(),
        MissingPage { site, missing: Missing::Film }.to_string(),
    ] {
        assert!(page.contains("&quot;&gt;&lt;b&gt;\u{fffd}"), "{page}");
        assert!(
            ["<b>", "<iframe", "\u{202e}"].iter().all(|markup| !page.contains(markup)),
            "{page}"
        );
    }
}

#[test]
fn only_local_visitors_learn_how_to_publish() {
    for is_local in [true, false] {
        let page = empty_list(&Site { is_local, ..Site::default() }).to_string();
        assert_eq!(page.contains("content publish"), is_local);
    }
}

#[test]
fn publisher_leads_to_channel_or_films() {
    let mut card = card(Facts::default());
    assert!(watch(&card, None).contains(r#"href="channel/5F""#));

    card.publisher.as_mut().unwrap().profile = None;
    assert!(watch(&card, None).contains(r#"href="?publisher=5F""#));
}

#[test]
fn forced_subtitles_follow_the_sound() {
    let tracks = |tags: &[&str]| {
        tags.iter().map(|tag| Track { tag: tag.to_string(), address: String::new() }).collect()
    };
    let shown = |sounds: &[&str], language: &str, audio| {
        let probe = Probe { language: Some(language.into()), ..Probe::default() };
        let subtitles = tracks(&["en", "de-forced", "en-forced"]);
        let page = watch(
            &card(Facts { sounds: tracks(sounds), subtitles, probe, ..Facts::default() }),
            audio,
        );
        let defaults = page.lines().filter(|line| line.ends_with(" default>"));
        defaults
            .map(|line| line.split_once("srclang=\"").unwrap().1[..2].to_owned())
            .collect::<String>()
    };

    let sounds = ["en", "ru", "de-at"];
    assert_eq!(
        [None, Some("ru"), Some("de-AT")].map(|audio| shown(&sounds, "en", audio)),
        ["en", "", "de"]
    );
    assert_eq!(["en", "und"].map(|language| shown(&[], language, None)), ["en", "de"]);
}

#[test]
fn large_index_starts_from_the_playlist() {
    for (index_len, is_streamed) in [(20_000, false), (3_900_000, true)] {
        let probe = Probe { index_len, ..Probe::default() };
        let page =
            watch(&card(Facts { playlist: Some("a".into()), probe, ..Facts::default() }), None);
        assert_eq!(page.contains(r#"preload="none" data-playlist"#), is_streamed);
    }
}

#[test]
fn released_paths_are_served() {
    assert!(
        [
            "icon.svg",
            "style.css",
            "live.js",
            "player.js",
            "stream.js",
            "page/stream.js",
            "page/failover.js"
        ]
        .iter()
        .all(|path| assets::find(path).is_some())
    );
}
