//! Publishes on a super-node that runs on this machine.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use jsonrpsee::rpc_params;
use serde::Serialize;
use tokio::{task::spawn_blocking, time::timeout};

use super::{
    super::{
        inbox::Staged,
        interrupt::Interrupt,
        material::Copying,
        print_result,
        publication::{self, Cancelled},
    },
    Item, Published, convert,
    registration::{Entry, Registrar},
};
use crate::{
    Error,
    api::PublishResult,
    print_remark,
    progress::{Bar, refreshing},
    rpc::{ClientArgs, Rpc, answers::Shards},
    text::{count, escape, size},
};

/// Timeout for publishing a file. Hours of video take minutes.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Maximum time until an interrupted copy ends; the disk may be stuck.
const COPY_STOP: Duration = Duration::from_secs(2);

/// The super-node, and what is to be said about all files at the end.
pub(super) struct SuperNode {
    /// For the publication itself.
    publisher: Rpc,
    /// For requests that are answered at once.
    rpc: Rpc,
    inbox: PathBuf,
    /// Registers what is published, if that is wanted.
    pub(super) registrar: Option<Registrar>,
    has_registered: bool,
    /// Whether the node deletes what was published when it stops.
    is_temporary: bool,
    /// Whether a content was not announced.
    is_unannounced: bool,
}

/// The JSON output for one file.
#[derive(Serialize)]
struct Report<'a> {
    file: String,
    #[serde(flatten)]
    published: &'a PublishResult,
    /// If the content is registered: the block from which storage nodes may delete it, unless somebody
    /// renews it.
    #[serde(skip_serializing_if = "Option::is_none")]
    ends: Option<u32>,
    warnings: Vec<String>,
}

impl SuperNode {
    pub(super) async fn connect(
        node: &ClientArgs,
        registrar: Option<Registrar>,
    ) -> Result<Self, Error> {
        let rpc = node.rpc()?;
        let inbox: PathBuf = rpc.call::<String>("content_v1_inbox", rpc_params![]).await?.into();
        let publisher = Rpc::new(node, PUBLISH_TIMEOUT)?;
        Ok(Self {
            publisher,
            rpc,
            inbox,
            registrar,
            has_registered: false,
            is_temporary: false,
            is_unannounced: false,
        })
    }

    /// Publishes a content, and says so.
    pub(super) async fn publish(
        &mut self,
        item: &Item<'_>,
        interrupt: &mut Interrupt,
    ) -> Result<Published, Error> {
        let published = self.store(item, interrupt).await?;
        if let Some(film) = &item.pictured
            && let Some(jpeg) = convert::picture_or_cover(film).await
        {
            // Nodes of earlier versions have no pictures, and the film is published in any case.
            let params = rpc_params![&published.content_id, hex::encode(jpeg)];
            let _ = self.rpc.request::<()>("content_v1_setPicture", params).await;
        }
        self.is_temporary |= published.temporary;
        self.is_unannounced |= !published.announced;
        if !item.is_quiet {
            print_result(describe(item.file, &published))?;
        }
        let mut warnings = item.warnings.clone();
        if self.is_denied(&published).await {
            let warning = "this node does not serve it, since its deny list names the film or a part of its bytes";
            print_remark(format!("warning: {warning}"));
            warnings.push(warning.to_owned());
        }
        let ends = tokio::select! {
            ends = Box::pin(self.register(item, &published, &mut warnings)) => ends?,
            () = interrupt.received() => return Err(Error::Interrupted(format!(
                "{} is published on this node: run the command again to register it",
                item.file.display()
            ))),
        };
        self.has_registered |= ends.is_some();

        let file = item.file.display().to_string();
        let report = serde_json::json!(Report { file, published: &published, ends, warnings });
        Ok(Published { id: published.content_id, report })
    }

    /// Whether the node's deny list stops a film. An explanation may cost a lookup, so only a node with entries is asked.
    async fn is_denied(&self, published: &PublishResult) -> bool {
        let status = self.rpc.request::<Shards>("relay_v1_status", rpc_params![]).await;
        if !status.is_ok_and(|it| it.denied.is_some_and(|denied| denied.contents > 0)) {
            return false;
        }

        let params = rpc_params![&published.content_id];
        let explained = self.rpc.request::<serde_json::Value>("relay_v1_explain", params).await;
        let verdict = explained.as_ref().ok().and_then(|it| it.get("verdict")?.as_str());
        matches!(verdict, Some("denied" | "blocked"))
    }

    /// Places a content into the inbox, on a thread of its own, and shows the progress of a copy.
    async fn stage(
        &self,
        item: &Item<'_>,
        interrupt: &mut Interrupt,
        bar: &mut Bar,
    ) -> Result<Staged, Error> {
        let (file, inbox, copying) =
            (item.file.to_owned(), self.inbox.clone(), Arc::new(Copying::default()));
        let (name, material, shared) =
            (item.name.clone(), Arc::clone(&item.material), Arc::clone(&copying));
        let mut staged =
            spawn_blocking(move || Staged::put(&file, &name, &material, &inbox, &shared));
        let refresh = || {
            if let done @ 1.. = copying.done.load(Ordering::Relaxed) {
                bar.set("copying", done, item.material.len());
            }
        };
        tokio::select! {
            staged = refreshing(&mut staged, refresh) => return staged.map_err(io::Error::other)?,
            () = interrupt.received() => {}
        }
        copying.cancelled.store(true, Ordering::Relaxed);
        // Removes the copy.
        drop(timeout(COPY_STOP, staged).await);
        Err(Error::Interrupted(format!("{} was not published", item.file.display())))
    }

    async fn store(
        &self,
        item: &Item<'_>,
        interrupt: &mut Interrupt,
    ) -> Result<PublishResult, Error> {
        let file = item.file;
        let mut bar = Bar::new("publishing", item.is_quiet);
        let staged = self.stage(item, interrupt, &mut bar).await?;
        tokio::select! {
            published = publication::publish(&self.publisher, &staged.name, item.media_type.as_deref()) => {
                bar.finish();
                return published;
            }
            never = publication::show_progress(&self.rpc, &staged.name, &mut bar) => match never {},
            () = interrupt.received() => {}
        }
        bar.wait("cancelling");
        let cancelled = tokio::select! {
            cancelled = publication::cancel(&self.rpc, &staged.name) => cancelled,
            () = interrupt.received() => Cancelled::Unconfirmed,
        };
        Err(Error::Interrupted(after_interrupt(file, staged, cancelled)))
    }

    /// Registers a published content, if that is wanted. Returns the block at which its time ends.
    async fn register(
        &self,
        item: &Item<'_>,
        published: &PublishResult,
        warnings: &mut Vec<String>,
    ) -> Result<Option<u32>, Error> {
        let Some(registrar) = &self.registrar else { return Ok(None) };
        let id = published.content_id.parse();
        let id = id.map_err(|error| Error::Argument(format!("the node's answer: {error}")))?;
        let (bytes, media_type) = (published.total_len, &*published.media_type);
        let entry = Entry { id, bytes, media_type, title: &item.title };
        let mut bar = Bar::new("registering", item.is_quiet);
        let registered = registrar.register(item.file, &entry, &mut bar).await;
        warnings.append(&mut bar.warnings);
        bar.finish();
        Ok(Some(registered?.ends))
    }

    /// Prints what matters about all files.
    pub(super) fn print_notes(&self) {
        if self.has_registered {
            print_remark(
                "note: storage nodes copy registered contents from this node; leave it running until \
                 `nsn-node content nodes CONTENT_ID` shows the copies",
            );
        }
        if self.is_temporary {
            print_remark(
                "note: this node deletes its data when it stops (--dev, --tmp); with --base-path DIR it \
                 keeps what is published",
            );
        }
        if self.is_unannounced {
            print_remark(
                "note: not announced, since the node has no overlay peers; relays that join later find \
                 the content through the directory",
            );
        }
    }
}

/// Removes the file from the inbox, unless the node still needs it. Returns what the user has to
/// know about the publication.
fn after_interrupt(file: &Path, staged: Staged, cancelled: Cancelled) -> String {
    let file = file.display();
    match cancelled {
        Cancelled::Stopped => format!("{file} was not published"),
        Cancelled::NotRunning => {
            format!(
                "{file} was not being published; \"content list\" shows it if it was done before"
            )
        }
        Cancelled::Unreachable => {
            format!("{file} was not published: the node does not answer any more")
        }
        Cancelled::Unconfirmed => {
            let staged = staged.keep();
            format!(
                "the node did not confirm that it stops publishing {file}; remove {} when \"content \
                 list\" shows it",
                staged.display()
            )
        }
    }
}

fn describe(file: &Path, published: &PublishResult) -> String {
    let PublishResult { known_as, total_len, shards, .. } = published;
    let what = match known_as {
        Some(name) => format!("already published as {}", escape(name)),
        None => format!("published {}", escape(&file.display().to_string())),
    };
    format!("{what} ({} in {})", size(*total_len), count((*shards).into(), "shard"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::content::inbox::tests::World;

    fn published() -> PublishResult {
        PublishResult {
            content_id: "ab".repeat(32),
            media_type: "video/mp4".into(),
            total_len: 3_500_000,
            shards: 1,
            announced: true,
            known_as: None,
            temporary: false,
        }
    }

    #[test]
    fn result_names_the_earlier_publication() {
        let file = Path::new("other\n.mp4");
        assert_eq!(describe(file, &published()), "published other\\n.mp4 (3.34 MiB in 1 shard)");
        let known = PublishResult { known_as: Some("film.mp4".into()), ..published() };
        assert_eq!(describe(file, &known), "already published as film.mp4 (3.34 MiB in 1 shard)");
    }

    #[test]
    fn file_is_kept_for_a_node_that_needs_it() {
        let world = World::new();
        let film = world.file("film.mp4");
        for (cancelled, is_kept) in [
            (Cancelled::Stopped, false),
            (Cancelled::NotRunning, false),
            (Cancelled::Unreachable, false),
            (Cancelled::Unconfirmed, true),
        ] {
            let text = after_interrupt(&film, world.put(&film), cancelled);
            assert!(text.contains("film.mp4"), "{text}");
            let removed = fs::remove_file(world.inbox.join("film.mp4"));
            assert_eq!(removed.is_ok(), is_kept, "{cancelled:?}");
        }
    }
}
