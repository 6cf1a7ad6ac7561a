//! Real programs act at one instant. Each test compares a report with the logs of the programs themselves.

mod descriptions;
mod subscriptions;
