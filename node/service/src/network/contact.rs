//! Asks a super-node or storage node what it stores. That may be this node itself.

use std::{sync::Arc, time::Duration};

use libp2p::PeerId;
use nsn_overlay::extension::ServiceSlot;
use nsn_p2p::Overlay;
use nsn_relay::Relay;
use nsn_relay::{
    ContentId,
    gateway::Gateway,
    upstream::Link,
    wire::{
        self, Activity, Code, ExchangeError, ExchangeTimeouts, RequestTransport, ResponseReader,
        StoredPage, Verification,
    },
};
use tokio::sync::OnceCell;

use crate::{directory::Directory, serving::substreams::Substreams};

/// Time for each request, with the time to dial the node.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const TIMEOUTS: ExchangeTimeouts = ExchangeTimeouts { header: TIMEOUT, stall: TIMEOUT };

/// The way to a node. Each method returns `None` without an answer.
pub(super) enum Contact {
    Own(Gateway),
    Other(Box<PeerLink>),
}

/// A node's answer to the request to verify its copies.
pub(super) enum Verified {
    Each(Vec<Verification>),
    /// Its version does not know the request.
    TooOld,
}

/// Sends requests over the overlay, whose connections the survey has opened anyway. A node that takes none there is
/// dialled at its shard service.
pub(super) struct PeerLink {
    peer: PeerId,
    directory: Directory,
    overlay: Link,
    quic: OnceCell<Option<Link>>,
}

/// Gives the way to any node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Contacts {
    pub(crate) local: PeerId,
    pub(crate) relay: ServiceSlot<Relay>,
    pub(crate) overlay: ServiceSlot<Overlay>,
    pub(crate) directory: Directory,
}

impl Contacts {
    /// `None` for this node while its shard service does not run.
    pub(super) fn of(&self, peer: PeerId) -> Option<Contact> {
        if peer == self.local {
            return self.relay.current()?.gateway().borrow().clone().map(Contact::Own);
        }

        let overlay = Link::over(Arc::new(Substreams::new(self.overlay.clone())), peer, TIMEOUT);
        let directory = self.directory.clone();
        Some(Contact::Other(Box::new(PeerLink { peer, directory, overlay, quic: OnceCell::new() })))
    }
}

impl Contact {
    /// See [`wire::kept`].
    pub(super) async fn kept(&self, ids: &[ContentId]) -> Option<Vec<u8>> {
        match self {
            Self::Own(gateway) => gateway.kept(ids).await.ok(),
            Self::Other(link) => wire::kept(&**link, ids, TIMEOUTS).await.ok(),
        }
    }

    /// See [`wire::published`].
    pub(super) async fn published(&self, ids: &[ContentId]) -> Option<Vec<bool>> {
        match self {
            Self::Own(gateway) => gateway.published(ids).await.ok(),
            Self::Other(link) => wire::published(&**link, ids, TIMEOUTS).await.ok(),
        }
    }

    /// See [`wire::verify`].
    pub(super) async fn verify(&self, leaving: [u8; 32], ids: &[ContentId]) -> Option<Verified> {
        let link = match self {
            Self::Own(gateway) => {
                return gateway.verify(leaving, ids).await.ok().map(Verified::Each);
            }
            Self::Other(link) => &**link,
        };
        match wire::verify(link, leaving, ids, TIMEOUTS).await {
            Err(ExchangeError::Refused { code: Code::BadRequest, .. }) => Some(Verified::TooOld),
            answer => answer.ok().map(Verified::Each),
        }
    }

    /// See [`wire::stored`].
    pub(super) async fn stored(&self, after: Option<ContentId>) -> Option<StoredPage> {
        match self {
            Self::Own(gateway) => gateway.stored_after(after).await.ok(),
            Self::Other(link) => wire::stored(&**link, after, TIMEOUTS).await.ok(),
        }
    }
}

impl PeerLink {
    async fn dial(&self) -> Option<Link> {
        Link::dial(&self.directory.sources_among(vec![self.peer]).await.pop()?).await
    }
}

impl RequestTransport for PeerLink {
    fn activity(&self) -> Activity {
        Activity::Unknown
    }

    async fn send(&self, frame: &[u8]) -> Result<ResponseReader, ExchangeError> {
        match self.overlay.send(frame).await {
            Ok(response) => Ok(response),
            Err(error) => {
                let quic = self.quic.get_or_init(|| Box::pin(self.dial())).await;
                quic.as_ref().ok_or(error)?.send(frame).await
            }
        }
    }
}
