//! What ffprobe says about a file, and which of its streams all browsers play.

use std::{io, path::Path, process::Stdio};

use nsn_media::language::{is_tag, tag_of};
use serde::Deserialize;
use tokio::process::Command;

/// The layouts that have a channel configuration in AAC, by the names of ffmpeg. Others, such as the
/// `5.1(side)` of Dolby and DTS, need a program config element, which Chromium refuses in fragments.
const AAC_LAYOUTS: [&str; 7] = ["mono", "stereo", "3.0", "4.0", "5.0", "5.1", "7.1"];

/// Maximum length of an AudioSpecificConfig without that element, in bytes.
const MAX_AAC_CONFIG: u32 = 7;

/// The highest frame rate that is taken for a real one. For a browser's recording, ffmpeg reports the 1,000
/// ticks of its clock.
const MAX_PLAUSIBLE_RATE: f64 = 120.0;

/// The streams and the container of a file.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Media {
    streams: Vec<Stream>,
    pub(super) format: Format,
    pub(super) chapters: Vec<serde_json::Value>,
    /// The sample aspect ratio in the bitstream of H.264 video. Firefox shows this one, Chromium that of
    /// the container.
    coded_aspect: Option<String>,
    /// The number of pictures of video that states no plausible frame rate. Other video is not counted.
    pub(super) irregular_pictures: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Format {
    pub(super) format_name: String,
    /// Seconds.
    pub(super) duration: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Stream {
    pub(super) index: u32,
    codec_type: String,
    pub(super) codec_name: String,
    profile: String,
    extradata_size: u32,
    channels: u32,
    channel_layout: String,
    pix_fmt: String,
    color_transfer: String,
    field_order: String,
    pub(super) width: u32,
    pub(super) height: u32,
    sample_aspect_ratio: String,
    /// Seconds.
    start_time: String,
    duration: String,
    nb_frames: String,
    nb_read_packets: String,
    time_base: String,
    /// The rate that fits the times of all pictures, and their average rate.
    r_frame_rate: String,
    avg_frame_rate: String,
    /// These have more fields, of which the names differ between containers.
    disposition: serde_json::Value,
    tags: serde_json::Value,
    side_data_list: Vec<serde_json::Value>,
}

impl Media {
    /// Runs ffprobe. A file that it cannot read has no streams.
    pub(super) async fn read(file: &Path) -> io::Result<Self> {
        let options = ["-of", "json", "-show_streams", "-show_format", "-show_chapters"];
        let probed = command("ffprobe", &options, file).output().await?;
        let mut media: Self = serde_json::from_slice(&probed.stdout).unwrap_or_default();

        if let Some(video) = media.video().filter(|video| video.codec_name == "h264") {
            media.coded_aspect = coded_aspect(file, video.index).await?;
        }
        if let Some(video) = media.video().filter(|video| !video.has_plausible_rate()) {
            media.irregular_pictures = count_pictures(file, video.index).await?;
        }
        Ok(media)
    }

    /// The streams of a type, without covers.
    pub(super) fn of_type(&self, kind: &'static str) -> impl Iterator<Item = &Stream> {
        let all = self.streams.iter();
        all.filter(move |stream| stream.codec_type == kind && !stream.is("attached_pic"))
    }

    pub(super) fn video(&self) -> Option<&Stream> {
        self.of_type("video").next()
    }

    /// The streams that a conversion keeps: the first with video, and all with audio.
    pub(super) fn tracks(&self) -> impl Iterator<Item = &Stream> {
        self.video().into_iter().chain(self.of_type("audio"))
    }

    /// Whether it is an MPEG stream. A whole recording begins between keyframes there, so ffmpeg complains,
    /// and drops the first frames.
    pub(super) fn is_broadcast(&self) -> bool {
        self.format.format_name.starts_with("mpeg")
    }

    /// The sample aspect ratio of the container, if the bitstream has another one.
    pub(super) fn uncoded_aspect(&self) -> Option<&str> {
        let stated = &self.video()?.sample_aspect_ratio;
        let coded = ratio(self.coded_aspect.as_ref()?).unwrap_or(1.0);
        (!is_same_aspect(ratio(stated)?, coded)).then_some(stated)
    }

    /// The length of a stream in seconds, if the container states one.
    pub(super) fn seconds_of(&self, stream: &Stream) -> Option<f64> {
        let number = |text: &str| text.parse::<f64>().ok();
        // Each stream of Windows Media has the length of the whole.
        if self.format.format_name == "asf" {
            return None;
        }
        // ffmpeg shortens the duration of a cut AVI file, but not its number of frames.
        if self.format.format_name == "avi" {
            let seconds = number(&stream.nb_frames)? * ratio(&stream.time_base)?;
            return (stream.codec_type == "video").then_some(seconds);
        }

        // Matroska has the end of the stream as `01:02:03.456`.
        let tagged = || {
            let mut fields = stream.tags.get("DURATION")?.as_str()?.split(':');
            let end = fields.try_fold(0.0, |sum, field| Some(sum * 60.0 + number(field)?))?;
            Some(end - number(&stream.start_time).unwrap_or(0.0))
        };
        let seconds = tagged().or_else(|| number(&stream.duration))?;
        Some(number(&self.format.duration).map_or(seconds, |whole| seconds.min(whole)))
    }

    /// Seconds from the start of the first track to the end that the container states.
    pub(super) fn seconds(&self) -> Option<f64> {
        let starts = self.tracks().filter_map(|track| track.start_time.parse().ok());
        let start = starts.reduce(f64::min).unwrap_or(0.0);
        Some(self.format.duration.parse::<f64>().ok()? - start.max(0.0))
    }
}

impl Stream {
    /// Whether it is H.264 as all browsers show it.
    pub(super) fn is_common_video(&self) -> bool {
        self.codec_name == "h264"
            && ["yuv420p", "yuvj420p"].contains(&self.pix_fmt.as_str())
            // "High 10", "High 4:2:2" and "High 4:4:4 Predictive", which is also that of lossless video.
            && !self.profile.starts_with("High ")
            && !self.is_interlaced()
            && !self.is_hdr()
            && self.rotation() == 0
    }

    /// Whether it is AAC as all browsers play it.
    pub(super) fn is_common_audio(&self) -> bool {
        self.codec_name == "aac"
            && !["Main", "SSR", "LTP", "LD", "ELD", "xHE-AAC"].contains(&self.profile.as_str())
            && self.has_aac_layout()
            && self.extradata_size <= MAX_AAC_CONFIG
    }

    pub(super) fn has_aac_layout(&self) -> bool {
        AAC_LAYOUTS.contains(&self.channel_layout.as_str())
            || (self.channel_layout.is_empty() && self.channels <= 2)
    }

    pub(super) fn is_interlaced(&self) -> bool {
        ["tt", "bb", "tb", "bt"].contains(&self.field_order.as_str())
    }

    pub(super) fn is_hdr(&self) -> bool {
        ["smpte2084", "arib-std-b67"].contains(&self.color_transfer.as_str())
    }

    fn has_plausible_rate(&self) -> bool {
        let is_plausible = |rate: &str| ratio(rate).is_some_and(|rate| rate <= MAX_PLAUSIBLE_RATE);
        is_plausible(&self.r_frame_rate) && is_plausible(&self.avg_frame_rate)
    }

    /// The number of pictures, if the container states it, as MP4 does.
    pub(super) fn pictures(&self) -> Option<u64> {
        self.nb_frames.parse().ok()
    }

    /// In degrees.
    fn rotation(&self) -> i64 {
        self.side_data_list.iter().find_map(|data| data.get("rotation")?.as_i64()).unwrap_or(0)
    }

    /// Width by height, as a viewer sees it.
    pub(super) fn display_aspect(&self) -> f64 {
        let of_sample = ratio(&self.sample_aspect_ratio).unwrap_or(1.0);
        let aspect = of_sample * f64::from(self.width) / f64::from(self.height);
        if self.rotation().rem_euclid(180) == 90 { aspect.recip() } else { aspect }
    }

    pub(super) fn is(&self, disposition: &str) -> bool {
        self.disposition.get(disposition).is_some_and(|value| *value == 1)
    }

    pub(super) fn language(&self) -> String {
        let code = self.tags.get("language").and_then(|code| code.as_str());
        let tag = code.map(tag_of).filter(|tag| is_tag(tag)).unwrap_or("und");
        let purpose = [("forced", "-forced"), ("hearing_impaired", "-sdh")]
            .into_iter()
            .find(|(it, _)| self.is(it));
        format!("{tag}{}", purpose.map_or("", |(_, end)| end))
    }
}

/// Whether two aspect ratios differ by no more than rounding to even sizes explains.
pub(super) fn is_same_aspect(one: f64, other: f64) -> bool {
    (0.97..1.03).contains(&(one / other))
}

/// The value of `4:3` or `1/25`; `None` if it is unknown.
fn ratio(text: &str) -> Option<f64> {
    let (numerator, denominator) = text.split_once([':', '/'])?;
    let value =
        f64::from(numerator.parse::<u32>().ok()?) / f64::from(denominator.parse::<u32>().ok()?);
    value.is_normal().then_some(value)
}

/// The sample aspect ratio of an H.264 stream without its container; empty if it states none.
async fn coded_aspect(file: &Path, index: u32) -> io::Result<Option<String>> {
    let options = format!("-map 0:{index} -c copy -frames:v 1 -f h264 pipe:1");
    let mut ffmpeg = command("ffmpeg", &[], file);
    ffmpeg.args(options.split(' ')).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut extracting = ffmpeg.spawn()?;
    let frame: Stdio = extracting.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?.try_into()?;

    let mut ffprobe = Command::new("ffprobe");
    ffprobe.args("-v error -of json -show_streams -f h264 -i pipe:0".split(' '));
    let probed = ffprobe.stdin(frame).kill_on_drop(true).output().await?;

    let media: Media = serde_json::from_slice(&probed.stdout).unwrap_or_default();
    let video = media.video().filter(|video| video.width > 0);
    Ok(video.map(|video| video.sample_aspect_ratio.clone()))
}

/// The number of pictures of a stream. This reads the whole file, but does not decode it.
async fn count_pictures(file: &Path, index: u32) -> io::Result<Option<u64>> {
    let index = index.to_string();
    let options = ["-of", "json", "-show_streams", "-count_packets", "-select_streams", &index];
    let probed = command("ffprobe", &options, file).output().await?;

    let media: Media = serde_json::from_slice(&probed.stdout).unwrap_or_default();
    Ok(media.video().and_then(|video| video.nb_read_packets.parse().ok()))
}

/// ffmpeg or ffprobe with a file to read. It opens no address that the file may name.
pub(super) fn command(program: &str, before: &[&str], file: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .args(["-v", "error", "-protocol_whitelist", "file"])
        .args(before)
        .arg("-i")
        .arg(as_file(file));
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// A path that ffmpeg takes neither for an option nor for an address.
pub(super) fn as_file(path: &Path) -> std::ffi::OsString {
    ["file:".as_ref(), path.as_os_str()].into_iter().collect()
}
