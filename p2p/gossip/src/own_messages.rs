//! Keeps this node's newest own messages across a restart, in the file `gossip.own`.
//!
//! A message that was published while the node was cut off exists nowhere else. The file is a vector of [`Saved`] in
//! SCALE. It is written when the overlay stops, so a crash loses such messages.

use crate::{Topic, message_key::Key};
use codec::{Decode, Encode};
use libp2p::bytes::Bytes;
use nsn_base::json_file;
use std::{fs, io, path::Path};

const FILE: &str = "gossip.own";

/// A message of this node. It is validated again when it is read.
#[derive(Debug, Encode, Decode)]
pub(crate) struct Saved {
    pub(crate) topic: Topic,
    pub(crate) key: Key,
    pub(crate) expires_ms: u64,
    /// The signed envelope.
    pub(crate) data: Bytes,
}

/// The messages in a folder; none if the file is missing or damaged.
pub(crate) fn read(folder: &Path) -> Vec<Saved> {
    let bytes = fs::read(folder.join(FILE)).unwrap_or_default();
    Decode::decode(&mut bytes.as_slice()).unwrap_or_default()
}

/// Replaces the messages in a folder.
pub(crate) fn write(folder: &Path, messages: &[Saved]) {
    let path = folder.join(FILE);
    let result = if messages.is_empty() {
        fs::remove_file(&path)
    } else {
        json_file::replace(&path, &messages.encode())
    };
    if let Err(error) = result
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(
            target: "nsn::gossip",
            path = %path.display(),
            %error,
            "cannot save this node's recent messages; those that no peer has yet are lost",
        );
    }
}
