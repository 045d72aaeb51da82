//! Streams that have ended with a recording, and the super-node that still carries them.

use super::{
    chain::Chain,
    scripted::{Get, Reply},
    world::{Node, ScriptedServer},
};
use crate::{
    BlobId, ContentId,
    catalogue::Channel,
    live::{Head, PartEntry, VERSION, entry_of},
    wire::{Code, Encoding, Priority, Request, Response},
};
use libp2p::identity::ed25519;
use nsn_base::clock::unix_ms;
use std::{net::Ipv4Addr, time::Duration};
use tokio::time::sleep;

const INIT_SEGMENT: &[u8] = b"an init segment";
const PART: &[u8] = b"a part";

/// Time between two heads.
const HEAD_INTERVAL: Duration = Duration::from_millis(200);

/// The depth of a node that follows the sender.
const DEPTH: u8 = 1;

/// A channel whose stream has ended.
pub(super) struct Recording {
    pub(super) channel: Channel,
    /// Answers for the stream, whatever happens to its film.
    pub(super) parent: ScriptedServer,
}

impl Recording {
    pub(super) fn new(chain: &Chain, film: ContentId) -> Self {
        let key = ed25519::Keypair::generate();
        let account = BlobId::from(film).0;
        let channel = Channel {
            account,
            address: format!("channel of {film}"),
            name: String::new(),
            picture: None,
            live_key: Some(key.public().to_bytes()),
            is_barred: false,
        };
        chain.add_channel(channel.clone());

        let head = Head {
            version: VERSION,
            channel: account,
            stream: unix_ms(),
            time: 0,
            is_ended: true,
            init_segment: entry_of(INIT_SEGMENT),
            first: 0,
            gops: 0,
            parts: vec![PartEntry { shard: entry_of(PART), millis: 500, is_key: true }],
            film: Some(film),
        };
        let parent = ScriptedServer::start(move |request, send| {
            let head = head.clone();
            let key = key.clone();
            async move { answer(request, head, &key).await.send(send).await }
        });
        Self { channel, parent }
    }

    /// Whether a viewer gets the stream under its live address; `None` if it gets no answer.
    pub(super) async fn plays(&self, node: &Node) -> Option<bool> {
        let gateway = node.relay.gateway().borrow().clone().unwrap();
        let client = gateway.connect(Ipv4Addr::LOCALHOST.into()).unwrap();
        let viewer = client.watch(&self.channel.address).await.ok()?;
        viewer.window_after(0, 0).await.map_or(Some(false), |window| window.map(|_| true))
    }
}

async fn answer(request: Request, head: Head, key: &ed25519::Keypair) -> Reply {
    match request {
        Request::Follow { after, .. } => {
            if after > 0 {
                sleep(HEAD_INTERVAL).await;
            }
            let signed = Head { time: unix_ms(), ..head }.sign(key);
            let body = [&[DEPTH][..], &signed].concat();
            Reply::new(Response::ok(body.len() as u64, body.len() as u64, None), body)
        }
        Request::Get { id, range, .. } => {
            let get = Get { nth: 0, id, range, encoding: Encoding::Raw, priority: Priority::Play };
            let blob = [INIT_SEGMENT, PART].into_iter().find(|blob| BlobId::of(blob) == id);
            blob.map_or_else(|| Reply::refusal(Code::NotFound), |blob| Reply::valid(blob, get))
        }
        _ => Reply::refusal(Code::NotFound),
    }
}
