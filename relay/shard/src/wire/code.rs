//! Codes sent to peers in responses, stream resets and connection closes.

use codec::{Decode, Encode};
use quinn::VarInt;
use serde::Serialize;
use std::fmt;

/// Result of a request. The numbers are part of the protocol and never change their meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// Success; the body follows.
    #[codec(index = 0)]
    Ok = 0,
    /// No source holds the blob.
    #[codec(index = 1)]
    NotFound = 1,
    /// The request cannot be decoded or is invalid. A retry does not help.
    #[codec(index = 2)]
    BadRequest = 2,
    /// The request exceeds a limit per request.
    #[codec(index = 3)]
    TooLarge = 3,
    /// The range is empty, reversed, or exceeds the blob; the header's `total` is the blob's
    /// length.
    #[codec(index = 4)]
    Range = 4,
    /// The service is overloaded. The header says how long to wait, and may name other relays.
    #[codec(index = 5)]
    Busy = 5,
    /// The client is banned, reads too slowly, or has too many requests over the overlay.
    #[codec(index = 6)]
    Limited = 6,
    /// A source has or may have the blob, but none delivered it.
    #[codec(index = 7)]
    UpstreamFailed = 7,
    /// Every source that answered sent data that does not match the id.
    #[codec(index = 8)]
    Corrupt = 8,
    /// The service is shutting down; ask another one.
    #[codec(index = 9)]
    ShuttingDown = 9,
    /// Internal error of the service.
    #[codec(index = 10)]
    Internal = 10,
}

/// A number that is not a [`Code`], from a newer or foreign implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown code {0}")]
pub struct UnknownCode(pub u64);

impl Code {
    /// All codes, in the order of their numbers.
    pub const ALL: [Self; 11] = [
        Self::Ok,
        Self::NotFound,
        Self::BadRequest,
        Self::TooLarge,
        Self::Range,
        Self::Busy,
        Self::Limited,
        Self::UpstreamFailed,
        Self::Corrupt,
        Self::ShuttingDown,
        Self::Internal,
    ];

    /// The number used by the protocol.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// Short description for error messages.
    pub fn words(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::NotFound => "not found",
            Self::BadRequest => "bad request",
            Self::TooLarge => "too large",
            Self::Range => "range not satisfiable",
            Self::Busy => "busy",
            Self::Limited => "client limit exceeded",
            Self::UpstreamFailed => "all upstream sources failed",
            Self::Corrupt => "corrupt data from all upstream sources",
            Self::ShuttingDown => "shutting down",
            Self::Internal => "internal error",
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (code {})", self.words(), self.number())
    }
}

impl From<Code> for VarInt {
    fn from(code: Code) -> Self {
        Self::from_u32(u32::from(code.number()))
    }
}

impl TryFrom<VarInt> for Code {
    type Error = UnknownCode;
    fn try_from(number: VarInt) -> Result<Self, UnknownCode> {
        let number = number.into_inner();
        Self::ALL
            .into_iter()
            .find(|code| u64::from(code.number()) == number)
            .ok_or(UnknownCode(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_match_the_protocol() {
        for (number, code) in (0u8..).zip(Code::ALL) {
            assert_eq!(code.number(), number);
            assert_eq!(code.encode(), [number]);
            assert_eq!(Code::try_from(VarInt::from(code)), Ok(code));
        }
        assert_eq!(Code::try_from(VarInt::from_u32(11)), Err(UnknownCode(11)));
    }
}
