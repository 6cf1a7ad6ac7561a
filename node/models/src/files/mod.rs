//! Model files: their format, their listings, and their copies on this node.
//!
//! A model is a blob, or a directory of blobs, with a listing on the market. The listing's title is
//! the model's name, and the ledger lets a name stand for only one open listing. To replace a model
//! is therefore one transaction.
//!
//! A listing's description also has its [`Stage`], so a check and a rollback need no other state. A
//! candidate has a temporary name until it passes its check, and the current file names the listing
//! that it has replaced.
//!
//! - [`Header`] reads a GGUF file, and [`FileSet`] holds the parts of one model.
//! - [`ModelListing`] reads a listing, and [`description`] writes one.
//! - `catalog` says which file each name stands for now.
//! - `store` fetches a model's files, and deletes them once no listing needs them.

mod catalog;
mod file_set;
mod gguf;
mod listing;
mod local;
pub(crate) mod store;

pub(crate) use catalog::{Catalog, Change};
pub use file_set::{FileSet, LISTING_BYTES_MAX, parts_of, stem};
pub use gguf::{GgufError, Header};
pub use listing::description;
pub(crate) use local::LocalFiles;
pub use mesh30k_api::model_listing::{InvalidName, ModelListing, Stage, valid_name};
pub use store::check_quota;
