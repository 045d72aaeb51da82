//! STUN client: determines the public address and the NAT behaviour, and whether UDP works.
//!
//! It uses its own socket, so servers do not see the port of the overlay's QUIC socket, but the NAT
//! treats both alike. [`round`] is the state machine of one round, [`message`] the codec, and
//! [`worker`] the task with the socket. [`servers`] keeps the last result of each server.

mod message;
mod round;
mod servers;
#[cfg(test)]
mod tests;
mod worker;

pub use self::{
    round::{StunOutcome, StunReport, StunServerResult},
    servers::StunView,
};
pub(crate) use self::{
    servers::StunServers,
    worker::{RoundResult, Worker},
};
