//! The requests of senders, and of relays that follow a live stream.

use super::RequestHandler;
use crate::{
    content::manifest::ShardEntry,
    error::Refusal,
    live::{Applicant, FilmRequest, Live, SpanQuery, Window},
    server::{blob_request::BlobRequest, response::SendError},
    wire::{Busy, Code, Encoding, Priority, Response},
};
use bytes::Bytes;
use codec::Encode;
use libp2p::{Multiaddr, multiaddr::Protocol};
use nsn_base::clock::unix_ms;
use std::{sync::Arc, time::Instant};

/// The refusal that is still to be sent, or the result of sending the response.
type Outcome = Result<Result<(), SendError>, Refusal>;

const GONE: Outcome = Ok(Err(SendError::Gone));

impl RequestHandler {
    /// Takes the stream of a sender. It asks for the status each second, so its connection is never idle.
    pub(super) async fn accept_sender(&mut self, channel: [u8; 32]) -> Outcome {
        let connection = self.connection.clone().ok_or(Refusal::NotAssigned)?;
        let rate = self.live().accept(channel, self.viewer.peer, &connection).await?;
        Ok(self.send_document((unix_ms(), rate).encode().into()).await)
    }

    /// Answers a sender that wants its film stored.
    pub(super) async fn film(&mut self, channel: [u8; 32], film: FilmRequest) -> Outcome {
        let connection = self.connection.as_ref().ok_or(Refusal::NotFound)?;
        let status = self.live().request_film(&channel, film, connection)?;
        Ok(self.send_document(status.encode().into()).await)
    }

    /// Sends the next head of the first quality. A relay that finds no place learns of others that have one.
    pub(super) async fn follow(
        &mut self,
        channel: [u8; 32],
        after: u64,
        viewers: Option<u32>,
    ) -> Outcome {
        let live = self.live();
        let peer = self.viewer.peer;
        let is_bound = self.shared.reputation.score(&peer).is_some();
        let applicant = Applicant { peer, is_bound, viewers };
        let Some(window) = self.unless_gone(live.follow(channel, after, applicant)).await else {
            return GONE;
        };
        if !matches!(window, Err(Refusal::Followers)) {
            return self.send_head(window?).await;
        }

        self.shared.count(Refusal::Followers);
        let followers = live.followers(&channel).into_iter();
        let others = followers.map(|peer| Multiaddr::from(Protocol::P2p(peer)).to_vec()).collect();
        let busy = Some(Busy { retry_after_ms: 0, others });
        Ok(self.reply.send(&Response { busy, ..Response::refusal(Code::Busy) }, Bytes::new()).await)
    }

    /// Sends the next head of a further quality.
    pub(super) async fn follow_quality(
        &mut self,
        channel: [u8; 32],
        quality: u8,
        after: u64,
    ) -> Outcome {
        let live = self.live();
        let Some(window) = self.unless_gone(live.follow_quality(channel, quality, after)).await
        else {
            return GONE;
        };
        self.send_head(window?).await
    }

    /// Sends heads of the past.
    pub(super) async fn past_heads(&mut self, channel: [u8; 32], query: SpanQuery) -> Outcome {
        let past = self.live().past(&channel)?;
        let Some(spans) = self.unless_gone(past.spans(query)).await else { return GONE };

        let heads: Vec<_> = spans?.iter().map(|span| span.to_wire()).collect();
        Ok(self.send_document(heads.encode().into()).await)
    }

    /// Sends a blob of a further quality or of the past. Viewers wait for it, so it is not shed like a prefetch.
    pub(super) async fn part(
        &mut self,
        channel: [u8; 32],
        part: ShardEntry,
        is_past: bool,
    ) -> Outcome {
        let received_at = Instant::now();
        let request = BlobRequest {
            id: part.id.into(),
            range: None,
            encoding: Encoding::Raw,
            fill: false,
            priority: Priority::Play,
            file_buffer_len: self.shared.config.file_buffer_len(),
        };
        self.reply.begin_log_entry(&request);

        let past = self.live().past(&channel)?;
        let shared = Arc::clone(&self.shared);
        let viewer = Arc::clone(&self.viewer);
        let finding = async {
            let _guard = if is_past { Some(past.hold(part, &[]).await?) } else { None };
            shared.find_blob(&viewer, request, None).await
        };
        let Some(hit) = self.unless_gone(Box::pin(finding)).await else { return GONE };
        let hit = hit?;

        let priority = Priority::Prefetch;
        match is_past {
            true => self.reply.set_priority(priority),
            false => self.reply.set_secondary(),
        }
        self.send_blob(hit, BlobRequest { priority, ..request }, false, received_at).await
    }

    fn live(&self) -> Arc<Live> {
        Arc::clone(&self.shared.lookup.live)
    }

    /// Waits for `work` until the service drains; `None` if the client has left.
    async fn unless_gone<T>(
        &mut self,
        work: impl Future<Output = Result<T, Refusal>>,
    ) -> Option<Result<T, Refusal>> {
        tokio::select! {
            result = work => Some(result),
            () = self.reply.wait_cancelled() => None,
            () = self.shared.draining.cancelled() => Some(Err(Refusal::ShuttingDown)),
        }
    }

    async fn send_head(&mut self, window: Option<Arc<Window>>) -> Outcome {
        let body = window.map(|window| window.follow_answer());
        Ok(self.send_document(body.unwrap_or_default()).await)
    }
}
