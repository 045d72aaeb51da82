//! Older films, as 6e46441 published them: a playlist that names its qualities, subtitles and poster as
//! contents of their own. Commands find these parts here, so that they act on the whole film.

use std::time::Duration;

use clap::Args;
use nsn_relay::{
    ContentId,
    client::{self as viewer, Address, Viewer},
    content::extension_of,
};
use tokio::time::timeout;

use super::{known::media_type, nodes::storage_nodes, source::addresses_of};
use crate::{Error, print_remark, rpc::Rpc};

/// Maximum number of contents in a film.
pub(super) const MAX_PARTS: usize = 64;

/// Maximum length of a playlist in bytes: segments for more than a day.
pub(super) const MAX_PLAYLIST: u64 = 4 * 1024 * 1024;

/// Time in which a node has to deliver a playlist.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Whether a command follows playlists.
#[derive(Debug, Default, Args)]
pub(crate) struct PartsArgs {
    /// If the content is an HLS playlist, act on the playlist alone, without the video, audio and
    /// subtitles that it refers to.
    #[arg(long)]
    pub(super) only: bool,
}

impl PartsArgs {
    /// A content, and after it those that it consists of.
    pub(crate) async fn find(&self, rpc: &Rpc, id: ContentId) -> Result<Vec<ContentId>, Error> {
        // A content that neither the chain nor the node lists may be a playlist of another super-node.
        let is_playlist = if self.only {
            Some(false)
        } else {
            media_type(rpc, id).await.map(|it| is_playlist(&it))
        };
        let (mut ids, mut unread) =
            (vec![id], Vec::from_iter((is_playlist != Some(false)).then_some(id)));
        while let Some(playlist) = unread.pop() {
            let text = match Box::pin(read(rpc, playlist)).await {
                Some(text) => text,
                None if playlist == id && is_playlist.is_none() => break,
                None => {
                    return Err(Error::Argument(format!(
                        "no node delivers the playlist {playlist}, so the other parts of the film are not known; \
                         --only means the content itself"
                    )));
                }
            };
            for (part, name) in named(&text) {
                if !ids.contains(&part) {
                    ids.push(part);
                    unread.extend(name.ends_with(".m3u8").then_some(part));
                }
                if ids.len() > MAX_PARTS {
                    return Err(too_many());
                }
            }
        }
        Ok(ids)
    }

    /// Like [`Self::find`] for a command that must work in any case: it warns of parts that it misses.
    pub(crate) async fn find_some(&self, rpc: &Rpc, id: ContentId) -> Vec<ContentId> {
        self.find(rpc, id).await.unwrap_or_else(|error| {
            print_remark(format_args!("warning: {error}"));
            vec![id]
        })
    }

    /// Leaves out those parts of a film that one of these other playlists needs too.
    pub(super) async fn keep_shared(
        &self,
        rpc: &Rpc,
        film: &mut Vec<ContentId>,
        mut others: Vec<ContentId>,
    ) {
        others.retain(|other| !film.contains(other));
        let first = film.first().copied();
        for other in others {
            let needed = self.find(rpc, other).await.unwrap_or_default();
            for part in film.extract_if(.., |part| Some(*part) != first && needed.contains(part)) {
                print_remark(format_args!(
                    "the part {part} stays, since the playlist {other} names it too"
                ));
            }
        }
    }
}

pub(super) fn too_many() -> Error {
    Error::Argument(format!(
        "the playlist names more than {MAX_PARTS} contents; --only means the content itself"
    ))
}

pub(super) fn is_playlist(media_type: &str) -> bool {
    extension_of(media_type) == Some("m3u8")
}

/// The contents that a playlist names by relative addresses, with these: `ID` or `ID.EXTENSION`.
pub(super) fn named(playlist: &str) -> impl Iterator<Item = (ContentId, &str)> {
    playlist.split(['\n', '\r', '"']).filter_map(|name| {
        let (id, extension) = name.split_once('.').unwrap_or((name, ""));
        let is_plain = id.len() == 64
            && extension.len() <= 5
            && extension.bytes().all(|it| it.is_ascii_alphanumeric());
        Some((id.parse().ok().filter(|_| is_plain)?, name))
    })
}

/// The text of a playlist, from the node or from a storage node; empty for another content.
async fn read(rpc: &Rpc, id: ContentId) -> Option<String> {
    let from = async |address: Address| {
        let viewer = Viewer::connect(address, None, viewer::Config::default()).await.ok()?;
        let (manifest, _) = viewer.manifest(id).await.ok()?;
        let is_wanted = is_playlist(manifest.media_type()) && manifest.total_len() <= MAX_PLAYLIST;
        let mut text = Vec::new();
        for shard in manifest.shards().iter().filter(|_| is_wanted) {
            text.extend(viewer.fetch(shard.id.into()).await.ok()?.0);
        }
        viewer.close().await;
        Some(String::from_utf8_lossy(&text).into_owned())
    };
    if let Some(&own) = addresses_of(rpc).await.unwrap_or_default().first()
        && let Ok(Some(text)) = timeout(TIMEOUT, from(own)).await
    {
        return Some(text);
    }
    let nodes = storage_nodes(rpc, id, true).await.ok()?;
    let addresses = nodes.iter().flat_map(|node| &node.addresses).filter_map(|it| it.parse().ok());
    let all: Vec<_> =
        addresses.map(|it| Box::pin(async move { from(it).await.ok_or(()) })).collect();
    let first = (!all.is_empty()).then(|| futures::future::select_ok(all))?;
    Some(timeout(TIMEOUT, first).await.ok()?.ok()?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_relative_ids_are_parts() {
        let id = "ab".repeat(32);
        let playlist = format!(
            "#EXT-X-MAP:URI=\"{id}.mp4\",VALUE=\"{id}\"\r\n{id}.m3u8\nhttps://a/{id}\n{id}./../a\n#{id}\n"
        );
        let names: Vec<_> = named(&playlist).map(|(_, name)| &name[64..]).collect();
        assert_eq!(names, [".mp4", "", ".m3u8"]);
    }
}
