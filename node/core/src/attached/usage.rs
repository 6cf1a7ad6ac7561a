//! Tokens: the seller's claim, believed as far as the texts allow.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Tokens that a chat template may add to a prompt.
const TEMPLATE_TOKENS_MAX: u32 = 256;
/// Tokens that end an answer and are not in its text.
const END_TOKENS_MAX: u32 = 8;
/// What a token is taken to be where nobody counted.
const BYTES_PER_TOKEN: u32 = 4;

/// Tokens that a language model read and wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize, JsonSchema)]
pub struct Usage {
    pub prompt_tokens: u32,
    pub completion_tokens: u32,
}

impl Usage {
    /// What is charged for texts of these lengths. No token is shorter than a byte, so a claim of more is cut down.
    #[must_use]
    pub fn plausible(claimed: Option<Self>, input_bytes: usize, output_bytes: usize) -> Self {
        let tokens = |claimed: Option<u32>, bytes: usize, unseen: u32| {
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            claimed.map_or(bytes.div_ceil(BYTES_PER_TOKEN), |claimed| claimed.min(bytes.saturating_add(unseen)))
        };
        Self {
            prompt_tokens: tokens(claimed.map(|usage| usage.prompt_tokens), input_bytes, TEMPLATE_TOKENS_MAX),
            completion_tokens: tokens(claimed.map(|usage| usage.completion_tokens), output_bytes, END_TOKENS_MAX),
        }
    }

    /// What these cost at a price for 1,000, rounded up.
    #[must_use]
    pub fn cost_uftns(self, price_uftns: u64) -> u64 {
        let tokens = u64::from(self.prompt_tokens).saturating_add(u64::from(self.completion_tokens));
        tokens.saturating_mul(price_uftns).div_ceil(1_000)
    }
}
