//! Compares what ffmpeg has made with its source and with what `--convert` promises. ffmpeg's status says
//! little: it is 0 after half a file too.

use super::ffprobe::{Media, Stream, is_same_aspect};

/// Seconds by which a track may be shorter than its source: frames before the first keyframe and the
/// padding of audio are dropped.
const TOLERANCE: f64 = 1.0;

/// Containers whose header states the length, by the names of ffmpeg. Those of others are estimates.
const STATING_LENGTH: [&str; 7] = ["asf", "avi", "flac", "flv", "matroska", "mov", "mxf"];

/// Which tracks of the source a result must have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tracks {
    All,
    Video,
}

/// What is wrong with a result.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Defect {
    #[error("lacks a track")]
    MissingTrack,
    #[error("has video that not all browsers play")]
    Video,
    #[error("has audio that not all browsers play")]
    Audio,
    #[error("has another aspect ratio")]
    Aspect,
    #[error("has many more pictures than its source")]
    Multiplied,
    #[error("has only {made:.1} of {stated:.1} s")]
    Short { made: f64, stated: f64 },
}

/// Checks a result.
pub(super) fn check(source: &Media, result: &Media, tracks: Tracks) -> Result<(), Defect> {
    let expected = if tracks == Tracks::All { source.tracks().count() } else { 1 };
    if result.tracks().count() != expected {
        return Err(Defect::MissingTrack);
    }
    if !result.of_type("audio").all(Stream::is_common_audio) {
        return Err(Defect::Audio);
    }

    if let Some((original, video)) = source.video().zip(result.video()) {
        if !video.is_common_video() {
            return Err(Defect::Video);
        }
        let is_same = is_same_aspect(original.display_aspect(), video.display_aspect());
        if !is_same || result.uncoded_aspect().is_some() {
            return Err(Defect::Aspect);
        }
    }

    if is_multiplied(source, result) {
        return Err(Defect::Multiplied);
    }

    for (original, track) in source.tracks().zip(result.tracks()) {
        check_length(source.seconds_of(original), result.seconds_of(track))?;
    }
    let has_lengths = source.tracks().any(|track| source.seconds_of(track).is_some());
    if tracks == Tracks::All && !has_lengths {
        check_length(source.seconds(), result.seconds())?;
    }
    Ok(())
}

/// The most pictures that a result may have: half as many again as the source, which allows for filled gaps.
/// `None` if the source states a plausible frame rate, since that limits them.
pub(super) fn max_pictures(source: &Media) -> Option<u64> {
    source.irregular_pictures.map(|count| count + count / 2)
}

/// Whether a result has a defect that comes from how ffmpeg has timed its pictures.
pub(super) fn is_mistimed(source: &Media, result: &Media) -> bool {
    is_multiplied(source, result) || is_understated(source, result)
}

/// Whether a result has all pictures, and would yet be refused as too short.
fn is_understated(source: &Media, result: &Media) -> bool {
    let Some((original, video)) = source.video().zip(result.video()) else { return false };
    let pictures = source.irregular_pictures.or(original.pictures());
    let is_short = check_length(source.seconds_of(original), result.seconds_of(video)).is_err();
    is_short && has_exact_length(source) && pictures.is_some() && video.pictures() == pictures
}

/// Whether ffmpeg has repeated pictures to reach a frame rate that the source does not have.
fn is_multiplied(source: &Media, result: &Media) -> bool {
    let made = result.video().and_then(Stream::pictures);
    made.zip(max_pictures(source)).is_some_and(|(made, max)| made > max)
}

/// Whether a shorter result proves that a part of this file is missing. Without lengths of its tracks,
/// subtitles may explain the difference.
pub(super) fn has_exact_length(source: &Media) -> bool {
    let is_stated = source.format.format_name.split(',').any(|name| STATING_LENGTH.contains(&name));
    let has_lengths = source.tracks().any(|track| source.seconds_of(track).is_some());
    is_stated && (has_lengths || source.of_type("subtitle").next().is_none())
}

fn check_length(stated: Option<f64>, made: Option<f64>) -> Result<(), Defect> {
    let made = made.unwrap_or(0.0);
    match stated {
        Some(stated) if made + TOLERANCE < stated => Err(Defect::Short { made, stated }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn film() -> Value {
        json!({
            "coded_aspect": "1:1",
            "irregular_pictures": 200,
            "streams": [
                {
                    "codec_type": "video", "codec_name": "h264", "pix_fmt": "yuv420p", "profile": "High",
                    "color_transfer": "bt709", "width": 160, "height": 90, "sample_aspect_ratio": "1:1",
                    "duration": "8", "nb_frames": "200",
                },
                { "codec_type": "audio", "codec_name": "aac", "sample_fmt": "fltp", "extradata_size": 5, "duration": "8" },
            ],
        })
    }

    #[test]
    fn short_result_is_mistimed_only_if_it_has_all_pictures() {
        let mut source = film();
        source["format"] = json!({ "format_name": "matroska,webm" });
        let source = serde_json::from_value(source).unwrap();

        for (pictures, expected) in [("200", true), ("100", false)] {
            let mut result = film();
            result["streams"][0]["duration"] = json!("4");
            result["streams"][0]["nb_frames"] = json!(pictures);
            assert_eq!(is_mistimed(&source, &serde_json::from_value(result).unwrap()), expected);
        }
    }

    #[test]
    fn each_broken_promise_is_a_defect() {
        let source = serde_json::from_value(film()).unwrap();
        for (field, value, expected) in [
            ("/streams/0/duration", json!("7.9"), None),
            ("/streams/1/duration", json!("4"), Some(Defect::Short { made: 4.0, stated: 8.0 })),
            ("/streams/1/codec_type", json!("data"), Some(Defect::MissingTrack)),
            ("/streams/1/extradata_size", json!(26), Some(Defect::Audio)),
            ("/streams/0/profile", json!("High 4:4:4 Predictive"), Some(Defect::Video)),
            ("/streams/0/color_transfer", json!("arib-std-b67"), Some(Defect::Video)),
            ("/streams/0/width", json!(120), Some(Defect::Aspect)),
            ("/streams/0/nb_frames", json!("240"), None),
            ("/streams/0/nb_frames", json!("8000"), Some(Defect::Multiplied)),
            ("/coded_aspect", json!("3:4"), Some(Defect::Aspect)),
        ] {
            let mut result = film();
            *result.pointer_mut(field).unwrap() = value;
            let result = serde_json::from_value(result).unwrap();
            assert_eq!(check(&source, &result, Tracks::All).err(), expected, "{field}");
        }
    }
}
