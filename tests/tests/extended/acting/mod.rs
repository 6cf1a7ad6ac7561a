//! Real programs act at one instant. Each test compares a report with the logs of the programs
//! themselves.

mod absent;
mod actions;
mod comparison;
mod context;
mod descriptions;
mod documented;
mod interruptions;
mod lead_time;
mod plans;
mod soak;
mod spread;
mod subscriptions;
mod together;
mod witness;

/// How far mesh time may be from this machine's clock.
const CLOCK_ERROR_US: i64 = 50_000;
