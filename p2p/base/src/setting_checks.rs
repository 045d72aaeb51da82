//! Checks of settings, whose errors name the setting.

use crate::{BuildError, human_duration::HumanDuration};
use std::time::Duration;

/// Fails with `problem` unless the setting is valid.
pub fn require(is_valid: bool, setting: &'static str, problem: &str) -> Result<(), BuildError> {
    if is_valid {
        Ok(())
    } else {
        Err(BuildError::Setting { setting, problem: problem.to_owned() })
    }
}

/// Fails if a number or duration is zero.
pub fn above_zero<T: Default + PartialEq>(
    value: T,
    setting: &'static str,
) -> Result<(), BuildError> {
    require(value != T::default(), setting, "must be above zero")
}

/// Checks the timeouts after each transmission of a request.
pub fn retransmissions(waits: &[HumanDuration], setting: &'static str) -> Result<(), BuildError> {
    let is_valid = |wait: &HumanDuration| !wait.is_zero() && **wait <= Duration::from_secs(10);
    let is_valid = (1..=8).contains(&waits.len()) && waits.iter().all(is_valid);
    require(is_valid, setting, "must be 1 to 8 waits of at most 10 s")
}
