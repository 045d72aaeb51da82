//! The share of its client that each kind of request takes before any work is done for it.

use crate::{
    error::Refusal,
    quota::{QuotaGuard, Slot},
    server::{Shared, shed::shed_refusal, viewer::ViewerState},
    wire::{Priority, Request},
};
use tokio::time::timeout;

/// Maximum concurrent reads of the chain or its index for one client. All clients together have four of each kind.
const INDEX_READS_PER_CLIENT: u32 = 2;

/// What a request takes beside its slot and the memory of its answer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Share {
    Nothing,
    IndexRead,
    /// Memory for fetching an old part of a live stream, in bytes.
    Past(u32),
}

/// A share, until dropped.
#[derive(Default)]
pub(super) struct SharePermit {
    _slot: Option<Slot>,
    _quota: Option<QuotaGuard>,
}

impl Share {
    /// Names each kind, so that a new one does not compile without a share.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn of(request: &Request) -> Self {
        match request {
            Request::Barred { .. } | Request::WasWhole { .. } | Request::Stored { .. }
            | Request::Verify { .. } => Self::IndexRead,
            Request::Part { part, is_past: true, .. } => Self::Past(part.len),
            // The lookup applies the quotas of fills and memory.
            Request::Get { .. } | Request::GetAs { .. } | Request::Part { is_past: false, .. }
            // These are answered from memory, or with one request to the parent for all clients.
            | Request::Has { .. } | Request::Kept { .. } | Request::Published { .. } | Request::Status
            | Request::Follow { .. } | Request::FollowQuality { .. } | Request::PastHeads { .. }
            // These need a registration on the chain.
            | Request::Offer { .. } | Request::Live { .. } | Request::Film { .. } | Request::FilmFile { .. } => Self::Nothing,
        }
    }

    pub(super) async fn acquire(
        self,
        shared: &Shared,
        viewer: &ViewerState,
    ) -> Result<SharePermit, Refusal> {
        match self {
            Self::Nothing => Ok(SharePermit::default()),
            Self::IndexRead => {
                let slot =
                    shared.admission.index_reads.take(viewer.client, INDEX_READS_PER_CLIENT)?;
                Ok(SharePermit { _slot: Some(slot), _quota: None })
            }
            Self::Past(len) => {
                let was_served = viewer.was_served();
                shed_refusal(shared.utilization(), shared.thresholds(), Priority::Play, was_served)
                    .map_or(Ok(()), Err)?;

                let acquiring = shared.lookup.live.past_quotas.acquire(viewer.client, None, len);
                let quota = timeout(shared.config.fill_wait, acquiring).await;
                Ok(SharePermit {
                    _slot: None,
                    _quota: Some(quota.map_err(|_| Refusal::SourceMemory)?),
                })
            }
        }
    }
}
