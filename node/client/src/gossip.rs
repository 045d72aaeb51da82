//! `nsn-node gossip`: publishes and follows the messages of a topic.

use std::{num::NonZeroU64, time::Duration};

use clap::{Args, Subcommand};
use jsonrpsee::rpc_params;
use nsn_base::input::{HexError, parse_hex};
use nsn_p2p::gossip::{Topic, USER_PROOF_LEN};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sp_core::Bytes;
use tokio::time::sleep;

use crate::{
    ClientArgs, Error, print_remark,
    rpc::Rpc,
    text::{count, escape, size},
};

/// Timeout of publishing. The node can hold a message back for 32 s.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause after an empty page, and after a failed request.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Subcommands of `nsn-node gossip`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Send a message to all nodes, signed by your node.
    ///
    /// Success means that the message is queued for a peer. A node that is off for more than two minutes never gets it.
    Publish(Publish),

    /// Print the recent messages of a topic, and then each new one.
    ///
    /// Each line has the author and the payload: as text if it is UTF-8, and otherwise in
    /// hexadecimal. The command outlasts a restart of the node, and says on standard error when
    /// messages may be missing.
    ///
    /// For a user's message, the line has the sender's account instead of the author, and no proof.
    Follow(Follow),
}

fn topic_help() -> String {
    format!("The topic: {}", Topic::labels())
}

/// `gossip publish`.
#[derive(Debug, Args)]
pub struct Publish {
    #[arg(help = topic_help())]
    topic: Topic,
    /// The payload. Begin it with the name of your application, such as `chat/`.
    message: String,
    /// Read the message as hexadecimal digits.
    #[arg(long)]
    hex: bool,
    /// Succeed also if the node has no peer. Peers that connect within two minutes then get the message.
    #[arg(long)]
    allow_no_peers: bool,

    #[command(flatten)]
    node: ClientArgs,
}

/// `gossip follow`.
#[derive(Debug, Args)]
pub struct Follow {
    #[arg(help = topic_help())]
    topic: Topic,
    /// Print only the messages that begin with this text.
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Also print the messages that this node has published.
    #[arg(long)]
    own: bool,
    /// Begin behind the message with this position, which `--json` prints.
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,
    /// End after this many messages.
    #[arg(long, value_name = "NUMBER")]
    count: Option<NonZeroU64>,

    #[command(flatten)]
    node: ClientArgs,
}

/// Answer of `p2p_v1_messages`.
#[derive(Deserialize)]
struct Page {
    messages: Vec<Message>,
    next: String,
    missed: u64,
    gap: bool,
}

#[derive(Deserialize, Serialize)]
struct Message {
    author: String,
    payload: Bytes,
    missed: u64,
    gap: bool,
    #[serde(flatten)]
    other_fields: Map<String, Value>,
}

impl Message {
    /// Its line of output.
    fn describe(&self) -> String {
        let sender = self.other_fields.get("sender").and_then(Value::as_str);
        let body = self.payload.split_last_chunk::<USER_PROOF_LEN>().map(|(body, _)| body);
        let (name, bytes) = sender.zip(body).unwrap_or((&self.author, &self.payload));
        format!("{} {}", escape(name), describe_payload(bytes))
    }
}

/// What all pages so far have lost.
#[derive(Default)]
struct Losses {
    missed: u64,
    /// Whether a page has had a gap that none of its messages reported.
    has_open_gap: bool,
}

impl Losses {
    /// The messages of the next page, with `missed` and `gap` as a subscription would have them.
    fn carry_into(&mut self, page: Page) -> Vec<Message> {
        let Page { mut messages, missed, gap, .. } = page;
        let ends_in_gap = gap && !messages.iter().any(|message| message.gap);
        for message in &mut messages {
            message.missed += self.missed;
            message.gap |= std::mem::take(&mut self.has_open_gap);
        }

        self.missed += missed;
        self.has_open_gap |= ends_in_gap;
        messages
    }
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::Publish(command) => command.run().await,
            Self::Follow(command) => command.run().await,
        }
    }
}

impl Publish {
    async fn run(&self) -> Result<(), Error> {
        let payload = self.payload()?;
        let bytes = payload.len() as u64;
        let topic = self.topic.label();
        // Released nodes refuse any options.
        let options = self.allow_no_peers.then(|| json!({ "allow_no_peers": true }));

        let rpc = Rpc::new(&self.node, PUBLISH_TIMEOUT)?;
        let published =
            rpc.call::<()>("p2p_v1_publish", rpc_params![topic, Bytes(payload), options]);
        published.await.map_err(|error| match error {
            Error::Refused(message) if message.contains("no connected peer") => {
                Error::Refused(format!("{message}; to send it anyway, add --allow-no-peers"))
            }
            error => error,
        })?;
        self.node.print(
            json!({ "topic": topic, "bytes": bytes }),
            format!("published {} on {topic}", size(bytes)),
        )
    }

    fn payload(&self) -> Result<Vec<u8>, Error> {
        if !self.hex {
            return Ok(self.message.clone().into_bytes());
        }

        let parsed = match parse_hex(&self.message, usize::MAX) {
            // Released versions join such digits.
            Err(error @ HexError::SplitByte) => {
                print_remark(format_args!("warning: {error}. The digits are sent as if joined."));
                parse_hex(&self.message.split_whitespace().collect::<String>(), usize::MAX)
            }
            parsed => parsed,
        };
        parsed.map_err(|error| Error::Usage(format!("the message is not hexadecimal: {error}")))
    }
}

impl Follow {
    async fn run(&self) -> Result<(), Error> {
        let rpc = self.node.rpc()?;
        let mut page = self.read(&rpc, self.after.as_deref()).await?;
        let mut losses = Losses::default();
        let mut printed = 0;

        loop {
            // Each page of a node that is cut off has a gap.
            if page.gap && (page.missed > 0 || !losses.has_open_gap) {
                print_remark(describe_gap(page.missed));
            }
            if page.messages.is_empty() {
                sleep(POLL_INTERVAL).await;
            }

            let next = std::mem::take(&mut page.next);
            for message in losses.carry_into(page) {
                self.node.print(json!(message), message.describe())?;
                printed += 1;
                if self.count.is_some_and(|count| count.get() == printed) {
                    return Ok(());
                }
            }
            page = self.read_with_retries(&rpc, &next).await;
        }
    }

    async fn read(&self, rpc: &Rpc, after: Option<&str>) -> Result<Page, Error> {
        let prefix = Bytes(self.prefix.clone().unwrap_or_default().into_bytes());
        let options = json!({ "after": after, "prefix": prefix, "own": self.own });
        rpc.call_recent("p2p_v1_messages", rpc_params![self.topic.label(), options]).await
    }

    async fn read_with_retries(&self, rpc: &Rpc, after: &str) -> Page {
        let mut is_reported = false;
        loop {
            match self.read(rpc, Some(after)).await {
                Ok(page) => return page,
                Err(_) if is_reported => {}
                Err(error) => {
                    print_remark(format!("waiting, since {}", escape(&error.to_string())))
                }
            }
            is_reported = true;
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn describe_gap(missed: u64) -> String {
    match missed {
        0 => "gap: messages may be missing, since the node or its overlay has restarted, or could not get them".to_owned(),
        _ => format!("gap: missed at least {} of this topic", count(missed, "message")),
    }
}

fn describe_payload(payload: &[u8]) -> String {
    str::from_utf8(payload).map_or_else(|_| format!("0x{}", hex::encode(payload)), escape)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_is_one_line_of_text() {
        assert_eq!(describe_payload("ä\n\u{1b}[2J".as_bytes()), "ä\\n\\u{1b}[2J");
        assert_eq!(describe_payload(&[0xff, 0]), "0xff00");
    }

    #[test]
    fn gap_of_an_empty_page_goes_to_the_next_message() {
        let message = || Message {
            author: String::new(),
            payload: Bytes(Vec::new()),
            missed: 0,
            gap: false,
            other_fields: Map::new(),
        };
        let page =
            |messages, missed| Page { messages, next: String::new(), missed, gap: missed > 0 };

        let mut losses = Losses::default();
        losses.carry_into(page(Vec::new(), 3));
        let messages = losses.carry_into(page(vec![message(), message()], 0));
        assert_eq!(
            messages.iter().map(|it| (it.missed, it.gap)).collect::<Vec<_>>(),
            [(3, true), (3, false)]
        );
    }
}
