//! Switches off the logs of libraries that would let any client or peer fill the disk.

/// Targets that log a warning or an error for each invalid frame, message or stream, without a limit.
const TARGETS: &[&str] = &[
    "h2::",
    "jsonrpsee-server",
    "libp2p_autonat",
    "libp2p_dcutr",
    "libp2p_gossipsub",
    "libp2p_identify",
    "libp2p_kad",
    "libp2p_relay",
    "libp2p_request_response",
    "libp2p_yamux",
    "multistream_select",
    "quinn_proto",
    "rustls::",
    "soketto",
];

/// The directives to add to those that the operator has `given`, which are separated by commas. A library
/// that these include keeps its level.
pub(crate) fn directives(given: &str) -> Vec<String> {
    let is_wanted = |target: &str| given.split(',').any(|directive| includes(directive, target));
    TARGETS
        .iter()
        .filter(|target| !is_wanted(target))
        .map(|target| format!("{target}=off"))
        .collect()
}

/// Whether a directive names the beginning of `target`, or asks for the details of all targets.
fn includes(directive: &str, target: &str) -> bool {
    let name = directive.split_once('=').map_or(directive, |(name, _)| name);
    let is_for_all = ["debug", "trace"].iter().any(|level| directive.eq_ignore_ascii_case(level));
    is_for_all || (!name.is_empty() && target.starts_with(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_is_off_unless_the_operator_includes_it() {
        let is_off = |given| directives(given).contains(&"libp2p_kad=off".to_owned());

        for given in ["", "info", ",nsn=debug", "libp2p_swarm=warn"] {
            assert!(is_off(given), "{given}");
        }
        for given in ["debug", "libp2p_kad=warn", "nsn=debug,libp2p=trace", "libp2p"] {
            assert!(!is_off(given), "{given}");
        }
    }
}
