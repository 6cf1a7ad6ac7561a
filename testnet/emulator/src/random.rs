//! Converts the bits of a seeded hash into samples from common distributions.

/// Maps random bits to a uniform value in [0, 1).
pub fn unit(bits: u64) -> f64 {
    (bits >> 11) as f64 / (1_u64 << 53) as f64
}

/// Maps random bits to an approximately standard normal value, by scaling the sum of four 16-bit
/// uniforms. Its magnitude never exceeds 3.5.
pub fn normal(bits: u64) -> f64 {
    let sum: f64 = bits
        .to_le_bytes()
        .chunks(2)
        .map(|pair| {
            pair.iter()
                .rev()
                .fold(0.0, |v, b| v * 256.0 + f64::from(*b))
        })
        .sum();
    // The sum of four uniforms on [0, 1) has mean 2 and variance 1/3.
    (sum / 65_536.0 - 2.0) * 3.0_f64.sqrt()
}
