//! STUN binding requests and responses (RFC 8489), with the server's alternate address (RFC 5780).

use super::StunOutcome;
use std::net::SocketAddr;
use stun_rs::{
    MessageClass, MessageDecoder, MessageEncoder, StunMessage, StunMessageBuilder, TransactionId,
    attributes::{
        discovery::OtherAddress,
        stun::{ErrorCode, MappedAddress, XorMappedAddress},
    },
    methods::BINDING,
};

/// Maximum size of a response, in bytes. RFC 8489, section 6.1, limits messages to less than 1,280
/// bytes if the path MTU is unknown.
pub(super) const MAX_BYTES: usize = 1280;

/// Size of a request, which is a header without attributes, in bytes.
const REQUEST_BYTES: usize = 20;

/// Attributes of RFC 3489 that later versions reserve: RESPONSE-ADDRESS, SOURCE-ADDRESS,
/// CHANGED-ADDRESS, PASSWORD and REFLECTED-FROM. Old servers send them with each response, and
/// clients must ignore them (RFC 5389, section 12.1).
const OBSOLETE_ATTRIBUTES: [u16; 5] = [0x0002, 0x0004, 0x0005, 0x0007, 0x000b];

/// Transaction id of 96 bits (RFC 8489, section 5).
pub(super) type StunTransactionId = [u8; 12];

/// Response of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BindingResponse {
    /// The reflexive address, and the server's alternate address if it has one.
    Mapped { mapped: SocketAddr, other: Option<SocketAddr> },
    /// An error code.
    Refused(u16),
}

/// Encodes a binding request.
pub(super) fn encode_binding_request(id: StunTransactionId) -> Vec<u8> {
    let message = StunMessageBuilder::new(BINDING, MessageClass::Request)
        .with_transaction_id(TransactionId::from(id))
        .build();
    let mut bytes = vec![0; REQUEST_BYTES];
    // Fails only if the buffer is too short; then nothing is sent.
    let length = MessageEncoder::default().encode(&mut bytes, &message).unwrap_or_default();
    bytes.truncate(length);
    bytes
}

/// Decodes a binding response with its transaction id. Anything else is oversized or malformed.
pub(super) fn decode_binding_response(
    bytes: &[u8],
) -> Result<(StunTransactionId, BindingResponse), StunOutcome> {
    if bytes.len() > MAX_BYTES {
        return Err(StunOutcome::Oversized);
    }
    let (message, _) =
        MessageDecoder::default().decode(bytes).map_err(|_| StunOutcome::Malformed)?;
    if message.method() != BINDING {
        return Err(StunOutcome::Malformed);
    }
    let id = *message.transaction_id().as_bytes();
    match message.class() {
        MessageClass::SuccessResponse => {
            let unknown = |a: &stun_rs::StunAttribute| {
                let kind = a.attribute_type();
                a.is_unknown()
                    && kind.is_comprehension_required()
                    && !OBSOLETE_ATTRIBUTES.contains(&kind.as_u16())
            };
            // A response with an unknown comprehension-required attribute must be discarded (RFC
            // 8489, section 6.3.3).
            if message.attributes().iter().any(unknown) {
                return Err(StunOutcome::Malformed);
            }
            let mapped = mapped(&message).ok_or(StunOutcome::Malformed)?;
            let other = message
                .get::<OtherAddress>()
                .and_then(|a| a.as_other_address().ok())
                .map(|a| *a.socket_address());
            Ok((id, BindingResponse::Mapped { mapped, other }))
        }
        MessageClass::ErrorResponse => {
            let code = message
                .get::<ErrorCode>()
                .and_then(|a| a.as_error_code().ok())
                .map(|a| a.error_code().error_code())
                .ok_or(StunOutcome::Malformed)?;
            Ok((id, BindingResponse::Refused(code)))
        }
        MessageClass::Request | MessageClass::Indication => Err(StunOutcome::Malformed),
    }
}

/// Returns the reflexive address. Servers older than RFC 5389 send only MAPPED-ADDRESS, which some
/// NATs rewrite.
fn mapped(message: &StunMessage) -> Option<SocketAddr> {
    let xored = message
        .get::<XorMappedAddress>()
        .and_then(|a| a.as_xor_mapped_address().ok())
        .map(|a| *a.socket_address());
    let plain = || {
        let plain = message.get::<MappedAddress>()?.as_mapped_address().ok()?;
        Some(*plain.socket_address())
    };
    xored.or_else(plain)
}

/// Encodes server responses for the STUN tests of this crate.
#[cfg(test)]
pub(super) mod testing {
    use super::*;
    use stun_rs::{ErrorCode as Code, StunAttribute};

    fn encode(
        id: StunTransactionId,
        class: MessageClass,
        attributes: Vec<StunAttribute>,
    ) -> Vec<u8> {
        let mut builder =
            StunMessageBuilder::new(BINDING, class).with_transaction_id(TransactionId::from(id));
        for attribute in attributes {
            builder = builder.with_attribute(attribute);
        }
        let mut bytes = vec![0; 512];
        let length = MessageEncoder::default().encode(&mut bytes, &builder.build()).unwrap();
        bytes.truncate(length);
        bytes
    }

    /// Decodes the transaction id of a request.
    pub(in super::super) fn request_id(bytes: &[u8]) -> StunTransactionId {
        *MessageDecoder::default().decode(bytes).unwrap().0.transaction_id().as_bytes()
    }

    pub(in super::super) fn success(
        id: StunTransactionId,
        mapped: Option<SocketAddr>,
        other: Option<SocketAddr>,
    ) -> Vec<u8> {
        let mut attributes = Vec::new();
        if let Some(mapped) = mapped {
            attributes.push(XorMappedAddress::from(mapped).into());
        }
        if let Some(other) = other {
            attributes.push(OtherAddress::from(other).into());
        }
        encode(id, MessageClass::SuccessResponse, attributes)
    }

    pub(in super::super) fn refusal(id: StunTransactionId, code: u16) -> Vec<u8> {
        let attributes = vec![ErrorCode::new(Code::new(code, "no").unwrap()).into()];
        encode(id, MessageClass::ErrorResponse, attributes)
    }
}

#[cfg(test)]
mod tests {
    use super::{testing::*, *};
    use proptest::prelude::*;

    const ID: StunTransactionId = *b"abcdefghijkl";

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn request_has_the_format_of_the_rfc() {
        let plain = encode_binding_request(ID);
        assert_eq!(plain[..8], [0, 1, 0, 0, 0x21, 0x12, 0xa4, 0x42]);
        assert_eq!(plain[8..], ID);
    }

    #[test]
    fn responses_round_trip() {
        let (mapped, other) = (at("9.8.7.6:54321"), at("1.1.1.1:3479"));
        let read = decode_binding_response(&success(ID, Some(mapped), Some(other)));
        assert_eq!(read, Ok((ID, BindingResponse::Mapped { mapped, other: Some(other) })));
        let v6 = at("[2606:4700::1]:9");
        let read = decode_binding_response(&success(ID, Some(v6), None));
        assert_eq!(read, Ok((ID, BindingResponse::Mapped { mapped: v6, other: None })));
        let read = decode_binding_response(&refusal(ID, 420));
        assert_eq!(read, Ok((ID, BindingResponse::Refused(420))));
    }

    #[test]
    fn invalid_responses_are_classified() {
        assert_eq!(decode_binding_response(&success(ID, None, None)), Err(StunOutcome::Malformed));
        assert_eq!(
            decode_binding_response(&encode_binding_request(ID)),
            Err(StunOutcome::Malformed)
        );
        assert_eq!(decode_binding_response(&[0; MAX_BYTES + 1]), Err(StunOutcome::Oversized));
        let whole = success(ID, Some(at("9.8.7.6:1")), Some(at("1.1.1.1:2")));
        for length in 0..whole.len() {
            assert_eq!(
                decode_binding_response(&whole[..length]),
                Err(StunOutcome::Malformed),
                "{length} bytes"
            );
        }
        // Attribute 0x7fff is comprehension-required and unknown.
        let mut unknown = success(ID, Some(at("9.8.7.6:1")), None);
        unknown.extend_from_slice(&[0x7f, 0xff, 0, 0]);
        unknown[3] += 4;
        assert_eq!(decode_binding_response(&unknown), Err(StunOutcome::Malformed));
    }

    #[test]
    fn response_of_an_rfc_3489_server_is_accepted() {
        // MAPPED-ADDRESS, SOURCE-ADDRESS and CHANGED-ADDRESS.
        let mut response = vec![1, 1, 0, 36, 0x21, 0x12, 0xa4, 0x42];
        response.extend_from_slice(&ID);
        for (kind, address) in [(1, [9, 8, 7, 6]), (4, [1, 1, 1, 1]), (5, [1, 1, 1, 2])] {
            response.extend_from_slice(&[0, kind, 0, 8, 0, 1, 0x0d, 0x96]);
            response.extend_from_slice(&address);
        }
        let mapped = BindingResponse::Mapped { mapped: at("9.8.7.6:3478"), other: None };
        assert_eq!(decode_binding_response(&response), Ok((ID, mapped)));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..1400)) {
            let _ = decode_binding_response(&bytes);
        }

        /// A valid header exercises the attribute parser.
        #[test]
        fn arbitrary_attributes_do_not_panic(
            class in prop_oneof![Just([1, 1]), Just([1, 0x11])],
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let mut message = class.to_vec();
            message.extend_from_slice(&u16::try_from(bytes.len()).unwrap().to_be_bytes());
            message.extend_from_slice(&[0x21, 0x12, 0xa4, 0x42]);
            message.extend_from_slice(&ID);
            message.extend_from_slice(&bytes);
            let _ = decode_binding_response(&message);
        }

        #[test]
        fn modified_response_does_not_panic(at in 0..40usize, to: u8) {
            let mapped = "9.8.7.6:1".parse().unwrap();
            let mut bytes = success(ID, Some(mapped), Some(mapped));
            if let Some(byte) = bytes.get_mut(at) {
                *byte = to;
            }
            let _ = decode_binding_response(&bytes);
        }
    }
}
