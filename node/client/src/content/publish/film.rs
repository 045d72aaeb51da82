//! Reads the qualities, languages, subtitles and the poster of a film, which become one film file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use clap::Args;
use nsn_media::{
    Film, FilmFile, Finding, Input,
    language::is_tag,
    subtitles::{decode, to_webvtt},
};
use nsn_relay::content::{extension_of, media_type_of};

use super::{
    advice::{Prepared, ffmpeg, findings, line},
    convert::{self, Converted, Threads},
};
use crate::{
    Error,
    content::{inbox::unreadable, material::Material},
    progress::Bar,
};

/// Maximum size of subtitles and of a poster, in bytes.
const MAX_SMALL: u64 = 16 * 1024 * 1024;

/// Maximum difference between the durations of two files: sound and video rarely end together.
const TOLERANCE: Duration = Duration::from_secs(2);

/// What belongs to a film beside its file.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct FilmArgs {
    /// Add subtitles from a WebVTT, SubRip or SubStation Alpha file. Repeat for each language.
    ///
    /// LANGUAGE is a tag such as `en`, `pt-BR`, `en-sdh` (for the deaf and hard of hearing) or
    /// `en-forced`.
    #[arg(long, value_name = "LANGUAGE=FILE")]
    subtitles: Vec<InLanguage>,
    /// Add an audio track from an MP4 or M4A file, such as `de=german.m4a`. Repeat for each
    /// language.
    ///
    /// Players begin with the audio of the main file.
    #[arg(long, value_name = "LANGUAGE=FILE")]
    audio: Vec<InLanguage>,
    /// Image that players show before the film [default: a picture of the film, if ffmpeg is installed].
    #[arg(long, value_name = "IMAGE")]
    poster: Option<PathBuf>,
    /// Add the same film in another quality. Repeat for each quality.
    ///
    /// Players choose the quality that suits the viewer's connection. The audio always comes from
    /// the main file.
    #[arg(long = "quality", value_name = "FILE")]
    qualities: Vec<PathBuf>,
    /// Remove the location that phones and cameras record in a film or photo. This changes the
    /// content id, but not your files.
    #[arg(long)]
    pub(super) strip_location: bool,
}

/// A file in a language.
#[derive(Clone, Debug, PartialEq, Eq)]
struct InLanguage {
    /// BCP 47 tag.
    language: String,
    file: PathBuf,
}

impl FromStr for InLanguage {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (language, file) = text.split_once('=').unwrap_or_default();
        if !is_tag(language) || file.is_empty() {
            return Err("name the language and the file, such as en=film.en.vtt");
        }
        Ok(Self { language: language.to_owned(), file: file.into() })
    }
}

impl FilmArgs {
    /// The options for a film with these subtitles, by language, and this poster.
    pub(super) fn with_parts(
        subtitles: BTreeMap<String, PathBuf>,
        poster: Option<PathBuf>,
    ) -> Self {
        let subtitles = subtitles.into_iter().map(|(language, file)| InLanguage { language, file });
        Self { subtitles: subtitles.collect(), poster, ..Self::default() }
    }

    /// All files; none if FILE is published on its own.
    pub(super) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let languages = self.audio.iter().chain(&self.subtitles).map(|one| &one.file);
        self.qualities.iter().chain(languages).chain(&self.poster)
    }

    /// Like [`Self::prepare`], with what ffmpeg makes of the files.
    pub(super) async fn prepare_converted(
        &self,
        file: &Path,
        threads: Threads,
        bar: &mut Bar,
    ) -> Result<Prepared, Error> {
        // Before the work of hours.
        self.read_subtitles(&mut Vec::new())?;
        self.read_poster()?;
        let mut args = self.clone();
        let mut other_advice = Vec::new();
        for other in args.qualities.iter_mut().chain(args.audio.iter_mut().map(|one| &mut one.file))
        {
            let converted = convert::convert(other, false, threads, bar).await?;
            *other = converted.main;
            other_advice.extend(converted.advice);
        }
        let Converted { main, qualities, subtitles, advice } =
            convert::convert(file, self.qualities.is_empty(), threads, bar).await?;
        args.qualities.extend(qualities);
        for (language, file) in subtitles {
            let is_named =
                args.subtitles.iter().any(|one| one.language.eq_ignore_ascii_case(&language));
            if !is_named && file.metadata()?.len() > 0 {
                args.subtitles.push(InLanguage { language, file });
            }
        }
        let mut prepared = args.prepare(&main).await?;
        prepared.advice.extend(advice);
        prepared.advice.extend(other_advice);
        Ok(prepared)
    }

    /// Lays out the film file for the first quality `main`.
    pub(super) async fn prepare(&self, main: &Path) -> Result<Prepared, Error> {
        let others = self.qualities.iter().chain(self.audio.iter().map(|one| &one.file));
        let files: Vec<&Path> = [main].into_iter().chain(others.map(PathBuf::as_path)).collect();
        let material = Material::of(&files)?;
        let mut qualities = read_inputs(&files)?;
        let mut advice = self.compare(&files, &qualities)?;
        let languages = self.audio.iter().map(|one| one.language.clone());
        let audio = languages.zip(qualities.split_off(1 + self.qualities.len())).collect();
        let subtitles = self.read_subtitles(&mut advice)?;
        let mut poster = match self.read_poster()? {
            None => convert::picture(main).await.map(|jpeg| ("jpg", jpeg)),
            poster => poster,
        };
        let mut located = Vec::new();
        if let Some((_, image)) = &mut poster {
            let patches = nsn_media::location_patches(&mut std::io::Cursor::new(&image))?;
            if self.strip_location {
                patches.iter().for_each(|patch| patch.apply(0, image));
            } else if !patches.is_empty() {
                located.extend(self.poster.clone());
            }
        }
        let film = Film { qualities, audio, subtitles, poster };
        let FilmFile { pieces, media_type, losses } =
            film.assemble().map_err(|error| refused(main, error))?;
        for (number, file) in files.iter().enumerate() {
            // The film file has its index at the front.
            let findings = findings(file)?.into_iter().filter(|it| *it != Finding::IndexAtEnd);
            advice.extend(findings.map(|finding| line(file, &finding)));
            let losses = losses.iter().filter(|(of, _)| *of == number);
            advice.extend(losses.map(|(_, loss)| format!("{}: {loss}", file.display())));
        }
        Ok(Prepared {
            material: material.rearranged(pieces),
            media_type: Some(media_type),
            advice,
            pictured: None,
            located,
            title: String::new(),
        })
    }

    /// Checks that the further files belong to the first. Returns lines for the publisher.
    fn compare(&self, files: &[&Path], inputs: &[Input]) -> Result<Vec<String>, Error> {
        let mut all = files.iter().zip(inputs);
        let (Some((main, first)), mut advice) = (all.next(), Vec::new()) else {
            return Ok(Vec::new());
        };
        for (number, (file, input)) in all.enumerate() {
            let both = format!("{} and {}", main.display(), file.display());
            let is_shorter_or_longer = input.duration().abs_diff(first.duration()) > TOLERANCE;
            if number >= self.qualities.len() {
                if !(first.has_video() && input.has_sound()) {
                    return Err(refused(
                        file,
                        "--audio is for a file with sound, and a film with pictures",
                    ));
                }
                advice.extend(
                    is_shorter_or_longer.then(|| format!("{both} have different durations")),
                );
            } else if is_shorter_or_longer || input.has_video() != first.has_video() {
                return Err(Error::Argument(format!(
                    "{both} have different durations or tracks: --quality is for the same film"
                )));
            }
        }
        Ok(advice)
    }

    /// The languages with their subtitles as WebVTT. Adds a line to `advice` for each encoding that is a guess.
    fn read_subtitles(&self, advice: &mut Vec<String>) -> Result<Vec<(String, String)>, Error> {
        let mut known = BTreeSet::new();
        let read = |InLanguage { language, file }: &InLanguage| {
            if !known.insert(language.to_ascii_lowercase()) {
                return Err(Error::Argument("--subtitles names a language twice".into()));
            }
            let (text, guess) = decode(&read_small(file)?, language);
            let text = to_webvtt(&text, Duration::ZERO).map_err(|error| refused(file, error))?;
            advice.extend(guess.map(|encoding| {
                let example = text.lines().find(|line| !line.is_ascii()).unwrap_or_default();
                let (path, example) = (file.display(), example.chars().take(60).collect::<String>());
                format!("{path} is read as {encoding}: “{example}”; if that looks wrong, save it as UTF-8")
            }));
            Ok((language.clone(), text))
        };
        self.subtitles.iter().map(read).collect()
    }

    fn read_poster(&self) -> Result<Option<(&'static str, Vec<u8>)>, Error> {
        let Some(file) = &self.poster else { return Ok(None) };
        let media_type = media_type_of(&file.to_string_lossy());
        let extension = extension_of(media_type).filter(|_| media_type.starts_with("image/"));
        let extension = extension.ok_or_else(|| refused(file, "the poster is not an image"))?;
        Ok(Some((extension, read_small(file)?)))
    }
}

pub(super) fn refused(file: &Path, why: impl std::fmt::Display) -> Error {
    Error::Argument(format!("{}: {why}", file.display()))
}

fn read_small(file: &Path) -> Result<Vec<u8>, Error> {
    if file.metadata().is_ok_and(|metadata| !(1..=MAX_SMALL).contains(&metadata.len())) {
        return Err(refused(file, "subtitles and posters have from 1 byte to 16 MiB"));
    }
    fs::read(file).map_err(|error| unreadable(file, error))
}

/// Reads the indexes of MP4 and QuickTime files.
fn read_inputs(files: &[&Path]) -> Result<Vec<Input>, Error> {
    let mut inputs = Vec::new();
    let mut reasons = Vec::new();
    let mut commands = Vec::new();
    for (number, file) in files.iter().enumerate() {
        let mut opened = fs::File::open(file).map_err(|error| unreadable(file, error))?;
        match Input::read(&mut opened, number) {
            Ok(input) => inputs.push(input),
            Err(error @ nsn_media::Error::Edited) => {
                let advice = "export it as one part at normal speed, or publish it on its own";
                let why = format!(
                    "{error}, which players of films with subtitles, posters and qualities ignore"
                );
                return Err(refused(file, format!("{why}: {advice}")));
            }
            Err(error @ nsn_media::Error::QuickTimeSound) => {
                return Err(refused(file, format!("{error}; --convert mends that")));
            }
            Err(error @ (nsn_media::Error::Damaged | nsn_media::Error::Format)) => {
                reasons.push(format!("{}: {error}", file.display()));
                commands.push(ffmpeg(file, "-map 0 -map -0:t -c copy -sn -dn", "web"))
            }
            Err(error) => return Err(refused(file, error)),
        }
    }
    if commands.is_empty() {
        return Ok(inputs);
    }
    Err(Error::Argument(format!(
        "{}. Subtitles, posters, languages and qualities need MP4 files; --convert makes them, or without \
         encoding again: {}",
        reasons.join("; "),
        commands.join(" && ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unusable_files_are_refused_before_publishing() {
        let dir = tempfile::tempdir().unwrap();
        let sample =
            fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/media/sample.mp4"))
                .unwrap();
        let write = |name: &str, bytes: &[u8]| {
            fs::write(dir.path().join(name), bytes).unwrap();
            dir.path().join(name)
        };
        // The sample with another duration or speed in its edit list.
        let edited = |name, field: usize| {
            let at = sample.windows(4).position(|kind| kind == b"elst").unwrap() + 12 + 4 * field;
            write(name, &[&sample[..at], &[0, 0, 4, 0], &sample[at + 4..]].concat())
        };
        let (film, text) = (write("film.mp4", &sample), write("text.mp4", b"text"));
        let english = |file| InLanguage { language: "en".into(), file };
        let subtitles = english(write("film.srt", b"1\n00:00:01,000 --> 00:00:02,000\nHi\n"));
        let qualities = |qualities| FilmArgs { qualities, ..FilmArgs::default() };
        let with = |subtitles| FilmArgs { subtitles, ..FilmArgs::default() };
        for (args, expected) in [
            (qualities(vec![edited("short.mp4", 0)]), "different durations"),
            (qualities(vec![edited("slow.mp4", 2)]), "slow.mp4: its edit list"),
            (qualities(vec![text.clone(), text.clone()]), "text-web.mp4 && ffmpeg -i"),
            (FilmArgs { poster: Some(text.clone()), ..FilmArgs::default() }, "not an image"),
            (with(vec![english(text)]), "neither WebVTT"),
            (with(vec![subtitles.clone(), subtitles.clone()]), "twice"),
        ] {
            let error = args.prepare(&film).await.err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let audio = vec![english(edited("short.mp4", 0))];
        let prepared = FilmArgs { audio, ..with(vec![subtitles]) }.prepare(&film).await.unwrap();
        assert!(matches!(&prepared.advice[..], [one] if one.ends_with("different durations")));
    }

    #[test]
    fn subtitles_name_language_and_file() {
        let parsed: InLanguage = "pt-BR=a=b.vtt".parse().unwrap();
        assert_eq!((parsed.language.as_str(), parsed.file.to_str()), ("pt-BR", Some("a=b.vtt")));
        for wrong in ["film.vtt", "=film.vtt", "en=", "e\"n=film.vtt", "english language=a"] {
            assert!(wrong.parse::<InLanguage>().is_err(), "{wrong}");
        }
    }
}
