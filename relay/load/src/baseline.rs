//! A minimal server for comparison: quinn, the wire format, and blobs in memory.

use crate::Failure;
use bytes::Bytes;
use libp2p::identity::Keypair;
use nsn_relay::server;
use nsn_shard::{
    client::Address,
    content::BlobId,
    transport::{self, split_segments},
    wire::{Encoding, Request, Response, ServedFrom, encode_frame, read_frame},
};
use quinn::{RecvStream, SendStream};
use std::{collections::HashMap, sync::Arc};
use tokio_util::task::AbortOnDropHandle;

/// A server with all blobs in memory, and without limits, lookups or metrics. It sends whole blobs
/// without hashes, and closes the streams of other requests. It serves until it is dropped. Not for
/// use on the open network.
pub struct Baseline {
    /// The listen address with the actual port.
    pub address: Address,
    _running: AbortOnDropHandle<()>,
}

/// Data shared by all connections.
struct BaselineState {
    blobs: HashMap<BlobId, Bytes>,
    send_window: u64,
}

impl Baseline {
    /// Listens like a service with these settings. Does not verify the blobs.
    pub fn start(config: &server::Config, blobs: HashMap<BlobId, Bytes>) -> Result<Self, Failure> {
        let identity = Keypair::generate_ed25519();
        let tls = transport::server_config(&identity, &config.endpoint())?;
        let listeners = server::listen(config, &tls, &identity)?;
        let address =
            Address { socket: listeners.local_addr()?, peer: identity.public().to_peer_id() };
        let state = Arc::new(BaselineState { blobs, send_window: config.send_window });
        let running = tokio::spawn(async move {
            while let Some(incoming) = listeners.accept().await {
                let state = Arc::clone(&state);
                tokio::spawn(async move {
                    let Ok(connection) = incoming.await else { return };
                    while let Ok((send, receive)) = connection.accept_bi().await {
                        tokio::spawn(answer(send, receive, Arc::clone(&state)));
                    }
                });
            }
        });
        Ok(Self { address, _running: AbortOnDropHandle::new(running) })
    }
}

/// Answers one request. Errors are left to the client to detect.
async fn answer(mut send: SendStream, mut receive: RecvStream, state: Arc<BaselineState>) {
    let request = read_frame::<Request>(&mut receive).await;
    let Ok(Request::Get { id, range: None, encoding: Encoding::Raw, .. }) = request else { return };
    let Some(blob) = state.blobs.get(&id) else { return };
    let len = blob.len() as u64;
    let Ok(frame) = encode_frame(&Response::ok(len, len, Some(ServedFrom::Memory))) else { return };
    let mut body: Vec<_> = split_segments(vec![blob.clone()], state.send_window);
    if send.write_all(&frame).await.is_ok() && send.write_all_chunks(&mut body).await.is_ok() {
        let _ = send.finish();
    }
}
