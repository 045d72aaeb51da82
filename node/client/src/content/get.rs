//! `nsn-node content get`.

mod private;

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::Args;
use nsn_relay::{
    ContentId, Manifest, Progress, Stage,
    client::{self as viewer, Address, DownloadError, DownloadSummary, SourceCounts, Viewer},
};
use tokio::{sync::watch, time::timeout};

use super::{
    file_name::{local_name, name_by_id},
    interrupt::Interrupt,
    known::{GivenId, name_of},
    output::{Download, Output, Place, is_complete, place},
    parts::{MAX_PARTS, MAX_PLAYLIST, PartsArgs, is_playlist, named, too_many},
    source::{FetchSource, Route},
    stage,
};
use crate::{
    Error,
    content::link::FilmAddress,
    progress::{Bar, refreshing},
    text::{escape, size},
};

/// Time to send the close of a connection. Draining it would add 100 ms or more to each file. If the close is lost,
/// the relay drops the connection as idle.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(10);

/// `content get`.
#[derive(Debug, Args)]
pub struct Get {
    /// The content id that `content publish` printed, or the link of a film.
    ///
    /// The first 12 digits of an id are enough if the node at --rpc knows the content, and 6 if
    /// that node published it. The link of a private film decrypts the film. Such a download cannot
    /// be resumed.
    content_id: FilmAddress,
    /// File or folder to write to, or `-` for standard output [default: the current folder].
    ///
    /// An existing file is replaced when the download is complete, unless it has this content
    /// already. An interrupted download leaves FILE.CONTENT_ID.part: run the command again to
    /// resume. Devices and pipes are written to directly.
    ///
    /// In a folder, no file is replaced. The new file gets the name under which it was published,
    /// if the node at --rpc knows that name.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Number of shards (pieces of the file) to download in parallel.
    #[arg(long, value_name = "N", default_value_t = viewer::Config::default().parallel)]
    parallel: usize,
    #[command(flatten)]
    parts: PartsArgs,
    #[command(flatten)]
    source: FetchSource,
}

/// A finished download.
struct Fetched {
    /// Where the content is.
    path: PathBuf,
    /// Whether it was there before.
    was_complete: bool,
    summary: DownloadSummary,
}

impl Get {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let rpc = self.source.node.rpc()?;
        let id = GivenId(self.content_id.film.clone()).complete(&rpc).await?;
        if let Some(key) = self.content_id.key {
            return Box::pin(self.get_private(id, key)).await;
        }

        let mut output = Output::open(self.output.as_deref(), id)?;
        let name = match output {
            // The name is optional, and so is a node if a relay is given.
            Output::Folder(_) => name_of(&rpc, id).await.and_then(|name| local_name(&name)),
            Output::File(_) | Output::Stream(_) => None,
        };
        let mut interrupt = Interrupt::new()?;
        let (from, fetched) = self.save(id, name.as_deref(), &mut output, &mut interrupt).await?;
        if matches!(output, Output::File(_) | Output::Folder(_)) && !self.parts.only {
            Box::pin(self.save_parts(&fetched, &mut interrupt)).await?;
        }
        if matches!(&output, Output::Stream(stream) if stream.is_stdout) {
            self.report(id, from, &fetched, io::stderr())
        } else {
            self.report(id, from, &fetched, io::stdout())
        }
    }

    async fn save(
        &self,
        id: ContentId,
        name: Option<&str>,
        output: &mut Output,
        interrupt: &mut Interrupt,
    ) -> Result<(Address, Fetched), Error> {
        let mut bar = Bar::new("connecting", self.source.node.json);
        let fetch =
            async |route: &Route, bar: &mut Bar| self.fetch(route, id, name, output, bar).await;
        let fetched = tokio::select! {
            fetched = self.source.try_each(id, &mut bar, fetch) => fetched,
            () = interrupt.received() => {
                Err(Error::Interrupted("the download is incomplete".into()))
            }
        };
        let fetched = fetched.map_err(|error| output.explain(error))?;
        bar.finish();
        Ok(fetched)
    }

    /// If a playlist was saved, saves the contents that it names beside it, where players look for them.
    async fn save_parts(&self, film: &Fetched, interrupt: &mut Interrupt) -> Result<(), Error> {
        let read = |Fetched { path, summary, .. }: &Fetched| {
            let is_wanted = is_playlist(&summary.media_type) && summary.total_len <= MAX_PLAYLIST;
            is_wanted.then(|| fs::read_to_string(path).ok()).flatten()
        };
        let (mut playlists, mut saved) = (Vec::from_iter(read(film)), BTreeSet::new());
        while let Some(playlist) = playlists.pop() {
            for (id, name) in named(&playlist)
                .filter(|(_, name)| saved.insert((*name).to_owned()))
                .collect::<Vec<_>>()
            {
                if saved.len() >= MAX_PARTS {
                    return Err(too_many());
                }
                let mut output = Output::open(Some(&film.path.with_file_name(name)), id)?;
                let (from, part) = self.save(id, None, &mut output, interrupt).await?;
                if !self.source.node.json {
                    self.report(id, from, &part, io::stdout())?;
                }
                playlists.extend(read(&part));
            }
        }
        Ok(())
    }

    async fn fetch(
        &self,
        route: &Route,
        id: ContentId,
        name: Option<&str>,
        output: &mut Output,
        bar: &mut Bar,
    ) -> Result<Fetched, Error> {
        let parallel = self.parallel.max(1);
        let config = viewer::Config { parallel, ..Default::default() };
        let viewer = self.source.connect(route, config).await?;
        let fetched = async {
            if let Some(complete) = find_complete(&viewer, id, name, output, bar).await? {
                return Ok(complete);
            }
            download(&viewer, id, parallel, output, bar).await
        };
        let fetched = fetched.await;
        let _ = timeout(CLOSE_TIMEOUT, viewer.close()).await;
        fetched
    }

    fn report(
        &self,
        id: ContentId,
        from: Address,
        fetched: &Fetched,
        mut writer: impl Write,
    ) -> Result<(), Error> {
        let Fetched { path, was_complete, summary } = fetched;
        if self.source.node.json {
            let report = serde_json::json!({
                "content_id": id.to_string(),
                "file": path.display().to_string(),
                "from": from.to_string(),
                "media_type": summary.media_type,
                "total_len": summary.total_len,
                "shards": summary.shards,
                "resumed_shards": summary.resumed,
                "from_memory": summary.sources.memory,
                "from_disk": summary.sources.disk,
                "from_upstream": summary.sources.upstream,
            });
            writeln!(writer, "{report}")?;
        } else {
            writeln!(
                writer,
                "{} {} ({}, {})",
                if *was_complete { "already complete:" } else { "fetched and verified" },
                escape(&path.display().to_string()),
                size(summary.total_len),
                summary.media_type
            )?;
        }
        Ok(())
    }
}

/// Checks whether the content is at its destination already. If the destination is a folder, also
/// chooses the file in it.
async fn find_complete(
    viewer: &Viewer,
    id: ContentId,
    name: Option<&str>,
    output: &mut Output,
    bar: &mut Bar,
) -> Result<Option<Fetched>, Error> {
    match output {
        Output::Folder(folder) => {
            let manifest = manifest(viewer, id, bar).await?;
            let unnamed = || name_by_id(id, manifest.media_type());
            let name = name.map_or_else(unnamed, str::to_owned);
            match place(folder, &name, id, &manifest, bar).await? {
                Place::Complete(path) => Ok(Some(Fetched::existing(path, &manifest))),
                Place::New(download) => {
                    *output = Output::File(download);
                    Ok(None)
                }
            }
        }
        Output::File(Download { path, .. }) if has_data(path) => {
            let manifest = manifest(viewer, id, bar).await?;
            let is_complete = is_complete(path, &manifest, bar).await;
            Ok(is_complete.then(|| Fetched::existing(path.clone(), &manifest)))
        }
        Output::File(_) | Output::Stream(_) => Ok(None),
    }
}

fn has_data(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.len() > 0)
}

impl Fetched {
    fn existing(path: PathBuf, manifest: &Manifest) -> Self {
        let shards = manifest.shards().len();
        let summary = DownloadSummary {
            total_len: manifest.total_len(),
            media_type: manifest.media_type().to_owned(),
            shards,
            resumed: shards,
            sources: SourceCounts::default(),
        };
        Self { path, was_complete: true, summary }
    }
}

async fn manifest(viewer: &Viewer, id: ContentId, bar: &mut Bar) -> Result<Manifest, Error> {
    let progress = watch::Sender::new(Progress::START);
    // Boxed, like the downloads: a request takes about 16 KB.
    let manifest = observe(viewer, &progress, bar, Box::pin(viewer.manifest(id))).await;
    let (manifest, _) = manifest.map_err(|source| DownloadError::Fetch {
        what: "the manifest",
        id: id.into(),
        source,
    })?;
    Ok(manifest)
}

/// Downloads to a destination other than a folder.
async fn download(
    viewer: &Viewer,
    id: ContentId,
    parallel: usize,
    output: &mut Output,
    bar: &mut Bar,
) -> Result<Fetched, Error> {
    let progress = watch::Sender::new(Progress::START);
    let (path, summary) = match output {
        Output::Stream(stream) => {
            let path = stream.path.clone();
            let download = Box::pin(stream.download(viewer, id, parallel, &progress));
            (path, observe(viewer, &progress, bar, download).await?)
        }
        Output::File(Download { path, part, .. }) => {
            let download = Box::pin(viewer.download(part, &progress));
            (path.clone(), observe(viewer, &progress, bar, download).await?)
        }
        Output::Folder(folder) => {
            return Err(Error::Argument(format!("{} is a folder", folder.display())));
        }
    };
    Ok(Fetched { path, was_complete: false, summary })
}

/// Shows the progress of `work`, or why it does not advance, until it ends.
async fn observe<T>(
    viewer: &Viewer,
    progress: &watch::Sender<Progress>,
    bar: &mut Bar,
    work: impl Future<Output = T> + Unpin,
) -> T {
    let stalled = viewer.stalled();
    let mut received = Received::default();
    let refresh = || {
        let progress = *progress.borrow();
        let done = received.position(progress, viewer.received());
        let stalled = stalled.borrow().clone();
        match stalled {
            Some(stalled) => {
                let silence = Instant::now().saturating_duration_since(stalled.since);
                bar.wait(&stall_text(done, progress.total, silence, &stalled.reason));
            }
            None => bar.set(stage(progress.stage), done, progress.total),
        }
    };
    refreshing(work, refresh).await
}

/// Position in a download, including the received parts of shards that are not complete.
#[derive(Default)]
struct Received {
    /// Position and received bytes when the fetching began.
    start: Option<(u64, u64)>,
}

impl Received {
    fn position(&mut self, progress: Progress, received: u64) -> u64 {
        if progress.stage != Stage::Fetching {
            return progress.done;
        }
        let (done, before) = *self.start.get_or_insert((progress.done, received));
        let position = done.saturating_add(received.saturating_sub(before));
        position.clamp(progress.done, progress.total.max(progress.done))
    }
}

/// What the progress line says while no data arrives. The beginning counts most, since a narrow
/// terminal cuts the rest.
fn stall_text(done: u64, total: u64, silence: Duration, reason: &str) -> String {
    let silence = match silence.as_secs() {
        0 => String::new(),
        seconds => format!("no data for {seconds} s, "),
    };
    let position = match total {
        0 => String::new(),
        _ => format!(" at {} of {}", size(done), size(total)),
    };
    format!("{silence}trying again{position}: {}", escape(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_includes_incomplete_shards() {
        let mut received = Received::default();
        let at = |stage, done| Progress { stage, done, total: 1000 };
        assert_eq!(received.position(at(Stage::Checking, 300), 50), 300);
        assert_eq!(received.position(at(Stage::Fetching, 400), 60), 400, "400 bytes resumed");
        assert_eq!(received.position(at(Stage::Fetching, 400), 90), 430);
        assert_eq!(received.position(at(Stage::Fetching, 500), 90), 500);
        // A shard that was fetched twice.
        assert_eq!(received.position(at(Stage::Fetching, 900), 5000), 1000);
        assert_eq!(received.position(at(Stage::Finishing, 1000), 5000), 1000);
    }

    #[test]
    fn stall_is_stated_first_and_escaped() {
        let text = stall_text(1024, 2048, Duration::from_millis(5900), "no answer\n");
        let expected = "no data for 5 s, trying again at 1.00 KiB of 2.00 KiB: no answer\\n";
        assert_eq!(text, expected);
        let text = stall_text(0, 0, Duration::from_millis(3), "shutting down");
        assert_eq!(text, "trying again: shutting down");
    }
}
