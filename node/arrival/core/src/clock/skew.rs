//! Clock skew estimation by linear regression over low-delay exchanges. A fit is accepted only if
//! its standard error is small.

/// A regression point: mesh time (seconds from an arbitrary origin), offset (microseconds), and
/// noise (excess of the round trip over the minimum, in microseconds).
pub type SkewPoint = (f64, f64, f64);

/// Minimum number of low-delay points for a fit.
const MIN_POINTS: usize = 8;
/// Minimum time span of a fit, in seconds. The slope can still be imprecise over this span, so
/// `MAX_ERROR_PPM` also applies.
const MIN_SPAN_S: f64 = 20.0;
/// Maximum standard error of an accepted slope, in ppm (= us/s).
const MAX_ERROR_PPM: f64 = 5.0;
/// Maximum plausible skew of a quartz clock. A larger slope means that the clock or the fit is
/// faulty.
const MAX_SKEW_PPM: f64 = 200.0;
/// Noise present even in a minimal round trip (timer resolution, scheduling), in microseconds.
const NOISE_FLOOR_US: f64 = 150.0;

/// A fitted clock skew.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SkewFit {
    /// Child's clock rate minus the mesh rate, in ppm (microseconds per second).
    pub ppm: f64,
    /// Standard error of `ppm`.
    pub error_ppm: f64,
}

/// Fits the skew by weighted least squares, with one pass of outlier removal. Returns `None` if the
/// points do not give a reliable rate.
pub fn fit_skew(points: &[SkewPoint]) -> Option<SkewFit> {
    let first = weighted_fit(points)?;
    let limit = 3.0 * first.residual_us.max(NOISE_FLOOR_US);
    let inliers: Vec<SkewPoint> = points
        .iter()
        .copied()
        .filter(|(x, y, _)| (y - first.intercept_us - first.slope * x).abs() <= limit)
        .collect();
    let fit = weighted_fit(&inliers)?;
    let usable = fit.error <= MAX_ERROR_PPM && fit.slope.abs() <= MAX_SKEW_PPM;
    usable.then_some(SkewFit {
        ppm: fit.slope,
        error_ppm: fit.error,
    })
}

struct Line {
    slope: f64,
    intercept_us: f64,
    residual_us: f64,
    error: f64,
}

fn weighted_fit(points: &[SkewPoint]) -> Option<Line> {
    if points.len() < MIN_POINTS
        || points
            .iter()
            .any(|(x, y, n)| !(x.is_finite() && y.is_finite() && n.is_finite()))
    {
        return None;
    }

    let (low, high) = points
        .iter()
        .fold((f64::MAX, f64::MIN), |(l, h), (x, _, _)| {
            (l.min(*x), h.max(*x))
        });
    if high - low < MIN_SPAN_S {
        return None;
    }

    // Weighted least squares.
    let total: f64 = points.iter().map(|(_, _, n)| weight(*n)).sum();
    let mean_x = points.iter().map(|(x, _, n)| weight(*n) * x).sum::<f64>() / total;
    let mean_y = points.iter().map(|(_, y, n)| weight(*n) * y).sum::<f64>() / total;
    let spread: f64 = points
        .iter()
        .map(|(x, _, n)| weight(*n) * (x - mean_x).powi(2))
        .sum();
    let covariance: f64 = points
        .iter()
        .map(|(x, y, n)| weight(*n) * (x - mean_x) * (y - mean_y))
        .sum();
    if spread <= 0.0 {
        return None;
    }

    let slope = covariance / spread;
    let intercept_us = mean_y - slope * mean_x;

    let misfit: f64 = points
        .iter()
        .map(|(x, y, n)| weight(*n) * (y - intercept_us - slope * x).powi(2))
        .sum();
    let degrees = (points.len() as f64 - 2.0).max(1.0);
    // The residuals may be small by chance. Use at least the variance of the assumed noise, which
    // is 1 after weighting.
    let variance = (misfit / degrees).max(1.0);
    let residual_us = (misfit / total).max(0.0).sqrt();

    Some(Line {
        slope,
        intercept_us,
        residual_us,
        error: (variance / spread).sqrt(),
    })
}

/// Returns the weight of a point, which is the inverse variance of its noise.
fn weight(noise_us: f64) -> f64 {
    1.0 / (NOISE_FLOOR_US + noise_us.max(0.0)).powi(2)
}
