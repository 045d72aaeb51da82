//! multistream-select 1.0, which negotiates the protocol of a stream. Messages are lines, prefixed
//! with their length as a varint.

use futures::{AsyncRead, AsyncWrite, AsyncWriteExt};
use nsn_testnet::wire::{framed, read_framed};
use std::io;

const HEADER: &str = "/multistream/1.0.0";
const NOT_AVAILABLE: &str = "na";
/// Maximum length of a line, in bytes. Protocol names are much shorter.
const MAX_LINE: usize = 1024;
/// Maximum proposals on an inbound stream.
const MAX_PROPOSALS: usize = 16;

/// Negotiates the protocol of an outbound stream.
pub(crate) async fn dial<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    protocol: &str,
) -> io::Result<()> {
    write_lines(stream, &[HEADER, protocol]).await?;
    if read_line(stream).await? != HEADER {
        return Err(io::Error::other("the peer does not support multistream-select"));
    }
    if read_line(stream).await? != protocol {
        return Err(io::Error::other("the peer does not support the protocol"));
    }
    Ok(())
}

/// Negotiates the protocol of an inbound stream: rejects proposals until one is `protocol`.
pub(crate) async fn listen<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    protocol: &str,
) -> io::Result<()> {
    if read_line(stream).await? != HEADER {
        return Err(io::Error::other("the peer does not support multistream-select"));
    }
    write_lines(stream, &[HEADER]).await?;
    for _ in 0..MAX_PROPOSALS {
        if read_line(stream).await? == protocol {
            return write_lines(stream, &[protocol]).await;
        }
        write_lines(stream, &[NOT_AVAILABLE]).await?;
    }
    Err(io::Error::other("the peer proposed no supported protocol"))
}

fn encode(lines: &[&str]) -> Vec<u8> {
    lines.iter().flat_map(|line| framed(format!("{line}\n").as_bytes())).collect()
}

async fn write_lines<S: AsyncWrite + Unpin>(stream: &mut S, lines: &[&str]) -> io::Result<()> {
    stream.write_all(&encode(lines)).await?;
    stream.flush().await
}

async fn read_line<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<String> {
    let invalid = |problem| io::Error::new(io::ErrorKind::InvalidData, problem);
    let mut line = read_framed(stream, MAX_LINE).await?;
    if line.pop() != Some(b'\n') {
        return Err(invalid("missing end of line"));
    }
    String::from_utf8(line).map_err(|_| invalid("line is not valid UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;
    use proptest::prelude::*;
    use tokio::io::{Join, join};
    use tokio_util::compat::{Compat, TokioAsyncReadCompatExt};

    /// A stream with this input that records its output.
    fn stream(input: Vec<u8>) -> Compat<Join<io::Cursor<Vec<u8>>, Vec<u8>>> {
        join(io::Cursor::new(input), Vec::new()).compat()
    }

    #[test]
    fn unsupported_proposals_are_declined() {
        let mut stream = stream(encode(&[HEADER, "/other", "/ours"]));
        block_on(listen(&mut stream, "/ours")).unwrap();
        assert_eq!(*stream.get_ref().writer(), encode(&[HEADER, NOT_AVAILABLE, "/ours"]));
    }

    #[test]
    fn endless_proposals_fail() {
        let mut lines = vec![HEADER];
        lines.extend(["/other"; MAX_PROPOSALS + 1]);
        assert!(block_on(listen(&mut stream(encode(&lines)), "/ours")).is_err());
    }

    #[test]
    fn declined_dial_fails() {
        block_on(dial(&mut stream(encode(&[HEADER, "/ours"])), "/ours")).unwrap();
        assert!(block_on(dial(&mut stream(encode(&[HEADER, NOT_AVAILABLE])), "/ours")).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(input: Vec<u8>) {
            let _ = block_on(listen(&mut stream(input.clone()), "/ours"));
            let _ = block_on(dial(&mut stream(input), "/ours"));
        }
    }
}
