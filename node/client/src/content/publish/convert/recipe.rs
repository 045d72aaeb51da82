//! The options of ffmpeg that carry out a plan. No I/O.

use super::{
    ffprobe::{Media, Size, Stream},
    plan::{MAX_DRIFT, Plan, Quality, Sound, Video},
};
use crate::x264::{X264_PARAMS, size_with_shorter_side};

/// The filters that turn HDR colours into ordinary ones.
pub(super) const TONE_MAPPING: &str = "zscale=t=linear:npl=100,format=gbrpf32le,zscale=p=bt709,\
     tonemap=hable:desat=0,zscale=t=bt709:m=bt709:r=tv";

/// The option of video that is not encoded again.
pub(super) const COPIED_VIDEO: &str = "-c:v copy";

/// A sample aspect ratio that Firefox shows 7 % too wide in H.264, and the one that results get instead.
const MISREAD_ASPECT: f64 = 1.5;
const NEARBY_ASPECT: &str = "299/200";

/// Name of the best quality, which has all sound tracks.
const MAIN: &str = "film";

/// A file that ffmpeg writes.
#[derive(Debug)]
pub(super) struct Output {
    /// Its name without the extension. For subtitles that is their tag.
    pub(super) stem: String,
    pub(super) extension: &'static str,
    pub(super) options: String,
}

impl Output {
    fn film(stem: &str, options: String) -> Self {
        Self { stem: stem.into(), extension: "mp4", options }
    }

    pub(super) fn name(&self) -> String {
        format!("{}.{}", self.stem, self.extension)
    }
}

/// One run of ffmpeg.
#[derive(Debug)]
pub(super) struct Recipe {
    /// The value of `-filter_complex`; `None` if no video is encoded.
    pub(super) graph: Option<String>,
    pub(super) main: Output,
    /// The best first.
    pub(super) qualities: Vec<Output>,
    pub(super) subtitles: Vec<Output>,
}

impl Recipe {
    pub(super) fn new(plan: &Plan<'_>, source: &Media) -> Self {
        let mut main: Vec<_> = plan.video.iter().map(|video| best_quality(video, source)).collect();
        main.extend(plan.sounds.iter().enumerate().map(|(at, it)| sound(at, it)));

        let qualities = plan.video.iter().flat_map(|video| {
            video.qualities.iter().map(move |quality| lower_quality(video, quality))
        });
        // ffmpeg's own WebVTT loses what follows a `<`.
        let subtitles = plan.subtitles.iter().map(|it| Output {
            stem: it.tag.clone(),
            extension: "srt",
            options: format!("-map 0:{} -c:s srt", it.index),
        });

        Self {
            graph: plan.video.as_ref().and_then(|video| graph(video, source)),
            main: Output::film(MAIN, main.join(" ")),
            qualities: qualities.collect(),
            subtitles: subtitles.collect(),
        }
    }

    pub(super) fn films(&self) -> impl Iterator<Item = &Output> {
        [&self.main].into_iter().chain(&self.qualities)
    }

    pub(super) fn outputs(&self) -> impl Iterator<Item = &Output> {
        self.films().chain(&self.subtitles)
    }
}

/// The filters of all qualities. Those that work at full size run only once.
fn graph(Video { stream, is_copied, qualities, .. }: &Video<'_>, source: &Media) -> Option<String> {
    let mut branches: Vec<_> = qualities.iter().map(|it| format!("[for{}]", it.side)).collect();
    branches.extend((!is_copied).then(|| format!("[{MAIN}]")));
    if branches.is_empty() {
        return None;
    }

    let mut filters = Vec::new();
    filters.extend(stream.is_interlaced().then(|| "yadif".to_owned()));
    filters.extend(stream.is_hdr().then(|| TONE_MAPPING.to_owned()));
    filters.extend(source.loses_first_picture.then(|| "tpad=start=1:start_mode=clone".to_owned()));
    filters.push(constant_size(stream));
    filters.push(format!("split={}{}", branches.len(), branches.concat()));

    let mut chains = vec![format!("[0:{}]{}", stream.index, filters.join(","))];
    chains.extend(qualities.iter().map(|Quality { side, .. }| {
        format!("[for{side}]scale={},format=yuv420p[lower{side}]", size_with_shorter_side(*side))
    }));
    Some(chains.join(";"))
}

/// The filters that give all pictures the size of the first, with even sides. One of another shape, as after
/// a phone was turned, gets black bars.
fn constant_size(stream: &Stream) -> String {
    let Size { width, height } = stream.upright_size();
    let [width, height] = [width, height].map(|side| side / 2 * 2);
    let aspect = stream.display_aspect();

    let change = format!("(dar/{aspect:.6})");
    let scaled_width = format!("if(lt({change},0.97),2*round({width}*{change}/2),{width})");
    let scaled_height = format!("if(gt({change},1.03),2*round({height}/{change}/2),{height})");
    let sample_aspect = corrected_aspect(stream.upright_sample_aspect())
        .map_or_else(|| format!("{:.6}", stream.upright_sample_aspect()), str::to_owned);
    format!(
        "scale='{scaled_width}':'{scaled_height}',format=yuv420p,pad={width}:{height}:-1:-1,\
         setsar={sample_aspect}:max=1000"
    )
}

fn corrected_aspect(aspect: f64) -> Option<&'static str> {
    ((aspect - MISREAD_ASPECT).abs() < 0.001).then_some(NEARBY_ASPECT)
}

fn best_quality(video: &Video<'_>, source: &Media) -> String {
    if !video.is_copied {
        return encoded(video, MAIN);
    }

    let aspect = corrected_aspect(video.stream.sample_aspect()).or_else(|| source.uncoded_aspect());
    let aspect = aspect.map(|aspect| {
        format!(" -bsf:v h264_metadata=sample_aspect_ratio={}", aspect.replace(':', "/"))
    });
    format!("-map 0:{} {COPIED_VIDEO}{}", video.stream.index, aspect.unwrap_or_default())
}

fn lower_quality(video: &Video<'_>, Quality { side, max_rate }: &Quality) -> Output {
    let encoder = encoded(video, &format!("lower{side}"));
    let options = format!("{encoder} -maxrate {max_rate:.0}k -bufsize {:.0}k", 2.0 * max_rate);
    Output::film(&format!("{side}p"), options)
}

/// The options for the video that the graph has under this label.
fn encoded(video: &Video<'_>, label: &str) -> String {
    // Players change the quality at keyframes, so all qualities have them at the same times.
    let keyframes = if video.is_copied { "source" } else { "expr:gte(t,n_forced*2)" };
    let filling = if video.is_late { "-fps_mode cfr " } else { "" };
    format!(
        "-map [{label}] {filling}-c:v libx264 -preset fast -crf 22 -force_key_frames {keyframes} {X264_PARAMS}"
    )
}

/// The options for the sound track at this place of the result.
fn sound(at: usize, Sound { stream, is_copied, is_late, padded_end, .. }: &Sound<'_>) -> String {
    let map = format!("-map 0:{}", stream.index);
    if *is_copied {
        return format!("{map} -c:a:{at} copy");
    }

    // Only where needed, since ffmpeg would add that silence again at each change of the channels.
    let start = if *is_late { ":first_pts=0" } else { "" };
    let mut filters = vec![format!("aresample=async=1:min_hard_comp={MAX_DRIFT}{start}")];
    filters.extend(padded_end.map(|end| format!("apad,atrim=end={end:.3}")));
    if !stream.has_aac_layout() {
        filters.push("aformat=channel_layouts=mono|stereo|5.1|7.1".into());
    }
    format!("{map} -c:a:{at} aac -filter:a:{at} {}", filters.join(","))
}
