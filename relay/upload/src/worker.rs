//! What the node knows of its upload worker.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Stage;

/// Time without a request after which the worker counts as stopped.
const RUNNING_MS: u64 = 30_000;

/// Time without a request after which new uploads no longer wait for the worker.
const LIFETIME_MS: u64 = 7 * 24 * 3_600_000;

/// What an upload worker says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UploadWorker")]
pub struct Worker {
    /// Address of its account.
    pub account: String,
    /// Whether it converts films.
    pub converts: bool,
    /// Whether it also registers the films of uploaders that have not asked for that.
    pub takes_all: bool,
    /// Number of weeks that it pays ahead. Workers of version 0.3.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weeks: Option<u32>,
}

/// The worker as the upload page shows it.
#[derive(Clone, Debug, Serialize)]
pub struct WorkerStatus {
    /// Address of its account.
    pub account: String,
    /// Whether it converts films.
    pub converts: bool,
    /// Whether it has made a request lately.
    pub is_running: bool,
    /// What it does now, for any invitation.
    #[serde(skip)]
    pub activity: Option<Activity>,
}

/// What the worker does now.
#[derive(Clone, Debug, Serialize)]
pub struct Activity {
    /// Name of the link.
    pub link: String,
    /// The step.
    pub stage: Stage,
    /// How much of the step is done.
    pub percent: u8,
}

/// The file of the worker, so that uploads wait for it across restarts.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedWorker {
    #[serde(flatten)]
    pub(crate) worker: Worker,
    /// Time of its last request, in milliseconds since 1970.
    pub(crate) seen_ms: u64,
    #[serde(skip)]
    pub(crate) activity: Option<Activity>,
}

impl SavedWorker {
    /// `None` once new uploads no longer wait for it.
    pub(crate) fn status(&self, now_ms: u64) -> Option<WorkerStatus> {
        let Self { worker, seen_ms, activity } = self.clone();
        let silence_ms = now_ms.saturating_sub(seen_ms);
        let is_running = silence_ms < RUNNING_MS;

        (silence_ms < LIFETIME_MS).then(|| WorkerStatus {
            account: worker.account,
            converts: worker.converts,
            is_running,
            activity: activity.filter(|_| is_running),
        })
    }
}
