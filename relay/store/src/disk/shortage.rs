//! Errors that say nothing about a file, since the process is short of descriptors or memory, or the disk has failed.

use super::condition::Fault;
use rustix::io::Errno;
use std::{io, time::Duration};
use tokio::time::sleep;

const SHORTAGES: [Errno; 5] = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN, Errno::INTR];

const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) fn is_shortage(error: &io::Error) -> bool {
    Errno::from_io_error(error).is_some_and(|errno| SHORTAGES.contains(&errno))
}

/// Repeats a read for as long as it fails for a shortage or a fault of the whole disk. An index loads while viewers may
/// take all descriptors, and what it misses counts as lost until the next start.
pub(crate) async fn retry_on_shortage<T, F>(read: impl Fn() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    loop {
        match read().await {
            Err(error) if is_shortage(&error) || Fault::of(&error).is_some() => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{cell::RefCell, future::ready};

    #[tokio::test]
    async fn read_is_repeated_until_another_error() {
        let errors = RefCell::new(vec![Errno::NOENT, Errno::IO, Errno::MFILE]);
        let read = || ready(Err::<(), _>(errors.borrow_mut().pop().unwrap().into()));

        let error = retry_on_shortage(read).await.unwrap_err();
        assert_eq!(Errno::from_io_error(&error), Some(Errno::IO));
    }
}
