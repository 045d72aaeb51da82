//! Admits the bodies that are no blobs, such as lists and pages, under the quotas and rates of blobs.

use super::{Shared, viewer::ViewerState};
use crate::{
    error::Refusal,
    lookup::BodyReservation,
    pacing::{Ticket, uses_uplink},
    wire::Priority,
};

/// Maximum length of a body that is sent at once, in bytes. Its connection's buffer takes it, and a busy node still has
/// to answer questions and health checks.
const MAX_SHORT_LEN: usize = 32 * 1024;

/// Bytes for which one turn is awaited.
const TURN_LEN: u32 = 32 * 1024;

/// Counts a body against its client's quota of memory until dropped.
pub struct DocumentPermit {
    _reservation: Option<BodyReservation>,
}

impl Shared {
    pub(super) async fn reserve_document(
        &self,
        viewer: &ViewerState,
        len: usize,
    ) -> Result<DocumentPermit, Refusal> {
        if len <= MAX_SHORT_LEN {
            return Ok(DocumentPermit { _reservation: None });
        }

        let len = u32::try_from(len).unwrap_or(u32::MAX);
        let memory = self.lookup.memory.reserve(len);
        let reservation =
            Box::pin(self.lookup.reserve(Some(viewer.client), None, len, memory)).await?;
        Ok(DocumentPermit { _reservation: Some(reservation) })
    }

    /// Waits until the viewer may get `len` more bytes, and counts them.
    pub(super) async fn pace_document(&self, viewer: &ViewerState, len: usize) {
        let uplink = uses_uplink(viewer.addr).then_some(&self.uplink.pacer);
        let mut ticket = Ticket::draw();
        for _ in (MAX_SHORT_LEN..len).step_by(TURN_LEN as usize) {
            for pacer in uplink.into_iter().chain([&*self.pacer]) {
                pacer
                    .wait_for_turn(
                        &mut ticket,
                        viewer.lane,
                        viewer.weight,
                        Priority::Play,
                        TURN_LEN,
                    )
                    .await;
            }
        }
        self.count_document(len);
    }

    /// Adds a long body to the month's traffic.
    pub(super) fn count_document(&self, len: usize) {
        if len > MAX_SHORT_LEN {
            self.metrics.bytes_sent_total.inc_by(len as u64);
        }
    }
}
