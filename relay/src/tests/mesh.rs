//! An in-memory overlay that connects shard services in tests.

use crate::{
    OpenStreamError, Overlay, Source, Substream,
    sync::lock,
    tests::{
        pipe::pipe,
        world::{Node, valid_response},
    },
    wire::{
        Code, ExchangeError, ReadExact, ReadFrameError, Request, RequestTransport, Response,
        ResponseReader, encode_frame, read_frame,
    },
};
use futures::{
    AsyncWriteExt as _, FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use libp2p::{PeerId, identity::Keypair};
use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex},
};
use tokio::{sync::mpsc, task::JoinSet};

pub(crate) type Listeners = HashMap<PeerId, mpsc::Sender<Substream>>;

/// The nodes that can be reached.
#[derive(Clone, Default)]
pub(crate) struct Mesh {
    pub(crate) listeners: Arc<Mutex<Listeners>>,
    /// Whether all streams go through a circuit relay.
    relayed: bool,
}

impl Mesh {
    pub(crate) fn through_circuits() -> Self {
        Self { relayed: true, ..Self::default() }
    }

    /// The overlay as seen by one node.
    pub(crate) fn of(&self, local_peer: PeerId) -> Member {
        Member { mesh: self.clone(), local_peer }
    }

    fn join(&self, peer: PeerId) -> mpsc::Receiver<Substream> {
        let (listener, incoming) = mpsc::channel(64);
        lock(&self.listeners).insert(peer, listener);
        incoming
    }

    pub(crate) fn leave(&self, peer: PeerId) {
        lock(&self.listeners).remove(&peer);
    }

    pub(crate) fn open(&self, from: PeerId, to: PeerId) -> Result<Substream, OpenStreamError> {
        let (near, far) = pipe(64 * 1024);
        let listener =
            lock(&self.listeners).get(&to).cloned().ok_or(OpenStreamError::Unreachable)?;
        let sent = listener.try_send(Substream::new(from, self.relayed, far));
        sent.map_err(|_| OpenStreamError::NotOffered)?;
        Ok(Substream::new(to, self.relayed, near))
    }
}

/// A node of the overlay.
pub(crate) struct Member {
    mesh: Mesh,
    local_peer: PeerId,
}

impl Overlay for Member {
    fn open(&self, peer: PeerId) -> BoxFuture<'_, Result<Substream, OpenStreamError>> {
        std::future::ready(self.mesh.open(self.local_peer, peer)).boxed()
    }

    fn incoming(&self) -> BoxStream<'static, Substream> {
        let incoming = self.mesh.join(self.local_peer);
        let next = |mut incoming: mpsc::Receiver<Substream>| async {
            incoming.recv().await.map(|substream| (substream, incoming))
        };
        stream::unfold(incoming, next).boxed()
    }
}

/// A client that sends requests to a node over the overlay.
pub(crate) struct OverlayClient {
    mesh: Mesh,
    pub(crate) local_peer: PeerId,
    pub(crate) node: PeerId,
}

impl OverlayClient {
    pub(crate) fn of(mesh: &Mesh, node: &Node) -> Self {
        Self { mesh: mesh.clone(), local_peer: PeerId::random(), node: node.relay.peer_id() }
    }
}

impl RequestTransport for OverlayClient {
    async fn send(&self, frame: &[u8]) -> Result<ResponseReader, ExchangeError> {
        let substream = self.mesh.open(self.local_peer, self.node);
        let substream =
            substream.map_err(|_| ExchangeError::Overlay(io::ErrorKind::NotConnected))?;
        Ok(ResponseReader::over(substream, frame).await)
    }
}

/// How a source ends its response.
#[derive(Clone, Copy)]
pub(crate) enum End {
    /// With this code, which is `Code::Ok` for a clean end.
    With(Code),
    /// The substream breaks.
    Lost,
    /// Never.
    Silence,
}

/// A scripted source that is reachable over the overlay only.
pub(crate) struct OverlaySource {
    pub(crate) source: Source,
    _running: JoinSet<()>,
}

impl OverlaySource {
    /// Responds to each request with `blob`, after `change` has changed the correct body.
    pub(crate) fn start(mesh: &Mesh, blob: &[u8], change: fn(&mut Vec<u8>), end: End) -> Self {
        let peer = Keypair::generate_ed25519().public().to_peer_id();
        let (mut incoming, blob) = (mesh.join(peer), blob.to_vec());
        let mut running = JoinSet::new();
        running.spawn(async move {
            let mut streams = JoinSet::new();
            while let Some(substream) = incoming.recv().await {
                let mut raw = Raw(substream);
                let request = read_frame(&mut raw).await.unwrap();
                let Request::Get { range, encoding, .. } = request else { continue };
                let (header, mut body) = valid_response(&blob, range, encoding);
                change(&mut body);
                streams.spawn(raw.respond(header, body, end));
            }
        });
        let source = Source { peer, addrs: vec![], seeder_score: Some(900), load: None };
        Self { source, _running: running }
    }
}

/// A substream without the framing of the protocol.
struct Raw(Substream);

impl ReadExact for Raw {
    async fn read_exact(&mut self, into: &mut [u8]) -> Result<(), ReadFrameError> {
        futures::AsyncReadExt::read_exact(&mut self.0.io, into).await.unwrap();
        Ok(())
    }
}

impl Raw {
    async fn respond(mut self, header: Response, body: Vec<u8>, end: End) {
        for piece in [encode_frame(&header).unwrap(), body] {
            let len = u32::try_from(piece.len()).unwrap().to_be_bytes();
            let _ = self.0.io.write_all(&[&len[..], &piece].concat()).await;
        }
        if let End::With(code) = end {
            let _ = self.0.io.write_all(&[0, 0, 0, 0, code.number()]).await;
            let _ = self.0.io.flush().await;
        }
        if matches!(end, End::With(Code::Ok) | End::Silence) {
            std::future::pending().await
        }
    }
}
