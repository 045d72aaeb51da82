//! Turns ended recordings into films, one after the other, beside the running stream.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use nsn_base::{json_file, sync::lock};
use nsn_live::{
    film::{Film, FilmBuilder, start_time},
    qualities::name,
};
use nsn_relay::{
    ContentId, Manifest,
    content::manifest::ShardEntry,
    live::{Head, entry_of},
};
use serde_json::json;
use tokio::{
    sync::mpsc,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    free_bytes,
    outbox::Outbox,
    quality::CompleteQuality,
    recording::FILM_ID_FILE,
    registration::Registration,
    show::{FilmMode, ShowArgs},
};
use crate::{Error, print_remark, rpc::ClientArgs, text::escape};

/// Time for the last head of a stream to reach the super-node.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval at which a full disk is checked for room.
const DISK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of parts that one blocking task reads. The command cannot end while such a task runs.
const PARTS_AT_ONCE: usize = 64;

/// Bytes that may wait in memory for a full disk while a film file is made. The plain form frees the disk sooner.
const MAX_WAITING: u64 = 32 * 1024 * 1024;

/// Name of the film that is converted, in the folder of its recording.
const UNCONVERTED: &str = "recording.mp4";

/// A stream that has ended.
pub(super) struct Ended {
    pub(super) head: Head,
    pub(super) show: ShowArgs,
    pub(super) folder: PathBuf,
}

pub(super) struct Films {
    pub(super) outbox: Arc<Outbox>,
    pub(super) registration: Option<Registration>,
    pub(super) node: ClientArgs,
}

impl Films {
    /// Works until the queue is closed and empty. Returns the last failure, whose recording stays on the disk.
    pub(super) async fn run(self, mut queue: mpsc::UnboundedReceiver<Ended>) -> Result<(), Error> {
        let mut result = Ok(());
        while let Some(ended) = queue.recv().await {
            let finished = self.finish(&ended).await;

            let stream = ended.head.stream;
            let announced = self.outbox.wait_for(|sender| !sender.is_announcing(stream));
            let _ = timeout(ANNOUNCE_TIMEOUT, announced).await;
            self.outbox.sender.send_modify(|sender| sender.release(stream));
            let recording = lock(&self.outbox.recordings).remove(&stream);

            match finished {
                // The files are closed last, which frees their room.
                Ok(()) => drop(
                    spawn_blocking(|| {
                        recording.map(|recording| fs::remove_dir_all(&recording.folder))
                    })
                    .await,
                ),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    async fn finish(&self, ended: &Ended) -> Result<(), Error> {
        if ended.show.film == FilmMode::None {
            return Ok(());
        }

        let fail = |error: io::Error| {
            let text = format!("cannot make a film of {}: {error}", ended.folder.display());
            print_remark(escape(&text));
            Error::Argument(text)
        };
        let stream = ended.head.stream;
        let stored: Option<ContentId> =
            json_file::read_or_quarantine(&ended.folder.join(FILM_ID_FILE));

        // A later start without --register-title keeps the film instead.
        let converter = self.registration.as_ref().filter(|_| ended.show.film == FilmMode::Convert);
        let wants_file = || {
            converter.is_none() && (stored.is_some() || self.outbox.unwritten_len() <= MAX_WAITING)
        };
        let film = self.make_film(stream, wants_file).await.map_err(fail)?;
        if ended.show.film == FilmMode::Publish {
            return self.publish(ended, &film, stored).await;
        }

        if let Some(registration) = converter {
            let file = ended.folder.join(UNCONVERTED);
            self.write(&file, film.plain).await.map_err(fail)?;

            let converting = registration.convert(stream, &file, &self.outbox.key.account);
            let film = Box::pin(converting).await.inspect_err(print_postponement)?;
            return self.print_film(film.id(), film.len());
        }

        self.print_omissions(stream, film.manifest());
        let total_len = film.manifest().total_len();
        let id = film.manifest().id().to_string();
        let file = ended.folder.with_file_name(format!("{} {id:.8}.mp4", start_time(stream)));
        self.write(&file, film.pieces().clone()).await.map_err(fail)?;
        let file = file.display().to_string();
        self.node
            .print(json!({ "event": "kept", "file": file, "total_len": total_len }), escape(&file))
    }

    /// Makes the film of a recording, and moves its blobs to that. It has no film file once `wants_file` is false.
    async fn make_film(&self, stream: u64, wants_file: impl Fn() -> bool) -> io::Result<Film> {
        let (mut builder, parts) = {
            let recordings = lock(&self.outbox.recordings);
            let recording = recordings.get(&stream).ok_or(io::ErrorKind::NotFound)?;
            let builder =
                FilmBuilder::new(recording.log.init_segment.clone()).map_err(io::Error::other)?;
            (builder.with_film_file(recording.is_film_file()), recording.parts())
        };

        for batch in parts.chunks(PARTS_AT_ONCE) {
            builder = self.add_batch(builder.with_film_file(wants_file()), batch, add_part).await?;
        }
        for quality in self.complete_qualities(stream, parts.len()) {
            builder = self.add_quality(builder.with_film_file(wants_file()), quality).await?;
        }

        let address = self.outbox.key.account.to_string();
        let mut film =
            spawn_blocking(move || builder.finish(&address)).await?.map_err(io::Error::other)?;
        if let Some(recording) = lock(&self.outbox.recordings).get_mut(&stream) {
            recording.other_blobs.extend(film.blobs.drain());
        }
        Ok(film)
    }

    fn complete_qualities(&self, stream: u64, part_count: usize) -> Vec<CompleteQuality> {
        let recordings = lock(&self.outbox.recordings);
        let further = recordings.get(&stream).into_iter().flat_map(|recording| &recording.further);
        further.filter_map(|quality| quality.complete(part_count)).collect()
    }

    /// Adds a further quality, if there will be a film file.
    async fn add_quality(
        &self,
        mut builder: FilmBuilder,
        quality: CompleteQuality,
    ) -> io::Result<FilmBuilder> {
        if !builder.needs_whole_parts() {
            return Ok(builder);
        }

        // After a power failure, the next start must make the same film. A failing disk is no reason to make none.
        let CompleteQuality { init_segment, parts, files } = quality;
        let _ = spawn_blocking(move || files.sync()).await;

        builder.begin_quality(init_segment).map_err(io::Error::other)?;
        for batch in parts.chunks(PARTS_AT_ONCE) {
            builder = self.add_batch(builder, batch, add_further_part).await?;
        }
        Ok(builder)
    }

    async fn add_batch(
        &self,
        mut builder: FilmBuilder,
        batch: &[ShardEntry],
        add: fn(&mut FilmBuilder, &Outbox, ShardEntry) -> io::Result<()>,
    ) -> io::Result<FilmBuilder> {
        let batch = batch.to_vec();
        self.blocking(move |outbox| {
            batch.into_iter().try_for_each(|part| add(&mut builder, outbox, part))?;
            Ok(builder)
        })
        .await
    }

    /// Names the video qualities of a stream that its film lacks.
    fn print_omissions(&self, stream: u64, film: &Manifest) {
        let recordings = lock(&self.outbox.recordings);
        let Some(recording) = recordings.get(&stream) else { return };

        for further in recording.further.iter().filter(|further| further.quality.has_video()) {
            let reason = match further.complete(recording.log.parts().len()) {
                Some(quality) if film.shards().contains(&entry_of(&quality.init_segment)) => {
                    continue;
                }
                Some(_) => "the super-node or this recording does not allow it",
                None => "parts of it are missing",
            };
            print_remark(format_args!("the film omits {}, since {reason}", name(further.quality)));
        }
    }

    /// Has a super-node store the film, and registers it. `earlier` is the id that an earlier run has got.
    async fn publish(
        &self,
        ended: &Ended,
        film: &Film,
        earlier: Option<ContentId>,
    ) -> Result<(), Error> {
        let mut ids = film.ids();
        if let Some(id) = earlier {
            ids.choose(id);
        }

        let title = ended.show.title.clone();
        self.outbox.sender.send_modify(|sender| sender.offer_film(ended.head.clone(), ids, title));
        self.outbox.wait_for(|sender| sender.stored_film().is_some()).await;

        let stored = self.outbox.sender.borrow().stored_film();
        let manifest = if stored == Some(film.plain.id()) { &film.plain } else { film.manifest() };
        let id = manifest.id();
        self.print_omissions(ended.head.stream, manifest);

        // A failure is ignored, since a full disk is only freed by going on.
        let path = ended.folder.join(FILM_ID_FILE);
        let _ = spawn_blocking(move || json_file::write(&path, &id)).await;
        self.print_film(id, manifest.total_len())?;

        let Some(registration) = &self.registration else { return Ok(()) };
        Box::pin(registration.register(ended.head.stream, manifest))
            .await
            .inspect_err(print_postponement)
    }

    fn print_film(&self, id: ContentId, total_len: u64) -> Result<(), Error> {
        self.node.print(json!({ "event": "film", "content_id": id, "total_len": total_len }), id)
    }

    /// Writes the film to a file, as soon as the disk has room for it.
    async fn write(&self, path: &Path, manifest: Manifest) -> io::Result<()> {
        // A newer file would be converted again, and get another id.
        if path.metadata().is_ok_and(|known| known.len() == manifest.total_len()) {
            return Ok(());
        }

        let folder = path.with_file_name("");
        if free_bytes(&folder) < manifest.total_len() {
            print_remark("a film is waiting for room on the disk of --folder");
        }
        while free_bytes(&folder) < manifest.total_len() {
            sleep(DISK_INTERVAL).await;
        }

        let path = path.to_owned();
        self.blocking(move |outbox| {
            let partial = path.with_extension("part");
            let mut file = File::create(&partial)?;
            for shard in manifest.shards() {
                file.write_all(&outbox.locate(shard.id.into())?.read()?)?;
            }

            fs::rename(partial, &path)?;
            json_file::sync(&path)
        })
        .await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Outbox) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let outbox = Arc::clone(&self.outbox);
        spawn_blocking(move || work(&outbox)).await?
    }
}

/// Adds a part to a film. If only its first box is readable, the plain form uses the super-node's copy.
fn add_part(builder: &mut FilmBuilder, outbox: &Outbox, part: ShardEntry) -> io::Result<()> {
    let location = outbox.locate(part.id.into())?;
    let bytes = match builder.needs_whole_parts().then(|| location.read()) {
        Some(Ok(bytes)) => bytes,
        Some(Err(_)) | None => location.read_first_box()?,
    };
    builder.add(part, &bytes).map_err(io::Error::other)
}

/// Adds a part of a further quality. If it is unreadable, the film omits that quality.
fn add_further_part(
    builder: &mut FilmBuilder,
    outbox: &Outbox,
    part: ShardEntry,
) -> io::Result<()> {
    let bytes = outbox.locate(part.id.into())?.read().unwrap_or_default();
    builder.add(part, &bytes).map_err(io::Error::other)
}

fn print_postponement(error: &Error) {
    print_remark(escape(&format!("{error}; the next start registers this film")));
}
