//! Accepts encoders, one at a time, and passes their frames on. Each connection has a thread.

use std::{
    io,
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use nsn_media::{live::Frame, rtmp};
use nsn_relay::{BlobId, live::STREAM_TIMEOUT};
use tokio::sync::mpsc;

use crate::{print_remark, text::escape};

/// Timeout of each read until an encoder publishes.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of connections.
const MAX_CONNECTIONS: usize = 8;

/// Frames that wait to be cut. Beyond them the encoder notices a slow connection.
const QUEUE: usize = 16;

/// What happens at the port for encoders.
pub(super) enum Input {
    /// An encoder publishes. Shutting the socket down ends that.
    Opened(TcpStream),
    Frame(Frame),
    Closed,
}

struct Shared {
    stream_key: Option<String>,
    /// Locked by the connection that publishes.
    inputs: Mutex<mpsc::Sender<Input>>,
}

/// Listens until the process ends. Returns the address with the actual port.
pub(super) fn listen(
    addr: SocketAddr,
    stream_key: Option<String>,
) -> io::Result<(SocketAddr, mpsc::Receiver<Input>)> {
    let (listener, (sender, inputs)) = (TcpListener::bind(addr)?, mpsc::channel(QUEUE));
    let (addr, shared) =
        (listener.local_addr()?, Arc::new(Shared { stream_key, inputs: Mutex::new(sender) }));
    thread::spawn(move || {
        for socket in
            listener.incoming().flatten().filter(|_| Arc::strong_count(&shared) <= MAX_CONNECTIONS)
        {
            let shared = Arc::clone(&shared);
            thread::spawn(move || {
                if let Err(error) = shared.receive(&socket) {
                    print_remark(format_args!(
                        "connection of an encoder ended: {}",
                        escape(&error.to_string())
                    ));
                }
            });
        }
    });
    Ok((addr, inputs))
}

impl Shared {
    fn receive(&self, socket: &TcpStream) -> Result<(), rtmp::Error> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        socket.set_write_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let (mut connection, key) = rtmp::Connection::accept(socket)?;
        // Hashes are compared, so that the time of a refusal says nothing about the key.
        let is_wrong =
            |wanted: &String| BlobId::of(wanted.as_bytes()) != BlobId::of(key.as_bytes());
        let inputs = match self.stream_key.as_ref().is_some_and(is_wrong) {
            true => Err("the stream key is wrong"),
            false => self.inputs.try_lock().map_err(|_| "another encoder is streaming"),
        };
        connection.answer(inputs.as_ref().err().copied())?;
        let inputs = inputs.map_err(io::Error::other)?;
        socket.set_read_timeout(Some(STREAM_TIMEOUT))?;
        let _ = inputs.blocking_send(Input::Opened(socket.try_clone()?));
        let ended = loop {
            match connection.next_frame() {
                Ok(Some(frame)) => drop(inputs.blocking_send(Input::Frame(frame))),
                ended => break ended.map(drop),
            }
        };
        let _ = inputs.blocking_send(Input::Closed);
        ended
    }
}
