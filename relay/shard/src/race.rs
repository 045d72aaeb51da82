//! Staggered race: starts candidates in order, the next one when the last has failed or takes too
//! long.

use futures::{StreamExt, stream::FuturesUnordered};
use std::time::Duration;
use tokio::time::timeout;

/// Runs `attempt` on the candidates in order and returns the first success; the remaining attempts
/// are dropped, and so cancelled. The next candidate starts when an attempt fails, or after the
/// newest one's `head_start`.
///
/// # Errors
/// All errors in order of failure, if every candidate failed.
pub async fn staggered<C, T, E, F>(
    candidates: impl IntoIterator<Item = C>,
    head_start: Duration,
    attempt: impl Fn(C) -> F,
) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut remaining = candidates.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        let result = match remaining.next() {
            Some(candidate) => {
                running.push(attempt(candidate));
                let Ok(result) = timeout(head_start, running.next()).await else { continue };
                result
            }
            None => running.next().await,
        };
        match result {
            Some(Ok(success)) => return Ok(success),
            Some(Err(error)) => failures.push(error),
            None => return Err(failures),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        future::{pending, ready},
        sync::atomic::{AtomicUsize, Ordering::SeqCst},
    };

    const SHORT: Duration = Duration::from_millis(1);
    const LONG: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn success_ends_the_race() {
        let started = AtomicUsize::new(0);
        let attempt = |n| {
            started.fetch_add(1, SeqCst);
            ready(Ok::<_, ()>(n))
        };
        let result = staggered(0..5, LONG, attempt).await;
        assert_eq!((result, started.load(SeqCst)), (Ok(0), 1));
    }

    #[tokio::test]
    async fn failure_starts_the_next_at_once() {
        let result = staggered(0..5, LONG, |n| ready(if n < 3 { Err(n) } else { Ok(n) }));
        assert_eq!(result.await, Ok(3));
    }

    #[tokio::test]
    async fn all_failures_are_returned() {
        let result = staggered(0..3, LONG, |n| ready(Err::<(), _>(n)));
        assert_eq!(result.await, Err(vec![0, 1, 2]));
        let none = staggered(0..0, LONG, |n| ready(Err::<(), _>(n)));
        assert_eq!(none.await, Err(vec![]));
    }

    #[tokio::test]
    async fn slow_attempt_is_joined_by_the_next() {
        let attempt = |n| async move { if n == 0 { pending().await } else { Ok::<_, ()>(n) } };
        assert_eq!(staggered(0..3, SHORT, attempt).await, Ok(1));
    }
}
