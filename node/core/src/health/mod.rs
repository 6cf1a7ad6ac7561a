//! What fails is isolated, and the mesh goes on with less.

mod thresholds;

pub use thresholds::Thresholds;
