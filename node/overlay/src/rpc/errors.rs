//! The errors of JSON-RPC methods, with the codes of this node.

use jsonrpsee::types::{ErrorObject, ErrorObjectOwned};
use nsn_p2p::Overlay;
use nsn_types::code;

use crate::supervisor::ServiceSlot;

/// The error for a call to a `service` that is not running. `options` are the command line options
/// that enable the service. `failure` is the reason of its last failure, from
/// [`ServiceSlot::failure`], and becomes the error's `data`.
pub fn service_down(
    service: &str,
    options: &str,
    failure: Option<&'static str>,
) -> ErrorObjectOwned {
    let message = match &failure {
        Some(reason) => format!(
            "the {service} has failed ({reason}) and will be restarted automatically; see the node's log"
        ),
        None => format!(
            "the {service} is not running: start the node {options}, or retry shortly if it is still starting"
        ),
    };
    ErrorObject::owned(code::SERVICE_DOWN, message, failure)
}

/// The error for a call while the overlay is not running.
pub fn overlay_down(slot: &ServiceSlot<Overlay>) -> ErrorObjectOwned {
    service_down("overlay", "without --no-overlay", slot.failure())
}

/// The error for a call that failed.
pub fn failed(error: impl std::fmt::Display) -> ErrorObjectOwned {
    ErrorObject::owned(code::FAILED, error.to_string(), None::<()>)
}

/// The error for a call with an invalid argument.
pub fn bad_argument(error: impl std::fmt::Display) -> ErrorObjectOwned {
    ErrorObject::owned(code::BAD_ARGUMENT, error.to_string(), None::<()>)
}
