//! A coverage-guided fuzzer for economic attacks. It is compiled only into the unit tests.
//!
//! A coalition of accounts, hosts, sellers, hubs, two of five oracles and two of five reviewers
//! lives on a public network with honest parties. Its hubs and sellers serve nobody, and its hosts
//! may sign false receipts. The fuzzer searches for a sequence of its transactions that
//! meets an [`Objective`](score::Objective), compared with a run in which the coalition is idle.
//!
//! | file | part |
//! |---|---|
//! | `scenario` | the parties, the genesis, and what the honest parties do |
//! | `world` | execution of steps by the real executor |
//! | `trade` | what is delivered outside the ledger, and how the honest parties react |
//! | `generate` | random operations, from the JSON Schema of the operation table |
//! | `score` | the objectives |
//! | `search` | the corpus, mutation and shrinking |
//!
//! The fuzzer knows no exploit and no [`Defence`](crate::defence::Defence). The tests switch each
//! defence off to show that the fuzzer then finds an attack. Run the long search with
//! `make soak ARGS=adversary::`.

mod generate;
mod scenario;
mod score;
mod search;
mod tests;
mod trade;
mod world;
