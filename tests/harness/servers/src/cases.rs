//! How many random cases each property is tested with.
//!
//! By default there are few, and always the same. The full soak run has more, and other ones each time.
//! `PROPTEST_CASES=25600 cargo test --release --all-features properties` runs a hundred times as many as that, and the
//! rounds of `timing::hostile` grow by the same factor. A failure shows the smallest input that fails; nothing is
//! written into the tree.

use std::env;

use proptest::test_runner::{Config, RngSeed};

use super::rounds::rounds;

/// A configuration with `times` times `PROPTEST_CASES` cases. That variable defaults to 256 in the full soak run, and
/// to 32 otherwise.
pub fn cases(times: u32) -> Config {
    let config = Config { failure_persistence: None, ..Config::default() };
    let search = (config.cases, config.rng_seed);
    let (cases, rng_seed) = if env::var_os("PROPTEST_CASES").is_some() {
        search
    } else {
        rounds(search, (32, RngSeed::Fixed(1)))
    };
    Config { cases: cases.saturating_mul(times), rng_seed, ..config }
}
