//! Plans for described files.

use std::collections::HashSet;

use nsn_media::language::is_tag;
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::{Value, json};

use super::*;

/// Length of the pictures, in seconds.
const LENGTH: f64 = 60.0;

fn media(mut streams: Vec<Value>) -> Media {
    for (index, stream) in streams.iter_mut().enumerate() {
        stream["index"] = json!(index);
    }
    serde_json::from_value(json!({ "streams": streams, "is_scanned": true })).unwrap()
}

fn video(codec: &str, height: u32, kbit: f64, keyframes: u32) -> Value {
    json!({
        "codec_type": "video", "codec_name": codec, "pix_fmt": "yuv420p", "width": 1920, "height": height,
        "timeline": {
            "packets": 1500, "bytes": kbit * 125.0 * LENGTH, "start": 0, "end": LENGTH,
            "keyframes": keyframes, "longest_group": LENGTH / f64::from(keyframes),
        },
    })
}

fn sound(codec: &str, start: f64, end: f64, drift: f64) -> Value {
    json!({
        "codec_type": "audio", "codec_name": codec, "sample_fmt": if codec == "apac" { "" } else { "fltp" },
        "timeline": { "packets": 100, "start": start, "end": end, "drift": drift },
    })
}

fn text(codec: &str, language: &str, forced: u8) -> Value {
    json!({
        "codec_type": "subtitle", "codec_name": codec,
        "tags": { "language": language }, "disposition": { "forced": forced },
    })
}

#[test]
fn only_what_is_missing_is_encoded() {
    let sounds = ["aac", "dts"].map(|codec| sound(codec, 0.0, LENGTH, 0.0));
    let source = media([&[video("h264", 1080, 8000.0, 30)], &sounds[..]].concat());
    let Plan { video, sounds, .. } = plan(&source, true).unwrap();

    let video = video.unwrap();
    assert_eq!([video.is_copied, sounds[0].is_copied, sounds[1].is_copied], [true, true, false]);
    assert_eq!(video.qualities.iter().map(|it| it.side).collect::<Vec<_>>(), [720, 360]);
}

#[test]
fn subtitles_keep_their_languages() {
    let source = media(vec![
        video("h264", 360, 500.0, 30),
        text("subrip", "ger", 0),
        text("ass", "ger", 1),
        text("subrip", "deu", 0),
        text("subrip", "deu", 1),
        text("dvd_subtitle", "eng", 0),
        text("", "eng", 0),
        text("subrip", "../x", 0),
    ]);
    let Plan { subtitles, advice, .. } = plan(&source, true).unwrap();

    let tags: Vec<_> = subtitles.iter().map(|it| &it.tag).collect();
    assert_eq!(tags, ["de", "de-forced", "de-2", "de-2-forced", "und"]);
    assert_eq!(advice.iter().map(|it| it.contains("pictures")).collect::<Vec<_>>(), [true, false]);
}

fn any_stream() -> impl Strategy<Value = Value> {
    let videos =
        (select(vec!["h264", "hevc"]), 1..4000_u32, 10.0..9000.0, select(vec![1, 6, 30, 1500]));
    let faults = || prop_oneof![Just(0.0), 0.0..0.1, 0.0..20.0];
    let sounds = (select(vec!["aac", "opus", "apac"]), faults(), faults(), faults());
    let texts =
        (select(vec!["ass", "xsub", ""]), select(vec!["ger", "de-2", "DE-2", "?"]), 0..2_u8);

    prop_oneof![
        videos.prop_map(|(codec, height, kbit, keyframes)| video(codec, height, kbit, keyframes)),
        sounds.prop_map(|(codec, late, early, drift)| sound(codec, late, LENGTH - early, drift)),
        texts.prop_map(|(codec, language, forced)| text(codec, language, forced)),
    ]
}

proptest! {
    #[test]
    fn plan_never_makes_a_film_worse(streams in vec(any_stream(), 0..9)) {
        let count = streams.len();
        let source = media(streams);
        let has_sound = source.of_type("audio").next().is_some();
        let Ok(Plan { video, sounds, subtitles, advice }) = plan(&source, true) else {
            prop_assert!(source.of_type("audio").all(|it| it.codec_name == "apac"));
            prop_assert!(has_sound || source.video().is_none());
            return Ok(());
        };

        // Each track stays or is named, and a film keeps some of its sound.
        prop_assert_eq!(video.iter().len() + sounds.len() + subtitles.len() + advice.len(), count);
        prop_assert_eq!(sounds.is_empty(), !has_sound);
        let tags: HashSet<_> = subtitles.iter().map(|it| it.tag.to_lowercase()).collect();
        prop_assert!(tags.len() == subtitles.len() && tags.iter().all(|tag| is_tag(tag)));

        let Some(Video { stream, is_copied, qualities, .. }) = video else { return Ok(()) };
        for Sound { stream, is_copied, is_late, padded_end, .. } in sounds {
            prop_assert!(is_late || stream.timeline.start <= Some(MAX_DRIFT));
            prop_assert!(padded_end.unwrap_or(stream.timeline.end) >= LENGTH - MAX_EARLY_END);
            let needs_filter = is_late || padded_end.is_some() || stream.timeline.drift > MAX_DRIFT;
            prop_assert_eq!(is_copied, stream.codec_name == "aac" && !needs_filter);
        }

        let has_usual_keyframes = [6, 30].contains(&stream.timeline.keyframes);
        prop_assert_eq!(is_copied, stream.codec_name == "h264" && has_usual_keyframes);
        let own_rate = if is_copied { stream.timeline.bytes / 125.0 / LENGTH } else { f64::MAX };
        let mut better = Quality { side: stream.upright_size().height, max_rate: own_rate };
        for quality in qualities {
            prop_assert!(quality.side < better.side);
            prop_assert!(quality.max_rate <= MIN_RATE.max(0.75 * better.max_rate));
            better = quality;
        }
    }
}
