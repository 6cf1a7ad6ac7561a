//! Telemetry: logs and Prometheus metrics.

mod actions;
mod blobs;
mod duties;
mod feeds;
mod governance;
mod health;
mod log_throttle;
mod logs;
mod metrics;
mod misbehaviour;
mod models;
pub mod public_port;
mod resources;

pub use actions::ActionMetrics;
pub use blobs::BlobMetrics;
pub use duties::DutyMetrics;
pub use feeds::FeedMetrics;
pub use governance::GovernanceMetrics;
pub use health::HealthMetrics;
pub use logs::{LogError, LogFormat, LogSettings, init, subscriber};
pub use metrics::{CONTENT_TYPE, MetricError, Metrics, TaskOutcome};
pub use misbehaviour::MisbehaviourMetrics;
pub use models::ModelMetrics;
pub use resources::ResourceMetrics;
