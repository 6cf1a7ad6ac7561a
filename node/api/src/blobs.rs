//! `/v1/blobs`: files and directories, named by their hash.
//!
//! A token with job rights may upload files, and look up its own by their full hash. Everything
//! else requires the owner token.
//!
//! A hash in a path may be abbreviated to four or more digits, if the node has the blob.

use mesh30k_ledger::types::{AccountId, Hash, NodeId};
use mesh30k_types::blob::BlobRef;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::calls::Content;

/// The default number of replicas of a model.
pub const MODEL_COPIES: u8 = 5;
/// Maximum number of blobs in a [`BlobBatch`].
pub const BATCH_BLOBS_MAX: usize = 1_000;
/// Maximum size of a [`BlobBatch`] in JSON.
pub const BATCH_BODY_BYTES_MAX: usize = 8 << 20;

/// Request body of `POST /v1/blob-batches`, which stores many small blobs. The response names them
/// in the same order.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BlobBatch {
    /// Up to 1,000 blobs.
    pub contents: Vec<Content>,
}

/// A blob on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlobRow {
    pub blob: BlobRef,
    pub is_directory: bool,
    /// The size of the content, including the files of a directory.
    pub total_bytes: u64,
    /// Whether all content is on this node.
    pub is_complete: bool,
    /// The owner, if this is a replica of another node's blob.
    pub replica_for: Option<NodeId>,
    /// The blob's pin. A blob that is neither pinned nor a replica may be evicted.
    pub pin: Option<BlobPin>,
    /// The other nodes whose replicas passed their last check.
    pub replicas: Vec<NodeId>,
}

/// The settings of a pinned blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BlobPin {
    /// A label of at most 255 bytes.
    pub name: String,
    /// Whether the blob is a directory, whose files are pinned and shared with it. The content
    /// cannot decide this, because a file from someone else could list private blobs.
    pub is_directory: bool,
    /// Number of other nodes that should store a replica, at most 16.
    pub copies: u8,
    /// Whether every registered node may read the blob.
    pub is_public: bool,
    /// The nodes that may read the blob.
    pub allowed_nodes: Vec<NodeId>,
    /// The accounts whose nodes may read the blob.
    pub allowed_accounts: Vec<AccountId>,
    /// The market listings whose buyers may read the blob, at most 16.
    pub listings: Vec<Hash>,
    /// The listing of a model. The node deletes the blob when that model is removed, or has been
    /// replaced twice.
    pub until_unlisted: Option<Hash>,
}

/// The query of `GET /v1/blobs`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BlobQuery {
    /// Also list the 1,000 most recently used blobs that are not pinned.
    pub all: bool,
}

/// The query of `GET /v1/blobs/{hash}/content`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ContentQuery {
    /// The client checks the hash itself, so the node need not. Otherwise, the response to a damaged
    /// blob ends before its declared length.
    pub client_verifies: bool,
}

/// The pinned blobs and hosted replicas of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlobList {
    pub blobs: Vec<BlobRow>,
    /// The space that other nodes' blobs use. It is listed only with `all`.
    pub other_nodes: Vec<NodeBlobs>,
    /// The used part of the quota, including blobs that are not listed.
    pub used_bytes: u64,
    pub quota_bytes: u64,
    /// The free space on the file system of the blobs, which may not be that of the ledger.
    pub disk_free_bytes: u64,
    /// The size of that file system.
    pub disk_total_bytes: u64,
}

/// How much of the quota another node's blobs use. Most of them are the inputs of its jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeBlobs {
    pub node: NodeId,
    /// The blobs that may be deleted.
    pub cached_bytes: u64,
    /// The blobs that jobs or replicas need.
    pub in_use_bytes: u64,
}

/// The body of `POST /v1/blob-evictions`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BlobEviction {
    /// The other node whose cached blobs are deleted.
    pub node: NodeId,
}

/// The response of `POST /v1/blob-evictions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EvictedBlobs {
    pub freed_bytes: u64,
    /// The blobs that stay, because jobs or replicas need them.
    pub in_use_bytes: u64,
}

/// The blobs that a client is about to upload, or those of them that the node lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BlobRefs {
    pub blobs: Vec<BlobRef>,
}

/// The body of `POST /v1/blobs/{hash}/fetch`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BlobFetch {
    /// The node to ask if this node lacks the blob. By default, the mesh is searched.
    pub from: Option<NodeId>,
    /// Whether to fetch the blob only if it is public, and not if it is shared only with certain
    /// nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_public_only: bool,
}

/// The response of `GET /v1/blobs/{hash}/fetch`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FetchProgress {
    /// The bytes that have arrived, including the files of a directory. It may return to 0 when the
    /// fetch ends.
    pub received_bytes: u64,
}
