//! A line between two TUN or TAP devices, for the lab in `scripts/lab`.
//!
//! Standard input and output are the devices, open for reading and writing without blocking. The
//! argument is the path of a listening Unix socket. Each line of JSON from it sets the properties, and is
//! answered with the bytes that standard input has sent and that its queue has dropped. The program
//! ends when that socket is closed.

use nsn_shard::testing::line::{Direction, LinkProfile};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};
use std::{
    collections::VecDeque,
    error::Error,
    io::{self, BufRead, BufReader, Write},
    os::{
        fd::{AsFd, BorrowedFd},
        unix::net::UnixStream,
    },
    time::{Duration, Instant},
};

/// Longest packet in bytes: the devices' MTU, and the Ethernet header of a TAP device. They have no
/// offloads, so that single packets are lost and not batches.
const MAX_PACKET: usize = 1514;

/// Least time between two rounds. Waking for each packet would take a core from the nodes.
const ROUND: Duration = Duration::from_micros(500);

struct Packet {
    arrival: Instant,
    bytes: Vec<u8>,
}

/// The packets on their way from one device to the other.
struct Pipe<'a> {
    from: BorrowedFd<'a>,
    to: BorrowedFd<'a>,
    direction: Direction,
    /// By arrival. Limited by the line's queue, rate and delay.
    packets: VecDeque<Packet>,
}

impl<'a> Pipe<'a> {
    fn new(from: BorrowedFd<'a>, to: BorrowedFd<'a>) -> Self {
        let direction = Direction::new(rand::random(), Instant::now());
        Self { from, to, direction, packets: VecDeque::new() }
    }

    /// Takes new packets and delivers those that are due. Returns when the next one is.
    fn forward(&mut self, link: &LinkProfile, now: Instant) -> Option<Instant> {
        let mut buffer = [0; MAX_PACKET];
        while let Ok(len @ 1..) = rustix::io::read(self.from, &mut buffer) {
            let Some(arrival) = self.direction.arrival(len, link, now) else { continue };
            let later = self.packets.iter().rev().take_while(|it| it.arrival > arrival).count();
            let bytes = buffer.get(..len)?.to_vec();
            self.packets.insert(self.packets.len() - later, Packet { arrival, bytes });
        }

        while self.packets.front()?.arrival <= now {
            // A device that is down loses the packet.
            let _ = rustix::io::write(self.to, &self.packets.pop_front()?.bytes);
        }
        self.packets.front().map(|packet| packet.arrival)
    }
}

fn parse(line: &str) -> Option<LinkProfile> {
    let fields: Value = serde_json::from_str(line).ok()?;
    let seconds = |name: &str| Duration::try_from_secs_f64(fields.get(name)?.as_f64()?).ok();
    Some(LinkProfile {
        delay: seconds("delay")?,
        jitter: seconds("jitter")?,
        rate: Some(fields.get("rate")?.as_u64()?),
        queue: fields.get("queue")?.as_u64()?,
        loss: fields.get("loss")?.as_f64()?,
        reordering: fields.get("reordering")?.as_f64()?,
    })
}

fn main() -> Result<(), Box<dyn Error>> {
    let path =
        std::env::args_os().nth(1).ok_or("this program is started by scripts/lab.sh line")?;
    let control = UnixStream::connect(path)?;
    let mut commands = BufReader::new(&control).lines();

    let host = io::stdin();
    let router = io::stdout();
    let mut up = Pipe::new(host.as_fd(), router.as_fd());
    let mut down = Pipe::new(router.as_fd(), host.as_fd());
    let mut link = LinkProfile::delay(Duration::ZERO);

    loop {
        let now = Instant::now();
        let due = up.forward(&link, now).into_iter().chain(down.forward(&link, now)).min();
        std::thread::sleep(ROUND);

        let wait = due.map(|due| Timespec::try_from(due.saturating_duration_since(Instant::now())));
        let mut ready = [control.as_fd(), up.from, down.from]
            .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        poll(&mut ready, wait.transpose()?.as_ref())?;

        let [command, ..] = ready;
        if !command.revents().is_empty() {
            let Some(line) = commands.next() else { return Ok(()) };
            link = parse(&line?).ok_or("invalid properties of the line")?;
            let Direction { sent, dropped, .. } = up.direction;
            writeln!(&control, "{}", json!({ "sent": sent, "dropped": dropped }))?;
        }
    }
}
