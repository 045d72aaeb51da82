//! The socket of a connection, which tells its responses when the client accepts more.
//!
//! A response that reads ahead of its client holds memory for as long as a film plays. So each one
//! reads its next piece when the system's send buffer has room for it, and then passes it on at once.

use nsn_relay::gateway::PathStats;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::{
    io::{self, IoSlice},
    net::Shutdown,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};

/// A TCP connection.
pub(crate) struct Socket(Arc<TcpStream>);

/// The send buffer of a [`Socket`].
#[derive(Clone)]
pub(crate) struct SendBuffer(Arc<TcpStream>);

impl Socket {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self(Arc::new(stream))
    }

    pub(crate) fn send_buffer(&self) -> SendBuffer {
        SendBuffer(Arc::clone(&self.0))
    }
}

impl SendBuffer {
    /// What the system knows of the connection: `TCP_INFO`.
    #[cfg(target_os = "linux")]
    #[allow(unsafe_code, reason = "no crate has a safe function for this socket option")]
    pub(crate) fn stats(&self) -> Option<PathStats> {
        use std::{os::fd::AsRawFd, time::Duration};

        // Offsets of `tcpi_rtt`, `tcpi_bytes_acked` and `tcpi_min_rtt` (Linux 4.6) in `linux/tcp.h`.
        const FIELDS: [usize; 3] = [68, 120, 148];

        let mut info = [0_u8; 152];
        let mut len = libc::socklen_t::try_from(info.len()).ok()?;
        let (socket, into) = (self.0.as_raw_fd(), info.as_mut_ptr().cast());
        // SAFETY: The kernel writes at most `len` bytes to `info`, and their number to `len`. Both live
        // until the call returns.
        let result = unsafe {
            libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut len)
        };
        let info = info.get(..usize::try_from(len).ok()?).filter(|_| result == 0)?;
        let [rtt, acknowledged, min_rtt] =
            FIELDS.map(|offset| info.get(offset..).unwrap_or_default());
        let micros = |field: &[u8]| {
            Some(Duration::from_micros(u32::from_ne_bytes(*field.first_chunk()?).into()))
        };
        let acknowledged = u64::from_ne_bytes(*acknowledged.first_chunk()?);
        Some(PathStats { acknowledged, rtt: micros(rtt)?, min_rtt: micros(min_rtt)? })
    }

    /// Other systems have no such option.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn stats(&self) -> Option<PathStats> {
        None
    }

    /// Waits until the buffer has room, or the connection has failed, which the next write reports.
    pub(crate) async fn has_room(&self) {
        // tokio learns from a failed write that the buffer is full. It has to be known before the next
        // piece is read, so this asks the system.
        let check = || {
            let mut socket = [PollFd::new(&self.0, PollFlags::OUT)];
            match poll(&mut socket, Some(&Timespec::default()))? {
                0 => Err(io::ErrorKind::WouldBlock.into()),
                _ => Ok(()),
            }
        };
        // An error of `poll` itself is no reason to wait.
        let _ = self.0.async_io(Interest::WRITABLE, check).await;
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.poll_read_ready(cx))?;
            match self.0.try_read(into.initialize_unfilled()) {
                Ok(read) => {
                    into.advance(read);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.0.poll_write_ready(cx))?;
            match self.0.try_write_vectored(parts) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(socket2::SockRef::from(&*self.0).shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    #[tokio::test]
    async fn full_buffer_has_room_once_the_client_reads() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut socket = Socket::new(listener.accept().await.unwrap().0);
        let buffer = socket.send_buffer();
        buffer.has_room().await;
        let mut sent = 0;
        while let Some(()) = buffer.has_room().now_or_never() {
            socket.write_all(&[7; 16 * 1024]).await.unwrap();
            sent += 16 * 1024;
        }
        let mut received = vec![0; sent];
        let (_, result) = tokio::join!(buffer.has_room(), client.read_exact(&mut received));
        result.unwrap();
        assert!(received.iter().all(|byte| *byte == 7));
        #[cfg(target_os = "linux")]
        {
            let stats = buffer.stats().unwrap();
            assert!((1..=sent as u64 + 1).contains(&stats.acknowledged), "{stats:?}");
            assert!(stats.min_rtt.as_millis() < 100 && !stats.rtt.is_zero(), "{stats:?}");
        }
        drop(client);
        buffer.has_room().await;
    }
}
