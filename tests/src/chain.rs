//! Reads a node's chain through its API.

use std::collections::BTreeMap;

use mesh30k_api::blocks::BlockRow;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::{Hash, Height, TxId};

/// The final blocks of one node. A block id commits to the parent state root, so equal ids imply
/// equal states.
#[derive(Clone, Debug, Default)]
pub struct Chain {
    /// Maps each height to its block. A node that started from a snapshot lacks the earlier blocks.
    pub blocks: BTreeMap<Height, BlockRow>,
}

impl Chain {
    /// Fetches all final blocks that a node has.
    pub fn fetch(client: &ApiClient) -> Result<Self, ClientError> {
        let tip = client.status()?.final_height;
        let mut blocks = BTreeMap::new();
        for height in (1..=tip.0).map(Height) {
            match block(client, height) {
                Ok(row) => {
                    blocks.insert(height, row);
                }
                Err(ClientError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self { blocks })
    }

    /// Maps each transaction id to the heights of the blocks that contain it.
    pub fn places(&self) -> BTreeMap<TxId, Vec<Height>> {
        let mut places: BTreeMap<TxId, Vec<Height>> = BTreeMap::new();
        for (height, block) in &self.blocks {
            for id in &block.transactions {
                places.entry(*id).or_default().push(*height);
            }
        }
        places
    }

    /// Returns the height of the first block whose parent hash does not match the preceding block.
    /// `None` means that the hash chain is intact.
    pub fn gap(&self) -> Option<Height> {
        let broken = |((_, below), (_, above)): &((&Height, &BlockRow), (&Height, &BlockRow))| {
            above.parent != below.id
        };
        self.blocks
            .iter()
            .zip(self.blocks.iter().skip(1))
            .find(broken)
            .map(|(_, (height, _))| *height)
    }
}

/// Fetches one final block from a node.
pub fn block(client: &ApiClient, height: Height) -> Result<BlockRow, ClientError> {
    client.block(height)
}

/// Fetches the id of a final block from a node.
pub fn block_id(client: &ApiClient, height: Height) -> Result<Hash, ClientError> {
    block(client, height).map(|row| row.id)
}
