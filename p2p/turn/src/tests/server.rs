//! A simulated TURN server without I/O, with configurable faults.

use crate::message::TurnTransactionId;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};
use stun_rs::{
    Algorithm, AlgorithmId, DecoderContextBuilder, ErrorCode as Code, HMACKey, MessageClass,
    MessageDecoder, MessageDecoderBuilder, MessageEncoder, MessageMethod, StunAttribute,
    StunMessage, StunMessageBuilder, TransactionId,
    attributes::{
        stun::{
            AlternateServer, ErrorCode, MessageIntegrity, MessageIntegritySha256, Nonce,
            PasswordAlgorithm, PasswordAlgorithms, Realm, UserName, XorMappedAddress,
        },
        turn::{ChannelNumber, Data, LifeTime, XorPeerAddress, XorRelayedAddress},
    },
    methods::{ALLOCATE, CHANNEL_BIND, CREATE_PERMMISSION, DATA, REFRESH, SEND},
};

const USER: &str = "user";
const PASSWORD: &str = "pass";
const REALM: &str = "nsn";

/// Behaviour of the server.
#[derive(Clone, Debug)]
pub(super) struct ServerBehaviour {
    /// Whether requests must be authenticated.
    pub(super) requires_auth: bool,
    /// Whether SHA-256 is offered.
    pub(super) sha256: bool,
    pub(super) lifetime: u32,
    /// Number of requests after which the nonce changes; 0 for never.
    pub(super) nonce_lifetime: usize,
    pub(super) relayed: SocketAddr,
    /// Responds to every request with this error.
    pub(super) refuses: Option<u16>,
    pub(super) redirects_to: Option<SocketAddr>,
    /// Refuses these addresses as peers.
    pub(super) forbidden: Vec<IpAddr>,
    /// Corrupts the last byte of its integrity attributes.
    pub(super) forges_integrity: bool,
    pub(super) refuses_channels: bool,
}

impl Default for ServerBehaviour {
    fn default() -> Self {
        Self {
            requires_auth: true,
            sha256: false,
            lifetime: 600,
            nonce_lifetime: 0,
            relayed: "9.9.9.9:5000".parse().unwrap(),
            refuses: None,
            redirects_to: None,
            forbidden: Vec::new(),
            forges_integrity: false,
            refuses_channels: false,
        }
    }
}

/// A server with the state of one client.
#[derive(Debug, Default)]
pub(super) struct Server {
    pub(super) behaviour: ServerBehaviour,
    pub(super) allocated: bool,
    pub(super) permissions: Vec<IpAddr>,
    pub(super) channels: BTreeMap<u16, SocketAddr>,
    /// Data received for peers.
    pub(super) relayed: Vec<(SocketAddr, Vec<u8>)>,
    /// Number of requests by method.
    pub(super) requests_by_method: BTreeMap<u16, usize>,
    requests: usize,
}

fn attribute<T>(message: &StunMessage, read: impl Fn(&StunAttribute) -> Option<T>) -> Option<T> {
    message.attributes().iter().find_map(read)
}

impl Server {
    pub(super) fn new(behaviour: ServerBehaviour) -> Self {
        Self { behaviour, ..Self::default() }
    }

    fn nonce(&self) -> Nonce {
        let nonce_number = match self.behaviour.nonce_lifetime {
            0 => 0,
            lifetime => self.requests / lifetime,
        };
        // The cookie announces a choice of algorithms.
        let cookie = if self.behaviour.sha256 { "obMatJos2gAAA" } else { "" };
        Nonce::new(format!("{cookie}nonce{nonce_number}")).unwrap()
    }

    fn key(&self) -> HMACKey {
        let algorithm = if self.behaviour.sha256 { AlgorithmId::SHA256 } else { AlgorithmId::MD5 };
        HMACKey::new_long_term(USER, REALM, PASSWORD, Algorithm::from(algorithm)).unwrap()
    }

    /// Responds to a datagram of the client.
    pub(super) fn respond(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        if bytes[0] & 0xc0 == 0x40 {
            let number = u16::from_be_bytes([bytes[0], bytes[1]]);
            let length = usize::from(u16::from_be_bytes([bytes[2], bytes[3]]));
            let peer = self.channels[&number];
            self.relayed.push((peer, bytes[4..4 + length].to_vec()));
            return None;
        }
        let (message, _) = MessageDecoder::default().decode(bytes).unwrap();
        if message.class() == MessageClass::Indication {
            if message.method() == SEND {
                let peer = peer_of(&message).unwrap();
                let data = attribute(&message, |a| a.as_data().ok().map(|d| d.to_vec())).unwrap();
                if self.permissions.contains(&peer.ip()) {
                    self.relayed.push((peer, data));
                }
            }
            return None;
        }
        *self.requests_by_method.entry(message.method().as_u16()).or_default() += 1;
        self.requests += 1;
        let id = *message.transaction_id().as_bytes();
        let method = message.method();
        if let Some(to) = self.behaviour.redirects_to {
            let alternate = AlternateServer::from(to).into();
            return Some(self.error(id, method, 300, vec![alternate], false));
        }
        if self.behaviour.requires_auth {
            let nonce = attribute(&message, |a| a.as_nonce().ok().cloned());
            match nonce {
                None => return Some(self.challenge(id, method, 401)),
                Some(nonce) if nonce != self.nonce() => {
                    return Some(self.challenge(id, method, 438));
                }
                Some(_) if !self.is_authentic(bytes, &message) => {
                    return Some(self.challenge(id, method, 401));
                }
                Some(_) => {}
            }
        }
        if let Some(code) = self.behaviour.refuses {
            return Some(self.error(id, method, code, vec![], true));
        }
        Some(self.serve(id, &message))
    }

    fn is_authentic(&self, bytes: &[u8], message: &StunMessage) -> bool {
        let context = DecoderContextBuilder::default().with_key(self.key()).with_validation();
        let decoder = MessageDecoderBuilder::default().with_context(context.build()).build();
        let name = attribute(message, |a| a.as_user_name().ok().cloned());
        let integrity = match self.behaviour.sha256 {
            true => message.get::<MessageIntegritySha256>().is_some(),
            false => message.get::<MessageIntegrity>().is_some(),
        };
        decoder.decode(bytes).is_ok() && name == UserName::new(USER).ok() && integrity
    }

    fn serve(&mut self, id: TurnTransactionId, message: &StunMessage) -> Vec<u8> {
        let method = message.method();
        let lifetime = attribute(message, |a| a.as_life_time().ok().map(|l| l.as_u32()));
        let peer = peer_of(message);
        if peer.is_some_and(|peer| self.behaviour.forbidden.contains(&peer.ip())) {
            return self.error(id, method, 403, vec![], true);
        }
        let mut attributes: Vec<StunAttribute> = vec![];
        match method {
            ALLOCATE if self.allocated => return self.error(id, method, 437, vec![], true),
            ALLOCATE => {
                self.allocated = true;
                attributes.push(XorRelayedAddress::from(self.behaviour.relayed).into());
                attributes.push(LifeTime::from(self.behaviour.lifetime).into());
                let mapped = super::at("8.8.8.8:1000");
                attributes.push(XorMappedAddress::from(mapped).into());
            }
            _ if !self.allocated => return self.error(id, method, 437, vec![], true),
            REFRESH if lifetime == Some(0) => {
                self.allocated = false;
                attributes.push(LifeTime::from(0).into());
            }
            REFRESH => attributes.push(LifeTime::from(self.behaviour.lifetime).into()),
            CREATE_PERMMISSION => self.permissions.push(peer.unwrap().ip()),
            CHANNEL_BIND if self.behaviour.refuses_channels => {
                return self.error(id, method, 508, vec![], true);
            }
            CHANNEL_BIND => {
                let number =
                    attribute(message, |a| a.as_channel_number().ok().map(ChannelNumber::number));
                self.channels.insert(number.unwrap(), peer.unwrap());
            }
            other => panic!("unexpected request {other:?}"),
        }
        self.encode(
            id,
            method,
            MessageClass::SuccessResponse,
            attributes,
            self.behaviour.requires_auth,
        )
    }

    /// Encodes a peer's data as a Data indication.
    pub(super) fn data(from: SocketAddr, payload: &[u8]) -> Vec<u8> {
        let attributes = vec![XorPeerAddress::from(from).into(), Data::new(payload).into()];
        Self::default().encode([3; 12], DATA, MessageClass::Indication, attributes, false)
    }

    fn challenge(&self, id: TurnTransactionId, method: MessageMethod, code: u16) -> Vec<u8> {
        let mut attributes = vec![Realm::new(REALM).unwrap().into(), self.nonce().into()];
        if self.behaviour.sha256 {
            let both = [AlgorithmId::MD5, AlgorithmId::SHA256];
            let both = both.map(|id| PasswordAlgorithm::new(Algorithm::from(id))).to_vec();
            attributes.push(PasswordAlgorithms::from(both).into());
        }
        self.error(id, method, code, attributes, false)
    }

    fn error(
        &self,
        id: TurnTransactionId,
        method: MessageMethod,
        code: u16,
        mut attributes: Vec<StunAttribute>,
        authenticated: bool,
    ) -> Vec<u8> {
        attributes.insert(0, ErrorCode::new(Code::new(code, "no").unwrap()).into());
        let authenticated = authenticated && self.behaviour.requires_auth;
        self.encode(id, method, MessageClass::ErrorResponse, attributes, authenticated)
    }

    fn encode(
        &self,
        id: TurnTransactionId,
        method: MessageMethod,
        class: MessageClass,
        attributes: Vec<StunAttribute>,
        authenticated: bool,
    ) -> Vec<u8> {
        let mut builder =
            StunMessageBuilder::new(method, class).with_transaction_id(TransactionId::from(id));
        for attribute in attributes {
            builder = builder.with_attribute(attribute);
        }
        if authenticated && self.behaviour.sha256 {
            builder = builder.with_attribute(MessageIntegritySha256::new(self.key()));
        } else if authenticated {
            builder = builder.with_attribute(MessageIntegrity::new(self.key()));
        }
        let mut bytes = vec![0; 2048];
        let length = MessageEncoder::default().encode(&mut bytes, &builder.build()).unwrap();
        bytes.truncate(length);
        if authenticated && self.behaviour.forges_integrity {
            *bytes.last_mut().unwrap() ^= 1;
        }
        bytes
    }
}

fn peer_of(message: &StunMessage) -> Option<SocketAddr> {
    attribute(message, |a| a.as_xor_peer_address().ok().map(|a| *a.socket_address()))
}
