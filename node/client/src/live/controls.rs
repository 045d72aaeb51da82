//! The signals and the key with which a user ends a stream or the command.

use std::{
    io::{self, IsTerminal as _},
    thread,
    time::Duration,
};

use rustix::event::{PollFd, PollFlags, poll};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::content::Interrupt;

/// Time that films get after SIGTERM. Docker kills a program after 10 s.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(8);

/// Pause while the terminal's input is for another program.
const BACKGROUND_PAUSE: Duration = Duration::from_millis(200);

/// Requests to end the command.
pub(super) struct Shutdown {
    any: Interrupt,
    terminate: Signal,
}

impl Shutdown {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { any: Interrupt::new()?, terminate: signal(SignalKind::terminate())? })
    }

    /// Cancels `stop` at the first signal. Returns when films can wait no longer: at the second one, or some
    /// time after SIGTERM.
    pub(super) async fn deadline(mut self, stop: &CancellationToken) {
        self.any.received().await;
        stop.cancel();

        let terminated = async {
            self.terminate.recv().await;
            sleep(TERMINATE_TIMEOUT).await;
        };
        tokio::select! {
            () = self.any.received() => {}
            () = terminated => {}
        }
    }
}

/// Requests to end the stream and go on: SIGUSR1, and Enter on a terminal.
pub(super) struct EndRequests {
    signal: Signal,
    lines: mpsc::Receiver<()>,
}

impl EndRequests {
    pub(super) fn new() -> io::Result<Self> {
        let (sender, lines) = mpsc::channel(1);
        if io::stdin().is_terminal() {
            thread::Builder::new().spawn(move || read_lines(&sender))?;
        }
        Ok(Self { signal: signal(SignalKind::user_defined1())?, lines })
    }

    pub(super) async fn received(&mut self) {
        tokio::select! {
            _ = self.signal.recv() => {}
            Some(()) = self.lines.recv() => {}
        }
    }
}

/// Reads only in the foreground: the system stops a background job that reads its terminal.
fn read_lines(lines: &mpsc::Sender<()>) -> io::Result<()> {
    let terminal = io::stdin();
    loop {
        let is_ready = poll(&mut [PollFd::new(&terminal, PollFlags::IN)], None).is_ok();
        if !is_ready || rustix::termios::tcgetpgrp(&terminal)? != rustix::process::getpgrp() {
            thread::sleep(BACKGROUND_PAUSE);
            continue;
        }

        if terminal.read_line(&mut String::new())? == 0 {
            return Ok(());
        }
        let _ = lines.try_send(());
    }
}
