//! What ffprobe says about a file, and which of its streams all browsers play.

use std::{io, path::Path, process::Stdio};

use nsn_media::language::{is_tag, tag_of};
use serde::Deserialize;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

use super::timeline::{PACKET_FIELDS, Packet, Timeline};

/// Options with which ffmpeg and ffprobe find the format of a track that begins up to a minute late.
pub(super) const LONG_ANALYSIS: &str = "-analyzeduration 60M -probesize 200M";

/// Samples in a frame of AAC. HE-AAC doubles them.
const AAC_FRAME: f64 = 1024.0;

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
    /// Whether a cut lies within a picture, and ffmpeg shows the later ones noticeably early by dropping its rest.
    pub(super) loses_first_picture: bool,
    /// Whether the streams have their timelines.
    is_scanned: bool,
}

/// The sides of a picture, in pixels.
pub(super) struct Size {
    pub(super) width: u32,
    pub(super) height: u32,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Format {
    pub(super) format_name: String,
    /// Seconds.
    pub(super) duration: String,
    start_time: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Stream {
    pub(super) index: u32,
    codec_type: String,
    pub(super) codec_name: String,
    codec_tag_string: String,
    /// Unknown if ffmpeg has no decoder for the sound.
    sample_fmt: String,
    sample_rate: String,
    profile: String,
    extradata_size: u32,
    channels: u32,
    channel_layout: String,
    pix_fmt: String,
    color_transfer: String,
    field_order: String,
    /// Number of pictures that a decoder holds back to reorder them.
    pub(super) has_b_frames: u32,
    width: u32,
    height: u32,
    sample_aspect_ratio: String,
    /// Seconds.
    start_time: String,
    duration: String,
    nb_frames: String,
    time_base: String,
    /// The rate that fits the times of all pictures, and their average rate.
    r_frame_rate: String,
    avg_frame_rate: String,
    /// These have more fields, of which the names differ between containers.
    disposition: serde_json::Value,
    tags: serde_json::Value,
    side_data_list: Vec<serde_json::Value>,
    /// Empty unless the file was scanned.
    pub(super) timeline: Timeline,
}

impl Media {
    /// Reads the headers. A file that ffprobe cannot read has no streams.
    pub(super) async fn read(file: &Path) -> io::Result<Self> {
        let probed =
            ffprobe("-of json -show_streams -show_format -show_chapters", file).output().await?;
        Ok(serde_json::from_slice(&probed.stdout).unwrap_or_default())
    }

    /// Reads the whole file, without decoding it.
    pub(super) async fn scan(file: &Path) -> io::Result<Self> {
        let mut media = Self::read(file).await?;
        media.read_timelines(file).await?;

        if let Some(video) = media.video().filter(|video| video.codec_name == "h264") {
            media.coded_aspect = coded_aspect(file, video.index).await?;
        }
        if let Some(video) = media.video().filter(|video| video.timeline.hidden > 0.0) {
            let stated = first_packet(file, video.index, "-advanced_editlist 0").await?;
            let moved = first_packet(file, video.index, "-advanced_editlist 1").await?;
            media.loses_first_picture =
                stated.zip(moved).is_some_and(|(stated, moved)| moved.is_a_picture_before(&stated));
        }

        let irregular = media.video().filter(|video| !video.has_plausible_rate());
        media.irregular_pictures = irregular.map(|video| video.timeline.packets.into());
        Ok(media)
    }

    async fn read_timelines(&mut self, file: &Path) -> io::Result<()> {
        let mut ffprobe = ffprobe(&format!("-of csv=p=0 -show_entries {PACKET_FIELDS}"), file);
        let mut running = ffprobe.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let output = running.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;

        let mut lines = BufReader::new(output).lines();
        while let Some(line) = lines.next_line().await? {
            if let Some(packet) = Packet::parse(&line)
                && let Some(stream) = self.streams.get_mut(packet.stream as usize)
            {
                let frame_seconds = stream.frame_seconds();
                stream.timeline.add(&packet, frame_seconds);
            }
        }

        // Tracks would count as empty or short.
        if running.wait().await?.code().is_none() {
            return Err(io::Error::other("ffprobe was ended by a signal"));
        }
        self.is_scanned = true;
        Ok(())
    }

    /// The streams of a type, without covers, and without those that a broadcast announces but does not send.
    pub(super) fn of_type(&self, kind: &'static str) -> impl Iterator<Item = &Stream> {
        let may_be_unsent = self.is_scanned && self.is_broadcast();
        let sent = self.streams.iter().filter(move |it| !may_be_unsent || it.timeline.packets > 0);
        sent.filter(move |stream| stream.codec_type == kind && !stream.is("attached_pic"))
    }

    pub(super) fn video(&self) -> Option<&Stream> {
        self.of_type("video").next()
    }

    /// The sound tracks that ffmpeg can decode.
    pub(super) fn sounds(&self) -> impl Iterator<Item = &Stream> {
        self.of_type("audio").filter(|stream| stream.is_decodable_sound())
    }

    /// The video and the sound that a conversion keeps.
    pub(super) fn tracks(&self) -> impl Iterator<Item = &Stream> {
        self.video().into_iter().chain(self.sounds())
    }

    /// The second on the file's clock at which a result begins.
    pub(super) fn start(&self) -> f64 {
        self.format.start_time.parse().unwrap_or_default()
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
            Some(end - stream.timeline.start.or_else(|| number(&stream.start_time)).unwrap_or(0.0))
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

    pub(super) fn is_decodable_sound(&self) -> bool {
        !["", "unknown"].contains(&self.sample_fmt.as_str())
    }

    /// The name of its codec, or the container's tag for one that ffmpeg does not know.
    pub(super) fn codec(&self) -> &str {
        let is_known = !["", "unknown"].contains(&self.codec_name.as_str());
        if is_known { &self.codec_name } else { &self.codec_tag_string }
    }

    /// The length of each packet of AAC.
    fn frame_seconds(&self) -> Option<f64> {
        let rate: f64 = self.sample_rate.parse().ok().filter(|_| self.codec_name == "aac")?;
        let factor = if self.profile.starts_with("HE-AAC") { 2.0 } else { 1.0 };
        Some(factor * AAC_FRAME / rate)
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

    fn is_on_its_side(&self) -> bool {
        self.rotation().rem_euclid(180) == 90
    }

    /// The size of its pictures after their rotation.
    pub(super) fn upright_size(&self) -> Size {
        match self.is_on_its_side() {
            true => Size { width: self.height, height: self.width },
            false => Size { width: self.width, height: self.height },
        }
    }

    /// Width by height of one pixel.
    pub(super) fn sample_aspect(&self) -> f64 {
        ratio(&self.sample_aspect_ratio).unwrap_or(1.0)
    }

    /// Width by height of one pixel after the rotation.
    pub(super) fn upright_sample_aspect(&self) -> f64 {
        let aspect = self.sample_aspect();
        if self.is_on_its_side() { aspect.recip() } else { aspect }
    }

    /// Width by height, as a viewer sees it.
    pub(super) fn display_aspect(&self) -> f64 {
        let Size { width, height } = self.upright_size();
        self.upright_sample_aspect() * f64::from(width) / f64::from(height)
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

async fn first_packet(file: &Path, index: u32, options: &str) -> io::Result<Option<Packet>> {
    let entries = format!("-of csv=p=0 -show_entries {PACKET_FIELDS}");
    let options = format!("{options} -select_streams {index} -read_intervals %+#1 {entries}");
    let probed = ffprobe(&options, file).output().await?;
    Ok(Packet::parse(&String::from_utf8_lossy(&probed.stdout)))
}

fn ffprobe(options: &str, file: &Path) -> Command {
    let options: Vec<_> = options.split(' ').chain(LONG_ANALYSIS.split(' ')).collect();
    command("ffprobe", &options, file)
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
