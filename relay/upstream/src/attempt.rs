//! One request to one source. Yields verified groups as they arrive.

use super::{
    DialError, Source,
    connect::{ConnectedLink, Connector, Link},
};
use crate::{
    content::BlobId,
    wire::{
        Code, ExchangeError, ExchangeTimeouts, Group, Groups, Node, PathKind, Priority,
        get_groups_with_priority,
    },
};
use futures::{StreamExt, stream, stream::BoxStream};
use std::time::Duration;

/// Why an attempt failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum AttemptError {
    #[error(transparent)]
    Dial(DialError),
    #[error("{error}")]
    Exchange {
        #[source]
        error: ExchangeError,
        /// Whether a new connection may work. The source may have closed one from the pool meanwhile, and
        /// a firewall may be the cause if one has carried no data.
        may_redial: bool,
    },
}

impl From<DialError> for AttemptError {
    fn from(error: DialError) -> Self {
        match error.into_refusal() {
            Ok(error) => Self::Exchange { error, may_redial: false },
            Err(error) => Self::Dial(error),
        }
    }
}

impl AttemptError {
    /// Whether the source was unreachable or stopped responding.
    pub(super) fn is_silence(&self) -> bool {
        match self {
            Self::Dial(_) => true,
            Self::Exchange { error, .. } => {
                error.is_connection() || matches!(error, ExchangeError::Stalled(_))
            }
        }
    }

    /// How long a busy source asks to wait; `None` if the failure was another one.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        let Self::Exchange { error, .. } = self else { return None };
        let wait = match error {
            ExchangeError::Refused { code: Code::Busy, busy } => {
                busy.as_ref().map_or(0, |busy| busy.retry_after_ms)
            }
            ExchangeError::Reset(Code::Busy) => 0,
            _ => return None,
        };
        Some(Duration::from_millis(wait.into()))
    }
}

/// A step of an attempt.
#[derive(Debug)]
pub(super) enum AttemptEvent {
    /// The path is open, and the request is being sent.
    Connected { path: PathKind, rtt: Duration },
    /// The source has the blob and claims this length. No body is read before the next step is
    /// polled.
    Header {
        /// Claimed length of the blob, 1 to 16 MiB.
        len: u32,
    },
    /// The next group, with the hash nodes that precede it.
    Group(Group, Vec<Node>),
}

/// Input of an attempt: source, blob, range and timeouts.
pub(super) struct AttemptRequest<'a> {
    pub(super) connector: &'a Connector,
    pub(super) source: Source,
    pub(super) id: BlobId,
    /// Byte range of the blob; `None` for all.
    pub(super) range: Option<(u64, u64)>,
    pub(super) priority: Priority,
    pub(super) timeouts: ExchangeTimeouts,
}

/// State of an attempt.
enum Stage {
    Dial,
    Ask(Link, bool),
    Groups(Box<Groups>, bool),
}

/// Starts an attempt. The stream ends when everything requested has arrived, or with an error;
/// dropping it cancels the request.
pub(super) fn attempt(
    request: AttemptRequest<'_>,
) -> BoxStream<'_, Result<AttemptEvent, AttemptError>> {
    let steps = stream::try_unfold((request, Stage::Dial), |(request, stage)| async move {
        Ok(step(&request, stage).await?.map(|(event, stage)| (event, (request, stage))))
    });
    steps.boxed()
}

async fn step(
    request: &AttemptRequest<'_>,
    stage: Stage,
) -> Result<Option<(AttemptEvent, Stage)>, AttemptError> {
    let AttemptRequest { connector, source, id, range, priority, timeouts } = request;
    let failed = |may_redial| move |error| AttemptError::Exchange { error, may_redial };
    match stage {
        Stage::Dial => {
            let ConnectedLink { link, reused } = connector.connect(source).await?;
            let connected = AttemptEvent::Connected { path: link.path(), rtt: link.rtt() };
            Ok(Some((connected, Stage::Ask(link, reused))))
        }
        Stage::Ask(link, reused) => {
            let response =
                get_groups_with_priority(&link, *priority, *id, *range, false, *timeouts);
            let groups = connector.exchange(&link, response).await;
            let groups = groups.map_err(failed(reused || link.has_died_unused()))?;
            let len = groups.span().total();
            Ok(Some((AttemptEvent::Header { len }, Stage::Groups(Box::new(groups), reused))))
        }
        Stage::Groups(groups, reused) => {
            let next = groups.next_with_nodes().await.map_err(failed(reused))?;
            Ok(next.map(|(group, nodes, rest)| {
                (AttemptEvent::Group(group, nodes), Stage::Groups(Box::new(rest), reused))
            }))
        }
    }
}
