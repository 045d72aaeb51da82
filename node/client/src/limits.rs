//! Text about the limit that binds a node first.

use nsn_primitives::limits::{Ceiling, DESCRIPTORS, DISK, MEMORY};

/// The name of the limit in a sentence.
pub(crate) fn name(ceiling: &Ceiling) -> &str {
    match ceiling.limit.as_str() {
        DESCRIPTORS => "file descriptors",
        DISK => "the size of the disk",
        other => other,
    }
}

/// What the operator can do to raise the limit.
pub(crate) fn cure(ceiling: &Ceiling) -> String {
    match ceiling.limit.as_str() {
        MEMORY => "give the node more memory, and restart it".to_owned(),
        DESCRIPTORS => "raise the hard limit on open files (LimitNOFILE in a systemd unit, --ulimit nofile for a container), and restart the node".to_owned(),
        setting => format!("remove {setting} from the settings, so that it follows the machine, or raise it; then restart the node"),
    }
}
