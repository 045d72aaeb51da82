//! The parts of `nsn-node network` that need nothing but a running node. The node's crate adds those that set
//! up a machine.

mod enrolment;
mod invite;
mod secrets;
mod status;
mod token;

pub use self::{
    enrolment::{Enrolment, Roles, has_problem, running_peer},
    invite::Invite,
    secrets::{read_signer, read_token_and_signer},
    status::Status,
    token::Token,
};
