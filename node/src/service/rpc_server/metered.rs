//! Connects the sockets of the server to the budget for messages of gossip.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
    time::Instant,
};

use nsn_base::send_budget::{SendBudget, SocketGuard};
use prometheus_endpoint::{Gauge, PrometheusError, Registry, register};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// Creates the budget of all endpoints, with its metric.
pub(super) fn budget(registry: Option<&Registry>) -> Result<SendBudget, PrometheusError> {
    let help = "Bytes of encoded gossip messages that JSON-RPC clients have not taken yet";
    let metric = Gauge::new("nsn_rpc_unsent_message_bytes", help)?;
    if let Some(registry) = registry {
        register(metric.clone(), registry)?;
    }
    Ok(SendBudget::new(metric))
}

/// A socket that reports the bytes that it takes.
pub(super) struct MeteredSocket {
    pub(super) socket: TcpStream,
    pub(super) guard: SocketGuard,
}

impl MeteredSocket {
    fn report(&self, bytes: usize) -> usize {
        self.guard.on_written(bytes, Instant::now());
        bytes
    }
}

impl AsyncRead for MeteredSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for MeteredSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, data).map_ok(|bytes| self.report(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, data).map_ok(|bytes| self.report(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
