//! A network of complete nodes in one process.

use crate::{
    Failure,
    node::{ReceivedMessages, local_config},
};
use nsn_p2p::{Identity, Standing, gossip::Topic};
use nsn_testnet::{GENESIS, Node, StaticReputation};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// Timeout for the network to form.
const TIMEOUT: Duration = Duration::from_secs(240);
/// Minimum number of subscribed peers per topic, and of peers in each mesh, before messages are
/// sent: the lower limit of a mesh.
const FEWEST: usize = 4;

/// Each node runs the real driver and is configured with one bootnode.
pub(crate) struct Net {
    pub(crate) nodes: Vec<Node>,
    pub(crate) received: ReceivedMessages,
}

impl Net {
    pub(crate) async fn start(count: u8, listen: &str, strict_sign: bool) -> Result<Self, Failure> {
        let reputation = Arc::new(StaticReputation::default());
        let mut net = Self { nodes: Vec::new(), received: ReceivedMessages::default() };
        let mut bootnodes = Vec::new();
        for n in 0..count {
            let mut config = local_config(listen.parse()?);
            config.bootstrap.bootnodes = bootnodes.clone();
            config.gossip.strict_sign = strict_sign;
            let identity = Identity::from_secret([n + 1; 32])?;
            // Validators may publish on all topics.
            reputation.set_validator(identity.key(), true);
            reputation.set(identity.key(), Some(Standing::NEUTRAL));
            let node = Node::start(config, identity, GENESIS, &reputation)?;
            for topic in Topic::ALL {
                let subscription = node.overlay.gossip.subscribe(topic)?;
                tokio::spawn(net.received.clone().listen(subscription));
            }
            if n == 0 {
                bootnodes.push(node.address().await?);
            }
            net.nodes.push(node);
            // Spreads the start, as a hundred separate processes would.
            sleep(Duration::from_millis(50)).await;
        }
        timeout(TIMEOUT, net.wait_until_formed())
            .await
            .map_err(|_| "the network did not come together")??;
        Ok(net)
    }

    async fn wait_until_formed(&self) -> Result<(), Failure> {
        for node in &self.nodes {
            let mut changes = node.overlay.peers.changes();
            changes.wait_for(|c| c.fewest_listeners >= FEWEST).await?;
        }
        for node in &self.nodes {
            let meshed = || async {
                let topics = node.overlay.peers.status().await?.topics;
                Ok::<_, Failure>(topics.iter().all(|topic| topic.mesh >= FEWEST))
            };
            while !meshed().await? {
                sleep(Duration::from_millis(200)).await;
            }
        }
        Ok(())
    }
}
