//! Reads the [`Facts`] of a content from its bytes, and keeps them.

use crate::{
    content::{ReadError, Reading},
    response::media,
};
use lru::LruCache;
use nsn_base::sync::lock;
use nsn_media::{Probe, language, probe, table::PLAYLIST};
use nsn_relay::{
    ContentId,
    content::{PRIVATE_TYPE, extension_of},
    store::films::Film,
};
use nsn_site::{Facts, Kind, Track};
use std::{
    io::{self, Read, Seek, SeekFrom},
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::Duration,
};

/// Maximum number of contents whose facts are kept, of about 1 kB each.
const MAX_CACHED: NonZeroUsize = NonZeroUsize::new(10_000).unwrap();

/// Bytes of a film that are read at once for its headers, and the maximum number of such reads.
const BLOCK: u64 = 16 * 1024;
const MAX_BLOCKS: usize = 12;

/// Maximum bytes that are read of a playlist: segments of twelve hours.
const MAX_PLAYLIST: u64 = 1024 * 1024;

/// Maximum number of sound tracks, of subtitles, and of playlists in an older film.
const MAX_TRACKS: usize = 32;

/// The facts of a file whose bytes are not known.
pub(crate) fn of_file(id: ContentId, media_type: &str, len: u64) -> Facts {
    let content_type = media::policy(media_type).content_type;
    let file = extension_of(media_type).map_or_else(|| id.to_string(), |it| format!("{id}.{it}"));
    Facts { file, kind: kind_of(media_type), content_type, len, ..Facts::default() }
}

pub(crate) fn kind_of(media_type: &str) -> Kind {
    if media_type.starts_with(PRIVATE_TYPE) {
        return Kind::Private;
    }

    let is_inline = media::policy(media_type).is_inline;
    match media_type.to_ascii_lowercase().split_once('/') {
        Some(("video" | "application", _)) if is_inline => Kind::Film,
        Some(("audio", _)) if is_inline => Kind::Sound,
        Some(("image", _)) if is_inline => Kind::Picture,
        _ => Kind::Other,
    }
}

async fn read(reading: &Reading, film: &Arc<Film>) -> Result<Facts, ReadError> {
    let id = film.id;
    let media_type = film.manifest.media_type();
    let mut facts = of_file(id, media_type, film.manifest.total_len());
    if media_type.to_ascii_lowercase().contains("mpegurl") {
        add_playlist(&mut facts, reading, id).await?;
    } else if facts.kind.plays() {
        let (table, probe) = futures::try_join!(reading.table(film), read_probe(reading, film))?;
        add_parts(&mut facts, id, &table.names());
        facts.probe = probe;
    }
    Ok(facts)
}

/// Adds the parts of a film file.
fn add_parts(facts: &mut Facts, id: ContentId, names: &[&str]) {
    let tracks = |kind: &str, extension: &str| {
        let track = |name: &&str| {
            let tag = name.strip_prefix(kind)?.strip_suffix(extension)?;
            language::is_tag(tag)
                .then(|| Track { tag: tag.to_owned(), address: format!("{id}/{name}") })
        };
        names.iter().filter_map(track).take(MAX_TRACKS).collect::<Vec<_>>()
    };
    facts.sounds = tracks("audio.", ".mp4");
    facts.subtitles = tracks("subtitles.", ".vtt");
    facts.poster =
        names.iter().find(|it| it.starts_with("poster.")).map(|name| format!("{id}/{name}"));
    facts.playlist = names.contains(&PLAYLIST).then(|| format!("{id}/{PLAYLIST}"));
    facts.has_qualities = tracks("quality.", ".m3u8").len() > 1;
}

/// Follows the playlist of an older film to its subtitles, and to the file of its best quality.
async fn add_playlist(
    facts: &mut Facts,
    reading: &Reading,
    id: ContentId,
) -> Result<(), ReadError> {
    let text = read_playlist(reading, id).await?;
    facts.playlist = Some(facts.file.clone());
    facts.is_older = true;

    let mut best_playlist = text.clone();
    let mut best_bandwidth = 0;
    let mut bandwidth = 0;
    let named = text.lines().filter_map(|line| {
        if let Some(rate) = attribute(line, "BANDWIDTH") {
            bandwidth = rate.parse().unwrap_or(0_u64);
        }
        Some((line, bandwidth, named(line)?))
    });
    for (line, bandwidth, (part, address)) in named.take(MAX_TRACKS).collect::<Vec<_>>() {
        facts.parts.push(part);
        if line.contains("com.apple.hls.poster") {
            facts.poster = Some(address.to_owned());
        } else if address.ends_with(".m3u8") {
            let list = read_playlist(reading, part).await?;
            let Some((file, address)) = list.lines().find_map(self::named) else { continue };
            facts.parts.push(file);
            let tag = attribute(line, "LANGUAGE").filter(|tag| language::is_tag(tag));
            if let Some(tag) = tag.filter(|_| line.contains("TYPE=SUBTITLES")) {
                facts.subtitles.push(Track { tag: tag.to_owned(), address: address.to_owned() });
            } else if !line.starts_with('#') && bandwidth >= best_bandwidth {
                best_bandwidth = bandwidth;
                best_playlist = list;
            }
        }
    }
    let mut files = best_playlist.lines().filter_map(self::named);
    if let Some((id, _)) = files.next().filter(|first| files.all(|other| other == *first)) {
        let film = reading.film(id).await?;
        let file = of_file(id, film.manifest.media_type(), film.manifest.total_len());
        facts.file = file.file;
        facts.kind = file.kind;
        facts.content_type = file.content_type;
        facts.len = file.len;
        facts.probe = read_probe(reading, &film).await?;
    }
    let seconds =
        |line: &str| line.strip_prefix("#EXTINF:")?.split(',').next()?.parse::<f64>().ok();
    let duration = Duration::try_from_secs_f64(best_playlist.lines().filter_map(seconds).sum());
    facts.probe.duration = duration.ok().filter(|duration| !duration.is_zero());
    Ok(())
}

/// The value of an attribute in a line of a playlist, unless it has a comma.
fn attribute<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = line.split([':', ',']).filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value.trim_matches('"'))
}

/// The content that a line of a playlist names, and its address: `ID` or `ID.EXTENSION`.
fn named(line: &str) -> Option<(ContentId, &str)> {
    let address = attribute(line, "URI").or(attribute(line, "VALUE")).unwrap_or(line);
    let (id, extension) = address.split_once('.').unwrap_or((address, ""));
    let is_plain =
        extension.len() <= 8 && extension.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_plain.then_some((id.parse().ok()?, address))
}

async fn read_playlist(reading: &Reading, id: ContentId) -> Result<String, ReadError> {
    let film = reading.film(id).await?;
    let bytes = reading.bytes(&film, 0..film.manifest.total_len().min(MAX_PLAYLIST)).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Probes a film again and again, each time with the block that was missing.
async fn read_probe(reading: &Reading, film: &Arc<Film>) -> Result<Probe, ReadError> {
    let mut file = Blocks { len: film.manifest.total_len(), position: 0, blocks: Vec::new() };
    loop {
        match probe(&mut file) {
            Ok(probe) => return Ok(probe),
            Err(_) if file.blocks.len() == MAX_BLOCKS => return Ok(Probe::default()),
            Err(_) => {
                let start = file.position / BLOCK * BLOCK;
                file.blocks
                    .push((start, reading.bytes(film, start..file.len.min(start + BLOCK)).await?));
            }
        }
    }
}

/// A file of which some blocks are known, each with its position. Reading another one fails there.
struct Blocks {
    len: u64,
    position: u64,
    blocks: Vec<(u64, Vec<u8>)>,
}

impl Read for Blocks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.len {
            return Ok(0);
        }
        let known = self.blocks.iter().find_map(|(start, block)| {
            let rest = block.get(usize::try_from(self.position.checked_sub(*start)?).ok()?..);
            rest.filter(|rest| !rest.is_empty())
        });
        let read = known.ok_or(io::ErrorKind::WouldBlock)?.read(buffer)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Seek for Blocks {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = match to {
            SeekFrom::Start(position) => position,
            SeekFrom::End(offset) => self.len.saturating_add_signed(offset),
            SeekFrom::Current(offset) => self.position.saturating_add_signed(offset),
        };
        Ok(self.position)
    }
}

/// The facts that were used last. Those of an id never change.
pub(crate) struct FactsCache(Mutex<LruCache<ContentId, Arc<Facts>>>);

impl FactsCache {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LruCache::sparse(MAX_CACHED)))
    }

    pub(crate) fn get(&self, id: ContentId) -> Option<Arc<Facts>> {
        lock(&self.0).get(&id).cloned()
    }

    /// The facts of a content that this node serves, read now if they are not known.
    pub(crate) async fn find(
        &self,
        reading: &Reading,
        id: ContentId,
    ) -> Result<Arc<Facts>, ReadError> {
        let film = reading.film(id).await?;
        if let Some(known) = self.get(id) {
            return Ok(known);
        }
        let facts = Arc::new(Box::pin(read(reading, &film)).await?);
        lock(&self.0).put(id, Arc::clone(&facts));
        Ok(facts)
    }
}
