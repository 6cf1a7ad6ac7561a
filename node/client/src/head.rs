//! What a signer must know about a chain, from a node or through gateways.

use mesh30k_api::routes;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{ChainId, Height, TimeMs};

use crate::{ApiClient, ClientError};

/// A chain's identity, newest final block and time.
#[derive(Clone, Copy, Debug)]
pub struct ChainHead {
    pub context: ChainContext,
    pub height: Height,
    /// Time of the block at `height`.
    pub time: TimeMs,
    /// The time against which the node checks expiry.
    pub clock: TimeMs,
    /// The time on the validators' clocks, which the next block gets.
    pub mesh_time: TimeMs,
    /// Whether the node has halted. Through gateways: whether the newest block is too old for a
    /// running chain.
    pub is_halted: bool,
}

impl ApiClient {
    /// Returns the head of the chain. Later answers about the state are from that block, or from
    /// a newer one.
    ///
    /// # Errors
    /// Fails if a request fails, or the node reports an invalid chain id.
    pub fn head(&self) -> Result<ChainHead, ClientError> {
        if let Some(light) = &self.light {
            return light.head();
        }

        let status = self.status()?;
        let chain = ChainId::new(&status.chain)
            .map_err(|error| self.unexpected(routes::STATUS.path(), &error.to_string()))?;
        Ok(ChainHead {
            context: ChainContext {
                chain,
                genesis: status.genesis,
            },
            height: status.final_height,
            time: status.final_time,
            clock: status.clock,
            mesh_time: status.mesh_time(),
            is_halted: status.halted.is_some(),
        })
    }
}
