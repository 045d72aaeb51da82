//! Detects when the data of a stream is acknowledged.
//!
//! quinn reports that only for the end of a stream. But it holds the buffers that are written to it
//! without copying them, and drops each one when it and all before it are acknowledged.

use bytes::Bytes;

/// The same bytes, which call `released` with their length when they are dropped: when they are
/// acknowledged, or their stream is given up. `released` runs under the connection's lock, so it must
/// not use the connection.
pub fn on_release(bytes: Bytes, released: impl Fn(u64) + Send + 'static) -> Bytes {
    Bytes::from_owner(ReleaseGuard { bytes, released })
}

struct ReleaseGuard<F: Fn(u64)> {
    bytes: Bytes,
    released: F,
}

impl<F: Fn(u64)> AsRef<[u8]> for ReleaseGuard<F> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<F: Fn(u64)> Drop for ReleaseGuard<F> {
    fn drop(&mut self) {
        (self.released)(self.bytes.len() as u64);
    }
}
