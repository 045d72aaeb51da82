//! `live_v1_*`: channels, and the live streams that this node carries.

use std::sync::Arc;

use jsonrpsee::{
    PendingSubscriptionSink, SubscriptionMessage,
    core::{RpcResult, SubscriptionResult},
    proc_macros::rpc,
};
use nsn_overlay::extension::{Document, ServiceSlot, documented};
use nsn_relay::{
    Catalogue as _,
    live::{Event, Live, StreamStatus},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{bad_argument, failed};
use crate::catalogue::Catalogue;

/// Answer of `live_v1_channel`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ChannelStatus {
    /// Address of its account.
    pub account: String,
    /// Name, which need not be unique.
    pub name: String,
    /// Content id of its picture.
    pub picture: Option<String>,
    /// Public Ed25519 key that signs its streams, 64 hexadecimal digits.
    pub live_key: Option<String>,
    /// Whether the chain's root has barred it.
    pub is_barred: bool,
    /// Its stream, if this node carries one. A relay does so only while it has viewers.
    pub stream: Option<StreamStatus>,
}

documented! {
    /// The `live_v1_*` methods.
    #[rpc(server)]
    pub trait LiveApi {
        /// The channel of the account with this SS58 address, from the same block as `content_v1_registered`; null if it has none.
        /// `finalized` is the same as there.
        #[method(name = "live_v1_channel")]
        async fn channel(&self, account: String, finalized: Option<bool>) -> RpcResult<Option<ChannelStatus>>;

        /// The live streams that this node carries, with those that have just ended.
        #[method(name = "live_v1_list")]
        async fn list(&self) -> RpcResult<Vec<StreamStatus>>;

        /// Reports when this node begins to carry a stream, when that ends, and when its film is
        /// published. It ends when the shard service stops, or the subscriber is 64 events behind.
        #[subscription(
            name = "live_v1_subscribe" => "live_v1_event",
            unsubscribe = "live_v1_unsubscribe",
            item = Event
        )]
        async fn subscribe(&self) -> SubscriptionResult;
    }
}

/// What the methods use.
pub(crate) struct Deps {
    pub(crate) relay: ServiceSlot<nsn_relay::Relay>,
    pub(crate) catalogue: Catalogue,
}

/// Implements the methods.
pub struct LiveRpc(pub(crate) Deps);

impl LiveRpc {
    fn live(&self) -> RpcResult<Arc<Live>> {
        let gateway = super::shard_service(&self.0.relay)?.gateway().borrow().clone();
        gateway
            .map(|it| Arc::clone(it.live()))
            .ok_or_else(|| failed("the shard service is starting"))
    }
}

#[jsonrpsee::core::async_trait]
impl LiveApiServer for LiveRpc {
    async fn channel(
        &self,
        account: String,
        finalized: Option<bool>,
    ) -> RpcResult<Option<ChannelStatus>> {
        let account = nsn_primitives::parse_account(&account).map_err(bad_argument)?;
        let catalogue = self.0.catalogue.with_finality(finalized == Some(true));
        let channel = catalogue.channel(account.into()).await.map_err(failed)?;
        let streams = self.live().map(|live| live.streams()).unwrap_or_default();
        Ok(channel.map(|channel| ChannelStatus {
            stream: streams.into_iter().find(|it| it.account == channel.address),
            account: channel.address,
            name: channel.name,
            picture: channel.picture.map(|id| id.to_string()),
            live_key: channel.live_key.map(hex::encode),
            is_barred: channel.is_barred,
        }))
    }

    async fn list(&self) -> RpcResult<Vec<StreamStatus>> {
        Ok(self.live()?.streams())
    }

    async fn subscribe(&self, pending: PendingSubscriptionSink) -> SubscriptionResult {
        let mut events = match self.live() {
            Ok(live) => live.events(),
            Err(error) => {
                pending.reject(error).await;
                return Ok(());
            }
        };
        let sink = pending.accept().await?;
        loop {
            tokio::select! {
                () = sink.closed() => return Ok(()),
                event = events.recv() => sink.send(SubscriptionMessage::from_json(&event?)?).await?,
            }
        }
    }
}
