//! Re-exports types for the Raft frame decoder, which is included with `#[path]`.

pub use mesh30k_consensus::group::{MemberId, StoreId};
