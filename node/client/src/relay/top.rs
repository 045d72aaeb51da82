//! `nsn-node relay top`.

use std::{collections::HashMap, time::Duration};

use jsonrpsee::rpc_params;
use serde::Deserialize;
use serde_json::Value;
use tokio::{
    io::AsyncReadExt as _,
    signal::unix::{SignalKind, signal},
    time::{MissedTickBehavior, interval},
};

use super::{screen::Screen, traffic_size};
use crate::{
    Error,
    content::registration,
    print_line,
    rpc::{ClientArgs, Rpc},
    text::{count, escape},
};

/// Interval between two updates.
const INTERVAL: Duration = Duration::from_secs(2);

/// Keys that end the command: q, Ctrl-C and Ctrl-D.
const END: [u8; 4] = [b'q', b'Q', 3, 4];

/// The part of `relay_v1_served` that is shown.
#[derive(Debug, Deserialize)]
struct Served {
    seconds: u64,
    viewers: u64,
    refused: u64,
    bytes: Bytes,
    contents: Vec<Content>,
}

/// What was served of a content.
#[derive(Debug, Deserialize)]
struct Content {
    id: String,
    name: Option<String>,
    /// The address, if this is the live stream of a channel.
    channel: Option<String>,
    viewers: u64,
    bytes: Bytes,
}

/// Bytes by where they were read from.
#[derive(Clone, Copy, Debug, Deserialize)]
struct Bytes {
    memory: u64,
    disk: u64,
    upstream: u64,
}

/// Reads what is served, and the titles of contents, which it remembers.
struct Reader {
    rpc: Rpc,
    titles: HashMap<String, String>,
}

pub(super) async fn run(node: &ClientArgs) -> Result<(), Error> {
    let rpc = node.rpc()?;
    if node.json {
        let served: Value = rpc.call_recent("relay_v1_served", rpc_params![]).await?;
        return Ok(print_line(served)?);
    }
    let mut reader = Reader { rpc, titles: HashMap::new() };
    let mut lines = reader.read().await?;
    let Some(screen) = Screen::open()? else {
        for line in lines {
            print_line(line)?;
        }
        return Ok(());
    };
    let mut ended = signal(SignalKind::terminate())?;
    let mut resized = signal(SignalKind::window_change())?;
    let (mut keys, mut pressed) = (tokio::io::stdin(), [0; 16]);
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        screen.show(&lines)?;
        let update = async {
            ticks.tick().await;
            reader.read().await
        };
        tokio::select! {
            updated = update => {
                lines = updated.unwrap_or_else(|error| describe_failure(&error));
            }
            read = keys.read(&mut pressed) => {
                let pressed = pressed.get(..read?).unwrap_or_default();
                if pressed.is_empty() || pressed.iter().any(|key| END.contains(key)) {
                    return Ok(());
                }
            }
            _ = resized.recv() => {}
            _ = ended.recv() => return Ok(()),
        }
    }
}

impl Reader {
    /// The lines that show what is served now.
    async fn read(&mut self) -> Result<Vec<String>, Error> {
        let served: Option<Served> = self.rpc.call_recent("relay_v1_served", rpc_params![]).await?;
        let Some(mut served) = served else {
            return Ok(vec!["the shard service serves nothing now; see `nsn-node doctor`".into()]);
        };
        for content in &mut served.contents {
            if content.name.is_none() {
                content.name = Some(self.title(&content.id).await);
            }
        }
        Ok(describe(&served))
    }

    /// The title of a content on the chain; empty if there is none.
    async fn title(&mut self, id: &str) -> String {
        if let Some(title) = self.titles.get(id) {
            return title.clone();
        }
        let title = registration(&self.rpc, id).await.map(|it| it.title).unwrap_or_default();
        self.titles.insert(id.to_owned(), title.clone());
        title
    }
}

/// What is shown while the node does not answer. It may be restarting.
fn describe_failure(error: &Error) -> Vec<String> {
    let tries = "the node does not answer; trying again until it does, or until you press q";
    vec![tries.into(), String::new(), escape(&error.to_string())]
}

/// A summary, and a line for each content.
fn describe(served: &Served) -> Vec<String> {
    let rate = |bytes: Bytes| format!("{}/s", traffic_size(bytes.total() / served.seconds.max(1)));
    let refused = match served.refused {
        0 => String::new(),
        refused => format!(", {} refused", count(refused, "request")),
    };
    let summary = format!(
        "{}, {} in the last {}{refused}",
        count(served.viewers, "viewer"),
        rate(served.bytes),
        count(served.seconds, "second"),
    );
    let header = ["VIEWERS", "RATE", "MEMORY", "DISK", "OTHER NODES"].map(str::to_owned);
    let mut lines = vec![summary, String::new(), row(&header, "CONTENT")];
    lines.extend(served.contents.iter().map(|content| {
        let Bytes { memory, disk, upstream } = content.bytes;
        let [memory, disk, upstream] = [memory, disk, upstream].map(|part| {
            let whole = u128::from(content.bytes.total().max(1));
            // Rounded, so that the three parts are 100 % together in most cases.
            format!("{} %", (u128::from(part) * 100 + whole / 2) / whole)
        });
        let id: String = content.channel.as_ref().unwrap_or(&content.id).chars().take(12).collect();
        let live = if content.channel.is_some() { " (live)" } else { "" };
        let name = escape(content.name.as_deref().unwrap_or_default());
        let cells = [content.viewers.to_string(), rate(content.bytes), memory, disk, upstream];
        row(&cells, format!("{id}  {name}{live}").trim_end())
    }));
    lines
}

/// A line of the table.
fn row([viewers, rate, memory, disk, upstream]: &[String; 5], content: &str) -> String {
    format!("{viewers:>7}  {rate:>12}  {memory:>6}  {disk:>5}  {upstream:>11}  {content}")
}

impl Bytes {
    fn total(self) -> u64 {
        self.memory.saturating_add(self.disk).saturating_add(self.upstream)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    };

    use jsonrpsee::RpcModule;
    use serde_json::json;

    use super::*;
    use crate::fake_node::{FakeNode, registered_film};

    #[tokio::test]
    async fn contents_are_shown_with_their_titles() {
        let mut module = RpcModule::new(());
        let served = json!({
            "seconds": 10, "requests": 9, "refused": 2, "aborted": 0, "viewers": 3,
            "bytes": { "memory": 0, "disk": 6_666_667, "upstream": 3_333_333 },
            "contents": [
                { "id": "ab".repeat(32), "name": null, "requests": 8, "viewers": 2,
                  "bytes": { "memory": 0, "disk": 6_666_667, "upstream": 3_333_333 } },
                { "id": "cd".repeat(32), "name": "film\n.mp4", "requests": 1, "viewers": 1,
                  "bytes": { "memory": 0, "disk": 0, "upstream": 0 } },
            ],
        });
        module.register_method("relay_v1_served", move |_, (), _| served.clone()).unwrap();
        let lookups = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&lookups);
        module
            .register_method("content_v1_registration", move |_, (), _| {
                counter.fetch_add(1, Ordering::Relaxed);
                json!(registered_film(&"ab".repeat(32), "Caminandes 3"))
            })
            .unwrap();
        let node = FakeNode::start(module).await;
        let mut reader = Reader { rpc: node.rpc(), titles: HashMap::new() };
        let lines = reader.read().await.unwrap();
        assert_eq!(lines[0], "3 viewers, 1.00 MB/s in the last 10 seconds, 2 requests refused");
        assert_eq!(
            lines[2..],
            [
                "VIEWERS          RATE  MEMORY   DISK  OTHER NODES  CONTENT",
                "      2     1.00 MB/s     0 %   67 %         33 %  abababababab  Caminandes 3",
                "      1         0 B/s     0 %    0 %          0 %  cdcdcdcdcdcd  film\\n.mp4",
            ]
        );
        assert_eq!(reader.read().await.unwrap(), lines);
        assert_eq!(lookups.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn restarting_node_is_asked_again() {
        let node = FakeNode::start(RpcModule::new(())).await;
        let mut reader = Reader { rpc: node.rpc(), titles: HashMap::new() };
        let lines = describe_failure(&reader.read().await.unwrap_err());
        // The reason may be longer than a line of the terminal.
        assert!(lines[0].len() < 80 && lines[0].contains("trying again"), "{lines:?}");
    }
}
