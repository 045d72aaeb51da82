//! Peers: service records of this node and of others.

use super::{Context, Peers};
use crate::{
    Multiaddr, PeerId,
    identity::key_of,
    peers::{
        ServiceError, ServiceRecord,
        codec::{Request, Response},
        record_lookups::RecordLookup,
        views::RecordSender,
    },
};
use libp2p::request_response::{self, Message, OutboundFailure};

/// Kind of the problem that the service record contains no address.
const NO_ADDRESS: &str = "no_shard_address";

impl Peers {
    pub(crate) fn find_record(
        &mut self,
        peer: PeerId,
        fresh: bool,
        answer: RecordSender,
        cx: &mut Context<'_>,
    ) {
        let Some(key) = key_of(&peer) else {
            let _ = answer.send(Err(ServiceError::KeyType));
            return;
        };
        if peer == self.identity.peer_id() {
            let own = self.own_record(cx).map(|(record, _)| record);
            let _ = answer.send(own.ok_or(ServiceError::NotOffered));
            return;
        }
        let lookup = match fresh {
            true => self.lookups.look_up_fresh(peer, answer, cx.now),
            false => self.lookups.look_up(peer, &key, answer, cx.now, cx.now_ms),
        };
        match lookup {
            RecordLookup::Known(answer, record) => {
                let _ = answer.send(Ok(*record));
            }
            // A directory lookup would not help: the peer would not be dialled at new addresses
            // either.
            RecordLookup::Start if self.is_in_backoff(&peer, cx) => {
                answer_all(self.lookups.finish(&peer), Err(ServiceError::Unreachable));
            }
            RecordLookup::Start => self.request(peer, Vec::new(), cx),
            RecordLookup::Joined => {}
            RecordLookup::Refused(answer) => {
                self.metrics.commands_refused.with_label_values(&["peers"]).inc();
                let _ = answer.send(Err(ServiceError::Busy));
            }
        }
    }

    /// Whether the peer is not connected and the dial backoff refuses to dial it.
    fn is_in_backoff(&self, peer: &PeerId, cx: &Context<'_>) -> bool {
        !self.table.contains_key(peer) && cx.backoff.is_refused(peer, cx.now)
    }

    fn request(&mut self, peer: PeerId, addrs: Vec<Multiaddr>, cx: &mut Context<'_>) {
        let id = cx.services.send_request_with_addresses(&peer, Request::CURRENT, addrs);
        self.requests.insert(id, peer);
    }

    /// Continues with the addresses that the directory has found, which may be none.
    pub(crate) fn on_located(&mut self, peer: PeerId, addrs: Vec<Multiaddr>, cx: &mut Context<'_>) {
        // The lookup may have been started for another request while this one is still dialling.
        if !self.lookups.is_located(&peer) {
            return;
        }
        // The peer may have connected meanwhile.
        if addrs.is_empty() && !self.table.contains_key(&peer) {
            answer_all(self.lookups.finish(&peer), Err(ServiceError::Unreachable));
        } else {
            self.request(peer, addrs, cx);
        }
    }

    /// Handles a request for this node's service record, or the response to a request. May return a
    /// peer whose addresses must be looked up in the directory, for [`Self::on_located`].
    pub(crate) fn on_services(
        &mut self,
        event: request_response::Event<Request, Response>,
        cx: &mut Context<'_>,
    ) -> Option<PeerId> {
        match event {
            request_response::Event::Message { message, .. } => match message {
                Message::Request { channel, .. } => {
                    let record = self.own_record(cx).map(|(_, bytes)| bytes);
                    // Fails only if the peer has disconnected.
                    let _ = cx.services.send_response(channel, Response { record });
                }
                Message::Response { request_id, response } => {
                    if let Some(peer) = self.requests.remove(&request_id) {
                        self.on_response(peer, response, cx);
                    }
                }
            },
            request_response::Event::OutboundFailure { request_id, error, .. } => {
                let peer = self.requests.remove(&request_id)?;
                return self.on_request_failed(peer, &error, cx);
            }
            request_response::Event::InboundFailure { peer, error, .. } => {
                tracing::debug!(
                    target: "nsn::overlay",
                    %peer,
                    %error,
                    "failed to answer a service record request",
                );
            }
            request_response::Event::ResponseSent { .. } => {}
        }
        None
    }

    /// This node's service record and its encoded form; `None` if it offers no services.
    pub(crate) fn own_record(&mut self, cx: &Context<'_>) -> Option<(ServiceRecord, Vec<u8>)> {
        match self.own_record.current(&cx.shard_addrs, &self.identity, &self.protocols, cx.now_ms) {
            Ok(record) => record.cloned(),
            Err(error) => {
                tracing::warn!(
                    target: "nsn::overlay",
                    %error,
                    "cannot sign this node's service record",
                );
                None
            }
        }
    }

    fn on_response(&mut self, peer: PeerId, response: Response, cx: &Context<'_>) {
        let Some(bytes) = response.record else {
            answer_all(self.lookups.finish(&peer), Err(ServiceError::NotOffered));
            return;
        };
        let seen = key_of(&peer).and_then(|key| self.lookups.seen(&key));
        let (chain, policy) = (&self.protocols, self.policy);
        match ServiceRecord::verify(&bytes, &peer, chain, policy, seen, cx.now_ms) {
            Ok(record) => {
                answer_all(self.lookups.on_record(&peer, record.clone(), cx.now), Ok(record));
            }
            Err(error) => {
                tracing::debug!(
                    target: "nsn::overlay",
                    %peer,
                    reason = error.label(),
                    "service record failed verification",
                );
                self.metrics.service_records_refused.with_label_values(&[error.label()]).inc();
                answer_all(self.lookups.finish(&peer), Err(error.into()));
            }
        }
    }

    /// Handles a failed request. Returns the peer if its addresses must be looked up.
    fn on_request_failed(
        &mut self,
        peer: PeerId,
        error: &OutboundFailure,
        cx: &mut Context<'_>,
    ) -> Option<PeerId> {
        let answer = match error {
            OutboundFailure::DialFailure => {
                if !self.is_in_backoff(&peer, cx) && self.lookups.on_unreachable(&peer) {
                    return Some(peer);
                }
                ServiceError::Unreachable
            }
            // For example if the request used a connection that had silently broken.
            OutboundFailure::ConnectionClosed if self.lookups.on_connection_lost(&peer) => {
                self.request(peer, Vec::new(), cx);
                return None;
            }
            OutboundFailure::Timeout => ServiceError::Timeout,
            OutboundFailure::ConnectionClosed
            | OutboundFailure::UnsupportedProtocols
            | OutboundFailure::Io(_) => ServiceError::Protocol,
        };
        answer_all(self.lookups.finish(&peer), Err(answer));
        None
    }

    /// Reports if other nodes cannot learn an address of this node's shard service.
    pub(super) fn check_shard_addresses(&mut self, cx: &Context<'_>) {
        // Updates the addresses.
        let _ = self.own_record(cx);
        match self.own_record.port_without_address(cx.now) {
            Some(port) => self.problems.report(
                NO_ADDRESS,
                format!(
                    "the shard service (UDP port {port}) has no address that was reached from outside: viewers cannot connect, and other nodes only through the overlay, which is slower"
                ),
                format!(
                    "forward UDP port {port} to this machine on the router and in firewalls; the node notices that within five minutes"
                ),
            ),
            None => self.problems.clear(NO_ADDRESS),
        }
    }
}

pub(super) fn answer_all(waiters: Vec<RecordSender>, answer: Result<ServiceRecord, ServiceError>) {
    for waiter in waiters {
        // Fails only if the caller no longer waits.
        let _ = waiter.send(answer.clone());
    }
}
