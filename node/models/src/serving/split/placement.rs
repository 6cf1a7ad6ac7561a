//! Divides a model's layers between this node and the members that lend it memory.

use std::cmp::Reverse;

/// Each lender adds a round trip to every token, and llama.cpp supports 16 devices.
const LENDERS_MAX: usize = 8;

/// The memory that a model needs, in bytes. All layers count as equal.
#[derive(Clone, Copy, Debug)]
pub(in crate::serving) struct Shape {
    pub(in crate::serving) layers: u32,
    /// One layer's weights and its share of the context.
    pub(in crate::serving) layer_bytes: u64,
    /// What the borrower needs besides its layers: the embeddings, the output, a projector and
    /// working memory.
    pub(in crate::serving) borrower_bytes: u64,
    /// The working memory of each lender.
    pub(in crate::serving) lender_bytes: u64,
}

/// The layers of one lender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    /// The lender's index in the offers.
    pub(super) lender: usize,
    pub(super) layers: u32,
    pub(super) memory_bytes: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) borrower_bytes: u64,
    /// Never empty.
    pub(super) parts: Vec<Part>,
}

impl Shape {
    /// Fills the borrower's memory, and then that of as few lenders as possible. Returns `None` if
    /// the model does not fit.
    pub(super) fn place(
        self,
        borrower_limit_bytes: u64,
        offered_bytes: &[u64],
    ) -> Option<Placement> {
        let layers_in =
            |bytes: u64| u32::try_from(bytes / self.layer_bytes.max(1)).unwrap_or(u32::MAX);
        let own_layers = layers_in(borrower_limit_bytes.checked_sub(self.borrower_bytes)?)
            .min(self.layers.checked_sub(1)?);

        let mut offers: Vec<(usize, u64)> = offered_bytes.iter().copied().enumerate().collect();
        offers.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let mut left = self.layers - own_layers;
        let mut parts = Vec::new();
        for (lender, bytes) in offers.into_iter().take(LENDERS_MAX) {
            let layers = layers_in(bytes.saturating_sub(self.lender_bytes)).min(left);
            if layers > 0 {
                parts.push(Part {
                    lender,
                    layers,
                    memory_bytes: self.lender_bytes + u64::from(layers) * self.layer_bytes,
                });
                left -= layers;
            }
        }

        let borrower_bytes = self.borrower_bytes + u64::from(own_layers) * self.layer_bytes;
        (left == 0).then_some(Placement {
            borrower_bytes,
            parts,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Tries every subset of lenders, and adds one layer at a time. Returns the size of the
    /// smallest that suffices.
    fn fewest_lenders(shape: Shape, own_bytes: u64, offers: &[u64]) -> Option<u32> {
        let count = |fixed: u64, limit: u64| {
            (1_u64..)
                .take_while(|it| fixed + it * shape.layer_bytes <= limit)
                .count()
        };
        let suffices = |subset: &u32| {
            let chosen = offers
                .iter()
                .enumerate()
                .filter(|(index, _)| (*subset >> *index) & 1 == 1);
            let lent: usize = chosen
                .map(|(_, bytes)| count(shape.lender_bytes, *bytes))
                .sum();
            lent > 0 && lent + count(shape.borrower_bytes, own_bytes) >= shape.layers as usize
        };
        let subsets = (0..1_u32 << offers.len()).filter(suffices);
        subsets
            .map(u32::count_ones)
            .min()
            .filter(|_| shape.borrower_bytes <= own_bytes)
    }

    proptest! {
        #[test]
        fn placement_respects_every_limit_and_uses_the_fewest_lenders(
            layers in 1..20_u32,
            layer_bytes in 1..20_u64,
            borrower_bytes in 0..50_u64,
            lender_bytes in 0..50_u64,
            own_bytes in 0..150_u64,
            offers in prop::collection::vec(0..150_u64, 0..5),
        ) {
            let shape = Shape { layers, layer_bytes, borrower_bytes, lender_bytes };
            let placement = shape.place(own_bytes, &offers);
            let lenders = placement.as_ref().map(|it| it.parts.len() as u32);
            prop_assert_eq!(lenders, fewest_lenders(shape, own_bytes, &offers));
            if let Some(placement) = placement {
                prop_assert!(placement.borrower_bytes <= own_bytes);
                prop_assert!(placement.parts.iter().all(|part| part.memory_bytes <= offers[part.lender]));
                let lent_bytes: u64 = placement.parts.iter().map(|part| part.memory_bytes - lender_bytes).sum();
                prop_assert_eq!(placement.borrower_bytes + lent_bytes, borrower_bytes + u64::from(layers) * layer_bytes);
            }
        }
    }

    #[test]
    fn crafted_sizes_are_refused_or_placed_without_overflow() {
        let shape = Shape {
            layers: u32::MAX,
            layer_bytes: u64::MAX,
            borrower_bytes: 1,
            lender_bytes: 1,
        };
        assert_eq!(shape.place(u64::MAX, &[u64::MAX]), None);
        assert_eq!(
            Shape { layers: 0, ..shape }.place(u64::MAX, &[u64::MAX]),
            None
        );
        assert!(
            Shape {
                layer_bytes: 0,
                ..shape
            }
            .place(u64::MAX, &[u64::MAX])
            .is_some()
        );
    }
}
