//! An inbound protocol that a handler offers only on some connections.

use futures::future::{Ready, ready};
use libp2p::{
    Stream, StreamProtocol,
    core::{UpgradeInfo, upgrade::InboundUpgrade},
};
use std::{convert::Infallible, option};

/// The protocol; `None` where it is not offered.
pub struct OptionalProtocol(pub Option<StreamProtocol>);

impl UpgradeInfo for OptionalProtocol {
    type Info = StreamProtocol;
    type InfoIter = option::IntoIter<StreamProtocol>;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.clone().into_iter()
    }
}

impl InboundUpgrade<Stream> for OptionalProtocol {
    type Output = Stream;
    type Error = Infallible;
    type Future = Ready<Result<Stream, Infallible>>;

    fn upgrade_inbound(self, stream: Stream, _: StreamProtocol) -> Self::Future {
        ready(Ok(stream))
    }
}
