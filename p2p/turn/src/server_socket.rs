//! The socket to a TURN server, over UDP or TCP.

use super::{
    config::TurnTransport,
    frame::FrameDecoder,
    message::MAX_BYTES,
    outcome::{TurnMessageError, TurnOutcome},
};
use nsn_base::address::any_port_towards;
use std::{collections::VecDeque, io, net::SocketAddr, time::Duration};
use tokio::{
    io::Interest,
    net::{TcpStream, UdpSocket},
    time::timeout,
};

/// Maximum number of consecutive reads, so that a flood of datagrams does not prevent sending.
const MAX_READS: usize = 64;

/// Bytes queued for the stream above which no more datagrams are accepted. Requests to the server
/// are queued beyond that, up to 230 KB.
const MAX_QUEUED: usize = 64 << 10;

/// A UDP or TCP socket. It buffers 4 KB beside the kernel, and 64 KB more over TCP.
#[derive(Debug)]
pub(super) enum ServerSocket {
    Udp { socket: UdpSocket, server: SocketAddr },
    Tcp { stream: TcpStream, decoder: FrameDecoder, queued: VecDeque<u8> },
}

impl ServerSocket {
    /// Binds a UDP socket, or connects over TCP.
    pub(super) async fn open(
        transport: TurnTransport,
        server: SocketAddr,
        limit: Duration,
    ) -> Result<Self, TurnOutcome> {
        let opened = match transport {
            TurnTransport::Udp => match UdpSocket::bind(any_port_towards(server)).await {
                // Nothing can be sent before.
                Ok(socket) => socket.writable().await.map(|()| Self::Udp { socket, server }),
                Err(error) => Err(error),
            },
            TurnTransport::Tcp => {
                let connected = timeout(limit, TcpStream::connect(server)).await;
                let stream = connected.map_err(|_| TurnOutcome::Timeout)?;
                stream.and_then(|stream| {
                    // QUIC does its own pacing.
                    stream.set_nodelay(true)?;
                    // The node closes silent connections without this option, as those of the block network.
                    socket2::SockRef::from(&stream).set_keepalive(true)?;
                    Ok(Self::Tcp {
                        stream,
                        decoder: FrameDecoder::default(),
                        queued: VecDeque::new(),
                    })
                })
            }
        };
        opened.map_err(|error| {
            tracing::debug!(target: "nsn::nat", %server, %error, "cannot connect to TURN server");
            TurnOutcome::Unreachable
        })
    }

    /// Whether another datagram can be sent or queued.
    pub(super) fn has_capacity(&self) -> bool {
        match self {
            Self::Udp { .. } => true,
            Self::Tcp { queued, .. } => queued.len() < MAX_QUEUED,
        }
    }

    /// Sends a message, or queues it for the stream. Returns false if the kernel's buffer for
    /// datagrams is full.
    pub(super) fn send(&mut self, bytes: &[u8]) -> bool {
        match self {
            Self::Udp { socket, server } => socket.try_send_to(bytes, *server).is_ok(),
            Self::Tcp { queued, .. } => {
                queued.extend(bytes);
                true
            }
        }
    }

    /// Waits until there is data to read, or until queued data can be written. Cancel safe.
    pub(super) async fn ready(&self) -> io::Result<()> {
        match self {
            Self::Udp { socket, .. } => socket.readable().await,
            Self::Tcp { stream, queued, .. } => {
                let interest = match queued.is_empty() {
                    true => Interest::READABLE,
                    false => Interest::READABLE | Interest::WRITABLE,
                };
                stream.ready(interest).await.map(drop)
            }
        }
    }

    /// Writes queued data as far as possible.
    pub(super) fn flush(&mut self) -> Result<(), TurnOutcome> {
        let Self::Tcp { stream, queued, .. } = self else { return Ok(()) };
        while !queued.is_empty() {
            let (bytes, _) = queued.as_slices();
            match stream.try_write(bytes) {
                Ok(0) => return Err(TurnOutcome::Unreachable),
                Ok(written) => drop(queued.drain(..written)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(_) => return Err(TurnOutcome::Unreachable),
            }
        }
        Ok(())
    }

    /// Passes each datagram from the server or frame of its stream to `on_received`, or why one was
    /// dropped. Fails if nothing more can be received.
    pub(super) fn read(
        &mut self,
        mut on_received: impl FnMut(Result<&[u8], TurnMessageError>),
    ) -> Result<(), TurnOutcome> {
        // The additional byte detects datagrams that are too long.
        let mut buffer = [0; MAX_BYTES + 1];
        for _ in 0..MAX_READS {
            match self {
                // An error is an ICMP message, or means that no data is left.
                Self::Udp { socket, server } => match socket.try_recv_from(&mut buffer) {
                    Ok((length, from)) if from == *server => {
                        on_received(Ok(buffer.get(..length).unwrap_or_default()));
                    }
                    Ok(_) => on_received(Err(TurnMessageError::WrongAddress)),
                    Err(_) => return Ok(()),
                },
                Self::Tcp { stream, decoder, .. } => match stream.try_read(&mut buffer) {
                    Ok(0) => return Err(TurnOutcome::Unreachable),
                    Ok(length) => {
                        decoder.put(buffer.get(..length).unwrap_or_default());
                        loop {
                            match decoder.take() {
                                Ok(Some(frame)) => on_received(Ok(frame)),
                                Ok(None) => break,
                                Err(error @ TurnMessageError::Oversized) => on_received(Err(error)),
                                Err(_) => return Err(TurnOutcome::Malformed),
                            }
                        }
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                    Err(_) => return Err(TurnOutcome::Unreachable),
                },
            }
        }
        Ok(())
    }
}
