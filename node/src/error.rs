//! Errors of commands, in the type of the SDK's command line.

/// Wraps an error of this program.
pub(crate) fn application(error: impl std::error::Error + Send + Sync + 'static) -> sc_cli::Error {
    sc_cli::Error::Application(Box::new(error))
}
