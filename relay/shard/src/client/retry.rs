//! Retry policy: whether and when to try again. No I/O; the random number is a parameter.

use super::{Config, ViewError};
use crate::{
    pool::DialError,
    wire::{Code, ExchangeError},
};
use nsn_base::backoff::backoff;
use quinn::ConnectionError;
use std::time::Duration;

/// Whether the service does not answer, which may soon change.
pub(super) fn is_unreachable(error: &ViewError) -> bool {
    match error {
        ViewError::Dial(DialError::Tls(_) | DialError::NoAddress(_)) => false,
        ViewError::Dial(_) => !is_draining(error),
        ViewError::Exchange(exchange) => exchange.is_connection() && !is_draining(error),
        ViewError::Manifest(_) | ViewError::Socket(_) => false,
    }
}

/// Whether the service said that it shuts down or was drained.
pub(super) fn is_draining(error: &ViewError) -> bool {
    let says_so = |error: &ConnectionError| match error {
        ConnectionError::ApplicationClosed(close) => close.error_code == Code::ShuttingDown.into(),
        _ => false,
    };
    match error {
        ViewError::Dial(DialError::Connection { source, .. }) => says_so(source),
        ViewError::Exchange(ExchangeError::Connection(source)) => says_so(source),
        ViewError::Exchange(
            ExchangeError::Refused { code: Code::ShuttingDown, .. }
            | ExchangeError::Reset(Code::ShuttingDown),
        ) => true,
        _ => false,
    }
}

/// Delay before the next attempt after `failed` attempts, the last of which ended with `error`;
/// `None` if another attempt cannot help. `random`, from 0 to 1, adds jitter so that clients that
/// failed together do not retry together.
pub(super) fn retry_delay(
    error: &ViewError,
    failed: u32,
    config: &Config,
    random: f64,
) -> Option<Duration> {
    if failed >= config.tries {
        return None;
    }
    let requested = match error {
        ViewError::Dial(_) => Duration::ZERO,
        ViewError::Exchange(error) => requested_delay(error)?,
        ViewError::Manifest(_) | ViewError::Socket(_) => return None,
    };
    let delay = backoff(config.backoff, failed, config.backoff_max);
    // Half of the backoff is fixed, the other half is jitter.
    let delay = delay.mul_f64(0.5 + 0.5 * random.clamp(0.0, 1.0));
    Some(delay.max(requested.min(config.retry_after_max)))
}

/// Delay that the server asks for; `None` if a retry cannot help.
fn requested_delay(error: &ExchangeError) -> Option<Duration> {
    match error {
        ExchangeError::Refused { code, busy } => match code {
            Code::Busy => {
                Some(Duration::from_millis(busy.as_ref().map_or(0, |it| it.retry_after_ms).into()))
            }
            Code::Limited
            | Code::UpstreamFailed
            | Code::Corrupt
            | Code::ShuttingDown
            | Code::Internal => Some(Duration::ZERO),
            Code::Ok | Code::NotFound | Code::BadRequest | Code::TooLarge | Code::Range => None,
        },
        ExchangeError::Promise { .. } => None,
        _ => Some(Duration::ZERO),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Busy;
    use proptest::prelude::*;

    fn refused(code: Code, retry_after_ms: u32) -> ViewError {
        let busy = (code == Code::Busy).then(|| Busy { retry_after_ms, others: vec![] });
        ExchangeError::Refused { code, busy }.into()
    }

    #[test]
    fn permanent_errors_are_not_retried() {
        let config = Config::default();
        for code in [Code::NotFound, Code::BadRequest, Code::TooLarge, Code::Range] {
            assert_eq!(retry_delay(&refused(code, 0), 1, &config, 0.5), None, "{code}");
        }
        for code in [Code::Busy, Code::UpstreamFailed, Code::ShuttingDown, Code::Internal] {
            assert!(retry_delay(&refused(code, 0), 1, &config, 0.5).is_some(), "{code}");
            assert_eq!(retry_delay(&refused(code, 0), config.tries, &config, 0.5), None, "{code}");
        }
    }

    #[test]
    fn draining_service_is_not_waited_for() {
        let closed = |code: Code| {
            let close =
                quinn::ApplicationClose { error_code: code.into(), reason: Default::default() };
            ViewError::from(ExchangeError::from(ConnectionError::ApplicationClosed(close)))
        };
        assert!(is_draining(&closed(Code::ShuttingDown)));
        assert!(!is_unreachable(&closed(Code::ShuttingDown)));
        let lost = ViewError::from(ExchangeError::from(ConnectionError::TimedOut));
        assert!(is_unreachable(&lost) && !is_draining(&lost));
        assert!(is_draining(&refused(Code::ShuttingDown, 0)));
        assert!(refused(Code::NotFound, 0).is_not_found() && !lost.is_not_found());
    }

    #[test]
    fn server_can_ask_for_a_longer_delay() {
        let config = Config::default();
        let delay = |ms| retry_delay(&refused(Code::Busy, ms), 1, &config, 1.0);
        assert_eq!(delay(1), Some(config.backoff));
        assert_eq!(delay(7000), Some(Duration::from_secs(7)));
        assert_eq!(delay(u32::MAX), Some(config.retry_after_max));
    }

    proptest! {
        #[test]
        fn delays_stay_within_bounds(failed in 1u32.., random in 0.0f64..=1.0) {
            let config = Config { tries: u32::MAX, ..Config::default() };
            let error = refused(Code::Internal, 0);
            if let Some(wait) = retry_delay(&error, failed, &config, random) {
                prop_assert!(wait >= config.backoff / 2 && wait <= config.backoff_max);
            } else {
                prop_assert_eq!(failed, u32::MAX);
            }
        }
    }
}
