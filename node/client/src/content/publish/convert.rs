//! What the ffmpeg of this machine makes for a publication: a picture, files that all browsers play, smaller
//! qualities, and subtitles from those within a file.
//!
//! ```text
//! file ─▶ ffprobe, timeline ─▶ plan ─▶ recipe ─▶ encoding ─▶ verify
//! ```
//!
//! Two runs of ffmpeg give different bytes, and so another id with its own rent. The results therefore stay in
//! the folder `FILE.converted`, and are made again only if they are defective.

mod encoding;
mod ffprobe;
mod plan;
mod poster;
mod recipe;
mod timeline;
mod trial;
mod verify;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub(crate) use self::trial::Capability;
pub(super) use self::{
    encoding::Threads,
    poster::{picture, picture_or_cover},
};
use self::{
    encoding::{Encoding, not_started},
    ffprobe::Media,
    plan::{MAX_DRIFT, plan},
    recipe::{COPIED_VIDEO, Output, Recipe},
    trial::first_complaint,
    verify::{Defect, Tracks},
};
use super::film::refused;
use crate::{Error, progress::Bar};

/// The file that says of what, and how, a folder was made. It is written last, so an interrupted conversion
/// begins again.
const RECORD: &str = "source.txt";

/// The most bytes of a lower quality, as a share of those of the next better one. More would not be worth its rent.
const MAX_SHARE: f64 = 0.8;

/// The same for a folder of version 0.3.0 or before. Its film may be paid for, and had all of its qualities.
const MAX_EARLIER_SHARE: f64 = 1.0;

/// The first word of the recipe in the record of a later version.
const RECIPE_MARK: &str = "recipe ";

/// The files that were made from one.
pub(super) struct Converted {
    /// The film in its best quality, with all sound tracks.
    pub(super) main: PathBuf,
    pub(super) qualities: Vec<PathBuf>,
    /// SubRip files with their languages; empty for a track without text.
    pub(super) subtitles: Vec<(String, PathBuf)>,
    /// Lines for the publisher.
    pub(super) advice: Vec<String>,
}

/// Converts a file into the folder `FILE.converted`, unless that was done since its last change, and
/// checks the result.
pub(super) async fn convert(
    file: &Path,
    with_qualities: bool,
    threads: Threads,
    bar: &mut Bar,
) -> Result<Converted, Error> {
    let source = Box::pin(Media::scan(file)).await.map_err(|error| not_started(file, error))?;
    let plan = plan(&source, with_qualities).map_err(|refusal| refused(file, refusal))?;
    let recipe = Recipe::new(&plan, &source);
    let folder = file.with_added_extension("converted");
    let encoding = Encoding { file, source: &source, recipe: &recipe, folder: &folder, threads };

    let record = Box::pin(fill_folder(&encoding, bar)).await?;
    let max_share = if record.contains(RECIPE_MARK) { MAX_SHARE } else { MAX_EARLIER_SHARE };

    let mut converted = Box::pin(verified(&encoding, max_share)).await?;
    let advice = plan.advice.iter().map(|line| format!("{}: {line}", file.display()));
    converted.advice.splice(..0, advice);
    Ok(converted)
}

/// Runs ffmpeg, unless the folder has sound results. Returns the folder's record.
async fn fill_folder(encoding: &Encoding<'_>, bar: &mut Bar) -> Result<String, Error> {
    let Encoding { file, recipe, folder, .. } = encoding;
    let metadata = file.metadata()?;
    let version = format!("{} bytes, {:?}\n", metadata.len(), metadata.modified()?);
    let outputs: Vec<_> = recipe.outputs().map(|it| (it.name(), &it.options)).collect();
    let record = format!("{version}{RECIPE_MARK}{:?}\n{outputs:?}\n", recipe.graph);

    let path = folder.join(RECORD);
    let known = fs::read_to_string(&path).unwrap_or_default();
    if known.starts_with(&version) {
        if encoding.has_usable_outputs().await?
            && (known == record || is_reusable(encoding, &known).await?)
        {
            return Ok(known);
        }
        bar.print_line(&format!(
            "{} is incomplete or outdated, so the film may get a new id",
            folder.display()
        ));
    }

    let unwritable = |source| Error::File { path: folder.display().to_string(), source };
    fs::create_dir_all(folder).and_then(|()| fs::write(&path, "")).map_err(unwritable)?;
    let names: Vec<_> = recipe.films().map(Output::name).collect();
    bar.print_line(&format!("making {} in {}", names.join(", "), folder.display()));
    Box::pin(encoding.run(bar)).await?;

    fs::write(&path, &record).map_err(unwritable)?;
    Ok(record)
}

/// Whether the files that another recipe has made of the same source need no conversion themselves.
async fn is_reusable(encoding: &Encoding<'_>, record: &str) -> io::Result<bool> {
    let Encoding { recipe, source, .. } = encoding;
    // A file that the record does not name is left from an earlier version of the source.
    let has_qualities = recipe.films().all(|it| record.contains(&format!("{:?}", it.name())));
    let is_wrongly_copied =
        record.contains(COPIED_VIDEO) && !recipe.main.options.contains(COPIED_VIDEO);

    let main = Media::scan(&encoding.path(&recipe.main)).await?;
    let is_playable =
        matches!(verify::check(source, &main, Tracks::All), Ok(()) | Err(Defect::Short { .. }));
    let has_whole_sound =
        plan(&main, false).is_ok_and(|it| it.sounds.iter().all(|sound| sound.is_tolerable));
    Ok(has_qualities && !is_wrongly_copied && is_playable && has_whole_sound)
}

/// The results, without the qualities that have more than `max_share` of the bytes of the next better one. Fails
/// unless each film is whole and plays in all browsers.
async fn verified(encoding: &Encoding<'_>, max_share: f64) -> Result<Converted, Error> {
    let Encoding { file, source, recipe, .. } = *encoding;
    let log = encoding.log();
    let logged = fs::read(&log).unwrap_or_default();
    let logged = String::from_utf8_lossy(&logged);
    let complaint = first_complaint(&logged);

    // Returns what is missing, if that does not prove a damaged source.
    let check = |film: &Path, result: &Media, tracks| {
        let Err(defect) = verify::check(source, result, tracks) else { return Ok(None) };
        let found = format!("{} {defect}", film.display());

        if !matches!(defect, Defect::Short { .. }) {
            return Err(refused(file, format!("{found}: convert the file with another program")));
        }
        if verify::has_exact_length(source) || (complaint.is_some() && !source.is_broadcast()) {
            return Err(refused(
                file,
                format!(
                    "it is incomplete or damaged, since {found}: get the whole file, or publish that one if the part is enough"
                ),
            ));
        }
        Ok(Some(found))
    };

    let name = file.display();
    let main = encoding.path(&recipe.main);
    let mut better = Media::scan(&main).await?;
    let mut advice = Vec::new();
    advice.extend(
        check(&main, &better, Tracks::All)?
            .map(|found| format!("{name} may be incomplete: {found}")),
    );
    if better.sounds().any(|sound| sound.timeline.drift > 2.0 * MAX_DRIFT) {
        advice.push(format!(
            "{name}: its sound has gaps that ffmpeg has not filled, and may play early"
        ));
    }
    advice.extend(complaint.map(|line| {
        format!("{name} may be damaged: ffmpeg says “{line}” (more in {})", log.display())
    }));

    let video_bytes = |film: &Media| film.video().map_or(0.0, |video| video.timeline.bytes);
    let mut qualities = Vec::new();
    for output in &recipe.qualities {
        let path = encoding.path(output);
        let quality = Media::scan(&path).await?;
        check(&path, &quality, Tracks::Video)?;

        if video_bytes(&quality) < max_share * video_bytes(&better) {
            qualities.push(path);
            better = quality;
        }
    }

    let subtitles = recipe.subtitles.iter().map(|it| (it.stem.clone(), encoding.path(it)));
    Ok(Converted { main, qualities, subtitles: subtitles.collect(), advice })
}
