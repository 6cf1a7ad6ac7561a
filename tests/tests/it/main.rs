//! Real processes of the real binary: README.md says what is where.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod accounts;
mod agents;
mod api;
mod carbon;
mod chaos;
mod clients;
mod conflicts;
mod council;
mod edges;
mod fixtures;
mod founding;
mod healing;
mod health;
mod homes;
mod join;
mod lead_times;
mod market;
mod netns;
mod operations;
mod page;
mod strangers;
mod terminal;
mod trade;
mod words;
