//! The causes of an error of a libp2p transport.

use libp2p::swarm::derive_prelude::Either;
use std::{error::Error, io, iter};

/// The error and the errors that it wraps, from the outermost to the innermost.
///
/// `source` alone does not reach all of them: `io::Error` and `Either` skip the error directly
/// inside them. `Either<io::Error, io::Error>` is the error of two boxed transports that
/// `or_transport` combines.
pub fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| wrapped(error))
}

fn wrapped<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return error.get_ref().map(|inner| -> &(dyn Error + 'static) { inner });
    }
    match error.downcast_ref::<Either<io::Error, io::Error>>() {
        Some(Either::Left(inner) | Either::Right(inner)) => Some(inner),
        None => error.source(),
    }
}
