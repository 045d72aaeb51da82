//! What clap needs for the links of films among the arguments.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};
use nsn_base::input::shorten;
use nsn_client::hide_keys;

/// The arguments with a space before each `-/NAME`, the link of an upload, which clap would refuse as the unknown
/// option `-/`. The parser of links ignores the space. After `--`, all arguments are values already.
pub(super) fn mark_as_values(args: &[OsString]) -> Vec<OsString> {
    let mut args = args.to_vec();
    for arg in args.iter_mut().take_while(|arg| *arg != "--") {
        if let Some(link) = arg.to_str().filter(|text| text.starts_with("-/")) {
            *arg = format!(" {link}").into();
        }
    }
    args
}

/// Hides the keys of private films in an error, which quotes the refused argument, and shortens that argument.
pub(super) fn trim_quotes(error: &mut clap::Error) {
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand]
    {
        if let Some(ContextValue::String(text)) = error.get(kind) {
            error.insert(kind, ContextValue::String(shorten(&hide_keys(text))));
        }
    }
}
