//! A readable blob, complete or partially fetched, and its encoding for a response.
//!
//! All responses are read through a [`Body`], a few groups at a time and verified, so the sender
//! does not depend on where the blob is stored. [`BodyEncoder`] returns the data in the order of
//! the response's encoding.

#[cfg(test)]
mod tests;

use crate::{
    store::{Blob, DiskHealth, MAX_GROUPS_PER_READ, OpenBlob, ReadError},
    upstream::{BlobReader, FillError},
    wire::{Encoding, GROUP_LEN, GroupSpan, Piece, Walk, group_count},
};
use bytes::Bytes;
use std::sync::Arc;

/// A readable blob.
#[derive(Clone)]
pub(crate) enum Body {
    /// Complete, in memory.
    Memory(Arc<Blob>),
    /// Complete, on disk.
    File(Arc<OpenBlob>),
    /// Being fetched.
    Partial(BlobReader),
}

/// Why a body cannot be read any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyError {
    /// The fill failed.
    Failed(FillError),
    /// The file is damaged or missing.
    Damaged,
    /// The disk failed.
    Disk,
}

impl From<ReadError> for BodyError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Missing | ReadError::Corrupt(_) => Self::Damaged,
            ReadError::Io(_) => Self::Disk,
        }
    }
}

impl Body {
    /// Length of the blob in bytes. For a fill this is the source's claim until the blob is
    /// complete; if it is wrong, reading fails.
    pub(crate) fn len(&self) -> u32 {
        match self {
            Self::Memory(whole) => whole.len(),
            Self::File(file) => file.len(),
            Self::Partial(reader) => reader.claimed_len(),
        }
    }

    /// Reads the groups `first..end`, one item each. Returns those that are available, at most
    /// [`MAX_GROUPS_PER_READ`], and waits until there is one. Empty if the blob has no such group.
    ///
    /// # Errors
    /// See [`BodyError`].
    pub(crate) async fn groups(&self, first: u32, end: u32) -> Result<Vec<Bytes>, BodyError> {
        let end = end.min(first.saturating_add(MAX_GROUPS_PER_READ));
        if first >= end {
            return Ok(Vec::new());
        }
        match self {
            Self::File(file) => {
                let mut bytes = file.groups(first, end).await?;
                let len = usize::try_from(GROUP_LEN).unwrap_or(usize::MAX);
                let mut groups = Vec::with_capacity(bytes.len().div_ceil(len));
                while !bytes.is_empty() {
                    groups.push(bytes.split_to(bytes.len().min(len)));
                }
                Ok(groups)
            }
            Self::Memory(whole) => Ok((first..end).map_while(|index| whole.group(index)).collect()),
            Self::Partial(reader) => reader.groups(first, end).await.map_err(BodyError::Failed),
        }
    }

    /// Reads bytes from `at`, up to `end`, as one contiguous piece: everything in memory, or up to
    /// 1 MiB of a file. `None` for a fill. Few pieces are cheaper, since quinn searches all pieces
    /// of a stream for each packet.
    ///
    /// # Errors
    /// See [`BodyError`].
    async fn piece(&self, at: u32, end: u32) -> Result<Option<Bytes>, BodyError> {
        match self {
            Self::Memory(whole) => Ok(whole.slice(at, end)),
            Self::File(file) => {
                let first = at / GROUP_LEN;
                let mut bytes = file.groups(first, group_count(end)).await?;
                let begin = first.saturating_mul(GROUP_LEN);
                let [skip, stop] =
                    [at, end].map(|at| usize::try_from(at - begin).unwrap_or(usize::MAX));
                bytes.truncate(stop);
                drop(bytes.split_to(skip.min(bytes.len())));
                Ok(Some(bytes))
            }
            Self::Partial(_) => Ok(None),
        }
    }

    /// A node of the outboard by its pre-order index: the hashes of its two children, 64 bytes.
    /// It must precede a group that was read. Fails if the fill has failed since.
    fn node(&self, at: u32) -> Result<Bytes, BodyError> {
        let node = match self {
            Self::Memory(whole) => whole.outboard().node(at),
            Self::File(file) => file.outboard().node(at),
            Self::Partial(reader) => reader.node(at).map_err(BodyError::Failed)?,
        };
        node.ok_or(BodyError::Failed(FillError::Stopped))
    }
}

/// The rest of a body to be sent.
pub(crate) struct BodyEncoder {
    body: Body,
    length: u64,
    plan: Plan,
    /// Maximum bytes of the blob that are read at once.
    max_read: u32,
}

enum Plan {
    /// The bytes `at..end`.
    Raw { at: u32, end: u32 },
    /// The rest of the tree walk, and the groups `next..end`.
    Verified { walk: Walk, next: u32, end: u32 },
}

impl BodyEncoder {
    /// Encodes `range` of a body (first and end, exclusive; `None` for all). `None` if the range is
    /// empty or not within the blob.
    pub(crate) fn new(body: Body, range: Option<(u64, u64)>, encoding: Encoding) -> Option<Self> {
        let span = GroupSpan::covering(body.len(), range)?;
        let (length, plan) = match encoding {
            Encoding::Raw => {
                let (at, end) = range.unwrap_or((0, u64::from(span.total())));
                let (at, end) = (u32::try_from(at).ok()?, u32::try_from(end).ok()?);
                (u64::from(end.checked_sub(at)?), Plan::Raw { at, end })
            }
            Encoding::Verified => {
                let (next, end) = (span.first(), span.end());
                (span.encoded_len(), Plan::Verified { walk: Walk::new(&span), next, end })
            }
        };
        Some(Self { body, length, plan, max_read: u32::MAX })
    }

    /// Limits what is read at once, for a client that may take long to accept it. `max_read` is in
    /// bytes, a multiple of [`GROUP_LEN`].
    pub(crate) fn with_max_read(self, max_read: u32) -> Self {
        Self { max_read, ..self }
    }

    /// Whether the blob is, or may be, in memory for as long as this exists.
    pub(crate) fn is_in_memory(&self) -> bool {
        !matches!(self.body, Body::File(_))
    }

    /// The disk from which the blob is read, if any.
    pub(crate) fn disk(&self) -> Option<Arc<DiskHealth>> {
        match &self.body {
            Body::File(file) => Some(Arc::clone(file.disk())),
            Body::Memory(_) | Body::Partial(_) => None,
        }
    }

    /// The blob, if all of it is in memory.
    pub(crate) fn blob_in_memory(&self) -> Option<Arc<Blob>> {
        match &self.body {
            Body::Memory(whole) => Some(Arc::clone(whole)),
            Body::Partial(reader) => reader.whole(),
            Body::File(_) => None,
        }
    }

    /// The remaining byte range of the blob, to continue from another source.
    pub(crate) fn rest(&self) -> (u64, u64) {
        let (at, end) = match &self.plan {
            Plan::Raw { at, end } => (*at, *end),
            Plan::Verified { next, end, .. } => {
                let end = end.saturating_mul(GROUP_LEN).min(self.body.len());
                (next.saturating_mul(GROUP_LEN), end)
            }
        };
        (at.into(), end.into())
    }

    /// Continues with another body of the same blob after an error. Returns `false` if its length
    /// differs.
    pub(crate) fn resume_with(&mut self, body: Body) -> bool {
        let same = body.len() == self.body.len();
        if same {
            self.body = body;
        }
        same
    }

    /// Length of the whole encoded body in bytes.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// The next pieces to send: up to 1 MiB of the blob, or all of it from memory, and at most what
    /// [`Self::with_max_read`] permits. `None` at the end. Nothing is copied. It is safe to cancel.
    ///
    /// # Errors
    /// See [`BodyError`]. The body ends with the first error.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Bytes>>, BodyError> {
        match &mut self.plan {
            Plan::Raw { at, end } if at == end => Ok(None),
            Plan::Raw { at, end } => {
                // Ends with a group, so that the next read begins with one.
                let group = *at / GROUP_LEN * GROUP_LEN;
                let end = (*end).min(group.saturating_add(self.max_read));
                if let Some(piece) = self.body.piece(*at, end).await? {
                    *at = at.saturating_add(u32::try_from(piece.len()).unwrap_or(u32::MAX));
                    return Ok((!piece.is_empty()).then(|| vec![piece]));
                }
                let first = *at / GROUP_LEN;
                let mut groups = self.body.groups(first, group_count(end)).await?;
                let begin = first.saturating_mul(GROUP_LEN);
                let received: usize = groups.iter().map(Bytes::len).sum();
                let stop = begin.saturating_add(u32::try_from(received).unwrap_or(u32::MAX));
                if let Some(head) = groups.first_mut() {
                    cut_front(head, *at - begin);
                }
                if let Some(tail) = groups.last_mut() {
                    cut_back(tail, stop.saturating_sub(end));
                }
                *at = stop.min(end).max(*at);
                Ok((!groups.is_empty()).then_some(groups))
            }
            Plan::Verified { walk, next, end } => {
                let max_groups = self.max_read / GROUP_LEN;
                let end = (*end).min(next.saturating_add(max_groups));
                let groups = self.body.groups(*next, end).await?;
                if groups.is_empty() {
                    return Ok(None);
                }
                let mut pieces = Vec::with_capacity(groups.len() * 2);
                for group in groups {
                    // The nodes that precede a group have arrived with it.
                    for piece in walk.by_ref() {
                        match piece {
                            Piece::Node(at) => pieces.push(self.body.node(at)?),
                            Piece::Group(_) => break,
                        }
                    }
                    pieces.push(group);
                    *next += 1;
                }
                Ok(Some(pieces))
            }
        }
    }
}

fn cut_front(bytes: &mut Bytes, by: u32) {
    let by = usize::try_from(by).unwrap_or(usize::MAX).min(bytes.len());
    drop(bytes.split_to(by));
}

fn cut_back(bytes: &mut Bytes, by: u32) {
    let by = usize::try_from(by).unwrap_or(usize::MAX);
    bytes.truncate(bytes.len().saturating_sub(by));
}
