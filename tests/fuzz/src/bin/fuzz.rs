//! Runs the target named by `FUZZ_TARGET` under libFuzzer. `.tools/fuzz.sh` builds and starts it.
#![no_main]

use std::sync::LazyLock;

use mesh30k_fuzz::targets::{ALL, Target};

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let wanted = std::env::var("FUZZ_TARGET").unwrap_or_default();
    ALL.iter()
        .find(|(name, _)| *name == wanted)
        .expect("FUZZ_TARGET names a folder of tests/fuzz/corpus")
        .1
});

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| TARGET(bytes));
