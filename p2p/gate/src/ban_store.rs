//! Storage of the bans in a file, outside of the swarm's task.

use super::Ban;
use crate::json_file;
use std::path::PathBuf;
use tokio::{sync::watch, task::spawn_blocking};

/// File name in the overlay's directory.
const FILE: &str = "bans.json";

/// Reads the saved bans.
pub async fn load(dir: Option<PathBuf>) -> Vec<Ban> {
    let Some(dir) = dir else { return Vec::new() };
    json_file::load(dir.join(FILE)).await
}

/// Saves the latest bans after each change. Ends after the sender was dropped and its last value is
/// written.
pub async fn run_ban_writer(dir: Option<PathBuf>, mut changes: watch::Receiver<Vec<Ban>>) {
    while changes.changed().await.is_ok() {
        let Some(dir) = &dir else { continue };
        let (path, bans) = (dir.join(FILE), changes.borrow_and_update().clone());
        if let Ok(Err(error)) = spawn_blocking(move || json_file::write(&path, &bans)).await {
            tracing::warn!(target: "nsn::overlay", dir = %dir.display(), %error, "cannot save bans; they will be lost on restart");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BanTarget;

    #[tokio::test]
    async fn latest_bans_are_saved_before_the_task_ends() {
        let dir = tempfile::tempdir().unwrap();
        let path = Some(dir.path().join("overlay"));
        assert_eq!(load(path.clone()).await, []);
        let (sender, changes) = watch::channel(Vec::new());
        let writer = tokio::spawn(run_ban_writer(path.clone(), changes));
        let ban = |n| {
            let target = BanTarget::Ip([9, 9, 9, n].into());
            Ban::new(target, None, "test".to_owned(), 0).unwrap()
        };
        for n in 0..100 {
            sender.send_replace(vec![ban(n)]);
        }
        drop(sender);
        writer.await.unwrap();
        assert_eq!(load(path).await, [ban(99)]);
    }
}
