//! The default size of the SDK's trie cache.
//!
//! Each block adds 18 kB of trie nodes that the next block supersedes, so a node's memory grows until the cache is full.
//! With the SDK's default that takes two days. `--db-cache` needs no other default, since ParityDB ignores it.

use clap::{Arg, builder::ArgPredicate};

/// The default, in bytes: 32 MiB.
const SIZE: &str = "33554432";

/// The default with `--warm-up-trie-cache`, which loads the whole state: the SDK's 1 GiB.
const WARM_SIZE: &str = "1073741824";

/// Sets the default of `--trie-cache-size`, and leaves other options as they are.
pub(super) fn set_default(arg: Arg) -> Arg {
    if arg.get_id() != "trie_cache_size" {
        return arg;
    }
    arg.default_value(SIZE).default_value_if(
        "warm_up_trie_cache",
        ArgPredicate::IsPresent,
        WARM_SIZE,
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn cache_is_small_unless_an_option_concerns_it() {
        for (option, expected) in [
            ("--dev", 32 << 20),
            ("--trie-cache-size=1000", 1000),
            ("--warm-up-trie-cache", 1 << 30),
        ] {
            let cli = crate::cli::parse(&["nsn-node".into(), option.into()]).unwrap();
            assert_eq!(cli.run.import_params.trie_cache_size, expected, "{option}");
        }
    }
}
