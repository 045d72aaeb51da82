//! Makes the file to publish of a complete upload. It reads containers, and decodes no picture or sound.
//! All functions block, and can be repeated after a crash.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Cursor, Read as _, Seek as _, SeekFrom, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use nsn_media::{
    Film, FilmFile, Finding, Input, Piece, detect_film, detect_type, location_patches, subtitles,
};

use crate::{
    Error, Record,
    record::{POSTER, language_of},
    spool::DATA,
};

/// Name of the film file in an upload's folder.
const PACKED: &str = "packed";

/// Maximum number of pictures and sound frames of a film that gets subtitles: five hours at 60 pictures a
/// second, in 64 MB of memory.
const MAX_SAMPLES: usize = 2_000_000;

/// Bytes by which a film file may be longer than its upload. Samples that overlap would multiply it.
const MAX_GROWTH: u64 = 128 << 20;

const JPEG_START: [u8; 2] = [0xff, 0xd8];

/// What is published.
pub(crate) struct Prepared {
    pub(crate) path: PathBuf,
    pub(crate) len: u64,
    pub(crate) media_type: String,
    /// A JPEG file for this node's pages.
    pub(crate) picture: Option<Vec<u8>>,
    /// Sentences for the publisher.
    pub(crate) notes: Vec<String>,
    /// Sentences for the publisher about what a conversion mends.
    pub(crate) defects: Vec<String>,
}

/// An attachment as it is saved: subtitles as WebVTT, or a poster without a location.
pub(crate) fn attachment(name: &str, mut bytes: Vec<u8>) -> Result<Vec<u8>, Error> {
    if let Some(language) = language_of(name) {
        let (text, _) = subtitles::decode(&bytes, language);
        let text = subtitles::to_webvtt(&text, Duration::ZERO);
        return text
            .map(String::into_bytes)
            .map_err(|error| Error::Invalid(format!("the subtitles cannot be used: {error}")));
    }

    if !bytes.starts_with(&JPEG_START) {
        return Err(Error::Invalid("the poster is no JPEG file".into()));
    }
    for patch in location_patches(&mut Cursor::new(&bytes))? {
        patch.apply(0, &mut bytes);
    }
    Ok(bytes)
}

pub(crate) fn prepare(folder: &Path, record: &Record) -> io::Result<Prepared> {
    let mut prepared = Prepared {
        path: folder.join(DATA),
        len: record.len,
        media_type: record.media_type.clone(),
        picture: fs::read(folder.join(POSTER)).ok(),
        notes: Vec::new(),
        defects: Vec::new(),
    };
    if record.is_private() {
        return Ok(prepared);
    }
    prepared.detect_type(record)?;
    prepared.add_subtitles(folder, record)?;

    let mut file = File::options().read(true).write(true).open(&prepared.path)?;
    prepared.notes.extend(handle_location(&mut file, record.removes_location)?.map(String::from));
    prepared.defects.extend(nsn_media::check(&mut file)?.into_iter().filter_map(describe));
    Ok(prepared)
}

impl Prepared {
    /// Takes the media type from the bytes if the record allows that. Notes what a film file loses.
    fn detect_type(&mut self, record: &Record) -> io::Result<()> {
        let mut file = File::open(&self.path)?;
        if record.detects_type
            && let Some(media_type) = detect_type(&mut file)?
        {
            self.media_type = media_type;
        }
        if detect_film(&mut file)?.is_none() {
            return Ok(());
        }

        if record.has_subtitles() {
            self.notes.push("The file had subtitles, a poster or qualities of its own, which were left out: upload it without subtitles to keep them.".into());
        } else if !record.detects_type {
            self.defects.push("The file has subtitles, a poster or qualities that viewers do not get: upload it with detect=yes.".into());
        }
        Ok(())
    }

    /// Makes a film file if there are subtitles. A film that cannot take them is published without.
    fn add_subtitles(&mut self, folder: &Path, record: &Record) -> io::Result<()> {
        let mut film =
            Film { poster: self.picture.clone().map(|jpeg| ("jpg", jpeg)), ..Film::default() };
        for name in &record.attachments {
            if let Some(language) = language_of(name) {
                film.subtitles.push((language.to_owned(), fs::read_to_string(folder.join(name))?));
            }
        }
        if film.subtitles.is_empty() {
            return Ok(());
        }

        let mut source = File::open(&self.path)?;
        match lay_out(film, &mut source, record.len) {
            // The worker adds the subtitles too, and needs all tracks of the original.
            Ok(FilmFile { losses, .. }) if record.is_converted && !losses.is_empty() => {}
            Ok(FilmFile { pieces, media_type, losses }) => {
                self.path = folder.join(PACKED);
                self.len = write_pieces(&pieces, &source, &self.path)?;
                self.media_type = media_type;
                if !losses.is_empty() {
                    self.notes.push("Chapters or further tracks of the file were left out.".into());
                }
            }
            Err(nsn_media::Error::Io(error)) => return Err(error),
            Err(error) => self.defects.push(format!("The film has no subtitles, since {error}.")),
        }
        Ok(())
    }
}

fn lay_out(
    mut film: Film,
    source: &mut File,
    source_len: u64,
) -> Result<FilmFile, nsn_media::Error> {
    film.qualities.push(Input::read_limited(source, 0, MAX_SAMPLES)?);
    let file = film.assemble()?;

    let len: u64 = file.pieces.iter().map(Piece::byte_len).sum();
    if len > source_len + MAX_GROWTH { Err(nsn_media::Error::TooLarge) } else { Ok(file) }
}

/// Writes a new file, and returns its length.
fn write_pieces(pieces: &[Piece], mut source: &File, path: &Path) -> io::Result<u64> {
    let mut file = BufWriter::new(File::create(path)?);
    for piece in pieces {
        match piece {
            Piece::Bytes(bytes) => file.write_all(bytes)?,
            Piece::Range(_, range) => {
                source.seek(SeekFrom::Start(range.start))?;
                io::copy(&mut source.take(piece.byte_len()), &mut file)?;
            }
        }
    }

    file.flush()?;
    file.stream_position()
}

/// Blanks the location tags if `is_removed`. Returns a note if there were any.
fn handle_location(file: &mut File, is_removed: bool) -> io::Result<Option<&'static str>> {
    let patches = location_patches(file)?;
    if patches.is_empty() {
        return Ok(None);
    }
    if !is_removed {
        return Ok(Some(
            "The film contains the location where it was made, which every viewer can read.",
        ));
    }

    // A tag is renamed after its value is blanked, so that it is found again after a crash.
    for patch in patches.iter().rev() {
        file.write_all_at(&patch.bytes, patch.at)?;
    }
    file.sync_data()?;
    Ok(Some("The location where the film was made was removed."))
}

fn describe(finding: Finding) -> Option<String> {
    let uncommon = match finding {
        Finding::IndexAtEnd => return None,
        Finding::Damaged => {
            return Some("The file is incomplete or damaged, so players may not open it.".into());
        }
        Finding::Container { name, .. } => name.to_owned(),
        Finding::Codecs { video, audio } => {
            Vec::from_iter(video.into_iter().chain(audio)).join(" and ")
        }
    };
    Some(format!("Not all browsers play {uncommon}. MP4 with H.264 and AAC plays everywhere."))
}
