//! Accepts encoders, and passes on the frames of one at a time. Each connection has a thread.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::{Duration, Instant},
};

use nsn_base::{
    address::SourcePrefix,
    fair_pool::{FairPool, Permit},
    rate_limiter::RateLimiter,
    sync::lock,
    token_bucket::TokenRate,
};
use nsn_live::recorder::TAKEOVER_SILENCE;
use nsn_media::{frame::Frame, rtmp};
use nsn_relay::{BlobId, live::STREAM_TIMEOUT};
use tokio::sync::mpsc;

use crate::{print_remark, text::escape};

/// Timeout of each read until an encoder publishes.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of connections that do not publish yet. A further one preempts the oldest of the address
/// that has the most, so that idle connections lock no encoder out.
const MAX_WAITING: usize = 16;

/// Interval at which a second encoder looks whether the first is silent, and the pause after a failed accept.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Lines per minute about refused connections, which any stranger can cause: for one address, and in total.
const REFUSAL_LINES_PER_SOURCE: u32 = 3;
const REFUSAL_LINES: u32 = 10;

/// Maximum number of addresses whose lines are counted, of about 100 bytes each.
const MAX_SOURCES: usize = 64;

/// Frames that wait for the recorder.
const QUEUE: usize = 64;

/// What happens at the port for encoders.
pub(super) enum Input {
    /// An encoder publishes. Shutting the socket down ends that.
    Opened(Arc<TcpStream>),
    Frame(Frame),
    Closed,
}

/// The publishing connection while it waits for a frame.
struct Reading {
    socket: Arc<TcpStream>,
    since: Instant,
}

struct Ingest {
    stream_key: Option<String>,
    waiting: FairPool,
    /// Locked by the connection that publishes.
    inputs: Mutex<mpsc::Sender<Input>>,
    reading: Mutex<Option<Reading>>,
    refusal_lines: Mutex<RateLimiter<SourcePrefix>>,
}

/// Listens until the process ends. Returns the address with the actual port.
pub(super) fn listen(
    addr: SocketAddr,
    stream_key: Option<String>,
) -> io::Result<(SocketAddr, mpsc::Receiver<Input>)> {
    let listener = TcpListener::bind(addr)?;
    let addr = listener.local_addr()?;
    let (sender, inputs) = mpsc::channel(QUEUE);
    let ingest = Arc::new(Ingest {
        stream_key,
        waiting: FairPool::new(MAX_WAITING),
        inputs: Mutex::new(sender),
        reading: Mutex::default(),
        refusal_lines: Mutex::new(RateLimiter::new(
            Some(TokenRate::per_minute(REFUSAL_LINES_PER_SOURCE)),
            Some(TokenRate::per_minute(REFUSAL_LINES)),
            MAX_SOURCES,
        )),
    });

    thread::Builder::new().spawn(move || {
        loop {
            let accepted = listener.accept();
            if accepted
                .and_then(|(socket, from)| ingest.start(Arc::new(socket), from.ip()))
                .is_err()
            {
                thread::sleep(POLL_INTERVAL);
            }
        }
    })?;
    Ok((addr, inputs))
}

impl Ingest {
    fn start(self: &Arc<Self>, socket: Arc<TcpStream>, from: IpAddr) -> io::Result<()> {
        let preempted = Arc::clone(&socket);
        let waiting = self.waiting.acquire(from, move || drop(preempted.shutdown(Shutdown::Both)));

        let ingest = Arc::clone(self);
        thread::Builder::new().spawn(move || ingest.serve(&socket, from, waiting)).map(drop)
    }

    fn serve(&self, socket: &Arc<TcpStream>, from: IpAddr, waiting: Permit) {
        let admitted = self.admit(socket);
        drop(waiting);
        let Publisher { mut connection, inputs } = match admitted {
            Ok(publisher) => publisher,
            Err(error) => return self.report_refusal(from, &error),
        };

        let _ = inputs.blocking_send(Input::Opened(Arc::clone(socket)));
        loop {
            *lock(&self.reading) =
                Some(Reading { socket: Arc::clone(socket), since: Instant::now() });
            let frame = connection.next_frame();
            *lock(&self.reading) = None;
            match frame {
                Ok(Some(frame)) => drop(inputs.blocking_send(Input::Frame(frame))),
                Ok(None) => break,
                Err(error) => break report(&error),
            }
        }
        let _ = inputs.blocking_send(Input::Closed);
    }

    fn admit<'a>(&'a self, socket: &'a TcpStream) -> Result<Publisher<'a>, rtmp::Error> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        socket.set_write_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let (mut connection, key) = rtmp::Connection::accept(socket)?;

        // Hashes are compared, so that the time of a refusal says nothing about the key.
        let is_wrong =
            |wanted: &String| BlobId::of(wanted.as_bytes()) != BlobId::of(key.as_bytes());
        let inputs = match self.stream_key.as_ref().is_some_and(is_wrong) {
            true => Err("the stream key is wrong"),
            false => self.take_over().ok_or("another encoder is streaming"),
        };
        connection.answer(inputs.as_ref().err().copied())?;

        socket.set_read_timeout(Some(STREAM_TIMEOUT))?;
        Ok(Publisher { connection, inputs: inputs.map_err(io::Error::other)? })
    }

    /// Waits until the publishing connection has ended, and ends it if it is silent: after a broken line,
    /// nothing closes it. `None` if it goes on.
    fn take_over(&self) -> Option<MutexGuard<'_, mpsc::Sender<Input>>> {
        let deadline = Instant::now() + TAKEOVER_SILENCE + 5 * POLL_INTERVAL;
        while Instant::now() < deadline {
            if let Ok(inputs) = self.inputs.try_lock() {
                return Some(inputs);
            }
            if let Some(silent) =
                lock(&self.reading).take_if(|reading| reading.since.elapsed() >= TAKEOVER_SILENCE)
            {
                let _ = silent.socket.shutdown(Shutdown::Both);
            }
            thread::sleep(POLL_INTERVAL);
        }
        None
    }

    fn report_refusal(&self, from: IpAddr, error: &rtmp::Error) {
        if lock(&self.refusal_lines).take(SourcePrefix::from_ip(from), Instant::now()) {
            report(error);
        }
    }
}

/// The connection that publishes.
struct Publisher<'a> {
    connection: rtmp::Connection<&'a TcpStream>,
    inputs: MutexGuard<'a, mpsc::Sender<Input>>,
}

fn report(error: &rtmp::Error) {
    let reason = match error {
        rtmp::Error::Io(error) if error.kind() == ErrorKind::WouldBlock => {
            "it has fallen silent".into()
        }
        rtmp::Error::Io(error) if error.kind() == ErrorKind::UnexpectedEof => {
            "it has not published".into()
        }
        error => escape(&error.to_string()),
    };
    print_remark(format_args!("connection of an encoder ended: {reason}"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpSocket,
    };

    /// The first byte of a handshake, and the length of each side's first message.
    const RTMP_VERSION: u8 = 3;
    const GREETING_LEN: usize = 1537;

    #[tokio::test]
    async fn connections_of_a_stranger_do_not_preempt_an_encoder() {
        let (addr, _inputs) = listen(([127, 0, 0, 1], 0).into(), None).unwrap();
        let connect = async |host: u8| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, host], 0).into()).unwrap();
            socket.connect(addr).await.unwrap()
        };

        let mut encoder = connect(1).await;
        let mut idle = Vec::new();
        for _ in 0..2 * MAX_WAITING {
            idle.push(connect(2).await);
        }
        assert!(idle[0].read_u8().await.is_err());

        encoder.write_all(&[RTMP_VERSION; GREETING_LEN]).await.unwrap();
        assert_eq!(encoder.read_u8().await.unwrap(), RTMP_VERSION);
    }
}
