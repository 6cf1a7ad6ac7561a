//! The whole-system tests of `make test-all` and `make soak`. `tests/README.md` describes the
//! modules.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod accounts;
mod acting;
mod adversarial;
mod agents;
mod api;
mod awards;
mod byzantine;
mod chaos;
mod clients;
mod conflicts;
mod dashboard;
mod edge_cases;
mod founding;
mod healing;
mod health;
mod jepsen;
mod lead_times;
mod models;
mod nat;
mod native;
mod operations;
mod plans;
mod pool;
mod private;
mod python_jobs;
mod reports;
mod scale;
mod serving;
mod signing;
mod tasks;
mod terminal;
mod test_network;
mod tuning;
mod world;
