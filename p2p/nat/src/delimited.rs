//! Length-delimited protobuf messages, as in libp2p's protocols: a varint length, then the message.

use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use std::io;

/// Maximum message length that can be read: the length has at most two bytes.
const MAX_LENGTH: usize = (1 << 14) - 1;

/// Writes a message.
pub(super) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl prost::Message,
) -> io::Result<()> {
    stream.write_all(&message.encode_length_delimited_to_vec()).await?;
    stream.flush().await
}

/// Reads a message of at most `limit` bytes.
pub(super) async fn read<M: prost::Message + Default>(
    stream: &mut (impl AsyncRead + Unpin),
    limit: usize,
) -> io::Result<M> {
    let mut length = usize::from(read_byte(stream).await?);
    if length >= 1 << 7 {
        length = (length - (1 << 7)) | (usize::from(read_byte(stream).await?) << 7);
    }
    if length > limit.min(MAX_LENGTH) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(M::decode(bytes.as_slice())?)
}

async fn read_byte(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<u8> {
    let mut byte = [0];
    stream.read_exact(&mut byte).await?;
    let [byte] = byte;
    Ok(byte)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use futures::{executor::block_on, io::Cursor};
    use proptest::prelude::*;
    use tokio::io::{Join, join};
    use tokio_util::compat::{Compat, TokioAsyncReadCompatExt};

    /// A stream that returns these bytes. Its `writer` has what was written.
    pub(crate) fn with_input(input: Vec<u8>) -> Compat<Join<io::Cursor<Vec<u8>>, Vec<u8>>> {
        join(io::Cursor::new(input), Vec::new()).compat()
    }

    fn text(length: usize) -> Vec<u8> {
        let mut written = Vec::new();
        block_on(write(&mut written, &"a".repeat(length))).unwrap();
        written
    }

    fn read_text(written: Vec<u8>, limit: usize) -> Option<usize> {
        let text = block_on(read::<String>(&mut Cursor::new(written), limit));
        text.ok().map(|text| text.len())
    }

    #[test]
    fn messages_round_trip_up_to_the_limit() {
        // The field's tag and length add two or three bytes.
        for length in [0, 1, 125, 126, 127, 128, 4000] {
            assert_eq!(read_text(text(length), length + 3), Some(length), "{length}");
            assert_eq!(read_text(text(length), length.saturating_sub(1)).is_some(), length == 0);
        }
        assert_eq!(read_text(text(MAX_LENGTH), usize::MAX), None);
        assert_eq!(read_text(vec![0xff, 0xff, 0x01], usize::MAX), None, "a length of three bytes");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in any::<Vec<u8>>(), limit in 0_usize..5000) {
            read_text(bytes, limit);
        }
    }
}
