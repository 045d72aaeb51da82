//! What viewers of a file will notice, and how the publisher can change it.

use std::{
    fs,
    path::{Path, PathBuf},
};

use nsn_media::{Finding, Table, check, detect_type, index_to_front};
use nsn_relay::content::{extension_of, media_type_of};

use crate::{
    Error,
    content::{inbox::unreadable, material::Material},
};

/// Arguments of ffmpeg for MP4 files that all browsers play.
const VIDEO: &str = "-pix_fmt yuv420p ";

/// What is to be published under the name of a file.
pub(super) struct Prepared {
    pub(super) material: Material,
    /// Its title on the chain; empty until its name is known.
    pub(super) title: String,
    /// `None`: from the file's extension.
    pub(super) media_type: Option<String>,
    /// Lines for the publisher: what viewers will miss, or cannot play.
    pub(super) advice: Vec<String>,
    /// The film from which the node gets a picture for its pages, since the content has no poster.
    pub(super) pictured: Option<PathBuf>,
    /// The files whose location tags are in the material.
    pub(super) located: Vec<PathBuf>,
}

impl Prepared {
    /// Blanks the location tags that came from `file` if `strip`, and notes them otherwise.
    pub(super) fn check_location(mut self, file: &Path, strip: bool) -> Result<Self, Error> {
        if strip {
            self.material.strip_location()?;
        } else if self.material.has_location()? {
            self.located.push(file.to_owned());
        }
        Ok(self)
    }

    /// Takes the media type from the bytes of `file` if `detects`. Otherwise notes what viewers miss without it.
    pub(super) fn check_type(&mut self, file: &Path, detects: bool) -> Result<(), Error> {
        let detected = fs::File::open(file).and_then(|mut opened| detect_type(&mut opened));
        let Some(detected) = detected.map_err(|error| unreadable(file, error))? else {
            return Ok(());
        };

        let path = file.display();
        if detects {
            self.media_type = Some(detected);
        } else if Table::position(&detected, self.material.len()).is_some() {
            self.advice.push(format!("{path} has subtitles, a poster or qualities that viewers get only with --detect-type"));
        } else if extension_of(media_type_of(&file.to_string_lossy())).is_none() {
            self.advice.push(format!("{path} has no known extension, so pages do not play it; --detect-type publishes it as {detected}"));
        }
        Ok(())
    }

    /// All lines for the publisher.
    pub(super) fn warnings(&self) -> Vec<String> {
        let locations = self.located.iter().map(|file| {
            format!(
                "{} contains the location where it was made, which every viewer can read, and copies cannot be \
                 called back; --strip-location publishes it without",
                file.display()
            )
        });
        self.advice.iter().cloned().chain(locations).collect()
    }
}

/// Reads the headers of a file that is published on its own, with the index of an MP4 file at the front
/// if `faststart`.
pub(super) fn prepare(file: &Path, faststart: bool) -> Result<Prepared, Error> {
    let (mut material, mut findings) = (Material::of(&[file])?, findings(file)?);
    if faststart && findings.contains(&Finding::IndexAtEnd) {
        let mut opened = fs::File::open(file).map_err(|error| unreadable(file, error))?;
        let pieces = index_to_front(&mut opened).map_err(|error| {
            let path = file.display();
            Error::Argument(format!(
                "the index of {path} cannot be moved: {error}; publish it without --faststart"
            ))
        })?;
        if let Some(pieces) = pieces {
            material = material.rearranged(pieces);
            findings.retain(|finding| *finding != Finding::IndexAtEnd);
        }
    }
    let advice = findings.iter().map(|finding| line(file, finding)).collect();
    Ok(Prepared {
        material,
        media_type: None,
        advice,
        pictured: Some(file.to_owned()),
        located: Vec::new(),
        title: String::new(),
    })
}

pub(super) fn findings(file: &Path) -> Result<Vec<Finding>, Error> {
    fs::File::open(file)
        .and_then(|mut opened| check(&mut opened))
        .map_err(|error| unreadable(file, error))
}

pub(super) fn line(file: &Path, finding: &Finding) -> String {
    let path = file.display();
    match finding {
        Finding::Damaged => {
            format!("{path} is incomplete or damaged, so players may not open it")
        }
        Finding::IndexAtEnd => format!(
            "{path} has its index at the end, so players start it late; --faststart publishes it with \
             the index at the front"
        ),
        Finding::Container { name, is_convertible } => {
            let codecs = if *is_convertible { "-c copy " } else { VIDEO };
            format!("{path} is {name}, which not all browsers play; {}", conversion(file, codecs))
        }
        Finding::Codecs { video, audio } => {
            let codecs = match (video, audio) {
                (Some(_), Some(_)) => VIDEO.to_owned(),
                (Some(_), None) => format!("-c:a copy {VIDEO}"),
                (None, _) => "-c:v copy ".to_owned(),
            };
            let video = video.as_ref().map(|codec| format!("{codec} video"));
            let audio = audio.as_ref().map(|codec| format!("{codec} sound"));
            let tracks: Vec<_> = [video, audio].into_iter().flatten().collect();
            format!(
                "{path} has {}, which not all browsers play; {}",
                tracks.join(" and "),
                conversion(file, &codecs)
            )
        }
    }
}

fn conversion(file: &Path, codecs: &str) -> String {
    format!(
        "--convert mends that, or: {}",
        ffmpeg(file, &format!("{codecs}-movflags +faststart"), "web")
    )
}

/// A command that converts a file into an MP4 file beside it. `suffix` is added to its name.
pub(super) fn ffmpeg(file: &Path, options: &str, suffix: &str) -> String {
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let to = file.with_file_name(format!("{stem}-{suffix}.mp4"));
    format!("ffmpeg -i {} {options} {}", quoted(file), quoted(&to))
}

/// A path as a word for the shell.
fn quoted(path: &Path) -> String {
    let path = path.display().to_string();
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+=:,@%".contains(c);
    // A leading dash would begin an option.
    match path.strip_prefix('-') {
        Some(_) => quoted(&Path::new(".").join(path)),
        None if path.chars().all(is_plain) => path,
        None => format!("'{}'", path.replace('\'', "'\\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(file: &str, finding: Finding) -> String {
        super::line(Path::new(file), &finding)
    }

    #[test]
    fn uncommon_codecs_come_with_a_command() {
        let codecs = |video: Option<&str>, audio: Option<&str>| Finding::Codecs {
            video: video.map(str::to_owned),
            audio: audio.map(str::to_owned),
        };
        assert_eq!(
            line("films/a.mp4", codecs(Some("HEVC (H.265)"), None)),
            "films/a.mp4 has HEVC (H.265) video, which not all browsers play; --convert mends that, or: ffmpeg -i \
             films/a.mp4 -c:a copy -pix_fmt yuv420p -movflags +faststart films/a-web.mp4"
        );
        let both = line("a.mp4", codecs(Some("MPEG-2"), Some("DTS")));
        assert!(both.contains("MPEG-2 video and DTS sound"), "{both}");
        let audio = line("a.mp4", codecs(None, Some("DTS")));
        assert!(audio.contains("has DTS sound") && audio.contains("-c:v copy"), "{audio}");
    }

    #[test]
    fn paths_are_quoted_for_the_shell() {
        let matroska = Finding::Container { name: "Matroska", is_convertible: true };
        assert!(line("It's $HOME.mkv", matroska.clone()).ends_with(
            "ffmpeg -i 'It'\\''s $HOME.mkv' -c copy -movflags +faststart 'It'\\''s $HOME-web.mp4'"
        ));
        assert!(line("-y.mkv", matroska).contains("-i ./-y.mkv"));
    }

    #[test]
    fn index_is_moved_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let film = dir.path().join("film.mp4");
        fs::write(&film, b"\0\0\0\x09mdatx\0\0\0\x08moov").unwrap();
        let Prepared { material, advice, .. } = prepare(&film, false).unwrap();
        assert!(material.is_file());
        assert!(advice[0].contains("--faststart"), "{advice:?}");
        let Prepared { material, advice, .. } = prepare(&film, true).unwrap();
        assert!(!material.is_file());
        assert_eq!(advice, Vec::<String>::new());
        fs::write(&film, b"a text").unwrap();
        let Prepared { material, advice, .. } = prepare(&film, true).unwrap();
        assert!(material.is_file() && advice.is_empty());
    }
}
