//! Connections to peers, the peer book and service records.
//!
//! The peer book stores peers that were connected ([`BookView`]), so that a node can rejoin the
//! network after a restart without a bootnode. Peers that cannot be reached are dialled less and
//! less often ([`BreakerView`]).
//!
//! A service record contains the addresses of a peer's shard service. It is signed by the peer's
//! overlay key and valid on one chain only, and is fetched from the peer itself, so that it is
//! recent ([`ServiceRecord`]).

mod book;
mod codec;
mod config;
mod connected;
mod moved_peers;
mod own_record;
mod record;
mod record_lookups;
mod task;
mod views;

pub(crate) use self::codec::{Codec, origin_protocol};
pub(crate) use book::{Book, BookWriter, DROPPED};
pub use book::{BookView, Config as BookConfig};
pub use config::Config;
pub(crate) use moved_peers::MovedPeers;
pub use nsn_base::region::{ParseRegionError, Region};
use nsn_gate::breaker;
pub use nsn_gate::breaker::{BreakerView, Config as BreakerConfig};
pub(crate) use own_record::{ShardAddrs, host_ips};
pub use record::{LocalServices, RecordError, Roles, ServiceRecord, Validity};
pub(crate) use task::{Context, FAILURES, Peers};
pub use views::{Changes, ConnectError, KnownPeer, PeerView, ServiceError, Status, StatusError};
