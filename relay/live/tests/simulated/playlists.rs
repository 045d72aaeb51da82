//! The rules of RFC 8216bis for each version of a playlist.

use crate::world::{STEP, SUPER_NODE, World};
use proptest::{prelude::*, test_runner::RngSeed};
use std::collections::BTreeMap;

fn number_after(text: &str, name: &str) -> u64 {
    let digits = text.split_once(name).unwrap().1.split([',', '\n']).next().unwrap();
    digits.replace('.', "").parse().unwrap()
}

fn check(keyframes: Vec<u32>) {
    let mut world = World::new(0);
    world.is_key = Box::new(move |stamp| stamp == 0 || keyframes.contains(&(stamp / STEP)));
    world.run(1);

    let mut seen = BTreeMap::new();
    let mut grown_at = world.now.unix_ms;
    for _ in 0..1500 {
        world.step();
        let window = world.window(SUPER_NODE);
        let text = window.playlist.media();
        let variants = window.playlist.multivariant("A", &window.head, window.codecs.as_deref());
        assert_eq!(number_after(&text, "TARGETDURATION:"), 2);
        assert!(variants.contains("CODECS=\"avc1.64001e\""));

        let first = number_after(&text, "MEDIA-SEQUENCE:");
        let mut listed = 0;
        for (segment, sequence) in text.split("#EXTINF").skip(1).zip(first..) {
            let millis = number_after(segment, ":");
            assert!(millis < 2500);
            listed += millis;
            if let Some(earlier) = seen.insert(sequence, segment.to_owned()) {
                assert_eq!(earlier, segment);
                continue;
            }
            grown_at = world.now.unix_ms;

            let name = segment.lines().nth(1).unwrap().split(['-', '.']);
            let numbers: Vec<u32> = name.filter_map(|number| number.parse().ok()).collect();
            let parts =
                window.head.parts_from(numbers[0]).filter(|(number, _)| *number <= numbers[1]);
            let len: u64 = parts.map(|(_, part)| u64::from(part.shard.len)).sum();
            assert!(millis < 1000 || number_after(&variants, ":BANDWIDTH=") >= len * 8000 / millis);
        }

        assert!(first == 0 || listed >= 6000, "{text}");
        assert!(world.now.unix_ms - grown_at <= 3000);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn playlists_keep_the_rules_with_uneven_keyframes(keyframes in prop::collection::vec(0..1500_u32, 0..60)) {
        check(keyframes);
    }
}
