//! Answers the requests that a node sends over a [`ReverseConnection`](super::ReverseConnection).

use super::Answers;
use crate::{
    transport::on_release,
    wire::{
        Code, Encoding, GROUP_LEN, GroupSpan, Outboard, Request, Response, ServedFrom, encode,
        encode_frame, priority_in_order, read_frame,
    },
};
use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream};
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinSet, time::timeout};

/// Maximum time to read a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Priority of raw blobs: behind this side's own requests, and in turns. Nodes that ask for shards this
/// way give up a response that has to wait for others.
const RAW_PRIORITY: i32 = -1;

/// Priority of the further qualities of a live stream, which a slow uplink drops first.
const QUALITY_PRIORITY: i32 = RAW_PRIORITY - 1;

/// A response that is ready to be sent.
struct Reply {
    header: Response,
    /// Pieces of at most 16 KiB, the steps in which progress is seen.
    body: Vec<Bytes>,
    /// Bytes of the blob in the body, without hashes.
    payload: u64,
}

impl Reply {
    fn raw(bytes: &Bytes) -> Self {
        let len = bytes.len() as u64;
        let body = bytes.chunks(GROUP_LEN as usize).map(|piece| bytes.slice_ref(piece)).collect();
        Self { header: Response::ok(len, len, Some(ServedFrom::Disk)), body, payload: len }
    }

    /// `None` if the range is not within the blob.
    fn verified(blob: &Bytes, range: Option<(u64, u64)>) -> Option<Self> {
        let outboard = Outboard::from_blob(blob)?;
        let span = GroupSpan::covering(outboard.total(), range)?;
        let header = Response::ok(span.encoded_len(), span.total().into(), Some(ServedFrom::Disk));
        Some(Self { header, body: encode(blob, &outboard, &span)?, payload: span.bytes().into() })
    }

    fn refusal(code: Code) -> Self {
        Self { header: Response::refusal(code), body: Vec::new(), payload: 0 }
    }

    async fn to(request: Request, answers: &dyn Answers) -> Result<Self, Code> {
        match request {
            Request::Get { range, encoding: Encoding::Verified, .. } => {
                let blob = answers.answer(request).await.ok_or(Code::NotFound)?;
                Self::verified(&blob, range).ok_or(Code::Range)
            }
            Request::Get { range: None, .. }
            | Request::Follow { .. }
            | Request::FollowQuality { .. }
            | Request::Part { .. } => {
                Ok(Self::raw(&answers.answer(request).await.ok_or(Code::NotFound)?))
            }
            _ => Err(Code::BadRequest),
        }
    }

    /// Sends it, and passes the bytes of its payload to `report` as they are acknowledged.
    async fn send(self, mut stream: SendStream, report: impl Fn(u64)) {
        let Ok(header) = encode_frame(&self.header) else { return };
        let (counter, mut released) = watch::channel(0);
        let counted = |piece| {
            let counter = counter.clone();
            on_release(piece, move |bytes| counter.send_modify(|total| *total += bytes))
        };
        let mut pieces = vec![header.into()];
        pieces.extend(self.body.into_iter().map(counted));

        let mut is_delivered = pin!(async {
            stream.write_all_chunks(&mut pieces).await.is_ok()
                && stream.finish().is_ok()
                && matches!(stream.stopped().await, Ok(None))
        });
        let mut reported = 0;
        loop {
            tokio::select! {
                // A stream that is given up releases its pieces too.
                biased;
                is_delivered = &mut is_delivered => {
                    return report(if is_delivered { self.payload - reported } else { 0 });
                }
                Ok(()) = released.changed() => {
                    let total = self.payload.min(*released.borrow_and_update());
                    report(total - std::mem::replace(&mut reported, total));
                }
            }
        }
    }
}

/// Answers the requests of the node until the connection ends.
pub(super) async fn serve(connection: Connection, answers: Arc<dyn Answers>) {
    let mut requests = JoinSet::new();
    loop {
        tokio::select! {
            stream = connection.accept_bi() => {
                let Ok((send, receive)) = stream else { return };
                requests.spawn(answer(send, receive, Arc::clone(&answers)));
            }
            Some(_) = requests.join_next(), if !requests.is_empty() => {}
        }
    }
}

async fn answer(send: SendStream, mut receive: RecvStream, answers: Arc<dyn Answers>) {
    let Ok(Ok(request)) = timeout(REQUEST_TIMEOUT, read_frame::<Request>(&mut receive)).await
    else {
        return Reply::refusal(Code::BadRequest).send(send, |_| ()).await;
    };

    let mut blob = None;
    if let Request::Get { id, encoding, .. } = request {
        blob = Some(id);
        // Fails only on a finished stream.
        let _ = send.set_priority(match encoding {
            Encoding::Raw => RAW_PRIORITY,
            Encoding::Verified => priority_in_order(send.id()),
        });
    } else if matches!(request, Request::Part { .. }) {
        let _ = send.set_priority(QUALITY_PRIORITY);
    }

    let reply = Reply::to(request, &*answers).await.unwrap_or_else(Reply::refusal);
    reply.send(send, |bytes| blob.into_iter().for_each(|id| answers.acknowledged(id, bytes))).await;
}
