//! One request: reads it, looks up the blob and sends the response.

mod live;
mod shares;

use super::{
    LOG_PREFIX_SPAN, Shared,
    access::End,
    blob_request::{BlobRequest, PacedBody, len},
    documents::DocumentPermit,
    response::{ResponseStream, SendError},
    viewer::ViewerState,
};
use crate::{
    body::{Body, BodyEncoder},
    content::{BlobId, ContentId},
    error::Refusal,
    live::{FilmRequest, SpanQuery},
    lookup::LookupHit,
    quota::Slot,
    wire::{
        self, Code, MAX_HAS, ReadFrameError, RequestReceiver, Response, ResponseSender,
        ServiceStatus, read_frame,
    },
};
use bytes::Bytes;
use codec::Encode;
use libp2p::PeerId;
use quinn::Connection;
use shares::Share;
use std::{sync::Arc, time::Instant};
use tokio::time::timeout;
use tracing::{Instrument, Span};

/// A request of a viewer, over a stream that it opened.
pub(super) struct RequestHandler {
    reply: ResponseStream,
    receive: RequestReceiver,
    viewer: Arc<ViewerState>,
    shared: Arc<Shared>,
    /// The QUIC connection of the request; `None` over the overlay.
    connection: Option<Connection>,
    _slot: Slot,
    _in_flight: InFlight,
}

/// Counts a running request until dropped.
pub(super) struct InFlight(Arc<Shared>);

impl InFlight {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        shared.in_flight.send_modify(|requests| *requests += 1);
        Self(shared)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.send_modify(|requests| *requests = requests.saturating_sub(1));
    }
}

impl RequestHandler {
    pub(super) fn new(
        send: ResponseSender,
        receive: RequestReceiver,
        viewer: Arc<ViewerState>,
        shared: Arc<Shared>,
        slot: Slot,
    ) -> Self {
        let in_flight = InFlight::new(Arc::clone(&shared));
        let reply = ResponseStream::new(send, Arc::clone(&viewer), Arc::clone(&shared));
        let connection = None;
        Self { reply, receive, viewer, shared, connection, _slot: slot, _in_flight: in_flight }
    }

    /// Permits requests that this node answers with requests of its own over the same connection.
    pub(super) fn over(self, connection: &Connection) -> Self {
        Self { connection: Some(connection.clone()), ..self }
    }

    /// Serves the request to its end. Dropped earlier, it resets the stream.
    pub(super) async fn serve(mut self) {
        let request = self.read().await;
        let blob = match &request {
            Ok(Some(wire::Request::Get { id, .. } | wire::Request::GetAs { id, .. })) => Some(*id),
            _ => None,
        };
        let span = request_span(self.viewer.peer, blob);
        self.respond(request).instrument(span).await;
    }

    async fn respond(mut self, request: Result<Option<wire::Request>, Refusal>) {
        let result = match request {
            Ok(Some(request)) => {
                self.receive.stop(Code::Ok);
                self.answer(request).await
            }
            Ok(None) => Err(Refusal::ShuttingDown),
            Err(refusal) => Err(refusal),
        };
        let sent = match result {
            Ok(sent) => sent,
            Err(refusal) => self.refuse(refusal).await,
        };
        let refusal = match sent {
            Ok(()) => return,
            Err(SendError::Gone) => {
                tracing::debug!(target: "nsn::shards", "request cancelled by the viewer");
                return;
            }
            Err(SendError::Slow) => Refusal::SlowReader,
            Err(SendError::Broken(refusal)) => {
                self.shared.count_broken(refusal);
                refusal
            }
            Err(SendError::Refused(refusal)) => refusal,
            Err(SendError::Internal) => Refusal::Internal,
        };
        tracing::debug!(target: "nsn::shards", reason = refusal.label(), "response aborted");
        self.shared.count(refusal);
        self.reply.log_end(End::Failed(refusal));
        self.reply.reset(refusal.code());
    }

    /// Reads the request; `None` while the service drains.
    async fn read(&mut self) -> Result<Option<wire::Request>, Refusal> {
        if self.shared.draining.is_cancelled() {
            return Ok(None);
        }
        let read = read_frame::<wire::Request>(&mut self.receive);
        match timeout(self.shared.config.request_timeout, read).await {
            Ok(Ok(request)) => Ok(Some(request)),
            Ok(Err(ReadFrameError::Frame(error))) => {
                let peer = self.viewer.peer;
                tracing::debug!(target: "nsn::shards", %peer, %error, "malformed request");
                Err(Refusal::BadFrame)
            }
            // The viewer cancelled the request.
            Ok(Err(ReadFrameError::Stream(_))) => Err(Refusal::BadFrame),
            Err(_) => Err(Refusal::SlowRequest),
        }
    }

    async fn answer(&mut self, request: wire::Request) -> Result<Result<(), SendError>, Refusal> {
        let _share = Share::of(&request).acquire(&self.shared, &self.viewer).await?;

        let file_buffer_len = self.shared.config.file_buffer_len();
        match request {
            wire::Request::Get { .. }
            | wire::Request::GetAs { .. }
            | wire::Request::Part { .. }
            | wire::Request::Has { .. }
            | wire::Request::Kept { .. }
                if self.shared.is_withholding() =>
            {
                Err(Refusal::NotFound)
            }
            wire::Request::Get { id, range, encoding, fill } => {
                let priority = self.viewer.infer_priority(id, range, fill);
                let request = BlobRequest { id, range, encoding, fill, priority, file_buffer_len };
                self.get(request, false).await
            }
            wire::Request::GetAs { priority, id, range, encoding, fill } => {
                let request = BlobRequest { id, range, encoding, fill, priority, file_buffer_len };
                self.get(request, true).await
            }
            wire::Request::Has { ids } => {
                if ids.len() > MAX_HAS {
                    return Err(Refusal::TooManyIds);
                }
                self.shared.lookup.discover_blobs(&ids).await?;
                let holds = |id: &BlobId| u8::from(self.shared.lookup.holds(*id));
                let body: Bytes = ids.iter().map(holds).collect();
                Ok(self.send_document(body).await)
            }
            wire::Request::Kept { contents } => {
                if contents.len() > MAX_HAS {
                    return Err(Refusal::TooManyIds);
                }
                let body = Bytes::from(self.shared.lookup.kept(&contents).await?);
                Ok(self.send_document(body).await)
            }
            wire::Request::Published { contents } => {
                if contents.len() > MAX_HAS {
                    return Err(Refusal::TooManyIds);
                }
                let published = self.shared.lookup.published(&contents).await?;
                let body: Bytes = published.into_iter().map(u8::from).collect();
                Ok(self.send_document(body).await)
            }
            wire::Request::WasWhole { numbers } => {
                if numbers.len() > MAX_HAS {
                    return Err(Refusal::TooManyIds);
                }
                let storage = self.shared.storage.clone().ok_or(Refusal::NotAssigned)?;
                let body = storage.was_whole(numbers).await?;
                Ok(self.send_document(body).await)
            }
            wire::Request::Barred { content } => {
                let storage = self.shared.storage.clone().ok_or(Refusal::NotAssigned)?;
                let reading = storage.reserve_manifest()?;
                let manifest = self.shared.lookup.judge.sources.deny.barred_manifest(content).await;
                let body = Bytes::from(manifest.ok_or(Refusal::NotFound)?.encode());
                let permit = self.shared.reserve_document(&self.viewer, body.len()).await?;
                // A slow reader holds only its own quota.
                drop(reading);
                Ok(self.send_reserved(body, permit).await)
            }
            wire::Request::Stored { after } => {
                let page = self.shared.lookup.stored_after(after).await?;
                Ok(self.send_document(page.encode().into()).await)
            }
            wire::Request::Verify { leaving, contents } => {
                if contents.len() > MAX_HAS {
                    return Err(Refusal::TooManyIds);
                }
                let verifications = self.shared.lookup.verify(leaving, &contents).await?;
                let body: Bytes = verifications.iter().flat_map(Encode::encode).collect();
                Ok(self.send_document(body).await)
            }
            wire::Request::Offer { content } => self.accept(content).await,
            wire::Request::Follow { channel, after, viewers } => {
                self.follow(channel, after, viewers).await
            }
            wire::Request::FollowQuality { channel, quality, after } => {
                self.follow_quality(channel, quality, after).await
            }
            wire::Request::PastHeads { channel, stream, quality, from } => {
                Box::pin(self.past_heads(channel, SpanQuery { stream, quality, from })).await
            }
            wire::Request::Part { channel, part, is_past } => {
                Box::pin(self.part(channel, part, is_past)).await
            }
            wire::Request::Live { channel } => self.accept_sender(channel).await,
            wire::Request::Film { channel, stream, content, title } => {
                self.film(channel, FilmRequest { stream, content, pieces: None, title }).await
            }
            wire::Request::FilmFile { channel, stream, content, pieces, title } => {
                self.film(channel, FilmRequest { stream, content, pieces: Some(pieces), title })
                    .await
            }
            wire::Request::Status => {
                let status = ServiceStatus {
                    origin: self.shared.lookup.origin.is_some(),
                    relay: self.shared.lookup.relay.is_some(),
                    viewers: self.shared.viewers(),
                    max_viewers: self.shared.config.max_connections,
                };
                Ok(self.send_document(Bytes::from(status.encode())).await)
            }
        }
    }

    /// Accepts a content that the client offers. The request lasts until the content was fetched, so
    /// that the connection does not count as idle.
    async fn accept(&mut self, content: ContentId) -> Result<Result<(), SendError>, Refusal> {
        let (Some(storage), Some(connection)) = (&self.shared.storage, &self.connection) else {
            return Err(Refusal::NotAssigned);
        };
        let offer = tokio::select! {
            offer = storage.accept(content, connection) => offer?,
            () = self.reply.wait_cancelled() => return Ok(Err(SendError::Gone)),
        };
        let sent = self.send_document(Bytes::new()).await;
        if sent.is_ok() {
            tokio::select! {
                () = offer.ended() => {}
                () = self.shared.draining.cancelled() => {}
            }
        }
        Ok(sent)
    }

    /// `wants_cost`: whether the client asked for the cost.
    async fn get(
        &mut self,
        request: BlobRequest,
        wants_cost: bool,
    ) -> Result<Result<(), SendError>, Refusal> {
        let received_at = Instant::now();
        self.reply.begin_log_entry(&request);
        self.reply.set_priority(request.priority);
        let hit = tokio::select! {
            hit = self.shared.find_blob(&self.viewer, request, None) => hit?,
            // A viewer that has left stops waiting.
            () = self.reply.wait_cancelled() => return Ok(Err(SendError::Gone)),
        };
        self.send_blob(hit, request, wants_cost, received_at).await
    }

    async fn send_blob(
        &mut self,
        hit: LookupHit,
        request: BlobRequest,
        wants_cost: bool,
        received_at: Instant,
    ) -> Result<Result<(), SendError>, Refusal> {
        // `reservation` keeps the memory reserved until all is sent.
        let LookupHit { body, source, held: reservation } = hit;
        if matches!(body, Body::Partial(_)) {
            tracing::debug!(target: "nsn::shards", "joined fill");
        }
        let total = u64::from(body.len());
        let Some(encoder) = BodyEncoder::new(body, request.range, request.encoding) else {
            self.shared.count(Refusal::Range);
            self.reply.log_end(End::Failed(Refusal::Range));
            let header = Response { total, ..Response::refusal(Code::Range) };
            return Ok(self.reply.send(&header, Bytes::new()).await);
        };
        let header = Response::ok(encoder.length(), total, Some(source));
        let bytes = header.length;
        let cost_source = wants_cost.then_some(source);
        let (shared, viewer) = (Arc::clone(&self.shared), Arc::clone(&self.viewer));
        let body = PacedBody::new(shared, viewer, request, self.reply.pieces(), encoder);
        let sent = tokio::select! {
            sent = self.reply.send_body(header, cost_source, body, received_at) => sent,
            () = reservation.ends() => Err(match self.reply.is_header_sent() {
                true => SendError::Broken(Refusal::SourceMemory),
                false => SendError::Refused(Refusal::SourceMemory),
            }),
        };
        if let Err(SendError::Refused(refusal)) = sent {
            return Err(refusal);
        }
        if sent.is_ok() {
            let took = received_at.elapsed();
            self.shared.metrics.shard_serve_latency_seconds.observe(took.as_secs_f64());
            tracing::debug!(
                target: "nsn::shards",
                bytes,
                duration = ?took,
                ?source,
                "response finished"
            );
        }
        Ok(sent)
    }

    async fn refuse(&mut self, refusal: Refusal) -> Result<(), SendError> {
        tracing::debug!(target: "nsn::shards", reason = refusal.label(), "request refused");
        self.shared.count(refusal);
        self.reply.log_end(End::Failed(refusal));
        self.receive.stop(refusal.code());
        let mut header = Response::refusal(refusal.code());
        header.busy = self.shared.busy(refusal);
        self.reply.send(&header, Bytes::new()).await
    }

    /// Sends a body that is no blob.
    async fn send_document(&mut self, body: Bytes) -> Result<(), SendError> {
        let permit = self.shared.reserve_document(&self.viewer, body.len()).await;
        self.send_reserved(body, permit.map_err(SendError::Refused)?).await
    }

    async fn send_reserved(
        &mut self,
        body: Bytes,
        _permit: DocumentPermit,
    ) -> Result<(), SendError> {
        self.shared.pace_document(&self.viewer, body.len()).await;
        self.reply.send(&Response::ok(len(&body), 0, None), body).await
    }
}

/// The log span of a request, with the blob if it asks for one.
fn request_span(peer: PeerId, blob: Option<BlobId>) -> Span {
    match blob {
        Some(blob) => tracing::debug_span!(
            target: "nsn::shards",
            LOG_PREFIX_SPAN,
            name = %format_args!("request peer={peer} blob={blob}")
        ),
        None => tracing::debug_span!(
            target: "nsn::shards",
            LOG_PREFIX_SPAN,
            name = %format_args!("request peer={peer}")
        ),
    }
}
