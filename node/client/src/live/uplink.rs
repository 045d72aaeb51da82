//! The connection to a super-node, which requests heads and parts over it. So it works behind any NAT.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use codec::DecodeAll as _;
use nsn_base::clock::unix_ms;
use nsn_live::sender::Sender;
use nsn_relay::{
    client::{Address, Config},
    live::{FilmStatus, MAX_AGE},
    offer::ReverseConnection,
    wire::{Code, ExchangeError, Request},
};
use tokio::time::{sleep, timeout};

use super::outbox::Outbox;
use crate::{Error, content::addresses_of, print_remark, rpc::ClientArgs, text::escape};

/// Interval at which the connection is tested, and at which super-nodes are tried.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Time without an answer after which the next super-node is tried.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for attempts at the start. The super-node may finalise a new channel later than the node at --rpc.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which a failure is not printed again.
const QUIET_TIME: Duration = Duration::from_secs(60);

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The node answers, but something is set up wrongly.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unreachable(String),
    #[error(
        "another program streams with this live key now; the next start publishes this recording"
    )]
    Replaced,
}

/// A kind of line that was printed, and when.
struct Printed {
    kind: String,
    at: Instant,
}

pub(super) struct Uplink {
    outbox: Arc<Outbox>,
    /// Empty for the node at `rpc`, whose port may change.
    nodes: Vec<Address>,
    rpc: ClientArgs,
    printed: Vec<Printed>,
}

impl Uplink {
    pub(super) const fn new(outbox: Arc<Outbox>, nodes: Vec<Address>, rpc: ClientArgs) -> Self {
        Self { outbox, nodes, rpc, printed: Vec::new() }
    }

    /// Fails if all super-nodes refuse the channel. One that does not answer may still return.
    pub(super) async fn check(&mut self) -> Result<(), Error> {
        let start = Instant::now();
        let mut refusals = Vec::new();
        for attempt in 0.. {
            if attempt >= self.nodes.len() && start.elapsed() > START_TIMEOUT {
                break;
            }

            let connected = timeout(START_TIMEOUT, self.connect(attempt)).await;
            self.outbox.sender.send_modify(Sender::on_disconnected);
            match connected {
                Ok(Err(Failure::Refused(reason))) if refusals.contains(&reason) => {
                    sleep(CHECK_INTERVAL).await
                }
                Ok(Err(Failure::Refused(reason))) => refusals.push(reason),
                Ok(Ok((_, connection))) => {
                    connection.close().await;
                    return Ok(());
                }
                Ok(Err(_)) | Err(_) => {
                    print_remark(
                        "the super-node does not answer; streams are recorded, and follow when it does",
                    );
                    return Ok(());
                }
            }
        }
        Err(Error::Argument(refusals.join("; ")))
    }

    /// Keeps a super-node connected while there is something to send. Returns when another sender has taken over.
    pub(super) async fn run(mut self) -> Error {
        let mut attempt = 0;
        let mut is_failure_printed = false;
        loop {
            self.outbox.wait_for(Sender::wants_connection).await;
            let ended = async {
                let (address, connection) = self.connect(attempt).await?;
                if std::mem::take(&mut is_failure_printed) {
                    print_remark(format_args!("sending to {}", address.socket));
                }
                self.serve(address, &connection).await
            };
            let ended = ended.await;
            self.outbox.sender.send_modify(Sender::on_disconnected);

            match ended {
                Err(Failure::Replaced) => return Error::Argument(Failure::Replaced.to_string()),
                Err(failure) if self.outbox.sender.borrow().wants_connection() => {
                    is_failure_printed |= self.print(&format!(
                        "{failure}; recording goes on, and the stream will follow"
                    ));
                    attempt += 1;
                }
                _ => continue,
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Tests the connection and asks for the film, until that fails or there is nothing to send.
    async fn serve(
        &mut self,
        address: Address,
        connection: &ReverseConnection,
    ) -> Result<(), Failure> {
        while self.outbox.sender.borrow().wants_connection() {
            if let Err(error) = self.request(connection).await {
                let node = address.socket;
                return Err(match connection.close_reason() {
                    Some((Code::Limited, _)) => Failure::Replaced,
                    Some((code, reason)) => {
                        let reason = describe_close(code, &reason);
                        Failure::Refused(format!("{node} has closed the connection: {reason}"))
                    }
                    None => Failure::Unreachable(format!("{node}: {error}")),
                });
            }
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    async fn request(&mut self, connection: &ReverseConnection) -> Result<(), ExchangeError> {
        let request = self.outbox.sender.borrow().film_request(Instant::now());
        let Some(request @ (Request::Film { content, .. } | Request::FilmFile { content, .. })) =
            request
        else {
            return connection.request(&Request::Status).await.map(drop);
        };

        let status = match connection.request(&request).await {
            Err(ExchangeError::Refused { code: Code::BadRequest, .. }) => None,
            answer => FilmStatus::decode_all(&mut &*answer?).ok(),
        };
        if let Some(FilmStatus::Failed(reason)) = &status {
            self.print(&format!(
                "the super-node has not stored a film: {reason}; it is offered again"
            ));
        }
        self.outbox
            .sender
            .send_modify(|sender| sender.on_film_status(content, status.as_ref(), Instant::now()));
        Ok(())
    }

    async fn address(&self, attempt: usize) -> Result<Address, Failure> {
        if let Some(address) =
            attempt.checked_rem(self.nodes.len()).and_then(|at| self.nodes.get(at))
        {
            return Ok(*address);
        }

        let no_shards =
            || Failure::Refused("the node serves no shards: name a super-node with --to".into());
        match async { addresses_of(&self.rpc.rpc()?).await }.await {
            Ok(addresses) => addresses.first().copied().ok_or_else(no_shards),
            Err(Error::Unreachable { url, .. }) => {
                Err(Failure::Unreachable(format!("the node at {url} does not answer")))
            }
            Err(error) => Err(Failure::Refused(error.to_string())),
        }
    }

    /// Offers the channel to the super-node whose turn it is.
    async fn connect(&self, attempt: usize) -> Result<(Address, ReverseConnection), Failure> {
        let address = self.address(attempt).await?;
        let node = address.socket;
        let account = &self.outbox.key.account;
        let identity = self.outbox.key.pair.clone().into();
        let config = Config { header_timeout: ANSWER_TIMEOUT, ..Config::default() };
        let connection =
            ReverseConnection::connect(address, &identity, config, self.outbox.clone());
        let connection =
            connection.await.map_err(|error| Failure::Unreachable(error.to_string()))?;

        let answer = connection.request(&Request::Live { channel: account.clone().into() }).await;
        let answer = answer.map_err(|error| match error {
            ExchangeError::Refused { code: Code::BadRequest, .. } => Failure::Refused(format!(
                "{node} takes no stream from here: it needs --super-node, this version, and for \
                 another machine {account} in shards.live.accept. A node that is leaving its network \
                 takes none"
            )),
            ExchangeError::Refused { code: Code::NotFound, .. } => Failure::Refused(format!(
                "{node} refuses the channel: it has another live key, is deleted or barred, or the \
                 operator denies it"
            )),
            ExchangeError::Refused { .. } => Failure::Refused(format!("{node}: {error}")),
            error => Failure::Unreachable(format!("{node}: {error}")),
        })?;

        let terms = <(u64, u64)>::decode_all(&mut &*answer);
        let (time, rate) = terms.map_err(|error| Failure::Refused(format!("{node}: {error}")))?;
        if Duration::from_millis(time.abs_diff(unix_ms())) > MAX_AGE / 2 {
            return Err(Failure::Refused(format!(
                "the clocks of this machine and of {node} differ by more than 30 s: set the wrong one"
            )));
        }

        self.outbox.sender.send_modify(|sender| sender.on_connected(rate, Instant::now()));
        Ok((address, connection))
    }

    /// Prints a line unless one that differs only in numbers was printed lately. Returns whether it did.
    fn print(&mut self, line: &str) -> bool {
        let kind = line.replace(char::is_numeric, "");
        self.printed.retain(|printed| printed.at.elapsed() < QUIET_TIME);
        if self.printed.iter().any(|printed| printed.kind == kind) {
            return false;
        }

        print_remark(escape(line));
        self.printed.push(Printed { kind, at: Instant::now() });
        true
    }
}

/// Why a node has closed a connection, in words. With some codes, the reason is a binary list of other relays.
fn describe_close(code: Code, reason: &str) -> &str {
    let is_text = !reason.is_empty() && !reason.contains(char::is_control);
    if is_text { reason } else { code.words() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_without_a_text_is_named_by_its_code() {
        assert_eq!(describe_close(Code::ShuttingDown, "\0\0\0\0\0"), "shutting down");
        assert_eq!(describe_close(Code::Busy, ""), "busy");
        assert_eq!(describe_close(Code::Internal, "the disk is full"), "the disk is full");
    }
}
