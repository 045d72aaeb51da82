//! Wire format of the service record protocol, `/nsn/<chain>/services/1`.
//!
//! A stream carries one request, which is a version byte, and one response, which is a
//! SCALE-encoded optional signed record. Each message ends when its sender closes its side of the
//! stream, and is read up to a maximum length.

use crate::Protocols;
use codec::{Decode, Encode};
use libp2p::StreamProtocol;
use nsn_base::scale_codec::{Message, ScaleCodec};

/// A second name of this protocol, which marks a super-node also while it has no service record.
pub(crate) fn origin_protocol(protocols: &Protocols) -> Option<StreamProtocol> {
    StreamProtocol::try_from_owned(format!("{}/origin/1", protocols.chain())).ok()
}

/// Request for the service record of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Request {
    /// Protocol version; see [`Request::CURRENT`].
    pub(crate) version: u8,
}

impl Request {
    const VERSION: u8 = 1;
    pub(crate) const CURRENT: Self = Self { version: Self::VERSION };
}

/// Response with the signed record; `None` if the peer offers no services.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Response {
    pub(crate) record: Option<Vec<u8>>,
}

/// Encodes and decodes requests and responses.
pub(crate) type Codec = ScaleCodec<Request, Response>;

impl Message for Request {
    const MAX_LEN: u64 = 4 * 1024;

    fn is_supported(&self) -> bool {
        self.version == Self::VERSION
    }
}

impl Message for Response {
    const MAX_LEN: u64 = 16 * 1024;
}

#[cfg(test)]
mod tests {
    use super::*;
    use codec::DecodeAll;
    use futures::{executor::block_on, io::Cursor};
    use libp2p::request_response::Codec as _;
    use proptest::prelude::*;

    const PROTOCOL: StreamProtocol = StreamProtocol::new("/test");

    #[test]
    fn encoded_messages_are_decoded() {
        let mut wire = Cursor::new(Vec::new());
        block_on(Codec::default().write_request(&PROTOCOL, &mut wire, Request::CURRENT)).unwrap();
        wire.set_position(0);
        let read = block_on(Codec::default().read_request(&PROTOCOL, &mut wire)).unwrap();
        assert_eq!(read, Request::CURRENT);

        let response = Response { record: Some(vec![7; 1000]) };
        let mut wire = Cursor::new(Vec::new());
        block_on(Codec::default().write_response(&PROTOCOL, &mut wire, response.clone())).unwrap();
        wire.set_position(0);
        assert_eq!(
            block_on(Codec::default().read_response(&PROTOCOL, &mut wire)).unwrap(),
            response
        );
    }

    #[test]
    fn released_messages_keep_their_bytes() {
        assert_eq!(Request::CURRENT.encode(), [1]);
        for (record, bytes) in [(None, &[0][..]), (Some(vec![7, 8]), &[1, 8, 7, 8])] {
            let response = Response { record };
            assert_eq!(response.encode(), bytes);
            assert_eq!(Response::decode_all(&mut &*bytes), Ok(response));
        }
    }

    #[test]
    fn oversized_messages_are_not_read_fully() {
        let mut wire = Cursor::new(vec![1; 1 << 20]);
        assert!(block_on(Codec::default().read_response(&PROTOCOL, &mut wire)).is_err());
        assert_eq!(wire.position(), Response::MAX_LEN + 1);
        let mut wire = Cursor::new(vec![1; 1 << 20]);
        assert!(block_on(Codec::default().read_request(&PROTOCOL, &mut wire)).is_err());
        assert_eq!(wire.position(), Request::MAX_LEN + 1);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = block_on(Codec::default().read_request(&PROTOCOL, &mut Cursor::new(bytes.clone())));
            let _ = block_on(Codec::default().read_response(&PROTOCOL, &mut Cursor::new(bytes)));
        }
    }
}
