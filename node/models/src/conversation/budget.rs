//! The token budget of one member: how its context window is divided.

/// Maximum number of unexplained tokens that are attributed to the chat template.
const TEMPLATE_TOKENS_MAX: u32 = 64;
/// In a prompt with at least this many estimated tokens, the template is too small to distort the
/// scale.
const LONG_PROMPT_TOKENS: u32 = 256;
const ANSWER_TOKENS_DEFAULT_MAX: u32 = 8_192;
const SUMMARY_TOKENS_MAX: u32 = 2_048;

/// Converts estimates to a model's real token counts:
/// `template_tokens + estimate * scale_permille / 1000`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Calibration {
    pub(super) template_tokens: u32,
    scale_permille: u64,
    /// The estimated size of the prompt that was measured.
    measured_tokens: u32,
}

impl Default for Calibration {
    fn default() -> Self {
        Self {
            template_tokens: 0,
            scale_permille: 1_000,
            measured_tokens: 0,
        }
    }
}

impl Calibration {
    /// Returns the calibration after one more measured prompt. The bounds limit the effect of a
    /// server that reports nonsense.
    ///
    /// A short prompt cannot separate the template's fixed overhead from the scale. Its excess
    /// tokens are attributed to the template, because the scale would otherwise be far too high. It
    /// never replaces the measurement of a longer prompt.
    pub(super) fn after(self, estimated_tokens: u32, reported_tokens: u32) -> Self {
        if estimated_tokens < self.measured_tokens.min(LONG_PROMPT_TOKENS) {
            return self;
        }

        let template_tokens_max = if estimated_tokens < LONG_PROMPT_TOKENS {
            TEMPLATE_TOKENS_MAX
        } else {
            0
        };
        let template_tokens = reported_tokens
            .saturating_sub(estimated_tokens)
            .min(template_tokens_max);
        let scale = (u64::from(reported_tokens - template_tokens) * 1_000)
            .div_ceil(estimated_tokens.max(1).into());

        Self {
            template_tokens,
            scale_permille: scale.clamp(750, 4_000),
            measured_tokens: estimated_tokens,
        }
    }

    /// Returns the real size of a text with this estimate.
    pub(super) fn tokens(self, estimate: u32) -> u32 {
        u32::try_from((u64::from(estimate) * self.scale_permille).div_ceil(1_000))
            .unwrap_or(u32::MAX)
    }

    /// Returns the largest estimate whose real size is at most `tokens`.
    pub(super) fn estimate(self, tokens: u32) -> u32 {
        u32::try_from(u64::from(tokens) * 1_000 / self.scale_permille).unwrap_or(u32::MAX)
    }
}

/// Divides a context window between the prompt, the answer and a safety margin.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    pub(super) context_tokens: u32,
    /// The client's limit on the answer.
    pub(super) max_tokens: Option<u32>,
}

impl Budget {
    pub(super) fn answer_tokens(self) -> u32 {
        let default = (self.context_tokens / 4).min(ANSWER_TOKENS_DEFAULT_MAX);
        self.max_tokens
            .map_or(default, |wanted| wanted.min(self.context_tokens / 2))
    }

    /// Returns the room for the prompt. A margin of 1/16 absorbs errors in the estimate of new
    /// messages.
    pub(super) fn prompt_tokens(self) -> u32 {
        self.context_tokens - self.answer_tokens() - self.context_tokens / 16
    }

    pub(super) fn summary_tokens(self) -> u32 {
        (self.context_tokens / 8).min(SUMMARY_TOKENS_MAX)
    }

    /// The room that is always kept for the answers of the other models.
    pub(super) const fn other_answers_tokens_min(self) -> u32 {
        self.context_tokens / 8
    }

    /// The most that the other models' answers may take while the context has unused room.
    pub(super) const fn other_answers_tokens_max(self) -> u32 {
        self.context_tokens / 2
    }

    pub(super) const fn facts_tokens(self) -> u32 {
        self.context_tokens / 4
    }

    /// Returns a smaller budget after the server refused a prompt of `predicted_tokens` as too
    /// long. `stated_tokens` is the context size in the server's error. If it is missing or not
    /// smaller than assumed, the prediction was wrong, and the budget shrinks by at least a third.
    pub(super) fn shrunk(self, predicted_tokens: u32, stated_tokens: Option<u32>) -> Self {
        let guess = (self.context_tokens / 3 * 2).min(predicted_tokens);
        Self {
            context_tokens: stated_tokens
                .filter(|stated| *stated < self.context_tokens)
                .unwrap_or(guess),
            ..self
        }
    }
}
