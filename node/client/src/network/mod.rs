//! The parts of `nsn-node network` that need nothing but a running node. The node's crate adds those that set
//! up a machine.

mod enrolment;
mod invite;
mod remove;
mod seat;
mod secrets;
mod status;
mod token;
mod uploads;

pub use self::{
    enrolment::{Enrolment, Roles, has_block_peer, has_problem, running_peer},
    invite::Invite,
    remove::Remove,
    secrets::{read_signer, read_token_and_signer},
    status::Status,
    token::Token,
};
