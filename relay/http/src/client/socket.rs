//! The socket of a connection, which tells its responses when the client accepts more.
//!
//! A response that reads ahead of its client holds memory for as long as a film plays. So each one
//! reads its next piece when the system's send buffer has room for it, and then passes it on at once.

use nsn_base::{
    sync::lock,
    tcp_info::{self, TcpInfo},
};
use nsn_relay::gateway::PathStats;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::{
    io::{self, IoSlice},
    net::Shutdown,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};

/// What a viewer with unread data adds to a round trip: its timer of 40 ms, and its pauses in reading.
const ACK_DELAY: Duration = Duration::from_millis(50);

/// Offsets of `tcpi_unacked` and `tcpi_notsent_bytes`.
const UNACKNOWLEDGED: usize = 24;
const UNSENT: usize = 144;

/// What a [`Socket`] shares with its [`SendBuffer`].
struct Shared {
    stream: TcpStream,
    /// A reading with an empty send buffer, which holds until the next write.
    idle_stats: Mutex<Option<PathStats>>,
}

/// A TCP connection.
pub(crate) struct Socket(Arc<Shared>);

/// The send buffer of a [`Socket`].
#[derive(Clone)]
pub(crate) struct SendBuffer(Arc<Shared>);

impl Socket {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self(Arc::new(Shared { stream, idle_stats: Mutex::default() }))
    }

    pub(crate) fn send_buffer(&self) -> SendBuffer {
        SendBuffer(Arc::clone(&self.0))
    }
}

impl SendBuffer {
    /// Reads what the system knows of the connection. An idle one takes no system call, since the governor
    /// reads all connections twice a second.
    pub(crate) fn into_stats(self) -> impl Fn() -> Option<PathStats> {
        let largest_window = AtomicU32::new(0);
        move || {
            let mut idle_stats = lock(&self.0.idle_stats);
            if idle_stats.is_some() {
                return *idle_stats;
            }

            let info = tcp_info::read(&self.0.stream)?;
            let stats = path_stats(&info, &largest_window);
            let is_empty = field(&info, UNACKNOWLEDGED)? == 0 && field(&info, UNSENT)? == 0;
            *idle_stats = stats.filter(|_| is_empty);
            stats
        }
    }

    /// Waits until the buffer has room, or the connection has failed, which the next write reports.
    pub(crate) async fn has_room(&self) {
        // tokio learns from a failed write that the buffer is full. It has to be known before the next
        // piece is read, so this asks the system.
        let check = || {
            let mut socket = [PollFd::new(&self.0.stream, PollFlags::OUT)];
            match poll(&mut socket, Some(&Timespec::default()))? {
                0 => Err(io::ErrorKind::WouldBlock.into()),
                _ => Ok(()),
            }
        };
        // An error of `poll` itself is no reason to wait.
        let _ = self.0.stream.async_io(Interest::WRITABLE, check).await;
    }
}

fn field(info: &TcpInfo, offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*info.get(offset..)?.first_chunk()?))
}

/// Interprets a reading. A player with a full buffer leaves data unread, which shrinks its window. Its
/// system then delays acknowledgements, which must not count as a queue in the uplink.
fn path_stats(info: &TcpInfo, largest_window: &AtomicU32) -> Option<PathStats> {
    let field = |offset| field(info, offset);
    // `tcpi_rtt`, `tcpi_min_rtt`, `tcpi_bytes_acked` and `tcpi_snd_wnd`.
    let [rtt, min_rtt] = [field(68)?, field(148)?].map(|it| Duration::from_micros(it.into()));
    let (acknowledged, window) = (u64::from_ne_bytes(*info[120..].first_chunk()?), field(228)?);
    let has_unread = window < largest_window.fetch_max(window, Relaxed) / 8 * 7;
    let rtt = if has_unread { rtt.saturating_sub(ACK_DELAY).max(min_rtt) } else { rtt };
    // `tcpi_total_retrans`.
    let lost = field(100)?.into();
    Some(PathStats { acknowledged, lost, rtt, min_rtt })
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.stream.poll_read_ready(cx))?;
            match self.0.stream.try_read(into.initialize_unfilled()) {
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
            ready!(self.0.stream.poll_write_ready(cx))?;
            match self.0.stream.try_write_vectored(parts) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => {
                    *lock(&self.0.idle_stats) = None;
                    return Poll::Ready(written);
                }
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
        Poll::Ready(socket2::SockRef::from(&self.0.stream).shutdown(Shutdown::Write))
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

    #[test]
    fn delayed_acknowledgements_are_no_queue() {
        let (mut info, largest_window): (TcpInfo, _) = ([0; _], AtomicU32::new(0));
        info[68..72].copy_from_slice(&80_000_u32.to_ne_bytes());
        for (window, rtt_ms) in [(0_u32, 80), (8000, 80), (7000, 80), (6999, 30), (0, 30)] {
            info[228..].copy_from_slice(&window.to_ne_bytes());
            assert_eq!(path_stats(&info, &largest_window).unwrap().rtt.as_millis(), rtt_ms);
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn reading_is_kept_only_while_the_send_buffer_is_empty() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut socket = Socket::new(listener.accept().await.unwrap().0);
        let buffer = socket.send_buffer();
        let read = buffer.clone().into_stats();
        let kept_reading = || read().and(*lock(&buffer.0.idle_stats));
        let before = kept_reading().unwrap();

        let sent = socket.write(&vec![7; 16 << 20]).await.unwrap();
        assert_eq!(kept_reading(), None, "the client has not read yet");

        client.read_exact(&mut vec![0; sent]).await.unwrap();
        let acknowledged = async {
            while kept_reading().is_none() {
                tokio::time::sleep(ACK_DELAY).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), acknowledged).await.unwrap();
        assert_eq!(read().unwrap().acknowledged - before.acknowledged, sent as u64);
    }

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
        if cfg!(target_os = "linux") {
            let stats = buffer.clone().into_stats()().unwrap();
            assert!((1..=sent as u64 + 1).contains(&stats.acknowledged), "{stats:?}");
            assert!(stats.min_rtt.as_millis() < 100 && !stats.rtt.is_zero(), "{stats:?}");
        }
        drop(client);
        buffer.has_room().await;
    }
}
