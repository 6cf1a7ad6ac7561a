//! The parents and the royalty of a model's listing.

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use mesh30k_client::ApiClient;
use mesh30k_ledger::features::market::Listing;
use mesh30k_ledger::operation::{MAX_PARENTS_PPM, Parent};
use mesh30k_terminal::count;
use mesh30k_text::CommandLine;

use super::stored;
use crate::exit::UsageError;
use crate::output::percent;
use crate::session::Session;
use crate::units::percentage;

#[derive(Args, Default)]
pub(super) struct ProvenanceArgs {
    /// Cite a model or a listing that this one is derived from, and give it a share of the royalty;
    /// can be repeated. Those without a share split the rest of 50%.
    #[arg(long, value_name = "MODEL|LISTING[:PERCENT]", value_parser = cited)]
    derived_from: Vec<(String, Option<u32>)>,
    /// The share of each call's price that its host pays you, at most 20%; it can be lowered later,
    /// but not raised [default: 0%]
    #[arg(long, value_name = "PERCENT", value_parser = percentage, help_heading = "Payment")]
    royalty: Option<u32>,
}

/// The parents and the royalty that the user gave. The default value keeps an existing listing's
/// terms.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Provenance {
    pub(super) parents: Vec<Parent>,
    pub(super) royalty_ppm: Option<u32>,
}

impl ProvenanceArgs {
    /// Looks up the parents.
    pub(super) fn resolve(&self, session: &Session, node: &ApiClient) -> Result<Provenance> {
        let shares: Vec<_> = self.derived_from.iter().map(|(_, ppm)| *ppm).collect();
        let default_ppm = default_share_ppm(&shares);

        let mut parents = Vec::new();
        for (base, ppm) in &self.derived_from {
            let listing = match stored::named(session, node, base)? {
                Some(model) => model.listing,
                None => {
                    let unknown = || {
                        format!(
                            "--derived-from {base} names no model of this node and no listing; find \
                             the listing's id with `mesh30k market list`"
                        )
                    };
                    node.listing(base, None).with_context(unknown)?.id
                }
            };
            let ppm = ppm.unwrap_or(default_ppm);
            parents.push(Parent { listing, ppm });
        }
        Ok(Provenance {
            parents,
            royalty_ppm: self.royalty,
        })
    }
}

impl Provenance {
    /// Returns whether there is a parent or a royalty.
    pub(super) fn has_terms(&self) -> bool {
        !self.parents.is_empty() || self.royalty_ppm.is_some_and(|ppm| ppm > 0)
    }

    /// Returns the terms for a new file that replaces the listing `old`. Fails if `old` has a
    /// royalty or parents and the user gave neither, because terms cannot be added later.
    pub(super) fn for_replacement(&self, old: &Listing) -> Result<Self> {
        let old_ppm = old.terms.royalty_ppm;
        if *self == Self::default() && (old_ppm > 0 || !old.payees.is_empty()) {
            let name = &old.terms.title;
            let show = CommandLine::new("mesh30k market show").arg(name);
            bail!(UsageError(format!(
                "{name} has a royalty of {} and {}, and a new file's terms cannot be added later; see \
                 them with `{show}`, and repeat --royalty and --derived-from, \
                 or drop them with --royalty 0%",
                percent(old_ppm),
                count(old.payees.len(), "ancestor")
            )));
        }

        Ok(Self {
            parents: self.parents.clone(),
            royalty_ppm: self.royalty_ppm.or(Some(old_ppm)),
        })
    }

    /// Returns the terms with which to publish a listing again. Fails if they would add a parent or
    /// raise the royalty.
    pub(super) fn for_existing(&self, listing: &Listing) -> Result<Self> {
        let is_cited = |parent: &Parent| {
            let mut payees = listing.payees.iter();
            payees.any(|payee| payee.listing == parent.listing)
        };
        let advice = "this file was added before, so its parents are fixed; remove --derived-from";
        ensure!(self.parents.iter().all(is_cited), UsageError(advice.into()));

        let old_ppm = listing.terms.royalty_ppm;
        let royalty_ppm = self.royalty_ppm.unwrap_or(old_ppm);
        ensure!(
            royalty_ppm <= old_ppm,
            UsageError(format!(
                "this file was added before with a royalty of {}, which cannot rise to {}; remove \
                 --royalty",
                percent(old_ppm),
                percent(royalty_ppm)
            ))
        );
        Ok(Self {
            parents: Vec::new(),
            royalty_ppm: Some(royalty_ppm),
        })
    }
}

/// Returns the default share of a parent. The parents without an explicit share split the rest of
/// the maximum equally.
fn default_share_ppm(shares_ppm: &[Option<u32>]) -> u32 {
    let given_ppm: u64 = shares_ppm.iter().flatten().copied().map(u64::from).sum();
    let others = shares_ppm.iter().filter(|ppm| ppm.is_none()).count() as u64;
    (MAX_PARENTS_PPM.saturating_sub(given_ppm) / others.max(1)) as u32
}

/// Parses a parent and its optional share. A model's name may contain a colon, but no percent sign.
fn cited(text: &str) -> Result<(String, Option<u32>), &'static str> {
    match text.rsplit_once(':') {
        Some((base, share)) if share.ends_with('%') => {
            Ok((base.to_owned(), Some(percentage(share)?)))
        }
        _ => Ok((text.to_owned(), None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parents_without_a_share_split_the_rest() {
        let parents = ["qwen:8b", "qwen:8b:10%", "5f0c"].map(|text| cited(text).unwrap());
        assert_eq!([&parents[0].0, &parents[1].0], ["qwen:8b"; 2]);
        assert_eq!(default_share_ppm(&parents.map(|(_, ppm)| ppm)), 200_000);
    }
}
