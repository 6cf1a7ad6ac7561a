//! Majority voting on the outputs of a task with `compare`.
//!
//! Parts with exit code 0 vote with the digest of their output. The parts with the same digest are
//! a *side*. The task succeeds if one side has two thirds of all parts, so a part that fails or
//! stays silent counts against it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mesh30k_arrival_core::event::Agreement;
use mesh30k_ledger::types::Hash;
use mesh30k_types::failure::Failure;

use super::TaskRecord;
use crate::spec::TaskSpec;
use crate::spec::group::Comparison;
use crate::status::PartResult;

/// Maximum number of sides that a warning lists, and of names for each.
const LISTED_MAX: usize = 5;

impl TaskRecord {
    /// Returns the parts of each side, the largest side first. It is empty without `compare`.
    pub fn sides(&self) -> Vec<Vec<u32>> {
        let mut sides: Vec<Vec<u32>> = self.parts_by_digest().into_values().collect();
        sides.sort_by_key(|parts| (Reverse(parts.len()), parts.first().copied()));
        sides
    }

    /// Returns whether the task compares its outputs, and two of them differ.
    pub fn has_disagreement(&self) -> bool {
        self.parts_by_digest().len() > 1
    }

    /// Returns the results that the task passes on to later ones: those with exit code 0, or with
    /// `compare` only one of the majority's.
    pub fn accepted_results(&self) -> impl Iterator<Item = (u32, &PartResult)> {
        let comparison = self.group_status().and_then(|group| group.comparison);
        self.results()
            .filter(move |(part, result)| match comparison {
                Some(comparison) => comparison.majority_part == Some(*part),
                None => result.exit.code() == 0,
            })
    }

    /// Returns the fingerprint of the program that gave a part its result. `member` is the name of
    /// the part's host.
    pub fn version_of(&self, part: u32, member: &str) -> Option<Hash> {
        if let Some(order) = self.latest_run(part).and_then(|run| run.free) {
            return order.fingerprint;
        }

        // A paid order has no fingerprint. Use the host's, unless it has stated several.
        let mut stated = self
            .versions
            .iter()
            .filter(|(_, members)| members.contains(member));
        match (stated.next(), stated.next()) {
            (Some((version, _)), None) => Some(*version),
            _ => None,
        }
    }

    /// Counts the votes. `minimum` is more than half of the parts.
    pub(super) fn comparison(&self, minimum: u32) -> Option<Comparison> {
        self.group.as_ref()?.digests.as_ref()?;
        let sides = self.parts_by_digest();
        let votes: Vec<(String, u64)> = sides
            .iter()
            .map(|(digest, parts)| (digest.to_string(), parts.len() as u64))
            .collect();
        let agreement = Agreement::of(&votes, self.parts.len() as u64);

        let majority = sides.values().find(|parts| parts.len() >= minimum as usize);
        Some(Comparison {
            agreeing: u32::try_from(agreement.agreeing).unwrap_or(u32::MAX),
            differing: u32::try_from(agreement.differing).unwrap_or(u32::MAX),
            majority_part: majority.and_then(|parts| parts.first().copied()),
        })
    }

    /// Returns why the task fails, if it compares its outputs and none has the majority.
    pub(super) fn failure_of_comparison(&self) -> Option<Failure> {
        let group = self.group_status().filter(|group| !group.is_met())?;
        let Comparison {
            agreeing,
            differing,
            ..
        } = group.comparison?;

        let parts = self.parts.len();
        if agreeing == 0 {
            let reason = "no part has succeeded, so there are no outputs to compare";
            return Some(Failure::failed(reason));
        }

        let silent = parts.saturating_sub(group.succeeded as usize);
        Some(Failure::failed(format!(
            "no output has a majority of two thirds, which is {} of {parts}: {agreeing} gave the \
             most common output, {differing} another, and {silent} none",
            group.minimum
        )))
    }

    /// Says who is on which side, once a task with differing outputs has ended.
    pub(super) fn disagreement_warning(&self, spec: &TaskSpec) -> Option<String> {
        self.ended?;
        let sides = self.sides();
        if sides.len() < 2 {
            return None;
        }

        let described = sides.iter().map(|parts| describe_side(spec, parts));
        Some(format!(
            "the outputs differ between {}; print one with `mesh30k task result {} --part N`, or \
             find the conflict with `mesh30k mesh conflict list`",
            first_few(described, " | "),
            self.id.short()
        ))
    }

    pub(super) fn on_output_digest(&mut self, archive: Hash, digest: Hash) {
        if let Some(digests) = self.group.as_mut().and_then(|group| group.digests.as_mut()) {
            digests.insert(archive, digest);
        }
    }

    fn parts_by_digest(&self) -> BTreeMap<Hash, Vec<u32>> {
        let mut sides = BTreeMap::<Hash, Vec<u32>>::new();
        let Some(digests) = self.group.as_ref().and_then(|group| group.digests.as_ref()) else {
            return sides;
        };

        for (part, result) in self.results().filter(|(_, it)| it.exit.code() == 0) {
            // Equal archives have equal outputs, so a missing digest never fakes an agreement.
            let archive = &result.output.hash;
            let digest = digests.get(archive).unwrap_or(archive);
            sides.entry(*digest).or_default().push(part);
        }
        sides
    }
}

fn describe_side(spec: &TaskSpec, parts: &[u32]) -> String {
    let names = parts.iter().map(|part| {
        let name = spec.parts.get(*part as usize).map_or("", |it| &it.name);
        format!("{name} (part {part})")
    });
    first_few(names, ", ")
}

fn first_few(items: impl ExactSizeIterator<Item = String>, separator: &str) -> String {
    let more = items.len().saturating_sub(LISTED_MAX);
    let mut listed: Vec<String> = items.take(LISTED_MAX).collect();
    if more > 0 {
        listed.push(format!("{more} more"));
    }
    listed.join(separator)
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::TimeMs;
    use mesh30k_types::blob::BlobRef;
    use mesh30k_types::output::Exit;
    use proptest::prelude::*;

    use super::*;
    use crate::record::tests::submission;
    use crate::record::{Event, Submission};
    use crate::status::TaskState;

    const AT: TimeMs = TimeMs(1);

    /// What a part does: it prints a number and succeeds, prints one and fails, or never answers.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Reply {
        Prints(u8),
        Fails(u8),
        Silent,
    }

    fn compared(replies: &[Reply]) -> (Submission, TaskRecord) {
        let mut submission = submission();
        let spec = &mut submission.spec;
        spec.options.all = true;
        spec.options.compare = true;
        spec.parts.resize(replies.len(), spec.parts[0].clone());
        for (index, part) in spec.parts.iter_mut().enumerate() {
            part.name = format!("host{index}");
        }

        let mut record = TaskRecord::new(&submission);
        for (part, reply) in (0_u32..).zip(replies) {
            let (printed, code) = match *reply {
                Reply::Prints(printed) => (printed, 0),
                Reply::Fails(printed) => (printed, 1),
                Reply::Silent => {
                    let failure = Failure::unavailable("offline");
                    record.apply(AT, Event::PartFailed { part, failure });
                    continue;
                }
            };

            // Every archive differs, as it does if each host writes its name to stderr.
            let output = BlobRef::of(&part.to_le_bytes());
            let digest = Event::OutputDigest {
                archive: output.hash,
                digest: Hash::of(&[printed]),
            };
            let result = PartResult {
                output,
                exit: Exit::Code(code),
                run: None,
            };
            record.apply(AT, digest);
            record.apply(AT, Event::Finished { part, result });
        }
        (submission, record)
    }

    #[test]
    fn failure_and_warning_name_the_counts_and_the_sides() {
        let replies = [
            Reply::Prints(17),
            Reply::Prints(42),
            Reply::Silent,
            Reply::Prints(42),
        ];
        let (submission, mut record) = compared(&replies);
        let failure = record.failure_of_parts();
        assert_eq!(
            failure.as_ref().unwrap().detail,
            "no output has a majority of two thirds, which is 3 of 4: 2 gave the most common \
             output, 1 another, and 1 none"
        );

        let state = TaskState::Failed;
        record.apply(AT, Event::Ended { state, failure });
        assert_eq!(
            record.status(&submission, 0).warnings,
            [
                "the outputs differ between host1 (part 1), host3 (part 3) | host0 (part 0); print \
              one with `mesh30k task result 00000000 --part N`, or find the conflict with \
              `mesh30k mesh conflict list`"
            ]
        );
    }

    fn reply() -> impl Strategy<Value = Reply> {
        prop_oneof![
            6 => Just(Reply::Prints(0)),
            2 => (1..4_u8).prop_map(Reply::Prints),
            1 => Just(Reply::Fails(0)),
            1 => Just(Reply::Silent),
        ]
    }

    proptest! {
        #[test]
        fn succeeds_only_if_two_thirds_of_all_parts_agree(replies in prop::collection::vec(reply(), 1..14)) {
            let (_, record) = compared(&replies);
            let votes = |printed| replies.iter().filter(|it| **it == Reply::Prints(printed)).count();
            let winner = (0..4).find(|printed| 3 * votes(*printed) >= 2 * replies.len());

            let majority_part = record.group_status().unwrap().comparison.unwrap().majority_part;
            prop_assert_eq!(majority_part.map(|part| replies[part as usize]), winner.map(Reply::Prints));
            prop_assert_eq!(record.failure_of_parts().is_none(), winner.is_some());
            prop_assert_eq!(record.has_disagreement(), (0..4).filter(|it| votes(*it) > 0).count() > 1);
        }
    }
}
