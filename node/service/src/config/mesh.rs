//! The defaults of gossip's mesh sizes, which follow the sizes that an operator has set.

use super::{Settings, limits::ExplicitKeys};

const TARGET: &str = "overlay.gossip.mesh";
const HIGH: &str = "overlay.gossip.mesh_high";

/// Raises each size that was not set to the next smaller one. Released versions had higher defaults, and so
/// accepted settings that raise only `mesh_low` or `mesh`.
pub(super) fn raise_defaults(settings: &mut Settings, explicit: &ExplicitKeys) {
    let defaults = Settings::default().overlay.gossip;
    let gossip = &mut settings.overlay.gossip;

    if gossip.mesh == defaults.mesh && !explicit.contains(TARGET) {
        gossip.mesh = gossip.mesh.max(gossip.mesh_low);
    }
    if gossip.mesh_high == defaults.mesh_high && !explicit.contains(HIGH) {
        gossip.mesh_high = gossip.mesh_high.max(gossip.mesh);
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Args, EffectiveSettings, Error, tests::with_file};
    use sc_service::ChainType;

    const KEYS: [&str; 3] = ["mesh_low", "mesh", "mesh_high"];
    const RELEASED_DEFAULTS: [usize; 3] = [4, 5, 7];

    fn sizes_at_start(settings: EffectiveSettings) -> Result<[usize; 3], Error> {
        let gossip = settings.for_chain(ChainType::Live.into(), false)?.settings.overlay.gossip;
        Ok([gossip.mesh_low, gossip.mesh, gossip.mesh_high])
    }

    fn read(sizes: [Option<usize>; 3]) -> EffectiveSettings {
        let line =
            |(key, size): (_, Option<_>)| Some(format!("overlay.gossip.{key} = {}\n", size?));
        let file: String = KEYS.into_iter().zip(sizes).filter_map(line).collect();
        with_file(&file, Args::default()).unwrap()
    }

    #[test]
    fn files_of_released_versions_stay_valid_and_keep_their_sizes() {
        let choices = [None, Some(4), Some(5), Some(6), Some(7)];
        for low in choices {
            for target in choices {
                for high in choices {
                    let set = [low, target, high];
                    if ![0, 1, 2].map(|it| set[it].unwrap_or(RELEASED_DEFAULTS[it])).is_sorted() {
                        continue;
                    }

                    let sizes = sizes_at_start(read(set)).unwrap();
                    assert_eq!([0, 1, 2].map(|it| set[it].unwrap_or(sizes[it])), sizes);
                }
            }
        }
    }

    #[test]
    fn contradictory_sizes_are_refused() {
        for set in [[Some(5), Some(4), None], [None, Some(7), Some(6)]] {
            let error = sizes_at_start(read(set)).unwrap_err().to_string();
            assert!(error.contains("`gossip.mesh`"), "{error}");
        }
    }

    #[test]
    fn printed_settings_have_the_raised_sizes() {
        let printed = read([Some(5), None, None]).to_toml(true).unwrap();
        let again = with_file(&printed, Args::default()).unwrap();
        assert_eq!(sizes_at_start(again).unwrap(), [5, 5, 6]);
    }

    #[test]
    fn host_may_raise_one_size_in_its_code() {
        let mut effective = read([None; 3]);
        effective.settings.overlay.gossip.mesh = 7;
        assert_eq!(sizes_at_start(effective).unwrap(), [4, 7, 7]);
    }
}
