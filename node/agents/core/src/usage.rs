//! Token usage of language models. The seller reports the token counts, and the node caps them
//! based on the input and output lengths.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::Uftns;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of tokens that a chat template may add to a prompt.
const TEMPLATE_TOKENS_MAX: u32 = 256;
/// Maximum number of end-of-sequence tokens. They do not appear in the answer's text.
const END_TOKENS_MAX: u32 = 8;
/// Assumed number of bytes per token if the program reports no usage.
const BYTES_PER_TOKEN: u32 = 4;

/// Returns the price of `tokens` at `rate` per 1,000 tokens, rounded up.
pub const fn token_price(tokens: u64, rate: Uftns) -> Uftns {
    Uftns(tokens.saturating_mul(rate.0).div_ceil(1_000))
}

/// Numbers of input and output tokens that a language model processed.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
pub struct Usage {
    pub prompt_tokens: u32,
    pub completion_tokens: u32,
}

impl Usage {
    /// Returns the billable usage for an input and output of these lengths.
    ///
    /// A token is at least one byte long, so the reported counts are capped at the text length plus
    /// a small allowance for hidden tokens. If the program reported no counts, they are estimated
    /// from the lengths.
    pub fn plausible(claimed: Option<Self>, input_bytes: usize, output_bytes: usize) -> Self {
        let tokens = |claimed: Option<u32>, bytes: usize, unseen: u32| {
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            claimed.map_or(bytes.div_ceil(BYTES_PER_TOKEN), |claimed| {
                claimed.min(bytes.saturating_add(unseen))
            })
        };
        Self {
            prompt_tokens: tokens(
                claimed.map(|usage| usage.prompt_tokens),
                input_bytes,
                TEMPLATE_TOKENS_MAX,
            ),
            completion_tokens: tokens(
                claimed.map(|usage| usage.completion_tokens),
                output_bytes,
                END_TOKENS_MAX,
            ),
        }
    }

    /// Raises each count to the one in `other`.
    pub fn at_least(self, other: Self) -> Self {
        Self {
            prompt_tokens: self.prompt_tokens.max(other.prompt_tokens),
            completion_tokens: self.completion_tokens.max(other.completion_tokens),
        }
    }

    /// Lowers each count to the one in `other`.
    pub fn at_most(self, other: Self) -> Self {
        Self {
            prompt_tokens: self.prompt_tokens.min(other.prompt_tokens),
            completion_tokens: self.completion_tokens.min(other.completion_tokens),
        }
    }

    /// Returns the bill of an answer that ended early. Servers report the prompt's tokens last, so
    /// the estimate is billed instead. An answer without a token is free.
    #[must_use]
    pub const fn cut_short(self, prompt_estimate: u32) -> Self {
        if self.prompt_tokens == 0 && self.completion_tokens > 0 {
            return Self {
                prompt_tokens: prompt_estimate,
                ..self
            };
        }
        self
    }

    /// Returns the number of prompt and completion tokens, which a receipt states.
    pub fn tokens(self) -> u64 {
        u64::from(self.prompt_tokens).saturating_add(self.completion_tokens.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn price_is_rounded_up() {
        assert_eq!(token_price(45, Uftns(10_001)), Uftns(451));
    }
}
