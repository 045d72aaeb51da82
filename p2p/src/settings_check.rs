//! The check that the sections of the settings share.

use crate::BuildError;

/// The problem of a setting that is zero.
pub(crate) const POSITIVE: &str = "must be above zero";

/// Fails with `problem`, which names the valid values, unless the setting `is_valid`.
pub(crate) fn require(
    is_valid: bool,
    setting: &'static str,
    problem: &str,
) -> Result<(), BuildError> {
    if is_valid {
        Ok(())
    } else {
        Err(BuildError::Setting { setting, problem: problem.to_owned() })
    }
}
