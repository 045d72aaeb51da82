//! The answer of `/v1/relays`.

use crate::{
    catalogue::ListedRelay,
    handlers::Front,
    response::{ResponseBody, json, text},
};
use http::{Response, StatusCode};
use serde::Serialize;
use std::{net::IpAddr, sync::Arc, time::Duration};
use tokio::time::timeout;

/// Maximum number of relays from the overview.
const MAX_OTHERS: usize = 20;

/// Time for the search in a region if the overview can stand in. Relays that have died delay a search.
const SEARCH_TIME: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct RegionalRelay<'a> {
    #[serde(flatten)]
    relay: ListedRelay,
    region: Option<&'a str>,
}

impl Front {
    /// The relays of a region, or of this node's own. `with_others` appends those of all regions.
    pub(crate) async fn relays(
        &self,
        client: IpAddr,
        region: Option<String>,
        with_others: bool,
    ) -> Response<ResponseBody> {
        let search = self.catalogue.relays(client, region.clone());
        if !with_others {
            return match search.await {
                Ok(relays) => json(&relays),
                Err(message) => text(StatusCode::SERVICE_UNAVAILABLE, &message),
            };
        }

        let found =
            timeout(SEARCH_TIME, search).await.ok().and_then(Result::ok).unwrap_or_default();
        let overview = Arc::clone(&self.overview.borrow());
        let mut others = overview.relays();
        others.retain(|node| {
            !node.urls.is_empty() && found.iter().all(|it| it.peer_id != node.peer_id)
        });

        let found = found.into_iter().map(|relay| {
            let node = overview.nodes.iter().find(|node| node.peer_id == relay.peer_id);
            RegionalRelay { relay, region: region.as_deref().or_else(|| node?.region.as_deref()) }
        });
        let others = others.into_iter().take(MAX_OTHERS).map(|node| RegionalRelay {
            relay: ListedRelay {
                peer_id: node.peer_id.clone(),
                urls: node.urls.clone(),
                seeder_score: overview.seeder_score(node),
            },
            region: node.region.as_deref(),
        });
        json(&found.chain(others).collect::<Vec<_>>())
    }
}
