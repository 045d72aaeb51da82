//! Why a blob was not fetched.

/// Why a fetch failed. Each has a response code for the waiting viewers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The blob is absent: each lookup has succeeded, and each source has said that it lacks the blob.
    #[error("no source has it")]
    NotFound,
    /// Every source with the blob was busy.
    #[error("all sources are busy")]
    Busy,
    /// No source delivered the blob in time.
    #[error("all sources failed")]
    Failed,
    /// No source delivered the blob, and at least one sent corrupt data.
    #[error("a source sent corrupt data and all others failed")]
    Corrupt,
}

/// Why a fill failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillError {
    /// The fetch failed.
    Fetch(FetchError),
    /// It was stalled, and another fill took its slot.
    Preempted,
    /// The service stopped, or the task failed, before there was a result.
    Stopped,
}
