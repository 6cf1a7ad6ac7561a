//! The model list: joins each model's files, servers and scores, ranks the chat models, and says
//! how good the evidence is.
//!
//! The ranking is that of `auto` and `council`. On a public network, it has only this account's
//! models and those that this node has measured, because the names and sizes of the others are only
//! claims.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_api::model_list::{ModelAdvice, ModelEntry, ModelList, ScoreSummary};
use mesh30k_api::models::ModelRow;
use mesh30k_api::scores::{Score, ScoreRow};
use mesh30k_ledger::types::{AccountId, AgentId, MemberName, NodeId};
use mesh30k_models_core::calls::{RequestNeeds, is_virtual};
use mesh30k_models_core::score::DECISIVE_QUESTIONS_MIN;

use crate::Gateway;
use crate::files::ModelListing;
use crate::selection::Selection;

/// The advice quotes at most this many sets.
const QUOTED_SETS_MAX: usize = 3;
const HOW_TO_MEASURE: &str =
    "To measure the models on your own questions, run `mesh30k model check FILE`.";

/// Everything that this node knows about the models.
struct ModelInventory {
    files: Vec<ModelListing>,
    servers: Vec<ModelRow>,
    scores: Arc<[ScoreRow]>,
    /// The names of the hosts of `scores`, in a private mesh.
    members: BTreeMap<NodeId, MemberName>,
    /// `None` in a private mesh.
    own_if_public: Option<AccountId>,
    /// The agents that refuse this node's tokens and logins.
    owner_only: Vec<AgentId>,
}

impl Gateway {
    /// Lists the models of `files`, and the served models whose name contains all `words`. It asks
    /// the hosts now.
    pub async fn model_list(&self, files: Vec<ModelListing>, words: &str) -> ModelList {
        let words = words.to_lowercase();
        let mut servers = self.models().list_with_failing().await;
        servers.retain(|server| {
            let name = &server.model.id;
            files.iter().any(|file| file.name == *name)
                || words
                    .split_whitespace()
                    .all(|word| name.to_lowercase().contains(word))
        });

        let own_if_public = self.models().own_account_if_public();
        let owner_only = self.models().attached().closed_to_delegates();
        let scores = self.scores().rows();
        let hosts: BTreeSet<NodeId> = scores.iter().filter_map(|row| row.score.host).collect();
        let members = hosts
            .into_iter()
            .filter_map(|host| Some((host, self.models().member_name(host)?)))
            .collect();

        ModelInventory {
            files,
            servers,
            scores,
            members,
            own_if_public,
            owner_only,
        }
        .list()
    }
}

impl ModelInventory {
    fn list(&self) -> ModelList {
        let mut models = self.entries();
        let ranking = self.ranking(&models);
        models.sort_by_cached_key(|entry| {
            let place = ranking.iter().position(|address| *address == entry.address);
            let is_unavailable = entry.healthy_servers().next().is_none();
            (
                place.unwrap_or(usize::MAX),
                is_unavailable,
                entry.address.clone(),
            )
        });

        let advice = (!models.is_empty()).then(|| self.advice(&models, ranking.len()));
        let virtual_rows = self
            .scores
            .iter()
            .filter(|row| is_virtual(&row.score.model));
        ModelList {
            models,
            advice,
            virtual_scores: virtual_rows
                .map(|row| summary(row, row.score.model.clone(), true))
                .collect(),
            omitted_files: 0,
        }
    }

    fn entries(&self) -> Vec<ModelEntry> {
        let mut entries = Vec::new();
        for server in &self.servers {
            self.entry(&mut entries, &server.model.id, server.owner)
                .servers
                .push(server.clone());
        }

        for file in &self.files {
            // On a public network, an account can serve the file of another.
            let is_served = |server: &&ModelRow| {
                server.model.id == file.name && server.model.file == Some(file.blob.hash)
            };
            let mut owners: Vec<AccountId> = self
                .servers
                .iter()
                .filter(is_served)
                .map(|server| server.owner)
                .collect();
            if owners.is_empty() {
                owners.push(file.seller);
            }
            for owner in owners {
                let files = &mut self.entry(&mut entries, &file.name, owner).files;
                if !files.contains(file) {
                    files.push(file.clone());
                }
            }
        }

        for entry in &mut entries {
            let mut scores: Vec<ScoreSummary> = self
                .scores_of(entry)
                .map(|row| self.server_summary(row, entry))
                .collect();
            scores.sort_by_key(|score| {
                (
                    !score.is_current,
                    Reverse(score.questions),
                    score.set,
                    Reverse(score.right),
                )
            });
            entry.scores = scores;
        }
        entries
    }

    /// Finds or adds the entry of a model.
    fn entry<'a>(
        &self,
        entries: &'a mut Vec<ModelEntry>,
        name: &str,
        owner: AccountId,
    ) -> &'a mut ModelEntry {
        let owner = self.own_if_public.map(|_| owner);
        let existing = entries
            .iter()
            .position(|entry| entry.name == name && entry.owner == owner);
        let index = existing.unwrap_or(entries.len());
        if existing.is_none() {
            entries.push(ModelEntry {
                name: name.to_owned(),
                owner,
                address: owner.map_or_else(|| name.to_owned(), |owner| format!("{name}@{owner}")),
                files: Vec::new(),
                servers: Vec::new(),
                scores: Vec::new(),
            });
        }
        &mut entries[index]
    }

    /// Returns the scores recorded under a model's name, including those of its former weights.
    fn scores_of<'a>(&'a self, entry: &'a ModelEntry) -> impl Iterator<Item = &'a ScoreRow> {
        self.scores.iter().filter(move |row| {
            // On a public network, anybody can use a name, so only the host tells the owner.
            let is_of_owner = entry.owner.is_none() || has_listed_host(&row.score, entry);
            row.score.model == entry.name && is_of_owner
        })
    }

    /// Returns the score of a model's best server on each set.
    fn current_scores<'a>(&'a self, entry: &'a ModelEntry) -> impl Iterator<Item = &'a Score> {
        let mut scores: Vec<&Score> = self.scores_of(entry).map(|row| &row.score).collect();
        scores.retain(|score| is_current(score, entry));
        scores.sort_by_cached_key(|score| (score.set, Reverse(score.marks.right())));
        scores.dedup_by_key(|score| score.set);
        scores.into_iter()
    }

    /// Summarises a server's score. It names the host if the model has scores of several.
    fn server_summary(&self, row: &ScoreRow, entry: &ModelEntry) -> ScoreSummary {
        let score = &row.score;
        let has_twin = self
            .scores_of(entry)
            .any(|other| other.score.host != score.host);
        let label = match score.host.filter(|_| has_twin) {
            Some(host) => match self.members.get(&host) {
                Some(member) => format!("{}@{member}", entry.name),
                None => format!("{} on node {host}", entry.name),
            },
            None => entry.address.clone(),
        };

        let mut summary = summary(row, label, is_current(score, entry));
        if !entry.servers.is_empty() && !has_listed_host(score, entry) {
            summary.caveat = Some("its server is offline or quarantined".to_owned());
        } else if summary.is_current
            && self
                .current_scores(entry)
                .any(|best| score.loses_to_twin(best))
        {
            summary.caveat = Some("significantly worse than another server".to_owned());
        }
        summary
    }

    /// Returns the addresses of the available chat models that have a rank, the best first.
    fn ranking(&self, entries: &[ModelEntry]) -> Vec<String> {
        let mut servers = Vec::new();
        for entry in entries {
            if entry.owner == self.own_if_public || self.current_scores(entry).next().is_some() {
                servers.extend(
                    entry
                        .healthy_servers()
                        .filter(|server| server.model.may_chat())
                        .cloned(),
                );
            }
        }

        let owners = self
            .own_if_public
            .map(|_| servers.iter().map(|server| server.owner).collect());
        let selection = Selection::best(owners, Arc::clone(&self.scores));
        let mut addresses = Vec::new();
        for server in selection.ranked(&servers, RequestNeeds::default()) {
            let address = selection.address(server);
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// Recommends the first of `models`, of which the first `ranked_count` have a rank.
    fn advice(&self, models: &[ModelEntry], ranked_count: usize) -> ModelAdvice {
        let (ranked, others) = models.split_at(ranked_count.min(models.len()));
        let has_unranked = others
            .iter()
            .flat_map(ModelEntry::healthy_servers)
            .any(|server| server.model.may_chat());
        let mut advice = match ranked {
            [] if has_unranked => advice("No model can be recommended yet.".to_owned(), &[]),
            [] => advice(
                "No chat model is available.".to_owned(),
                &["To serve one, run `mesh30k model serve`."],
            ),
            [only] if has_unranked => advice(format!("Try {} first.", only.address), &[]),
            [only] => advice(
                format!("Use {}.", only.address),
                &["It is the only chat model that is available."],
            ),
            [first, rivals @ ..] => self.comparison(first, rivals),
        };

        if let Some(first) = ranked.first()
            && first
                .healthy_servers()
                .all(|server| self.owner_only.contains(&server.agent))
        {
            let limit = "answers only this node's owner, as in `mesh30k ask`, and refuses tokens \
                and dashboard logins";
            advice
                .reasons
                .push(format!("The model {} {limit}.", first.address));
        }
        if has_unranked {
            advice.reasons.push(
                "The models of other accounts have no rank until you measure them, because anyone \
                 can claim any name and size. Run `mesh30k model check FILE --model NAME@ACCOUNT`."
                    .to_owned(),
            );
        }
        advice
    }

    /// Compares the first model with its best rival on each set. The headline says "Use" instead of
    /// "Try" only if the model has a significant lead and no significant loss.
    fn comparison(&self, first: &ModelEntry, rivals: &[ModelEntry]) -> ModelAdvice {
        let rival_scores: Vec<&Score> = rivals
            .iter()
            .flat_map(|rival| self.current_scores(rival))
            .collect();
        let mut pairs = Vec::new();
        for own in self.current_scores(first) {
            let on_set = rival_scores.iter().filter(|score| score.set == own.set);
            pairs.extend(
                on_set
                    .min_by_key(|score| Reverse(score.marks.right()))
                    .map(|rival| (own, *rival)),
            );
        }

        let tentative = format!("Try {} first.", first.address);
        if pairs.is_empty() {
            let basis = if first
                .healthy_servers()
                .any(|server| server.model.parameters.is_some())
            {
                "No model reports more parameters, but no score compares it with the others."
            } else {
                "It is only the first by name: no model reports its size, and no score compares it \
                 with the others."
            };
            return advice(tentative, &[basis, HOW_TO_MEASURE]);
        }

        pairs.sort_by_key(|(own, _)| Reverse(own.marks.questions()));
        let mut reasons = Vec::new();
        let mut has_lead = false;
        let mut has_loss = false;
        for (own, rival) in pairs {
            let change = own.marks.change_from(&rival.marks);
            has_loss |= change.is_regression();
            has_lead |= change.is_significant() && !change.is_regression();

            let verdict = if change.is_significant() {
                "is significant"
            } else {
                "is not significant"
            };
            reasons.push(format!(
                "On the set {}, it got {} of {} right, and {} got {}. The difference {verdict}.",
                own.set,
                own.marks.right(),
                own.marks.questions(),
                rival.model,
                rival.marks.right()
            ));
        }
        reasons.truncate(QUOTED_SETS_MAX);

        let unmeasured = rivals
            .iter()
            .filter(|rival| self.current_scores(rival).next().is_none())
            .count();
        match unmeasured {
            0 => {}
            1 => reasons.push("One other chat model has no score.".to_owned()),
            _ => reasons.push(format!("{unmeasured} other chat models have no score.")),
        }

        let headline = if has_lead && !has_loss {
            format!("Use {}.", first.address)
        } else {
            tentative
        };
        ModelAdvice { headline, reasons }
    }
}

fn advice(headline: String, reasons: &[&str]) -> ModelAdvice {
    ModelAdvice {
        headline,
        reasons: reasons.iter().map(|reason| (*reason).to_owned()).collect(),
    }
}

/// Returns whether a score is of the weights that a model has now, as far as its servers or its
/// files say.
fn is_current(score: &Score, entry: &ModelEntry) -> bool {
    if entry.servers.is_empty() {
        return entry
            .files
            .iter()
            .any(|file| score.file == Some(file.blob.hash));
    }
    entry.servers.iter().any(|server| score.is_of(server))
}

fn has_listed_host(score: &Score, entry: &ModelEntry) -> bool {
    entry
        .servers
        .iter()
        .any(|server| score.host == Some(server.host))
}

fn summary(row: &ScoreRow, model: String, is_current: bool) -> ScoreSummary {
    let marks = &row.score.marks;
    let caveat = if !is_current {
        Some("of other weights; check it again")
    } else if row.regression().is_some() {
        Some("significantly worse than before")
    } else {
        (marks.questions() < DECISIVE_QUESTIONS_MIN).then_some("few questions")
    };
    ScoreSummary {
        model,
        set: row.score.set,
        right: marks.right(),
        questions: marks.questions(),
        interval: marks.interval(),
        is_current,
        caveat: caveat.map(str::to_owned),
        checked: row.checked,
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_api::models::ModelState;
    use mesh30k_ledger::types::{Hash, TimeMs};

    use super::*;
    use crate::scores::tests::score;
    use crate::selection::tests::{OTHER, OWN, row};

    /// Returns the models' order, and then the headline.
    fn listed(servers: &[ModelRow], scores: &[Score], own_if_public: Option<AccountId>) -> String {
        let stored = |score: &Score| ScoreRow {
            baseline: score.marks.clone(),
            score: score.clone(),
            checked: TimeMs(0),
        };
        let scores = scores.iter().map(stored).collect();
        let list = ModelInventory {
            files: Vec::new(),
            servers: servers.to_vec(),
            scores,
            members: BTreeMap::new(),
            own_if_public,
            owner_only: Vec::new(),
        }
        .list();
        let order: Vec<&str> = list
            .models
            .iter()
            .map(|entry| entry.address.as_str())
            .collect();
        let text = format!("{}: {}", order.join(" "), list.advice.unwrap().headline);
        text.replace(&OWN.to_string(), "own")
            .replace(&OTHER.to_string(), "other")
    }

    #[test]
    fn advice_is_firm_only_with_a_significant_lead() {
        let servers = [row("l", Some(2), OWN), row("s", Some(1), OWN)];
        let scores = |right| [score("sums", "l", 50), score("sums", "s", right)];
        assert_eq!(listed(&servers, &[], None), "l s: Try l first.");
        assert_eq!(listed(&servers, &scores(52), None), "s l: Try s first.");
        assert_eq!(listed(&servers, &scores(90), None), "s l: Use s.");
        let mixed = [
            scores(90),
            [score("names", "l", 60), score("names", "s", 40)],
        ]
        .concat();
        assert_eq!(listed(&servers, &mixed, None), "s l: Try s first.");
    }

    #[test]
    fn replaced_or_failing_model_loses_its_lead() {
        let scores = [score("sums", "l", 50), score("sums", "a", 90)];
        let mut servers = [row("l", Some(2), OWN), row("a", Some(1), OWN)];
        servers[1].model.file = Some(Hash::of(b"replaced"));
        assert_eq!(listed(&servers, &scores, None), "l a: Try l first.");
        servers[1].model.file = None;
        servers[1].model.state = ModelState::Failing;
        assert_eq!(listed(&servers, &scores, None), "l a: Use l.");
    }

    #[test]
    fn public_model_of_another_account_ranks_only_by_its_score() {
        let mut servers = [row("m", Some(1), OWN), row("m", Some(u64::MAX), OTHER)];
        servers[1].host = NodeId(2);
        assert_eq!(
            listed(&servers, &[], Some(OWN)),
            "m@own m@other: Try m@own first."
        );
        assert_eq!(
            listed(&servers[1..], &[], Some(OWN)),
            "m@other: No model can be recommended yet."
        );
        let mut scores = [score("sums", "m", 50), score("sums", "m", 90)];
        scores[1].host = Some(NodeId(2));
        assert_eq!(
            listed(&servers, &scores, Some(OWN)),
            "m@other m@own: Use m@other."
        );
    }
}
