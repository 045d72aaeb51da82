//! Names for the types of the wrapped gossipsub, most of which it does not export.

use libp2p::{
    gossipsub::{self, WhitelistSubscriptionFilter},
    swarm::{ConnectionHandler, NetworkBehaviour},
};

/// gossipsub with a filter that accepts only known topics.
pub(crate) type Inner =
    gossipsub::Behaviour<gossipsub::IdentityTransform, WhitelistSubscriptionFilter>;

pub(crate) type InnerHandler = <Inner as NetworkBehaviour>::ConnectionHandler;
pub(crate) type InnerEvent = <InnerHandler as ConnectionHandler>::ToBehaviour;
pub(crate) type InboundProtocol = <InnerHandler as ConnectionHandler>::InboundProtocol;
