//! The catalogue as a gateway for uploads reads it.

use futures::future::BoxFuture;
use nsn_primitives::{catalogue::State, parse_account};
use nsn_relay::{ContentId, offer::Recipient};
use nsn_upload::{Error, Registration};

use super::{Catalogue, ContentNode};

impl nsn_upload::Catalogue for Catalogue {
    fn registration(&self, id: ContentId) -> BoxFuture<'_, Result<Registration, Error>> {
        Box::pin(async move {
            let content = self
                .registration(id)
                .await
                .map_err(|_| Error::Busy("this node lacks the chain's newest blocks"))?;
            let content =
                content.filter(|it| it.state == State::Active).ok_or(Error::NotRegistered)?;
            Ok(Registration {
                publisher: content.publisher.to_string(),
                len: content.bytes,
                copies: content.copies.into(),
            })
        })
    }

    fn is_taken_down(&self, id: ContentId) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            matches!(self.registration(id).await, Ok(Some(it)) if it.state == State::TakenDown)
        })
    }

    fn storage_nodes(&self, id: ContentId) -> BoxFuture<'_, Vec<Recipient>> {
        let recipient = |ContentNode { provider, .. }| Recipient {
            peer_id: provider.peer.to_string(),
            addresses: provider.full_shard_addrs().iter().map(ToString::to_string).collect(),
        };
        Box::pin(async move {
            let Ok(Some(content)) = self.registration(id).await else { return Vec::new() };
            self.nodes_of(&content).await.unwrap_or_default().into_iter().map(recipient).collect()
        })
    }

    fn is_leaving(&self) -> BoxFuture<'_, bool> {
        Box::pin(Self::is_leaving(self))
    }

    fn normalize(&self, address: &str) -> Option<String> {
        parse_account(address).ok().map(|account| account.to_string())
    }
}
