//! The protocol `/nsn/<chain>/block-addrs/1`, by which a peer names its addresses in the block network.
//!
//! The block network stores no peers, so it finds them again through the overlay. The host node decides which
//! addresses are named, and which of an answer it uses.

use crate::{Multiaddr, PeerId, Protocols};
use codec::{Decode, Encode};
use libp2p::request_response::{self, OutboundFailure, OutboundRequestId, ProtocolSupport};
use nsn_base::scale_codec::{Message, ScaleCodec};
use std::collections::HashMap;
use tokio::sync::oneshot;

/// Maximum number of addresses in a response.
const MAX_ADDRS: usize = 4;

/// Maximum number of requests on one connection, in both directions.
const MAX_STREAMS: usize = 4;

/// What a peer has said about its addresses in the block network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockAddrs {
    /// At most four addresses, which are not verified. Empty if it has none, or keeps them private.
    Named(Vec<Multiaddr>),
    /// It does not speak the protocol, like nodes before version 0.3.0.
    Unsupported,
}

/// A request. Its byte is reserved.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Request(u8);

/// A response: binary multiaddresses.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Response(Vec<Vec<u8>>);

impl Message for Request {
    const MAX_LEN: u64 = 16;
}

impl Message for Response {
    const MAX_LEN: u64 = 4 * 1024;
}

pub(crate) type Behaviour = request_response::Behaviour<ScaleCodec<Request, Response>>;

pub(crate) fn behaviour(protocols: &Protocols) -> Behaviour {
    let config = request_response::Config::default().with_max_concurrent_streams(MAX_STREAMS);
    Behaviour::new([(protocols.block_addrs(), ProtocolSupport::Full)], config)
}

/// This node's answer, and its pending requests. A request ends within 10 s.
#[derive(Default)]
pub(crate) struct Exchange {
    pub(crate) own: Vec<Multiaddr>,
    pending: HashMap<OutboundRequestId, oneshot::Sender<BlockAddrs>>,
}

impl Exchange {
    /// Asks a connected peer. Drops `answer` if there is none.
    pub(crate) fn request(
        &mut self,
        peer: &PeerId,
        answer: oneshot::Sender<BlockAddrs>,
        behaviour: &mut Behaviour,
    ) {
        if behaviour.is_connected(peer) {
            self.pending.insert(behaviour.send_request(peer, Request(0)), answer);
        }
    }

    pub(crate) fn on_event(
        &mut self,
        event: request_response::Event<Request, Response>,
        behaviour: &mut Behaviour,
    ) {
        use request_response::{Event, Message};

        match event {
            Event::Message { message: Message::Request { channel, .. }, .. } => {
                let addrs = self.own.iter().take(MAX_ADDRS).map(Multiaddr::to_vec).collect();
                // Fails only if the peer has disconnected.
                let _ = behaviour.send_response(channel, Response(addrs));
            }
            Event::Message { message: Message::Response { request_id, response }, .. } => {
                let addrs = response.0.into_iter().filter_map(|bytes| bytes.try_into().ok());
                self.finish(request_id, BlockAddrs::Named(addrs.take(MAX_ADDRS).collect()));
            }
            Event::OutboundFailure {
                request_id,
                error: OutboundFailure::UnsupportedProtocols,
                ..
            } => {
                self.finish(request_id, BlockAddrs::Unsupported);
            }
            Event::OutboundFailure { request_id, .. } => drop(self.pending.remove(&request_id)),
            Event::InboundFailure { .. } | Event::ResponseSent { .. } => {}
        }
    }

    fn finish(&mut self, request: OutboundRequestId, addrs: BlockAddrs) {
        if let Some(answer) = self.pending.remove(&request) {
            // Fails only if the caller no longer waits.
            let _ = answer.send(addrs);
        }
    }
}
