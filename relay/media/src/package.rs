//! The film file: all qualities, languages, subtitles and the poster of a film in one ordinary MP4 file.
//! `docs/protocol.md` has the layout.

#[cfg(test)]
mod tests;

use crate::{
    Error, Piece, hls,
    mp4::{
        fragment::{Rendition, cuts, split},
        index::{self, head},
        input::{Input, Stream},
    },
    subtitles::to_webvtt,
    table::{PLAYLIST, Table},
};
use std::{ops::Range, time::Duration};

/// What belongs to a film. Languages are [tags](crate::language::is_tag).
#[derive(Debug, Default)]
pub struct Film {
    /// The same film in one or more qualities. Players begin with the first one, whose sound tracks are
    /// played with all of them.
    pub qualities: Vec<Input>,
    /// Further sound tracks with their languages: the first one of each file.
    pub audio: Vec<(String, Input)>,
    /// Languages, each once, with their subtitles as WebVTT.
    pub subtitles: Vec<(String, String)>,
    /// The usual extension of an image to show before the film, and its bytes.
    pub poster: Option<(&'static str, Vec<u8>)>,
}

/// A film file that is not written yet.
#[derive(Debug)]
pub struct FilmFile {
    /// Its bytes.
    pub pieces: Vec<Piece>,
    /// Its media type, which leads to the [`Table`].
    pub media_type: String,
    /// What viewers will miss, with the number of the file that has it.
    pub losses: Vec<(usize, Loss)>,
}

/// Something in a file that viewers of the film do not get.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// Tracks with text or further pictures.
    #[error(
        "its subtitle tracks and further video tracks are left out; --subtitles adds subtitles"
    )]
    Tracks,
    /// Sound tracks.
    #[error("its sound in the language {0:?} is left out; --audio adds a language")]
    Sound(String),
    /// A sound track that would keep browsers from playing the others.
    #[error("its {0} sound is only in the saved film, since not all browsers play it")]
    Codec(String),
    /// A sound track of a QuickTime file, such as the spatial audio of an iPhone.
    #[error("its {0} sound track is left out")]
    QuickTimeSound(String),
    /// Chapter marks.
    #[error("its chapters are left out")]
    Chapters,
    /// A quality whose rotation tag differs from that of the first one.
    #[error(
        "it has another rotation tag than the first quality, so some players turn the picture when they change to \
         it; --convert mends that"
    )]
    Rotation,
}

impl Film {
    /// Lays out the film file.
    ///
    /// # Errors
    /// If there is no quality, a track is damaged, or there are more parts than a [`Table`] takes.
    pub fn assemble(&self) -> Result<FilmFile, Error> {
        let mut qualities = Vec::new();
        for (number, stream) in
            (1_u32..).zip(self.qualities.iter().filter_map(|it| it.streams.first()))
        {
            let (language, label) = (stream.track.language.clone(), number.to_string());
            let fragments = split(stream, &cuts(stream));
            qualities.push(Rendition { stream, language, label, is_quality: true, fragments });
        }
        let main = qualities.first().ok_or(Error::Damaged)?.stream;
        let mut sounds = if main.is_video() { self.sounds(&cuts(main)) } else { Vec::new() };
        let losses = self.losses(&qualities, &sounds);
        // Times in fragments cannot be negative, so all of them are delayed. Subtitles have milliseconds.
        let early = qualities.iter().chain(&sounds).map(|it| -it.stream.micros(it.stream.start()));
        let delay = early.max().unwrap_or(0).max(0).unsigned_abs().div_ceil(1000);
        let delay = Duration::from_millis(delay);

        // The length of the index does not depend on the positions in it.
        let (first, others) = qualities.split_first_mut().ok_or(Error::Damaged)?;
        let head_len = head(first, &sounds, 0, 0)?.len() as u64;
        let mut file = Writer { pieces: Vec::new(), len: head_len, table: Table::default() };
        // Players of the whole file read it from the beginning, so pictures and sound take turns.
        file.add_fragments(sounds.iter_mut().chain([&mut *first]), delay)?;
        let plain_end = file.len;
        others.iter_mut().try_for_each(|quality| file.add_fragments([quality], delay))?;
        // Most browsers play only the first sound track, so each one gets an index without the others.
        for sound in sounds.chunks(1).filter(|_| sounds.len() > 1) {
            let Range { start, .. } =
                file.push(Piece::Bytes(head(first, sound, head_len, plain_end)?));
            let ranges = [start, head_len, head_len, plain_end - head_len];
            file.table.0.extend(sound.iter().map(|it| (it.name("mp4"), ranges.into())));
        }
        self.add_parts(&mut file, &qualities, &sounds, delay)?;

        let table = serde_json::to_vec(&file.table.0).map_err(|_| Error::TooManyParts)?;
        Table::decode(&table, file.len).ok_or(Error::TooManyParts)?;
        let kind = if main.is_video() { "video" } else { "audio" };
        let media_type = format!("{kind}/mp4;film={}", table.len());
        file.push(Piece::Bytes(table));
        let first = qualities.first().ok_or(Error::Damaged)?;
        file.pieces.insert(0, Piece::Bytes(head(first, &sounds, 0, file.len)?));
        Ok(FilmFile { pieces: file.pieces, media_type, losses })
    }

    /// The sound tracks, those that all browsers play first, and among them the default one.
    fn sounds(&self, cuts: &[i64]) -> Vec<Rendition<'_>> {
        let mut own: Vec<_> = self.qualities.first().into_iter().flat_map(Input::sounds).collect();
        let is_default = |it: &&Stream| it.track.is_enabled && it.track.codec.is_common;
        let first_common = own.iter().position(|it| it.track.codec.is_common);
        if let Some((first, default)) = first_common.zip(own.iter().position(is_default)) {
            own.swap(first, default);
        }

        let added = self.audio.iter().filter_map(|(tag, it)| Some((tag, it.sounds().next()?)));
        let mut sounds: Vec<Rendition<'_>> = Vec::new();
        for (language, stream) in own.into_iter().map(|it| (&it.track.language, it)).chain(added) {
            let label = match sounds.iter().any(|it| it.label.eq_ignore_ascii_case(language)) {
                true => format!("{language}-{}", sounds.len() + 1),
                false => language.clone(),
            };
            let (language, fragments) = (language.clone(), split(stream, cuts));
            sounds.push(Rendition { stream, language, label, is_quality: false, fragments });
        }
        sounds.sort_by_key(|sound| !sound.stream.track.codec.is_common);
        sounds
    }

    fn losses(&self, qualities: &[Rendition<'_>], sounds: &[Rendition<'_>]) -> Vec<(usize, Loss)> {
        let mut losses = Vec::new();
        for (number, input) in self.qualities.iter().enumerate() {
            let file = input.streams.first().map_or(0, |stream| stream.file);
            losses.extend((input.left_out > 0).then_some((file, Loss::Tracks)));
            losses.extend((number == 0 && input.has_chapters).then_some((file, Loss::Chapters)));
            losses.extend(
                input.left_out_codecs.iter().map(|it| (file, Loss::QuickTimeSound(it.clone()))),
            );

            let rotation = |at: usize| qualities.get(at).map(|it| it.stream.track.rotation);
            losses.extend((rotation(number) != rotation(0)).then_some((file, Loss::Rotation)));

            // The one sound track of a further quality is taken for the same as that of the first.
            let is_same = number > 0 && !sounds.is_empty() && input.sounds().count() == 1;
            for stream in input.sounds().filter(|_| !is_same) {
                let language = &stream.track.language;
                let is_used = sounds.iter().any(|it| it.language == *language)
                    || qualities.iter().any(|it| std::ptr::eq(it.stream, stream));
                losses.extend((!is_used).then(|| (file, Loss::Sound(language.clone()))));
            }
        }
        let saved_only = sounds.iter().skip(listed(sounds).len()).map(|sound| sound.stream);
        losses.extend(saved_only.map(|it| (it.file, Loss::Codec(it.track.codec.name.clone()))));
        losses
    }

    /// Adds what players load first: poster, subtitles, and the indexes and playlists for HLS.
    fn add_parts(
        &self,
        file: &mut Writer,
        qualities: &[Rendition<'_>],
        sounds: &[Rendition<'_>],
        delay: Duration,
    ) -> Result<(), Error> {
        let poster = self.poster.as_ref();
        let poster =
            poster.map(|(extension, image)| file.add(format!("poster.{extension}"), image));
        let duration = qualities.first().map_or(Duration::ZERO, Rendition::duration);
        let mut subtitles = Vec::new();
        for (language, text) in &self.subtitles {
            let name = |end| format!("subtitles.{}.{end}", language.to_ascii_lowercase());
            file.add(name("vtt"), text);
            let delayed = to_webvtt(text, delay).map_err(|_| Error::Damaged)?;
            let list = hls::of_subtitles(&file.add(name("hls.vtt"), delayed), duration);
            subtitles.push((language.as_str(), file.add(name("m3u8"), list)));
        }
        let (qualities, sounds): (Vec<_>, _) = (qualities.iter().collect(), listed(sounds));
        let target = qualities.iter().chain(&sounds).map(|it| it.target_duration()).max();
        for rendition in qualities.iter().chain(&sounds) {
            let index = file.push(Piece::Bytes(index::of_fragments(rendition)?));
            file.add(rendition.name("m3u8"), rendition.playlist(&index, target.unwrap_or(1)));
        }
        let list = hls::of_film(&qualities, &sounds, &subtitles, poster.as_deref(), delay);
        file.add(PLAYLIST.into(), list);
        Ok(())
    }
}

/// The sound tracks that playlists name. hls.js plays nothing if it lacks the codec of one.
fn listed<'a, 'b>(sounds: &'a [Rendition<'b>]) -> Vec<&'a Rendition<'b>> {
    let is_common = |sound: &Rendition<'_>| sound.stream.track.codec.is_common;
    sounds.iter().filter(|it| is_common(it) || !sounds.iter().any(is_common)).collect()
}

/// The pieces of a film file after its index.
struct Writer {
    pieces: Vec<Piece>,
    /// Position of the next piece.
    len: u64,
    table: Table,
}

impl Writer {
    /// Adds a piece, and returns its position.
    fn push(&mut self, piece: Piece) -> Range<u64> {
        let start = self.len;
        self.len += piece.byte_len();
        match (self.pieces.last_mut(), piece) {
            (Some(Piece::Range(file, last)), Piece::Range(same, next))
                if *file == same && last.end == next.start =>
            {
                last.end = next.end;
            }
            (_, piece) => self.pieces.push(piece),
        }
        start..self.len
    }

    /// Adds a part, and returns its name.
    fn add(&mut self, name: String, bytes: impl AsRef<[u8]>) -> String {
        let Range { start, end } = self.push(Piece::Bytes(bytes.as_ref().to_vec()));
        self.table.0.insert(name.clone(), vec![start, end - start]);
        name
    }

    /// Adds the fragments of tracks in the order of time, and sets their positions.
    fn add_fragments<'a, 'b: 'a>(
        &mut self,
        renditions: impl IntoIterator<Item = &'a mut Rendition<'b>>,
        delay: Duration,
    ) -> Result<(), Error> {
        let mut all = Vec::new();
        for Rendition { stream, fragments, .. } in renditions {
            all.extend(fragments.iter_mut().map(|fragment| (*stream, fragment)));
        }
        all.sort_by_key(|(_, fragment)| fragment.cut);
        for (stream, fragment) in all {
            let delay = stream.units(delay.as_micros().try_into().map_err(|_| Error::Damaged)?);
            let Range { start, .. } = self.push(Piece::Bytes(fragment.header(delay)?));
            for sample in fragment.samples {
                self.push(Piece::Range(stream.file, sample.position..sample.end()));
            }
            fragment.bytes = start..self.len;
        }
        Ok(())
    }
}
