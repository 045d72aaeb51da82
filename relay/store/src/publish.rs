//! Publishing: stores a file's shards, then its manifest, then the content's entry in the origin's
//! list. In this order an interruption never leaves an incomplete content in the list. A publication
//! that does not get that far leaves nothing behind.

mod local;
mod source;
#[cfg(test)]
mod tests;

pub use local::{LocalContent, ReadAt};

use crate::{
    Batch, DiskExecutor, Draft, MAX_NAME, Origin, OriginError, PublishedContent, Room,
    content::{
        BlobId, ContentId, Manifest, ManifestError, Progress, ShardId, Stage,
        manifest::{ShardEntry, max_encoded_len},
        media_type_of,
    },
};
use bytes::Bytes;
use futures::future::join_all;
use nsn_base::clock::unix_ms;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use source::SourceFile;
use std::{io, mem, path::PathBuf, sync::Arc};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Settings of publishing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Length of a shard in bytes, from 64 KiB to 16 MiB; the last one of a content may be shorter.
    /// Default: 1 MiB.
    #[schemars(extend("operator" = true))]
    pub shard_len: u32,
    /// Number of shards that are read and hashed in parallel, per publication. They are held in
    /// memory, beside up to 16 MiB that wait to be written together. Default: 4.
    pub parallel: usize,
    /// Maximum number of parallel publications. Up to 1,024 more wait for their turn; further ones
    /// are refused. Default: 2.
    #[schemars(extend("operator" = true))]
    pub publishes: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self { shard_len: 1024 * 1024, parallel: 4, publishes: 2 }
    }
}

/// A request to publish a file.
#[derive(Clone, Debug)]
pub struct PublishRequest {
    /// The file, which must not be a symbolic link.
    pub path: PathBuf,
    /// Media type; `None` derives it from the extension.
    pub media_type: Option<String>,
    /// Name of the content, of at most [`MAX_NAME`] bytes; `None` for that of the file.
    pub name: Option<String>,
    /// Length of its shards; `None` for [`Config::shard_len`].
    pub shard_len: Option<u32>,
    /// Cancels the publication, which then removes what it has stored.
    pub cancel: CancellationToken,
}

impl PublishRequest {
    /// A request that derives the media type from the extension.
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            media_type: None,
            name: None,
            shard_len: None,
            cancel: CancellationToken::new(),
        }
    }
}

/// Result of a publication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Published {
    /// Id of the content.
    pub content_id: ContentId,
    /// Length in bytes.
    pub total_len: u64,
    /// Number of shards.
    pub shards: u32,
    /// Media type.
    pub media_type: String,
    /// Name under which the same content was published before. It keeps that name.
    pub known_as: Option<String>,
}

/// Why a publication failed.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The file cannot be opened.
    #[error("cannot open {}: {source}", path.display())]
    Open {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The path is a directory, a symbolic link or a device.
    #[error("{} is not a regular file", .0.display())]
    NotAFile(PathBuf),
    /// The file is empty.
    #[error("{} is empty: there is nothing to publish", .0.display())]
    Empty(PathBuf),
    /// The file is longer than a manifest can list.
    #[error("the file has {len} bytes; the limit is {max} with shards of {shard_len} bytes")]
    TooLong {
        /// Length of the file in bytes.
        len: u64,
        /// Configured shard length in bytes.
        shard_len: u32,
        /// Maximum length of a content with this shard length.
        max: u64,
    },
    /// The file was written to, truncated or replaced meanwhile.
    #[error(
        "{} changed while it was published; publish it again when no program writes to it",
        .0.display()
    )]
    Changed(PathBuf),
    /// The caller cancelled it.
    #[error("the publication was cancelled; nothing of it was kept")]
    Cancelled,
    /// The disk failed.
    #[error("cannot read the file: {0}")]
    Read(io::Error),
    /// The media type is invalid.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The origin could not store it.
    #[error(transparent)]
    Origin(#[from] OriginError),
    /// The node has no origin.
    #[error("this node is not a super-node: start it with --super-node to publish")]
    NoOrigin,
    /// The maximum number of running and waiting publications is reached.
    #[error("too many publications in progress; try again later")]
    Busy,
    /// The service stopped. The next start removes what was stored.
    #[error("the service stopped before the file was published; publish it again")]
    Stopped,
}

/// Publishes a file into `origin` and reports to `progress`. Also returns the ids of the shards in
/// order, for the directory.
///
/// # Errors
/// See [`PublishError`]. What was stored is removed again, unless another content needs it.
pub async fn publish(
    request: PublishRequest,
    config: &Config,
    origin: &Origin,
    disk: &DiskExecutor,
    progress: &watch::Sender<Progress>,
) -> Result<(Published, Vec<ShardId>), PublishError> {
    let PublishRequest { path, media_type, name, shard_len, cancel } = request;
    let shard_len = shard_len.unwrap_or(config.shard_len);
    let opened = disk.run(move || SourceFile::open(path, shard_len)).await;
    let file = Arc::new(opened.map_err(PublishError::Read)??);
    if let Some(media_type) = &media_type {
        check_media_type(media_type)?;
    }
    let mut name = name.unwrap_or_else(|| file.name());
    name.truncate(name.floor_char_boundary(MAX_NAME));
    let publication = Publication {
        name,
        file,
        media_type,
        parallel: config.parallel.max(1),
        cancel,
        origin,
        disk,
        progress,
    };
    let draft = publication.begin().await?;
    match publication.store(&draft).await {
        Ok(published) => Ok(published),
        Err(error) => {
            origin.discard(draft).await;
            Err(error)
        }
    }
}

/// Refuses an invalid media type before any work is done.
fn check_media_type(media_type: &str) -> Result<(), ManifestError> {
    let any = ShardEntry { id: ShardId(BlobId([0; 32])), len: 1 };
    Manifest::new(media_type, vec![any]).map(|_| ())
}

/// A running publication.
struct Publication<'a> {
    file: Arc<SourceFile>,
    name: String,
    media_type: Option<String>,
    parallel: usize,
    cancel: CancellationToken,
    origin: &'a Origin,
    disk: &'a DiskExecutor,
    progress: &'a watch::Sender<Progress>,
}

impl Publication<'_> {
    /// Reserves room for the whole file.
    async fn begin(&self) -> Result<Draft, PublishError> {
        let shards = u32::try_from(self.file.count()).unwrap_or(u32::MAX);
        let manifest = Room::of_blob(max_encoded_len(shards).unwrap_or(0).into());
        let mut needed = Room { contents: 1, ..manifest };
        (0..self.file.count()).for_each(|index| needed += Room::of_blob(self.file.len_of(index)));
        let error = match self.origin.begin(needed).await {
            Ok(draft) => return Ok(draft),
            Err(error) => error,
        };
        // A file that was published before needs no room. Only for such a file is it worth reading
        // all of it twice.
        let (first, _) = self.read(0).await?;
        if self.origin.len_of(first.id.into()).is_none() {
            return Err(error.into());
        }
        let parts = self.read_all(None).await?;
        let mut needed = manifest;
        for part in &parts {
            if self.origin.len_of(part.id.into()).is_none() {
                needed += Room::of_blob(part.len.into());
            }
        }
        needed.contents = usize::from(self.origin.find_same(&parts).await.is_none());
        if needed.contents == 0 {
            needed.blobs = needed.blobs.saturating_sub(1);
        }
        Ok(self.origin.begin(needed).await?)
    }

    async fn store(&self, draft: &Draft) -> Result<(Published, Vec<ShardId>), PublishError> {
        let parts = self.read_all(Some(draft)).await?;
        let file = Arc::clone(&self.file);
        self.disk.run(move || file.check_path()).await.map_err(PublishError::Read)??;
        self.progress.send_modify(|progress| progress.stage = Stage::Finishing);
        let shards: Vec<ShardId> = parts.iter().map(|part| part.id).collect();
        let name = self.name.clone();
        let media_type = match &self.media_type {
            Some(media_type) => media_type.clone(),
            // Under another name the same bytes stay the same content.
            None if self.is_published(&parts, &name) => media_type_of(&name).to_owned(),
            None => match self.origin.find_same(&parts).await {
                Some(same) if !same.media_type.is_empty() => same.media_type,
                _ => media_type_of(&name).to_owned(),
            },
        };
        let manifest = Manifest::new(media_type, parts)?;
        let content_id = manifest.id();
        self.origin.add(draft, Batch::of(content_id.into(), manifest.encode().into())).await?;
        if self.cancel.is_cancelled() {
            return Err(PublishError::Cancelled);
        }
        let mut published = Published {
            content_id,
            total_len: manifest.total_len(),
            shards: u32::try_from(shards.len()).unwrap_or(u32::MAX),
            media_type: manifest.media_type().to_owned(),
            known_as: None,
        };
        let content = PublishedContent {
            content_id,
            name,
            media_type: published.media_type.clone(),
            total_len: published.total_len,
            shards: published.shards,
            published_ms: unix_ms(),
            damaged_shards: 0,
        };
        published.known_as = self.origin.list(draft, content, None).await?;
        self.progress.send_modify(|progress| progress.stage = Stage::Done);
        Ok((published, shards))
    }

    /// Whether these shards are published with the type of this name.
    fn is_published(&self, parts: &[ShardEntry], name: &str) -> bool {
        Manifest::new(media_type_of(name), parts.to_vec())
            .is_ok_and(|it| self.origin.holds_content(it.id()))
    }

    /// Reads all shards, a few at a time, and adds them to `draft` in batches. A failure leaves no disk operation running.
    async fn read_all(&self, draft: Option<&Draft>) -> Result<Vec<ShardEntry>, PublishError> {
        let stage = if draft.is_some() { Stage::Storing } else { Stage::Checking };
        self.progress.send_replace(Progress { stage, done: 0, total: self.file.len() });

        let count = self.file.count();
        let mut parts = Vec::new();
        let mut batch = Batch::default();
        for first in (0..count).step_by(self.parallel) {
            if self.cancel.is_cancelled() {
                return Err(PublishError::Cancelled);
            }

            let reads = (first..count).take(self.parallel).map(|index| self.read(index));
            for shard in join_all(reads).await {
                let (part, bytes) = shard?;
                parts.push(part);
                if let Some(draft) = draft {
                    batch.push(part.id.into(), bytes);
                    if batch.is_full() || parts.len() as u64 == count {
                        self.origin.add(draft, mem::take(&mut batch)).await?;
                    }
                }
                self.progress.send_modify(|progress| progress.done += u64::from(part.len));
            }
        }
        Ok(parts)
    }

    async fn read(&self, index: u64) -> Result<(ShardEntry, Bytes), PublishError> {
        let file = Arc::clone(&self.file);
        self.disk.run(move || file.read_shard(index)).await.map_err(PublishError::Read)?
    }
}
