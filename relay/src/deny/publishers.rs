//! Finds the contents that denied accounts have registered, in the node's index of the catalogue.

use super::{DenyList, file::Account};
use crate::catalogue::{CatalogueError, CatalogueIndex, RegisteredContent};
use nsn_base::Problems;
use std::{collections::BTreeSet, future::pending, time::Duration};
use tokio::{sync::broadcast::error::RecvError, time::timeout};

/// Kind of [`Problems`] while the index cannot be read.
const PROBLEM: &str = "denied_accounts";

/// Interval at which the deny list is checked for new accounts.
const INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 1000 });

impl DenyList {
    /// Denies the contents of each newly denied account, and those that it registers later. Never returns.
    pub(super) async fn follow_publishers(&self, index: &dyn CatalogueIndex, problems: &Problems) {
        let mut changes = index.changes();
        let mut searched = BTreeSet::new();
        loop {
            let accounts = self.rules().accounts().clone();
            match self.deny_published(index, &accounts - &searched).await {
                Ok(()) => {
                    searched = accounts;
                    problems.clear(PROBLEM);
                }
                Err(error) => problems.report(
                    PROBLEM,
                    format!(
                        "cannot find the contents of denied accounts, so they are served: {error}"
                    ),
                    "deny the contents by their ids until this is corrected",
                ),
            }

            match timeout(INTERVAL, changes.recv()).await {
                Ok(Ok(changed)) => {
                    self.add_registrations(&changed);
                }
                Ok(Err(RecvError::Lagged(_))) => searched.clear(),
                Ok(Err(RecvError::Closed)) => pending().await,
                Err(_) => {}
            }
        }
    }

    pub(super) async fn deny_published(
        &self,
        index: &dyn CatalogueIndex,
        accounts: BTreeSet<Account>,
    ) -> Result<(), CatalogueError> {
        for account in accounts {
            self.add_registrations(&index.published_by(account).await?);
        }
        Ok(())
    }

    fn add_registrations(&self, contents: &[RegisteredContent]) {
        self.change(|rules| contents.iter().for_each(|content| rules.add_registration(content)));
    }
}
