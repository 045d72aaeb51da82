//! Encoding and decoding of TURN messages (RFC 8656 over RFC 8489).

use super::{
    credentials::RequestAuth,
    outcome::{RequestKind, TurnMessageError},
    socket::Datagram,
};
use std::net::{IpAddr, SocketAddr};
use stun_rs::{
    AddressFamily, DecoderContextBuilder, MessageClass, MessageDecoder, MessageDecoderBuilder,
    MessageEncoder, MessageMethod, StunMessage, StunMessageBuilder, TransactionId,
    attributes::{
        stun::{
            AlternateServer, ErrorCode, MessageIntegrity, MessageIntegritySha256, Nonce,
            PasswordAlgorithms, Realm, XorMappedAddress,
        },
        turn::{
            ChannelNumber, Data, LifeTime, RequestedAddressFamily, RequestedTrasport,
            XorPeerAddress, XorRelayedAddress,
        },
    },
    methods::{ALLOCATE, BINDING, CHANNEL_BIND, CREATE_PERMMISSION, DATA, REFRESH, SEND},
    protocols::UDP,
};

/// Maximum length of a message in bytes. QUIC datagrams have at most 1,452 bytes, and a server's
/// response about 1,600 if all its texts have their maximum length.
pub(super) const MAX_BYTES: usize = 2048;

/// Maximum length of a peer's datagram. A Send indication adds up to 56 bytes.
pub(super) const MAX_PAYLOAD: usize = MAX_BYTES - 64;

/// "Try Alternate": error code that comes with the address of another server (RFC 8489, 10).
const TRY_ALTERNATE: u16 = 300;

/// Transaction id, 96 bits (RFC 8489, 5).
pub(super) type TurnTransactionId = [u8; 12];

/// A request to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Allocate a relayed address of IPv6 or IPv4, with this lifetime in seconds.
    Allocate { v6: bool, lifetime: u32 },
    /// Refresh the allocation with this lifetime in seconds; 0 releases it.
    Refresh { lifetime: u32 },
    /// Create a permission for this IP address.
    CreatePermission(IpAddr),
    /// Bind a channel number to this address.
    ChannelBind { number: u16, peer: SocketAddr },
}

impl Request {
    pub(super) fn kind(&self) -> RequestKind {
        match self {
            Self::Allocate { .. } => RequestKind::Allocate,
            Self::Refresh { .. } => RequestKind::Refresh,
            Self::CreatePermission(_) => RequestKind::Permit,
            Self::ChannelBind { .. } => RequestKind::Bind,
        }
    }
}

/// The server's parameters for authenticated requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Challenge {
    pub(super) realm: Realm,
    pub(super) nonce: Nonce,
    pub(super) algorithms: Option<PasswordAlgorithms>,
}

/// The server's response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TurnResponse {
    /// Success, with the attributes that some requests return.
    Done { relayed: Option<SocketAddr>, mapped: Option<SocketAddr>, lifetime: Option<u32> },
    /// The request should go to another server.
    Redirect(SocketAddr),
    /// Error code, and the challenge if there is one.
    Refused { code: u16, challenge: Option<Challenge> },
}

/// A received message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ServerMessage {
    /// Response to a request.
    Response { id: TurnTransactionId, kind: RequestKind, response: TurnResponse },
    /// Data that a peer sent to the relayed address.
    Data(Datagram),
}

fn method(kind: RequestKind) -> MessageMethod {
    match kind {
        RequestKind::Allocate => ALLOCATE,
        RequestKind::Refresh => REFRESH,
        RequestKind::Permit => CREATE_PERMMISSION,
        RequestKind::Bind => CHANNEL_BIND,
    }
}

fn encode(message: &StunMessage) -> Option<Vec<u8>> {
    let mut bytes = vec![0; MAX_BYTES];
    let length = MessageEncoder::default().encode(&mut bytes, message).ok()?;
    bytes.truncate(length);
    Some(bytes)
}

/// Encodes a request, authenticated if `auth` is given. `None` if it is too long.
pub(super) fn encode_request(
    id: TurnTransactionId,
    request: &Request,
    auth: Option<&RequestAuth>,
) -> Option<Vec<u8>> {
    let mut builder = StunMessageBuilder::new(method(request.kind()), MessageClass::Request)
        .with_transaction_id(TransactionId::from(id));
    builder = match request {
        Request::Allocate { v6, lifetime } => {
            let builder = builder
                .with_attribute(RequestedTrasport::new(UDP))
                .with_attribute(LifeTime::from(*lifetime));
            // Servers without IPv6 may not know this attribute (RFC 8656, 7.1).
            match v6 {
                true => builder.with_attribute(RequestedAddressFamily::new(AddressFamily::IPv6)),
                false => builder,
            }
        }
        Request::Refresh { lifetime } => builder.with_attribute(LifeTime::from(*lifetime)),
        Request::CreatePermission(ip) => {
            builder.with_attribute(XorPeerAddress::from(SocketAddr::new(*ip, 0)))
        }
        Request::ChannelBind { number, peer } => builder
            .with_attribute(ChannelNumber::new(*number))
            .with_attribute(XorPeerAddress::from(*peer)),
    };
    if let Some(auth) = auth {
        builder = builder
            .with_attribute(auth.name.clone())
            .with_attribute(auth.realm.clone())
            .with_attribute(auth.nonce.clone());
        builder = match auth.selected_algorithm() {
            Some((offered, chosen)) => builder
                .with_attribute(offered)
                .with_attribute(chosen)
                .with_attribute(MessageIntegritySha256::new(auth.key.clone())),
            None => builder.with_attribute(MessageIntegrity::new(auth.key.clone())),
        };
    }
    encode(&builder.build())
}

/// Encodes a Send indication, for an address without a channel. `None` if the datagram is too long.
pub(super) fn encode_send_indication(
    id: TurnTransactionId,
    to: SocketAddr,
    payload: &[u8],
) -> Option<Vec<u8>> {
    if payload.len() > MAX_PAYLOAD {
        return None;
    }
    let builder = StunMessageBuilder::new(SEND, MessageClass::Indication)
        .with_transaction_id(TransactionId::from(id))
        .with_attribute(XorPeerAddress::from(to))
        .with_attribute(Data::new(payload));
    encode(&builder.build())
}

/// Encodes a Binding indication: it needs no response and keeps a NAT's mapping (RFC 8489, 11).
pub(super) fn encode_binding_indication(id: TurnTransactionId) -> Option<Vec<u8>> {
    let builder = StunMessageBuilder::new(BINDING, MessageClass::Indication);
    encode(&builder.with_transaction_id(TransactionId::from(id)).build())
}

fn decode(decoder: &MessageDecoder, bytes: &[u8]) -> Result<StunMessage, TurnMessageError> {
    match decoder.decode(bytes) {
        Ok((message, length)) if length == bytes.len() => Ok(message),
        _ => Err(TurnMessageError::Malformed),
    }
}

/// Decodes a message of a server.
pub(super) fn decode_message(bytes: &[u8]) -> Result<ServerMessage, TurnMessageError> {
    if bytes.len() > MAX_BYTES {
        return Err(TurnMessageError::Oversized);
    }
    let message = decode(&MessageDecoder::default(), bytes)?;
    let unknown = |a: &stun_rs::StunAttribute| {
        a.is_unknown() && a.attribute_type().is_comprehension_required()
    };
    // A message with an unknown comprehension-required attribute is invalid (RFC 8489, 6.3.3).
    let has_unknown = message.attributes().iter().any(unknown);
    match (message.method(), message.class()) {
        (DATA, MessageClass::Indication) if !has_unknown => {
            parse_data(&message).ok_or(TurnMessageError::Malformed)
        }
        (method, class) => {
            let kind = match method {
                ALLOCATE => RequestKind::Allocate,
                REFRESH => RequestKind::Refresh,
                CREATE_PERMMISSION => RequestKind::Permit,
                CHANNEL_BIND => RequestKind::Bind,
                _ => return Err(TurnMessageError::Malformed),
            };
            let response = match class {
                MessageClass::SuccessResponse if !has_unknown => parse_success(&message),
                MessageClass::ErrorResponse => {
                    parse_error(&message).ok_or(TurnMessageError::Malformed)?
                }
                _ => return Err(TurnMessageError::Malformed),
            };
            Ok(ServerMessage::Response { id: *message.transaction_id().as_bytes(), kind, response })
        }
    }
}

fn parse_data(message: &StunMessage) -> Option<ServerMessage> {
    let peer = *message.get::<XorPeerAddress>()?.as_xor_peer_address().ok()?.socket_address();
    let payload = message.get::<Data>()?.as_data().ok()?.as_bytes().to_vec();
    Some(ServerMessage::Data(Datagram { peer, payload }))
}

fn parse_success(message: &StunMessage) -> TurnResponse {
    let relayed = message.get::<XorRelayedAddress>();
    let relayed =
        relayed.and_then(|a| a.as_xor_relayed_address().ok()).map(|a| *a.socket_address());
    let mapped = message.get::<XorMappedAddress>();
    let mapped = mapped.and_then(|a| a.as_xor_mapped_address().ok()).map(|a| *a.socket_address());
    let lifetime = message.get::<LifeTime>();
    let lifetime = lifetime.and_then(|a| a.as_life_time().ok()).map(|a| a.as_u32());
    TurnResponse::Done { relayed, mapped, lifetime }
}

fn parse_error(message: &StunMessage) -> Option<TurnResponse> {
    let code = message.get::<ErrorCode>()?.as_error_code().ok()?.error_code().error_code();
    let alternate = message.get::<AlternateServer>();
    let alternate = alternate.and_then(|a| a.as_alternate_server().ok());
    if let Some(server) = alternate.filter(|_| code == TRY_ALTERNATE) {
        return Some(TurnResponse::Redirect(*server.socket_address()));
    }
    let challenge = || {
        Some(Challenge {
            realm: message.get::<Realm>()?.as_realm().ok()?.clone(),
            nonce: message.get::<Nonce>()?.as_nonce().ok()?.clone(),
            algorithms: match message.get::<PasswordAlgorithms>() {
                Some(algorithms) => Some(algorithms.as_password_algorithms().ok()?.clone()),
                None => None,
            },
        })
    };
    Some(TurnResponse::Refused { code, challenge: challenge() })
}

/// Whether the integrity attribute of a message is valid for the key.
pub(super) fn is_authentic(bytes: &[u8], auth: &RequestAuth) -> bool {
    let context = DecoderContextBuilder::default().with_key(auth.key.clone()).with_validation();
    let decoder = MessageDecoderBuilder::default().with_context(context.build()).build();
    // All integrity attributes must be valid, and the type that this node used must be present.
    decode(&decoder, bytes).is_ok_and(|message| match auth.is_sha256() {
        true => message.get::<MessageIntegritySha256>().is_some(),
        false => message.get::<MessageIntegrity>().is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{credentials::Credentials, tests::at};

    const ID: TurnTransactionId = *b"abcdefghijkl";

    /// The attributes of a message: type and value.
    fn attributes(bytes: &[u8]) -> Vec<(u16, Vec<u8>)> {
        let mut found = Vec::new();
        let mut rest = &bytes[20..];
        while !rest.is_empty() {
            let kind = u16::from_be_bytes([rest[0], rest[1]]);
            let length = usize::from(u16::from_be_bytes([rest[2], rest[3]]));
            found.push((kind, rest[4..4 + length].to_vec()));
            rest = &rest[4 + length.next_multiple_of(4)..];
        }
        found
    }

    #[test]
    fn requests_have_the_layout_of_the_rfc() {
        let unsigned =
            encode_request(ID, &Request::Allocate { v6: false, lifetime: 600 }, None).unwrap();
        assert_eq!(unsigned[..8], [0, 3, 0, 16, 0x21, 0x12, 0xa4, 0x42]);
        assert_eq!(unsigned[8..20], ID);
        // REQUESTED-TRANSPORT: UDP is 17. LIFETIME.
        let expected = [(0x19, vec![17, 0, 0, 0]), (0xd, vec![0, 0, 2, 0x58])];
        assert_eq!(attributes(&unsigned), expected);
        let v6 = encode_request(ID, &Request::Allocate { v6: true, lifetime: 600 }, None).unwrap();
        assert_eq!(attributes(&v6)[2], (0x17, vec![2, 0, 0, 0]));
        let bind = Request::ChannelBind { number: 0x4001, peer: at("1.2.3.4:5") };
        let bind = encode_request(ID, &bind, None).unwrap();
        assert_eq!(bind[..2], [0, 9]);
        // Port and address are XORed with the magic cookie (RFC 8489, 14.2).
        let xored = vec![0, 1, 0x21, 0x17, 0x20, 0x10, 0xa7, 0x46];
        assert_eq!(attributes(&bind), [(0xc, vec![0x40, 1, 0, 0]), (0x12, xored)]);
        assert_eq!(encode_binding_indication(ID).unwrap()[..4], [0, 0x11, 0, 0]);
    }

    #[test]
    fn message_integrity_depends_on_the_key() {
        let credentials = Credentials::parse("user\npass").unwrap();
        let challenge = Challenge {
            realm: Realm::new("realm").unwrap(),
            nonce: Nonce::new("nonce").unwrap(),
            algorithms: None,
        };
        let auth = credentials.authenticate(&challenge).unwrap();
        let bytes = encode_request(ID, &Request::Refresh { lifetime: 0 }, Some(&auth)).unwrap();
        let kinds: Vec<u16> = attributes(&bytes).into_iter().map(|(kind, _)| kind).collect();
        assert_eq!(kinds, [0xd, 0x6, 0x14, 0x15, 0x8], "user name, realm, nonce and integrity");
        assert!(is_authentic(&bytes, &auth));
        let other = Credentials::parse("user\nother").unwrap().authenticate(&challenge).unwrap();
        assert!(!is_authentic(&bytes, &other));
        let unsigned = encode_request(ID, &Request::Refresh { lifetime: 0 }, None).unwrap();
        assert!(!is_authentic(&unsigned, &auth), "missing integrity is invalid");
        assert!(!bytes.windows(4).any(|four| four == b"pass"));
    }
}
