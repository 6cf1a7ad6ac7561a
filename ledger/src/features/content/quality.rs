//! Quality multiplier: scales a content item's royalty by its ratings.

/// Maximum royalty rate before the quality multiplier: 20 % of a part's base price.
pub const MAX_TASK_ROYALTY_PPM: u64 = 200_000;
/// Bayesian prior: every item starts with this many three-star ratings, so that one rating cannot dominate.
const PRIOR_RATINGS: u64 = 8;
const PRIOR_STARS: u64 = 3 * PRIOR_RATINGS;
/// Increase of the multiplier per star, in ppm. The multiplier is (mean rating + 1) times this value, so three stars
/// give exactly 1.
const STAR_PPM: u64 = 250_000;

/// Returns the royalty multiplier in ppm: from 0.5 at one star to 1.5 at five stars.
#[must_use]
pub fn quality_ppm(stars: u64, ratings: u64) -> u64 {
    let ratings = u128::from(ratings).saturating_add(u128::from(PRIOR_RATINGS));
    let stars = u128::from(stars).saturating_add(u128::from(PRIOR_STARS)).saturating_add(ratings);
    let scaled = stars.saturating_mul(u128::from(STAR_PPM)).checked_div(ratings).unwrap_or(0);
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

/// Returns the effective royalty if all ratings were five stars, in ppm of the base price. This is the upper bound for
/// the given rate.
#[must_use]
pub fn max_royalty_ppm(royalty_ppm: u32) -> u64 {
    u64::from(royalty_ppm).saturating_mul(6 * STAR_PPM).div_ceil(1_000_000)
}
