//! The local HTTP API: JSON on a loopback address, RFC 9457 problem details for whatever goes wrong.

mod agents;
mod bearer;
mod carbon;
mod councils;
mod events;
mod extract;
mod gov;
mod guard;
mod harness;
mod ledger;
mod live;
mod market;
mod mesh;
mod page;
mod problem;
mod proofs;
mod purchases;
mod readiness;
mod server;
mod stakes;
mod standing;
mod starting;
mod state;
mod status;
mod tasks;
mod tokens;
mod trade;
mod words;
mod work;

pub use live::{LiveDesk, compose_live};
pub use purchases::Buyer;
pub use server::{ServeError, serve};
pub use starting::Starting;
pub use state::{ApiParts, ApiState, Member};
