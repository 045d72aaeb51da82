//! Sources on loopback whose responses a test scripts.

use super::world::{ScriptedServer, valid_response};
use crate::{
    BlobId, Source,
    client::Address,
    sync::lock,
    wire::{
        Busy, Code, Encoding, GROUP_LEN, GroupSpan, Piece, Priority, Request, Response, Walk,
        encode_frame,
    },
};
use quinn::SendStream;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{sync::Semaphore, time::sleep};

/// The first requested byte and one past the last; `None` for all.
pub(super) type Range = Option<(u64, u64)>;

/// A request for a blob, as a source has received it.
#[derive(Clone, Copy)]
pub(super) struct Get {
    /// Number of earlier requests for blobs.
    pub(super) nth: usize,
    pub(super) id: BlobId,
    pub(super) range: Range,
    pub(super) encoding: Encoding,
    pub(super) priority: Priority,
}

/// A step of a response. After the last one the stream ends cleanly.
#[derive(Clone)]
pub(super) enum Step {
    Header,
    /// Sends this many more bytes of the body, or all that is left.
    Bytes(usize),
    /// Sends this many more groups, with the hashes before each.
    Groups(usize),
    /// Sends the rest of the body.
    Rest,
    /// Sends the rest, with the last byte of its first group changed.
    Wrong,
    /// Waits for a permit.
    Wait(Arc<Semaphore>),
    Pause(Duration),
    /// Sends nothing more, and does not end the stream.
    Silence,
    /// Resets the stream after 50 ms, since a reset may overtake the data written before it.
    Reset(Code),
    ResetAtOnce(Code),
}

/// A scripted response.
pub(super) struct Reply {
    pub(super) header: Response,
    pub(super) body: Vec<u8>,
    pub(super) steps: Vec<Step>,
    /// Offsets at which the groups of a verified body end.
    group_ends: Vec<usize>,
}

impl Reply {
    pub(super) fn new(header: Response, body: Vec<u8>) -> Self {
        Self { header, body, steps: vec![Step::Header, Step::Rest], group_ends: Vec::new() }
    }

    pub(super) fn refusal(code: Code) -> Self {
        Self::new(Response::refusal(code), Vec::new())
    }

    pub(super) fn busy(retry_after_ms: u32, others: Vec<Vec<u8>>) -> Self {
        let busy = Some(Busy { retry_after_ms, others });
        Self::new(Response { busy, ..Response::refusal(Code::Busy) }, Vec::new())
    }

    /// The correct response for a blob.
    pub(super) fn valid(blob: &[u8], get: Get) -> Self {
        let (header, body) = valid_response(blob, get.range, get.encoding);
        let group_ends = group_ends(blob.len().try_into().unwrap(), get.range);
        Self { group_ends, ..Self::new(header, body) }
    }

    /// Takes a step before the header.
    pub(super) fn after(mut self, step: Step) -> Self {
        self.steps.insert(0, step);
        self
    }

    /// Takes these steps after the header, instead of sending the body at once.
    pub(super) fn in_steps(self, steps: impl IntoIterator<Item = Step>) -> Self {
        Self { steps: [Step::Header].into_iter().chain(steps).collect(), ..self }
    }

    /// Claims that the blob is `total` bytes long, in a consistent header.
    pub(super) fn claim(&mut self, total: u32, range: Range) {
        let length = GroupSpan::covering(total, range).map_or(0, |span| span.encoded_len());
        self.header.total = total.into();
        self.header.length = length;
        self.body.resize(usize::try_from(length).unwrap(), 0);
    }

    /// Sends the response. Writes fail once the client has cancelled the request, which is no error.
    pub(super) async fn send(self, mut send: SendStream) {
        let Self { header, mut body, steps, group_ends } = self;
        let (mut groups, mut sent) = (0, 0);
        for step in steps {
            let mut end = sent;
            match step {
                Step::Header => drop(send.write_all(&encode_frame(&header).unwrap()).await),
                Step::Bytes(more) => end = body.len().min(sent + more),
                Step::Groups(more) => {
                    groups += more;
                    end = group_ends[groups - 1];
                }
                Step::Rest => end = body.len(),
                Step::Wrong => {
                    body[group_ends[groups] - 1] ^= 1;
                    end = body.len();
                }
                Step::Wait(gate) => gate.acquire().await.unwrap().forget(),
                Step::Pause(pause) => sleep(pause).await,
                Step::Silence => return drop(send.stopped().await),
                Step::Reset(code) => {
                    sleep(Duration::from_millis(50)).await;
                    return drop(send.reset(code.into()));
                }
                Step::ResetAtOnce(code) => return drop(send.reset(code.into())),
            }
            let _ = send.write_all(&body[sent..end]).await;
            sent = end;
        }
        let _ = send.finish();
        let _ = send.stopped().await;
    }
}

fn group_ends(total: u32, range: Range) -> Vec<usize> {
    let Some(span) = GroupSpan::covering(total, range) else { return Vec::new() };
    let mut at = 0;
    let mut group_ends = Vec::new();
    for piece in Walk::new(&span) {
        match piece {
            Piece::Node(_) => at += 64,
            Piece::Group(index) => {
                at += GROUP_LEN.min(total - index * GROUP_LEN) as usize;
                group_ends.push(at);
            }
        }
    }
    group_ends
}

impl ScriptedServer {
    /// Responds to each request for a blob with its `reply`, and to other requests with nothing.
    pub(super) fn replying(reply: impl Fn(Get) -> Reply + Send + Sync + 'static) -> Self {
        let gets = Arc::default();
        let recorded = Arc::clone(&gets);
        let mut server = Self::start(move |request, send| {
            let reply = record(&recorded, &request).map(&reply);
            async move {
                if let Some(reply) = reply {
                    reply.send(send).await;
                }
            }
        });
        server.gets = gets;
        server
    }

    /// A source of these blobs. `change` gets each correct response, and returns the one to send.
    pub(super) fn of(
        blobs: &[(BlobId, Vec<u8>)],
        change: impl Fn(Get, Reply) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let blobs: HashMap<_, _> = blobs.iter().cloned().collect();
        Self::replying(move |get| match blobs.get(&get.id) {
            Some(blob) => change(get, Reply::valid(blob, get)),
            None => change(get, Reply::refusal(Code::NotFound)),
        })
    }

    /// The requested ranges, in order.
    pub(super) fn ranges(&self) -> Vec<Range> {
        lock(&self.gets).iter().map(|get| get.range).collect()
    }

    /// The requested blobs with their priorities, in order.
    pub(super) fn priorities(&self) -> Vec<(BlobId, Priority)> {
        lock(&self.gets).iter().map(|get| (get.id, get.priority)).collect()
    }

    /// This source with a lower reputation, so that it is asked second.
    pub(super) fn second(&self) -> Source {
        Source { seeder_score: Some(300), ..self.source.clone() }
    }

    pub(super) fn address(&self) -> Address {
        Address { socket: self.source.addrs[0], peer: self.source.peer }
    }
}

/// Appends a request to `gets` if it asks for a blob.
fn record(gets: &Mutex<Vec<Get>>, request: &Request) -> Option<Get> {
    let (priority, id, range, encoding) = match *request {
        Request::Get { id, range, encoding, .. } => (Priority::Play, id, range, encoding),
        Request::GetAs { priority, id, range, encoding, .. } => (priority, id, range, encoding),
        _ => return None,
    };
    let mut gets = lock(gets);
    let get = Get { nth: gets.len(), id, range, encoding, priority };
    gets.push(get);
    Some(get)
}

/// A well-behaved source of these blobs.
pub(super) fn serving(blobs: &[(BlobId, Vec<u8>)]) -> ScriptedServer {
    ScriptedServer::of(blobs, |_, reply| reply)
}

/// A source of these blobs that responds once for each permit of the semaphore, which has none yet.
pub(super) fn gated(blobs: &[(BlobId, Vec<u8>)]) -> (ScriptedServer, Arc<Semaphore>) {
    let gate = Arc::new(Semaphore::new(0));
    let wait = Step::Wait(Arc::clone(&gate));
    (ScriptedServer::of(blobs, move |_, reply| reply.after(wait.clone())), gate)
}

/// A source of these blobs that takes these steps after each header.
pub(super) fn stepping(blobs: &[(BlobId, Vec<u8>)], steps: &[Step]) -> ScriptedServer {
    let steps = steps.to_vec();
    ScriptedServer::of(blobs, move |_, reply| reply.in_steps(steps.clone()))
}
