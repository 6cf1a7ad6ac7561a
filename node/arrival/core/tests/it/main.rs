//! Integration tests for the node's sans-IO logic.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod calibration_lock;
mod clock;
mod clock_reports;
mod delay;
mod direct;
mod early_quorum;
mod event;
mod hedging;
mod hosted;
mod invalid_answers;
mod lead_measuring;
mod operations;
mod outcomes;
