//! Notices that the disk with a super-node's contents is missing, at the start and while the node runs.
//!
//! An empty folder looks like that of a new super-node. So the number of contents is also kept beside
//! the folder, in `BASE/shards.json`.

use crate::Origin;
use nsn_base::{Problems, json_file};
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::{task::spawn_blocking, time::sleep};
use tokio_util::sync::CancellationToken;

/// Kind of the problem that is reported.
pub(crate) const PROBLEM: &str = "contents_missing";

/// Interval at which the disk is looked at.
const INTERVAL: Duration = Duration::from_secs(5);

/// Whether most of the contents of earlier runs are missing, by their number and that of the present
/// ones. `was_missing` is true at the start. While a node runs, it may remove as many as it likes.
fn is_missing(was_missing: bool, earlier: usize, present: usize) -> bool {
    was_missing && present < earlier.div_ceil(2)
}

/// Reports missing contents of `origin` until `stop`.
pub async fn watch(origin: Arc<Origin>, problems: Problems, stop: CancellationToken) {
    stop.run_until_cancelled(origin.listed()).await;
    if !origin.is_listed() {
        return;
    }

    let folder = origin.folder().to_owned();
    let file = folder.with_extension("json");
    let (folder, mut was_missing) = (folder.display(), true);
    loop {
        let present = origin.content_count();
        let earlier: usize = json_file::load(file.clone()).await;
        was_missing = is_missing(was_missing, earlier, present);
        origin.set_lacks_earlier_contents(was_missing);
        if !origin.disk().is_readable() {
            // The watch of the disk reports the cause.
        } else if was_missing {
            problems.report(
                PROBLEM,
                format!("{folder} has {present} contents, but had {earlier} when the node stopped"),
                format!(
                    "mount the disk with the contents; if they are lost, publish \
                     them again, or delete {} to end this message",
                    file.display()
                ),
            );
        } else if origin.has_vanished().await {
            problems.report(
                PROBLEM,
                format!(
                    "the {present} contents in {folder} are gone: its disk is not mounted, or fails"
                ),
                "mount the disk again; the node then goes on without a restart",
            );
        } else {
            problems.clear(PROBLEM);
            if present != earlier {
                write(file.clone(), present).await;
            }
        }
        if stop.is_cancelled() {
            return problems.clear(PROBLEM);
        }
        tokio::select! {
            () = sleep(INTERVAL) => {}
            // The number is written once more.
            () = stop.cancelled() => {}
        }
    }
}

async fn write(file: PathBuf, number: usize) {
    // The next interval tries again.
    if let Ok(Err(error)) = spawn_blocking(move || json_file::write(&file, &number)).await {
        tracing::debug!(target: "nsn::shards", %error, "cannot save the number of contents");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_contents_are_missing_only_after_a_start() {
        assert!(is_missing(true, 1, 0) && is_missing(true, 100, 49));
        assert!(!is_missing(true, 0, 0) && !is_missing(true, 100, 50));
        assert!(!is_missing(false, 100, 0), "the operator has removed them");
    }
}
