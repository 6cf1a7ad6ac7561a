//! Node configuration, the data directory and the signed network file.
//!
//! Settings come from built-in defaults, one TOML file, `MESH30K_<SECTION>_<KEY>` environment
//! variables and flags, in increasing precedence. [`Layers`] merges them into a [`Config`]. Each
//! value is validated when it is added, so a [`ConfigError`] names the file, variable or flag that
//! caused it.
//!
//! Each key is one field in `settings.rs`, with its type, range, default and description.
//! Validation, spelling suggestions and the output of [`explain()`] are all derived from it.
//!
//! The module also provides:
//! - [`datadir`]: the layout and lock of a node's data directory.
//! - [`founding`]: the genesis of a new public network.
//! - [`NetworkFile`]: a network's genesis and bootstrap addresses, signed by its operators.
//! - [`running`]: discovery of the local testnet that is currently running.

mod addresses;
pub mod datadir;
mod declaration;
mod edit;
mod error;
mod explain;
pub mod founding;
mod invalid_text;
mod layers;
mod listen;
mod network_file;
mod open;
pub mod ownership;
mod pools;
pub mod running;
mod schema;
mod settings;

pub use edit::with_setting;
pub use error::{ConfigError, Origin};
pub use explain::{compose, explain};
pub use layers::Layers;
pub use listen::{ListenError, bind};
pub use network_file::{
    BootstrapNode, NetworkDescription, NetworkFile, NetworkFileError, checkpoint_of,
};
pub use open::{GENESIS_BYTES_MAX, GenesisFileError};
pub use pools::INITIAL_POOLS;
pub use schema::Value;
pub use settings::{
    AgentSettings, ApiSettings, BlobSettings, CarbonSettings, ClassShares, Config, HarnessSettings,
    LedgerSettings, NativeSettings, NetworkSettings, NodeSettings, P2pSettings, ResourceSettings,
    SharesError, TaskSettings,
};

#[cfg(test)]
mod tests;

/// Returns the candidate most similar to `name`, if it is close enough to be a typo.
fn nearest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<String> {
    mesh30k_text::nearest(name, candidates).map(str::to_owned)
}
