//! What the ffmpeg of this machine makes for a publication: a picture, files that all browsers play, smaller
//! qualities, and subtitles from those within a file.

mod encoding;
mod ffprobe;
mod verify;

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use nsn_live::qualities::USUAL_QUALITIES;
use tokio::time::timeout;

use self::{
    encoding::{Encoding, Output, not_started},
    ffprobe::{Media, command},
    verify::{Defect, Tracks},
};
use super::film::refused;
use crate::{
    Error,
    progress::Bar,
    x264::{X264_PARAMS, size_with_shorter_side},
};

/// Codecs of subtitles that are text, by the names of ffmpeg.
const TEXTS: [&str; 6] = ["ass", "mov_text", "ssa", "subrip", "text", "webvtt"];

/// Maximum time for taking a picture.
const PICTURE_TIMEOUT: Duration = Duration::from_secs(20);

/// The files that were made from one.
pub(super) struct Converted {
    /// The film in its best quality, with all sound tracks.
    pub(super) main: PathBuf,
    pub(super) qualities: Vec<PathBuf>,
    /// SubRip files with their languages; empty for a track without text. ffmpeg's own WebVTT loses what
    /// follows a `<`.
    pub(super) subtitles: Vec<(String, PathBuf)>,
    /// Lines for the publisher.
    pub(super) advice: Vec<String>,
}

impl Converted {
    /// Fails unless each film is whole and plays in all browsers. Adds advice on what ffmpeg has written
    /// to `log`.
    async fn verified(mut self, file: &Path, source: &Media, log: &Path) -> Result<Self, Error> {
        let logged = fs::read(log).unwrap_or_default();
        let logged = String::from_utf8_lossy(&logged);
        // A line begins with the name and address of a component of ffmpeg.
        let complaint = logged.lines().next().and_then(|line| line.rsplit("] ").next());
        let path = file.display();

        let qualities = self.qualities.iter().map(|quality| (quality, Tracks::Video));
        for (film, tracks) in [(&self.main, Tracks::All)].into_iter().chain(qualities) {
            let result = Media::read(film).await?;
            let Err(defect) = verify::check(source, &result, tracks) else { continue };
            let found = format!("{} {defect}", film.display());

            if !matches!(defect, Defect::Short { .. }) {
                return Err(refused(
                    file,
                    format!("{found}: convert the file with another program"),
                ));
            }
            if verify::has_exact_length(source) || (complaint.is_some() && !source.is_broadcast()) {
                return Err(refused(
                    file,
                    format!(
                        "it is incomplete or damaged, since {found}: get the whole file, or publish that one if the part is enough"
                    ),
                ));
            }
            if tracks == Tracks::All {
                self.advice.push(format!("{path} may be incomplete: {found}"));
            }
        }

        self.advice.extend(complaint.map(|line| {
            format!("{path} may be damaged: ffmpeg says “{line}” (more in {})", log.display())
        }));
        Ok(self)
    }
}

/// What ffmpeg is to write: names of files with their options.
#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    /// The best quality first.
    films: Vec<(String, String)>,
    /// By language.
    subtitles: Vec<(String, String)>,
    advice: Vec<String>,
}

/// Decides what is made of a file. What all browsers play is copied, not encoded again.
fn plan(source: &Media, with_qualities: bool) -> Plan {
    let (mut plan, mut main) = (Plan::default(), String::new());
    if let Some(video) = source.video() {
        // Players change the quality at complete pictures, so all have them at the same times.
        let is_copied = video.is_common_video();
        let keys = if is_copied { "source" } else { "expr:gte(t,n_forced*2)" };
        let mut filters = String::from(if video.is_interlaced() { "yadif," } else { "" });
        if video.is_hdr() {
            filters += "zscale=t=linear:npl=100,format=gbrpf32le,zscale=p=bt709,tonemap=hable:desat=0,\
                        zscale=t=bt709:m=bt709:r=tv,";
            plan.advice.push("its HDR colours become ordinary ones, which all screens show".into());
        }
        let map = format!("-map 0:{}", video.index);
        let encoded = |size: &str| {
            format!(
                "{map} -vf {filters}scale={size},format=yuv420p -c:v libx264 -preset fast -crf 22 \
                 -force_key_frames {keys} {X264_PARAMS}"
            )
        };
        main = if is_copied {
            let aspect = source.uncoded_aspect().map(|aspect| {
                format!(" -bsf:v h264_metadata=sample_aspect_ratio={}", aspect.replace(':', "/"))
            });
            format!("{map} -c:v copy{}", aspect.unwrap_or_default())
        } else {
            encoded("trunc(iw/2)*2:trunc(ih/2)*2")
        };
        let is_smaller = |(side, _): &(u32, u32)| {
            with_qualities && side * 5 / 4 <= video.width.min(video.height)
        };
        plan.films.extend(USUAL_QUALITIES.into_iter().filter(is_smaller).map(|(side, rate)| {
            let options = encoded(&size_with_shorter_side(side));
            (format!("{side}p.mp4"), format!("{options} -maxrate {rate}k -bufsize {}k", 2 * rate))
        }));
    }
    for (at, sound) in source.of_type("audio").enumerate() {
        let codec = if sound.is_common_audio() { "copy" } else { "aac" };
        main += &format!(" -map 0:{} -c:a:{at} {codec}", sound.index);
        if !sound.has_aac_layout() {
            main += &format!(" -filter:a:{at} aformat=channel_layouts=mono|stereo|5.1|7.1");
        }
    }
    if !main.is_empty() {
        plan.films.insert(0, ("film.mp4".into(), main));
    }
    for text in source.of_type("subtitle") {
        let (language, index) = (text.language(), text.index);
        if !TEXTS.contains(&text.codec_name.as_str()) {
            plan.advice
                .push(format!("its subtitles in {language:?} are pictures, and are left out"));
        } else if plan.subtitles.iter().any(|(other, _)| *other == language) {
            plan.advice.push(format!("of its subtitles in {language:?}, only the first are taken"));
        } else {
            plan.subtitles.push((language, format!("-map 0:{index} -c:s srt")));
        }
    }
    if !source.chapters.is_empty() {
        plan.advice.push(nsn_media::Loss::Chapters.to_string());
    }
    plan
}

/// A typical picture from the first part of a film, as JPEG. `None` if it is no film, or without ffmpeg.
pub(super) async fn picture(film: &Path) -> Option<Vec<u8>> {
    let probe =
        nsn_media::probe(&mut fs::File::open(film).ok()?).ok().filter(|it| it.size.is_some())?;
    let at = format!(
        "{:.3}",
        (probe.duration.unwrap_or_default() / 5).min(Duration::from_mins(5)).as_secs_f64()
    );
    take_jpeg(film, &["-ss", &at], "V").await
}

/// Like [`picture`], or else the cover in a file with sound alone.
pub(super) async fn picture_or_cover(file: &Path) -> Option<Vec<u8>> {
    let probe = nsn_media::probe(&mut fs::File::open(file).ok()?).ok()?;
    let is_sound = probe.size.is_none() && probe.duration.is_some();
    if is_sound { take_jpeg(file, &[], "v").await } else { picture(file).await }
}

/// A picture of the first stream of this type, by the stream specifiers of ffmpeg.
async fn take_jpeg(file: &Path, input_options: &[&str], stream_type: &str) -> Option<Vec<u8>> {
    let options = format!(
        "-map 0:{stream_type}:0 -vf scale='min(960,iw*sar)':'ow/dar',setsar=1,thumbnail=12 -frames:v 1 -q:v 5 \
         -pix_fmt yuvj420p -bitexact -f mjpeg pipe:1"
    );
    let taken = command("ffmpeg", input_options, file).args(options.split_whitespace()).output();
    let taken = timeout(PICTURE_TIMEOUT, taken).await.ok()?.ok()?;
    Some(taken.stdout).filter(|jpeg| taken.status.success() && !jpeg.is_empty())
}

/// Converts a file into the folder `FILE.converted`, unless that was done since its last change, and
/// checks the result.
pub(super) async fn convert(
    file: &Path,
    with_qualities: bool,
    bar: &mut Bar,
) -> Result<Converted, Error> {
    let source = Media::read(file).await.map_err(|error| not_started(file, error))?;
    let Plan { films, subtitles, advice } = plan(&source, with_qualities);
    let folder = file.with_added_extension("converted");
    let log = folder.join("ffmpeg.log");
    let mut paths = films.iter().map(|(name, _)| folder.join(name));
    let converted = Converted {
        main: paths
            .next()
            .ok_or_else(|| refused(file, "ffmpeg finds neither pictures nor sound in it"))?,
        qualities: paths.collect(),
        subtitles: subtitles
            .iter()
            .map(|(tag, _)| (tag.clone(), folder.join(format!("{tag}.srt"))))
            .collect(),
        advice: advice.iter().map(|line| format!("{}: {line}", file.display())).collect(),
    };
    // Written last, so that an interrupted conversion begins again.
    let (done, metadata) = (folder.join("source.txt"), file.metadata()?);
    let recipe =
        format!("{} bytes, {:?}\n{films:?}\n{subtitles:?}\n", metadata.len(), metadata.modified()?);
    let texts = converted.subtitles.iter().map(|(_, path)| path);
    let paths = [&converted.main].into_iter().chain(&converted.qualities).chain(texts);
    let outputs = films.iter().chain(&subtitles).zip(paths);
    let outputs = outputs.map(|((_, options), path)| Output { options, path }).collect();
    let encoding = Encoding { file, source: &source, outputs, log: &log };

    let is_done = fs::read_to_string(&done).is_ok_and(|known| known == recipe);
    if is_done && encoding.has_usable_outputs().await? {
        return converted.verified(file, &source, &log).await;
    }

    let unwritable = |source| Error::File { path: folder.display().to_string(), source };
    fs::create_dir_all(&folder).and_then(|()| fs::write(&done, "")).map_err(unwritable)?;
    let names: Vec<_> = films.iter().map(|(name, _)| name.as_str()).collect();
    bar.print_line(&format!("making {} in {}", names.join(", "), folder.display()));
    Box::pin(encoding.run(bar)).await?;

    fs::write(&done, recipe).map_err(unwritable)?;
    converted.verified(file, &source, &log).await
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn planned(streams: Value) -> Plan {
        plan(&serde_json::from_value(json!({ "streams": streams })).unwrap(), true)
    }

    #[test]
    fn only_what_is_missing_is_encoded() {
        let video = |codec, height| json!({ "codec_type": "video", "codec_name": codec, "pix_fmt": "yuv420p", "width": 4000, "height": height });
        let sound =
            |index, codec| json!({ "index": index, "codec_type": "audio", "codec_name": codec });
        let Plan { films, .. } =
            planned(json!([video("h264", 1080), sound(1, "aac"), sound(2, "dts")]));
        assert_eq!(films[0].1, "-map 0:0 -c:v copy -map 0:1 -c:a:0 copy -map 0:2 -c:a:1 aac");
        assert_eq!(
            films.iter().map(|it| &it.0).collect::<Vec<_>>(),
            ["film.mp4", "720p.mp4", "360p.mp4"]
        );
        let Plan { films, .. } = planned(json!([video("hevc", 400)]));
        assert!(matches!(&films[..], [(_, options)] if options.contains("libx264")), "{films:?}");
        assert_eq!(planned(json!([])), Plan::default());
    }

    #[test]
    fn subtitles_keep_their_languages() {
        let text = |codec, code, forced| json!({ "codec_type": "subtitle", "codec_name": codec, "tags": { "language": code }, "disposition": { "forced": forced } });
        let Plan { subtitles, advice, .. } = planned(json!([
            text("subrip", "ger", 0),
            text("ass", "ger", 1),
            text("subrip", "deu", 0),
            text("dvd_subtitle", "eng", 0),
            text("subrip", "../x", 0),
        ]));
        assert_eq!(
            subtitles.iter().map(|it| &it.0).collect::<Vec<_>>(),
            ["de", "de-forced", "und"]
        );
        assert_eq!(advice.len(), 2, "{advice:?}");
    }
}
