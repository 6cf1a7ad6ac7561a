//! What a node says about itself: logs and metrics.

mod conduct;
mod duties;
mod health;
mod logs;
mod metrics;

pub use conduct::ConductMetrics;
pub use duties::DutyMetrics;
pub use health::HealthMetrics;
pub use logs::{LogError, LogFormat, LogSettings, init};
pub use metrics::{CONTENT_TYPE, MetricError, Metrics, TaskOutcome};
