//! AutoNAT v2 messages of the client side.
//!
//! Numbers and names are those of libp2p's specification `autonat/autonat-v2.md`. Messages are
//! length-delimited.

use crate::{
    Multiaddr,
    delimited::{read, write},
};
use futures::{AsyncRead, AsyncWrite, AsyncWriteExt};
use libp2p::StreamProtocol;
use std::io;

pub(super) const DIAL_REQUEST: StreamProtocol =
    StreamProtocol::new("/libp2p/autonat/2/dial-request");
pub(super) const DIAL_BACK: StreamProtocol = StreamProtocol::new("/libp2p/autonat/2/dial-back");

/// Maximum size of a response: three small numbers.
const MAX_RESPONSE: usize = 64;

/// Maximum size of a dial-back: an 8-byte nonce with its tag.
const MAX_DIAL_BACK: usize = 16;

/// Number of bytes that a server may request before it dials an address other than the observed
/// one. This cost protects third parties from being dialled by servers on an attacker's behalf.
const DIAL_DATA: std::ops::RangeInclusive<u64> = 30_000..=100_000;

/// Bytes of data per message.
const DATA_CHUNK: u64 = 4096;

mod status {
    pub(super) const OK: i32 = 200;
    pub(super) const DIAL_ERROR: i32 = 100;
    pub(super) const DIAL_BACK_ERROR: i32 = 101;
}

#[derive(Clone, PartialEq, prost::Message)]
struct Message {
    #[prost(message, optional, tag = "1")]
    dial_request: Option<DialRequest>,
    #[prost(message, optional, tag = "2")]
    dial_response: Option<DialResponse>,
    #[prost(message, optional, tag = "3")]
    dial_data_request: Option<DialDataRequest>,
    #[prost(message, optional, tag = "4")]
    dial_data_response: Option<DialDataResponse>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DialRequest {
    #[prost(bytes = "vec", repeated, tag = "1")]
    addrs: Vec<Vec<u8>>,
    #[prost(fixed64, tag = "2")]
    nonce: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DialResponse {
    #[prost(int32, tag = "1")]
    status: i32,
    #[prost(uint32, tag = "2")]
    addr_idx: u32,
    #[prost(int32, tag = "3")]
    dial_status: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DialDataRequest {
    #[prost(uint32, tag = "1")]
    addr_idx: u32,
    #[prost(uint64, tag = "2")]
    num_bytes: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DialDataResponse {
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DialBack {
    #[prost(fixed64, tag = "1")]
    nonce: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DialBackResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Requests a dial-back to `addr` with `nonce`. Returns whether the server reports success, or an
/// error if its response says nothing about the address.
pub(super) async fn request_dial_back(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    addr: &Multiaddr,
    nonce: u64,
) -> io::Result<bool> {
    let request = DialRequest { addrs: vec![addr.to_vec()], nonce };
    write(stream, &Message { dial_request: Some(request), ..Message::default() }).await?;
    let mut message: Message = read(stream, MAX_RESPONSE).await?;
    if let Some(DialDataRequest { addr_idx, num_bytes }) = message.dial_data_request {
        if addr_idx != 0 || !DIAL_DATA.contains(&num_bytes) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut remaining = num_bytes;
        while remaining > 0 {
            let chunk = remaining.min(DATA_CHUNK);
            let data = vec![0; usize::try_from(chunk).unwrap_or_default()];
            let data = DialDataResponse { data };
            write(stream, &Message { dial_data_response: Some(data), ..Message::default() })
                .await?;
            remaining -= chunk;
        }
        message = read(stream, MAX_RESPONSE).await?;
    }
    let Some(response) = message.dial_response else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let DialResponse { status, addr_idx, dial_status } = response;
    match (status, addr_idx, dial_status) {
        (status::OK, 0, status::OK) => Ok(true),
        (status::OK, 0, status::DIAL_ERROR | status::DIAL_BACK_ERROR) => Ok(false),
        // The server refused, failed, or refers to another address.
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Reads the nonce of a dial-back.
pub(super) async fn read_dial_back(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<u64> {
    Ok(read::<DialBack>(stream, MAX_DIAL_BACK).await?.nonce)
}

/// Confirms the nonce to the server and closes the stream.
pub(super) async fn accept_dial_back(stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    // The status is zero, so the message is empty.
    write(stream, &DialBackResponse::default()).await?;
    stream.close().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delimited::tests::with_input;
    use futures::{executor::block_on, io::Cursor};
    use proptest::prelude::*;
    use prost::Message as _;

    fn addr() -> Multiaddr {
        "/ip4/9.9.9.9/tcp/1".parse().unwrap()
    }

    fn exchange(input: Vec<u8>) -> (Option<bool>, Vec<u8>) {
        let mut stream = with_input(input);
        let result = block_on(request_dial_back(&mut stream, &addr(), 7));
        (result.ok(), stream.get_ref().writer().clone())
    }

    fn response(status: i32, addr_idx: u32, dial_status: i32) -> Vec<u8> {
        let response = DialResponse { status, addr_idx, dial_status };
        Message { dial_response: Some(response), ..Message::default() }
            .encode_length_delimited_to_vec()
    }

    fn data_request(num_bytes: u64) -> Vec<u8> {
        let request = DialDataRequest { addr_idx: 0, num_bytes };
        Message { dial_data_request: Some(request), ..Message::default() }
            .encode_length_delimited_to_vec()
    }

    #[test]
    fn only_results_for_the_address_count() {
        assert_eq!(exchange(response(200, 0, 200)).0, Some(true));
        assert_eq!(exchange(response(200, 0, 100)).0, Some(false));
        assert_eq!(exchange(response(200, 0, 101)).0, Some(false));
        for (status, index, dial) in
            [(200, 1, 200), (0, 0, 0), (100, 0, 0), (101, 0, 0), (200, 0, 0)]
        {
            assert_eq!(exchange(response(status, index, dial)).0, None, "{status} {index} {dial}");
        }
        assert_eq!(exchange(Vec::new()).0, None);
    }

    #[test]
    fn dial_data_is_limited() {
        let input = [data_request(30_000), response(200, 0, 200)].concat();
        let (result, written) = exchange(input);
        assert_eq!(result, Some(true));
        assert!((30_000..31_000).contains(&written.len()), "{}", written.len());
        for invalid in [0, 29_999, 100_001, u64::MAX] {
            let (result, written) =
                exchange([data_request(invalid), response(200, 0, 200)].concat());
            assert_eq!(result, None);
            assert!(written.len() < 100, "{}", written.len());
        }
        let twice = [data_request(30_000), data_request(30_000), response(200, 0, 200)].concat();
        assert_eq!(exchange(twice).0, None);
    }

    #[test]
    fn dial_back_carries_the_nonce() {
        let mut bytes = Cursor::new(vec![9, 0x09, 1, 2, 3, 4, 5, 6, 7, 8]);
        let nonce = block_on(read_dial_back(&mut bytes)).unwrap();
        assert_eq!(nonce, u64::from_le_bytes([1, 2, 3, 4, 5, 6, 7, 8]));
        let mut stream = with_input(Vec::new());
        block_on(accept_dial_back(&mut stream)).unwrap();
        assert_eq!(*stream.get_ref().writer(), [0]);
        assert!(block_on(read_dial_back(&mut Cursor::new(vec![17; 18]))).is_err(), "too long");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = exchange(bytes.clone());
            let _ = block_on(read_dial_back(&mut Cursor::new(bytes)));
        }

        #[test]
        fn arbitrary_message_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let mut message = vec![u8::try_from(bytes.len()).unwrap()];
            message.extend_from_slice(&bytes);
            let _ = exchange(message.repeat(2));
        }
    }
}
