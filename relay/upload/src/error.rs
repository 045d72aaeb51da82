//! Refusals and failures. Their texts are for the person who uploads, and name no path.

use std::io;

/// Why an operation had no effect, or ended early.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The token is unknown, revoked or expired.
    #[error("the invitation is not valid, or not any more: ask the node's operator for a new one")]
    Unauthorized,
    /// The content has no active registration at the finalised block.
    #[error("the film is not registered, or this node has not seen that yet")]
    NotRegistered,
    /// The operator has not allowed the account.
    #[error("this node is no gateway for that account")]
    Forbidden,
    /// The node is being unbound, and may be switched off at any time.
    #[error(
        "this node is leaving its network, and takes no new films: ask its operator for another one"
    )]
    Leaving,
    /// The content is denied or taken down.
    #[error("this node's operator withholds this film, or it was taken down")]
    Denied,
    /// The shard at this offset has another hash than the manifest says.
    #[error("the MiB from byte {0} is not that of the manifest: has the file changed?")]
    WrongShard(u64),
    /// There is no such upload, film or invitation.
    #[error("there is no such {0}")]
    NotFound(&'static str),
    /// A name or another argument is invalid.
    #[error("{0}")]
    Invalid(String),
    /// Something has more bytes than this limit.
    #[error("the upload is too large: the node takes at most {0} bytes for this request")]
    TooLarge(u64),
    /// The invitation has only so many bytes left.
    #[error(
        "the upload exceeds the invitation's quota, of which {0} bytes are left: remove a film, or ask the node's operator for more"
    )]
    InvitationFull(u64),
    /// The upload worker pays for no further film of the invitation.
    #[error(
        "this invitation has reached its limit of changed and removed films: ask the node's operator to allow more"
    )]
    TooManyChanges,
    /// The upload is at this offset, not at that of the request.
    #[error("the offset is wrong: resume the upload at byte {0}")]
    Offset(u64),
    /// A limit is reached for now.
    #[error("{0}; try again soon")]
    Busy(&'static str),
    /// A later request for the same upload has ended this one.
    #[error("another request has taken this upload over")]
    Superseded,
    /// The body came too slowly, or broke off.
    #[error("the body broke off, or less than 64 KiB came in 30 seconds")]
    Interrupted,
    /// The disk has too little room above its reserve.
    #[error("the node's disk is too full: tell its operator")]
    DiskFull,
    /// The disk has failed; the log has the cause.
    #[error("the node cannot write to its disk: tell its operator")]
    Disk,
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        tracing::warn!(target: "nsn::upload", %error, "cannot use the files of uploads");

        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull,
            _ => Self::Disk,
        }
    }
}
