//! Chooses the context and the cache of a model, and estimates the memory that llama.cpp then
//! needs.

use std::path::Path;

use mesh30k_models_core::calls::ModelKind;
use mesh30k_types::failure::Failure;

use super::llama::Llama;
use super::process::output_of;
use super::settings::ModelOptions;
use super::split::Shape;
use crate::files::{Header, LocalFiles};

/// llama.cpp's own estimator, which is installed beside its server.
const ESTIMATOR: &str = "llama-fit-params";
/// The owner's options that change the server's memory. The estimator refuses many of the others.
const SIZING_OPTIONS: [&str; 6] = [
    "-ctk",
    "--cache-type-k",
    "-ctv",
    "--cache-type-v",
    "-ub",
    "--ubatch-size",
];
/// The context sizes to try. A model's full training context can take many times the memory of its
/// weights.
const CHAT_TOKENS: &[u32] = &[32_768, 16_384, 8_192, 4_096];
const ENCODER_TOKENS: &[u32] = &[8_192, 2_048, 512];
/// Smaller sizes for a decoder that embeds or ranks. It needs memory for the logits of the whole
/// vocabulary at every token of a batch.
const DECODER_TOKENS: &[u32] = &[2_048, 512];
/// Fallbacks if the estimator is unavailable: the largest context size, and the memory beyond the
/// weights.
const GUESSED_CONTEXT_TOKENS: u32 = 8_192;
const GUESSED_EXTRA_BYTES: u64 = 512 << 20;
/// The resolution of the estimator.
const MIB: u64 = 1 << 20;

/// How a server is set up for its model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) kind: ModelKind,
    pub(super) slots: u16,
    /// The most tokens of one request, or of one input to embed or to rank.
    pub(super) context_tokens: u32,
    /// The size of the KV cache of all slots.
    pub(super) cache_tokens: u32,
}

/// A layout, and the memory that the model needs with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Footprint {
    pub(super) layout: Layout,
    pub(super) memory_bytes: u64,
}

/// The answer of the estimator.
#[derive(Clone, Copy, Debug)]
struct Estimate {
    /// Includes the vision projector.
    weights_bytes: u64,
    cache_bytes: u64,
    compute_bytes: u64,
}

/// Sizes one model. Its methods run the estimator, and so they block.
pub(super) struct Sizer<'a> {
    pub(super) llama: &'a Llama,
    pub(super) data_dir: &'a Path,
    pub(super) files: &'a LocalFiles,
    pub(super) options: &'a ModelOptions,
    pub(super) slots: u16,
}

impl Layout {
    /// Returns whether a request could exceed the context, if only the cache and the model's
    /// training limited it.
    pub(super) fn limits_context(self, trained_tokens: Option<u32>) -> bool {
        self.context_tokens < self.cache_tokens.min(trained_tokens.unwrap_or(u32::MAX))
    }
}

impl Estimate {
    const fn total_bytes(self) -> u64 {
        self.weights_bytes
            .saturating_add(self.cache_bytes)
            .saturating_add(self.compute_bytes)
    }
}

impl Sizer<'_> {
    /// Returns the largest footprint that fits in the first of `limits_bytes` in which any fits. If
    /// none fits, returns the smallest.
    pub(super) fn footprint(&self, limits_bytes: &[u64]) -> Footprint {
        let layouts = layouts(&self.files.header, self.options, self.slots);
        let may_grow = self.options.cache_tokens.is_none();
        choose(&layouts, limits_bytes, may_grow, |layout| {
            self.estimate(layout)
        })
        .unwrap_or_else(|| {
            // Old versions have no estimator. If it cannot read the file, the server says why.
            let small = layouts
                .iter()
                .find(|layout| layout.context_tokens <= GUESSED_CONTEXT_TOKENS);
            let size_bytes = self.files.size_bytes;
            Footprint {
                layout: *small.unwrap_or(&layouts[0]),
                memory_bytes: size_bytes
                    .saturating_add(size_bytes / 4)
                    .saturating_add(GUESSED_EXTRA_BYTES),
            }
        })
    }

    /// Returns the layouts to try for a split model, the largest first, with the memory that its
    /// parts then need.
    pub(super) fn shapes(&self) -> Result<Vec<(Layout, Shape)>, Failure> {
        let Header {
            layers,
            layer_tensor_bytes,
            ..
        } = self.files.header;
        if layers == 0 {
            return Err(Failure::failed("its file does not list any layers"));
        }

        let mut shapes = Vec::new();
        for layout in layouts(&self.files.header, self.options, self.slots) {
            let missing =
                || Failure::failed(format!("{ESTIMATOR} is missing, or cannot read the model"));
            let Estimate {
                cache_bytes,
                compute_bytes,
                ..
            } = self.estimate(layout).ok_or_else(missing)?;

            let shape = Shape {
                layers,
                layer_bytes: layer_tensor_bytes
                    .saturating_add(cache_bytes)
                    .div_ceil(layers.into()),
                borrower_bytes: self
                    .files
                    .size_bytes
                    .saturating_sub(layer_tensor_bytes)
                    .saturating_add(compute_bytes),
                lender_bytes: compute_bytes,
            };
            shapes.push((layout, shape));
        }
        Ok(shapes)
    }

    /// Runs the estimator, which reads only the header of the file.
    fn estimate(&self, layout: Layout) -> Option<Estimate> {
        let Self {
            llama,
            data_dir,
            files,
            ..
        } = self;

        // Ignore a confinement error here. Starting the server reports it.
        let mut command = llama
            .command(
                &llama.program.with_file_name(ESTIMATOR),
                data_dir,
                files,
                layout,
                None,
            )
            .ok()?;
        let sizing = llama
            .arguments
            .windows(2)
            .filter(|pair| SIZING_OPTIONS.contains(&pair[0].as_str()));
        command
            .args(sizing.flatten())
            .arg("--model")
            .arg(&files.model)
            .args(["--fit-print", "on"]);
        // No GPU is reserved yet.
        command
            .env("CUDA_VISIBLE_DEVICES", "")
            .env("ROCR_VISIBLE_DEVICES", "");

        // Each line has a device, and the three sizes in MiB.
        let mut totals = [0_u64; 3];
        for line in output_of(command)?.lines() {
            let sizes_mib = line
                .split_whitespace()
                .filter_map(|word| word.parse::<u64>().ok());
            for (total, mib) in totals.iter_mut().zip(sizes_mib) {
                *total = total.saturating_add(mib.saturating_mul(MIB));
            }
        }
        if totals == [0; 3] {
            return None;
        }

        let [weights_bytes, cache_bytes, compute_bytes] = totals;
        let weights_bytes = weights_bytes
            .saturating_add(files.projector_bytes)
            .max(files.size_bytes);
        Some(Estimate {
            weights_bytes,
            cache_bytes,
            compute_bytes,
        })
    }
}

/// Returns the layouts to try, the largest first. There is at least one.
fn layouts(header: &Header, options: &ModelOptions, slots: u16) -> Vec<Layout> {
    let kind = options.kind.unwrap_or_else(|| header.kind());
    let usual = match kind {
        ModelKind::Chat => CHAT_TOKENS,
        _ if header.is_bidirectional => ENCODER_TOKENS,
        _ => DECODER_TOKENS,
    };
    let limit_tokens = header
        .context_tokens
        .into_iter()
        .chain(options.cache_tokens)
        .min()
        .unwrap_or(u32::MAX);

    let mut sizes: Vec<u32> = match options.context_tokens {
        // llama.cpp cannot exceed the model's training, unless the owner's arguments change that.
        Some(tokens) if !options.arguments.is_empty() => vec![tokens],
        Some(tokens) => vec![tokens.min(header.context_tokens.unwrap_or(tokens))],
        None => usual
            .iter()
            .map(|tokens| limit_tokens.min(*tokens))
            .collect(),
    };
    sizes.dedup();

    let layout = |context_tokens: u32| {
        let cache_tokens = match kind {
            ModelKind::Chat => context_tokens.max(options.cache_tokens.unwrap_or(0)),
            ModelKind::Embedding | ModelKind::Reranker => {
                context_tokens.saturating_mul(slots.into())
            }
        };
        Layout {
            kind,
            slots,
            context_tokens,
            cache_tokens,
        }
    };
    sizes.into_iter().map(layout).collect()
}

/// Like [`Sizer::footprint`]. Returns `None` if there is no estimate.
fn choose(
    layouts: &[Layout],
    limits_bytes: &[u64],
    may_grow: bool,
    estimate: impl Fn(Layout) -> Option<Estimate>,
) -> Option<Footprint> {
    let footprint = |layout: Layout, estimate: Estimate| Footprint {
        layout,
        memory_bytes: estimate.total_bytes(),
    };

    let mut smallest = None;
    for &limit_bytes in limits_bytes {
        for &layout in layouts {
            let needed = estimate(layout)?;
            if needed.total_bytes() > limit_bytes {
                smallest = Some(footprint(layout, needed));
                continue;
            }

            // This layout fits. Spare memory may still buy a cache for more contexts.
            let larger = if may_grow {
                with_more_contexts(layout, needed, limit_bytes)
            } else {
                None
            };
            let larger = larger.and_then(|layout| Some(footprint(layout, estimate(layout)?)));
            return larger
                .filter(|larger| larger.memory_bytes <= limit_bytes)
                .or(Some(footprint(layout, needed)));
        }
    }
    smallest
}

/// Enlarges a chat model's cache to hold several contexts, because each request without a token
/// limit reserves a whole one. The extra contexts may take at most as much memory as the weights.
fn with_more_contexts(layout: Layout, needed: Estimate, limit_bytes: u64) -> Option<Layout> {
    let spare_bytes = needed.weights_bytes.min(limit_bytes - needed.total_bytes());
    let more = u32::try_from(spare_bytes / needed.cache_bytes.max(MIB)).unwrap_or(u32::MAX);
    let contexts = more.saturating_add(1).min(layout.slots.into());
    let cache_tokens = layout.context_tokens.checked_mul(contexts)?;
    (layout.kind == ModelKind::Chat && contexts > 1).then_some(Layout {
        cache_tokens,
        ..layout
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the footprint of a chat model, whose cache takes 1 MiB for each 1,024 tokens.
    fn chosen(
        trained_tokens: u32,
        options: &ModelOptions,
        weights_mib: u64,
        limits_mib: &[u64],
    ) -> Footprint {
        let header = Header {
            context_tokens: Some(trained_tokens),
            ..Header::default()
        };
        let estimate = |layout: Layout| {
            let cache_bytes = u64::from(layout.cache_tokens) << 10;
            Some(Estimate {
                weights_bytes: weights_mib * MIB,
                cache_bytes,
                compute_bytes: 0,
            })
        };
        let limits_bytes: Vec<u64> = limits_mib.iter().map(|mib| mib * MIB).collect();
        choose(
            &layouts(&header, options, 4),
            &limits_bytes,
            options.cache_tokens.is_none(),
            estimate,
        )
        .unwrap()
    }

    #[test]
    fn context_shrinks_until_the_model_fits_and_a_cheap_cache_grows() {
        let sizes = |trained_tokens, weights_mib, limits_mib: &[u64]| {
            let layout = chosen(
                trained_tokens,
                &ModelOptions::default(),
                weights_mib,
                limits_mib,
            )
            .layout;
            (layout.context_tokens, layout.cache_tokens)
        };
        assert_eq!(sizes(262_144, 10, &[1_000]), (32_768, 32_768));
        assert_eq!(sizes(262_144, 40, &[1_000]), (32_768, 65_536));
        assert_eq!(sizes(2_048, 40, &[1_000]), (2_048, 8_192));
        assert_eq!(sizes(262_144, 10, &[19]), (8_192, 8_192));
        assert_eq!(sizes(262_144, 10, &[0]), (4_096, 4_096));
        assert_eq!(
            sizes(262_144, 10, &[19, 1_000]),
            (8_192, 8_192),
            "a smaller context keeps the model on its GPU"
        );
    }

    #[test]
    fn each_slot_of_an_encoder_has_its_own_context() {
        let header = Header {
            context_tokens: Some(512),
            is_bidirectional: true,
            ..Header::default()
        };
        let expected = Layout {
            kind: ModelKind::Embedding,
            slots: 4,
            context_tokens: 512,
            cache_tokens: 2_048,
        };
        assert_eq!(layouts(&header, &ModelOptions::default(), 4), [expected]);
    }

    proptest! {
        #[test]
        fn one_request_always_fits_and_the_limit_holds_if_it_can(
            trained_tokens in 1..300_000_u32,
            context_tokens in prop::option::of(1..300_000_u32),
            cache_tokens in prop::option::of(1..300_000_u32),
            weights_mib in 0..500_u64,
            limit_mib in 0..1_000_u64,
        ) {
            let options = ModelOptions { context_tokens, cache_tokens, ..ModelOptions::default() };
            let Footprint { layout, memory_bytes } = chosen(trained_tokens, &options, weights_mib, &[limit_mib]);
            prop_assert!(layout.context_tokens <= layout.cache_tokens.min(trained_tokens));
            let smallest_bytes = chosen(trained_tokens, &options, weights_mib, &[0]).memory_bytes;
            prop_assert!(memory_bytes <= smallest_bytes.max(limit_mib * MIB));
        }
    }
}
