//! Messages of users: an account signs them, and a public node publishes them. `docs/design/users.md` has the reasons.
//!
//! - `message` is their format, with both signatures.
//! - `intake` decides whether this node publishes one, within the `shares` of account and address.
//! - `senders` names the sender for each reader, at any node.

mod intake;
mod message;
mod refusal;
mod senders;
mod shares;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    intake::{Intake, Metrics},
    message::MessageId,
    refusal::Refusal,
    senders::Senders,
};
