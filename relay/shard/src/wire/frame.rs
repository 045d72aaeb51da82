//! Frames of the protocol: a big-endian `u16` length, then SCALE.

use super::StreamError;
use codec::{DecodeAll, Encode};

/// Maximum length of a header in bytes, without its length prefix.
pub const MAX_FRAME: usize = 4096;

/// Why a frame is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length is 0 or exceeds [`MAX_FRAME`].
    #[error("invalid header length {0}: must be 1 to {MAX_FRAME} bytes")]
    Length(usize),
    /// The stream ended within the frame.
    #[error("stream ended within a header")]
    Truncated,
    /// The bytes do not decode to the expected type, or have a remainder.
    #[error("cannot decode header: {0}")]
    Malformed(codec::Error),
}

/// Why a frame could not be read from a stream.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadFrameError {
    /// The peer sent an invalid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The stream or the connection broke.
    #[error("stream failed within a header")]
    Stream(#[source] StreamError),
}

/// A stream that can fill a buffer.
pub trait ReadExact: Send {
    /// Reads until `into` is full.
    ///
    /// # Errors
    /// [`FrameError::Truncated`] if the stream ends earlier.
    fn read_exact(
        &mut self,
        into: &mut [u8],
    ) -> impl Future<Output = Result<(), ReadFrameError>> + Send;
}

impl ReadExact for quinn::RecvStream {
    async fn read_exact(&mut self, into: &mut [u8]) -> Result<(), ReadFrameError> {
        quinn::RecvStream::read_exact(self, into).await.map_err(|error| match error {
            quinn::ReadExactError::FinishedEarly(_) => FrameError::Truncated.into(),
            quinn::ReadExactError::ReadError(error) => ReadFrameError::Stream(error.into()),
        })
    }
}

/// Encodes `message` with its length prefix.
///
/// # Errors
/// [`FrameError::Length`] if it exceeds [`MAX_FRAME`].
pub fn encode_frame(message: &impl Encode) -> Result<Vec<u8>, FrameError> {
    let body = message.encode();
    let length = u16::try_from(body.len())
        .ok()
        .filter(|length| (1..=MAX_FRAME).contains(&usize::from(*length)))
        .ok_or(FrameError::Length(body.len()))?;
    let mut frame = Vec::with_capacity(2 + body.len());
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(&body);
    Ok(frame)
}

/// Decodes and checks a length prefix.
fn length(prefix: [u8; 2]) -> Result<usize, FrameError> {
    let length = usize::from(u16::from_be_bytes(prefix));
    if (1..=MAX_FRAME).contains(&length) { Ok(length) } else { Err(FrameError::Length(length)) }
}

fn decode_body<T: DecodeAll>(body: &[u8]) -> Result<T, FrameError> {
    T::decode_all(&mut &*body).map_err(FrameError::Malformed)
}

/// Decodes the first frame of `bytes` and returns it with the remaining bytes.
///
/// # Errors
/// See [`FrameError`].
pub fn decode_frame<T: DecodeAll>(bytes: &[u8]) -> Result<(T, &[u8]), FrameError> {
    let (prefix, rest) = bytes.split_first_chunk::<2>().ok_or(FrameError::Truncated)?;
    let (body, rest) = rest.split_at_checked(length(*prefix)?).ok_or(FrameError::Truncated)?;
    Ok((decode_body(body)?, rest))
}

/// Reads one frame from a stream. Allocates at most [`MAX_FRAME`] bytes. Has no timeout of its own,
/// so the caller must set one.
///
/// # Errors
/// See [`ReadFrameError`].
pub async fn read_frame<T: DecodeAll>(stream: &mut impl ReadExact) -> Result<T, ReadFrameError> {
    let mut prefix = [0; 2];
    stream.read_exact(&mut prefix).await?;
    let mut body = vec![0; length(prefix)?];
    stream.read_exact(&mut body).await?;
    Ok(decode_body(&body)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        content::{BlobId, ContentId},
        wire::{
            Busy, Code, Cost, Encoding, MAX_HAS, Priority, Request, Response, ServedFrom,
            ServiceStatus, TimeSpent,
        },
    };
    use codec::Decode;
    use proptest::{collection::vec, prelude::*, sample::select};
    use std::fmt;

    /// Checks that `message` has this frame, given in hexadecimal digits with `ID` for an id.
    fn check<T: Encode + Decode + PartialEq + fmt::Debug>(message: T, frame: &str) {
        let frame = frame.replace("ID", &"07".repeat(32)).replace(' ', "");
        let frame = hex::decode(frame).unwrap();
        assert_eq!(encode_frame(&message).unwrap(), frame);
        assert_eq!(decode_frame(&[&frame[..], b"rest"].concat()), Ok((message, &b"rest"[..])));
        for len in 0..frame.len() {
            assert_eq!(decode_frame::<T>(&frame[..len]), Err(FrameError::Truncated));
        }
    }

    /// As version 6e46441 writes them.
    #[test]
    fn released_frames_keep_their_bytes() {
        let (id, fill) = (BlobId([7; 32]), true);
        let get = |range, encoding| Request::Get { id, range, encoding, fill };
        check(get(None, Encoding::Verified), "0024 00 ID 00 01 01");
        let frame = "0034 00 ID 01 0100000000000000 0200000000000000 00 01";
        check(get(Some((1, 2)), Encoding::Raw), frame);
        check(Request::Has { ids: vec![id] }, "0022 01 04 ID");
        check(Request::Status, "0001 02");
        let priorities = [Priority::Prefetch, Priority::Play, Priority::Seek];
        for (byte, priority) in priorities.into_iter().enumerate() {
            let (range, encoding) = (None, Encoding::Verified);
            let request = Request::GetAs { priority, id, range, encoding, fill };
            check(request, &format!("0025 03 0{byte} ID 00 01 01"));
        }
        check(Request::Kept { contents: vec![ContentId(id)] }, "0022 04 04 ID");
        check(Request::WasWhole { numbers: vec![7] }, "0006 09 04 07000000");
        check(Request::Stored { after: Some(ContentId(id)) }, "0022 10 01 ID");
        let verify = Request::Verify { leaving: id.0, contents: vec![ContentId(id)] };
        check(verify, "0042 11 ID 04 ID");
        check(Request::Barred { content: ContentId(id) }, "0021 0a ID");
        check(Request::Published { contents: vec![ContentId(id)] }, "0022 0b 04 ID");
        check(Request::Offer { content: ContentId(id) }, "0021 05 ID");

        let mut response = Response::ok(1, 2, Some(ServedFrom::Disk));
        let header = "00 0100000000000000 0200000000000000 0101 00";
        check(response.clone(), &format!("0014 {header}"));
        // The cost is appended after all older fields, on request only.
        response.cost = Cost::of(TimeSpent { queue_us: 1, disk_us: 64, upstream_us: 0 });
        check(response, &format!("0018 {header} 04 0101 00"));
        let busy = Busy { retry_after_ms: 1500, others: vec![vec![4, 1]] };
        let refusal = Response { busy: Some(busy), ..Response::refusal(Code::Busy) };
        check(refusal, "001b 05 0000000000000000 0000000000000000 00 01 dc050000 04 08 0401");
        let sources = [ServedFrom::Memory, ServedFrom::Disk, ServedFrom::Upstream];
        assert_eq!(sources.encode(), [0, 1, 2]);
        // The body of a response.
        let status = ServiceStatus { origin: true, relay: false, viewers: 3, max_viewers: 4 };
        check(status, "000a 01 00 03000000 04000000");
    }

    #[test]
    fn invalid_lengths_are_refused() {
        assert_eq!(decode_frame::<Request>(&[0, 0]), Err(FrameError::Length(0)));
        assert_eq!(decode_frame::<Request>(&[0x10, 0x01, 2]), Err(FrameError::Length(4097)));
        assert_eq!(decode_frame::<Request>(&[0xff, 0xff]), Err(FrameError::Length(65535)));
        assert!(encode_frame(&Request::Has { ids: vec![BlobId([0; 32]); MAX_HAS] }).is_ok());
        let many = Request::Has { ids: vec![BlobId([0; 32]); 128] };
        assert_eq!(encode_frame(&many), Err(FrameError::Length(4099)));
    }

    #[test]
    fn trailing_bytes_are_refused() {
        assert!(matches!(decode_frame::<Request>(&[0, 2, 2, 0]), Err(FrameError::Malformed(_))));
    }

    /// As version b303d338 writes them.
    #[test]
    fn released_requests_of_live_streams() {
        let follow = |viewers| Request::Follow { channel: [7; 32], after: 5, viewers };
        check(follow(None), "002a 06 ID 0500000000000000 00");
        check(follow(Some(3)), "002e 06 ID 0500000000000000 01 03000000");
        check(Request::Live { channel: [7; 32] }, "0021 07 ID");
    }

    /// As version 622e5927 writes it.
    #[test]
    fn released_request_for_the_film_of_a_stream() {
        let content = ContentId(BlobId([7; 32]));
        let film = |title| Request::Film { channel: [7; 32], stream: 5, content, title };
        check(film(None), "004a 08 ID 0500000000000000 ID 00");
        check(film(Some("A".into())), "004c 08 ID 0500000000000000 ID 01 04 41");
    }

    #[test]
    fn request_for_a_film_file_keeps_its_layout() {
        let content = ContentId(BlobId([7; 32]));
        let request = Request::FilmFile {
            channel: [7; 32],
            stream: 5,
            content,
            pieces: content,
            title: None,
        };
        check(request, "006a 0c ID 0500000000000000 ID ID 00");
    }

    #[test]
    fn requests_for_qualities_and_the_past_keep_their_layout() {
        use crate::{
            content::{ShardId, manifest::ShardEntry},
            live::Position,
        };

        let channel = [7; 32];
        check(
            Request::FollowQuality { channel, quality: 2, after: 5 },
            "002a 0d ID 02 0500000000000000",
        );

        let heads = |from| Request::PastHeads { channel, stream: 5, quality: 2, from };
        check(heads(Position::Part(3)), "002f 0e ID 0500000000000000 02 00 03000000");
        check(heads(Position::Millis(3)), "002f 0e ID 0500000000000000 02 01 03000000");

        let part = ShardEntry { id: ShardId(BlobId([7; 32])), len: 9 };
        check(Request::Part { channel, part, is_past: true }, "0046 0f ID ID 09000000 01");
    }

    /// Requests of all kinds.
    fn request() -> impl Strategy<Value = Request> {
        let id = || any::<[u8; 32]>().prop_map(BlobId);
        let encoding = || select(vec![Encoding::Raw, Encoding::Verified]);
        let get = || (id(), any::<Option<(u64, u64)>>(), encoding(), any::<bool>());
        let priority = select(vec![Priority::Prefetch, Priority::Play, Priority::Seek]);

        prop_oneof![
            get().prop_map(|(id, range, encoding, fill)| Request::Get {
                id,
                range,
                encoding,
                fill
            }),
            vec(id(), 0..=MAX_HAS).prop_map(|ids| Request::Has { ids }),
            Just(Request::Status),
            (priority, get()).prop_map(|(priority, (id, range, encoding, fill))| {
                Request::GetAs { priority, id, range, encoding, fill }
            }),
            vec(id().prop_map(ContentId), 0..=MAX_HAS)
                .prop_map(|contents| Request::Kept { contents }),
            id().prop_map(|id| Request::Offer { content: ContentId(id) }),
            any::<([u8; 32], u64, Option<u32>)>()
                .prop_map(|(channel, after, viewers)| Request::Follow { channel, after, viewers }),
            any::<[u8; 32]>().prop_map(|channel| Request::Live { channel }),
            (any::<([u8; 32], u64, Option<String>)>(), id()).prop_map(
                |((channel, stream, title), id)| Request::Film {
                    channel,
                    stream,
                    content: ContentId(id),
                    title
                }
            ),
        ]
    }

    proptest! {
        #[test]
        fn requests_round_trip(request in request(), rest: Vec<u8>) {
            let mut bytes = encode_frame(&request).unwrap();
            bytes.extend(&rest);
            prop_assert_eq!(decode_frame(&bytes), Ok((request, &rest[..])));
        }
    }
}
