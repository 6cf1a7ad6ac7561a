//! Describes a disagreement: its sides from the conflict log and, on the requester's node, their
//! outputs and the input.

use std::collections::BTreeSet;

use mesh30k_api::conflicts::{ConflictTrace, Divergence, Excerpt, TracedPart};
use mesh30k_ledger::types::{NodeId, visible};
use mesh30k_membership_core::conflict::{Disagreement, Side, SideMember};

use crate::member_names::MemberNames;
use crate::units;

/// Maximum number of members that the text names for one side.
const NAMED_MAX: usize = 10;

/// The name and the value of a line.
pub(super) type Fact = (String, String);

/// Returns the lines of `mesh conflict show` for a disagreement that `requester` has reported.
pub(super) fn facts(
    disagreement: &Disagreement,
    trace: Option<&ConflictTrace>,
    requester: NodeId,
    names: &MemberNames,
) -> Vec<Fact> {
    let task = disagreement.task.short();
    let requester = names.replace_in(&format!("node {requester}"));
    let mut facts = vec![
        fact("task", format!("{task} on {requester}")),
        fact("callers", callers(disagreement, trace, &requester)),
    ];
    match trace {
        Some(trace) => facts.extend(inputs(trace)),
        None => facts.push(fact(
            "private",
            format!("only {requester} has the input and the outputs, while it keeps the task"),
        )),
    }

    let mut versions = Vec::new();
    for (index, side) in disagreement.sides.iter().enumerate() {
        let traced = trace.and_then(|trace| trace.sides.get(index));
        let parts = traced.map_or(&[][..], |traced| &traced.parts);
        facts.push((
            format!("side {}", index + 1),
            format!(
                "{} of {}: {}",
                side.size,
                disagreement.asked,
                members(side, parts, names)
            ),
        ));
        versions.push(versions_of(side, parts));

        let Some(traced) = traced else { continue };
        facts.push(fact("  stdout", excerpt(traced.stdout.as_ref())));
        if let Some(divergence) = &traced.divergence {
            facts.push(fact("  differs", difference(divergence)));
        }
        if let (Some(_), Some(TracedPart { part, .. })) = (&traced.stdout, parts.first()) {
            let command = format!("mesh30k task result {task} --part {part}");
            facts.push(fact("  fetch", command));
        }
    }

    facts.extend(others(disagreement));
    facts.extend(compare_versions(&versions).map(|text| fact("versions", text.to_owned())));
    facts
}

fn fact(name: &str, value: String) -> Fact {
    (name.to_owned(), value)
}

/// Returns who has asked for the task, outermost first.
fn callers(disagreement: &Disagreement, trace: Option<&ConflictTrace>, requester: &str) -> String {
    let agents = disagreement.callers.iter().map(|it| format!("agent {it}"));
    let token = trace.and_then(|trace| trace.token);
    let chain: Vec<String> = agents
        .chain(token.map(|it| format!("token {it}")))
        .collect();
    if chain.is_empty() {
        format!("a client of {requester}")
    } else {
        format!("{}, through {requester}", chain.join(" -> "))
    }
}

fn inputs(trace: &ConflictTrace) -> Vec<Fact> {
    let program = if trace.command.is_empty() {
        visible(&trace.label).into_owned()
    } else {
        format!("{:?}", trace.command)
    };
    let mut facts = vec![
        fact("program", program),
        fact("stdin", excerpt(trace.stdin.as_ref())),
    ];

    if !trace.after.is_empty() {
        let tasks: Vec<String> = trace.after.iter().map(|task| task.short()).collect();
        facts.push(fact("after", tasks.join(", ")));
    }
    facts
}

fn members(side: &Side, parts: &[TracedPart], names: &MemberNames) -> String {
    let mut named: Vec<String> = if parts.is_empty() {
        let members = side.members.iter();
        members
            .map(|member| with_version(&logged_name(member, names), member))
            .collect()
    } else {
        let parts = parts.iter().take(NAMED_MAX);
        parts
            .map(|part| with_version(&visible(&part.name), &part.member))
            .collect()
    };

    if let more @ 1.. = usize::from(side.size).saturating_sub(named.len()) {
        named.push(format!("and {more} more"));
    }
    named.join(", ")
}

fn logged_name(member: &SideMember, names: &MemberNames) -> String {
    let host = names.replace_in(&format!("node {}", member.host));
    match member.agent {
        Some(agent) => format!("agent {agent} on {host}"),
        None => host,
    }
}

fn with_version(name: &str, member: &SideMember) -> String {
    match &member.version {
        Some(version) => format!("{name} (version {})", visible(version)),
        None => name.to_owned(),
    }
}

/// Returns a side's program versions, or `None` if that of any member is unknown.
fn versions_of<'a>(side: &'a Side, parts: &'a [TracedPart]) -> Option<BTreeSet<&'a str>> {
    if parts.len().max(side.members.len()) < side.size.into() {
        return None;
    }
    let members = side.members.iter().chain(parts.iter().map(|it| &it.member));
    members.map(|member| member.version.as_deref()).collect()
}

/// Says whether the program's version can explain the disagreement.
fn compare_versions(sides: &[Option<BTreeSet<&str>>]) -> Option<&'static str> {
    let sides: Vec<&BTreeSet<&str>> = sides.iter().map(Option::as_ref).collect::<Option<_>>()?;
    let all: BTreeSet<&&str> = sides.iter().copied().flatten().collect();
    let are_disjoint = all.len() == sides.iter().map(|versions| versions.len()).sum::<usize>();
    Some(if are_disjoint {
        "each side ran a different version of the program"
    } else {
        "the same version gave different outputs, so look at the hosts' data and libraries"
    })
}

/// Counts those who are on no listed side.
fn others(disagreement: &Disagreement) -> Vec<Fact> {
    let listed: u32 = disagreement.sides.iter().map(|it| u32::from(it.size)).sum();
    let unlisted = u32::from(disagreement.answered).saturating_sub(listed);
    let silent = disagreement.asked.saturating_sub(disagreement.answered);

    let mut facts = Vec::new();
    if unlisted > 0 {
        facts.push(fact("others", format!("{unlisted} gave further outputs")));
    }
    if silent > 0 {
        facts.push(fact("no output", format!("{silent} failed or were absent")));
    }
    facts
}

fn excerpt(excerpt: Option<&Excerpt>) -> String {
    match excerpt {
        None => "evicted from the blob store".to_owned(),
        Some(it) if it.is_cut() => format!("{:?}... ({})", it.text, units::size(it.bytes)),
        Some(it) => format!("{:?}", it.text),
    }
}

fn difference(divergence: &Divergence) -> String {
    match divergence {
        Divergence::Stdout {
            line,
            found,
            instead_of,
        } => format!("from side 1 in line {line}: {found:?} instead of {instead_of:?}"),
        Divergence::File { path } => format!("from side 1 in the file {path:?}"),
    }
}
