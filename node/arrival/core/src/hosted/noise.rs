//! Seeded noise: the same seed and labels give the same value on every machine and in any call
//! order.

/// Mixes a seed with three labels (splitmix64 finaliser).
pub fn noise(seed: u64, a: u64, b: u64, c: u64) -> u64 {
    [a, b, c]
        .into_iter()
        .fold(mix(seed), |state, label| mix(state ^ mix(label)))
}

fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}
