//! Ledger integration tests, built as one binary so that they link once. Run one module with
//! `cargo test -p mesh30k-ledger --test it market::`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    unreachable_pub
)]

mod common;

mod admission;
mod awards;
mod bad_input;
mod bonds;
mod bytes;
mod carbon;
mod carbon_report;
mod cheats;
mod conservation;
mod credits;
mod declarations;
mod dividends;
mod escrows;
mod export;
mod false_receipts;
mod fees;
mod flows;
mod golden;
mod governance;
mod grants;
mod hosts;
mod hubs;
mod light_client;
mod mandates;
mod market;
mod members;
mod offences;
mod one_party;
mod overdraft;
mod pricing;
mod priority;
mod profiles;
mod readiness;
mod receipts;
mod registrations;
mod rejections;
mod rotation;
mod seats;
mod sector_attestations;
mod sequence;
mod signatures;
mod stale;
mod state_fees;
mod tables;
mod trees;
mod unbalanced_totals;
mod update_agents;
mod upgrades;
mod vectors;
mod weights;
mod witness;
