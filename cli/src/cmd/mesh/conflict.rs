//! `mesh30k mesh conflict`: inspects and resolves conflicts, and verifies a sector's conflict log.

mod sides;

use anyhow::{Result, anyhow, bail};
use clap::{Subcommand, ValueEnum};
use mesh30k_api::conflicts::{ConflictList, ConflictLogParams, ConflictParams, ConflictRow};
use mesh30k_api::routes;
use mesh30k_ledger::types::{AgentId, Hash, SectorId};
use mesh30k_membership_core::conflict::{
    ConflictDecision, ConflictId, ConflictRecord, Decider, Finding, Observation, RECORDS_KEPT,
    ResolveCommand, URGENT, verify_chain,
};
use mesh30k_terminal::{from_now, utc};

use crate::exit::UsageError;
use crate::member_names::MemberNames;
use crate::render::Output;
use crate::session::{OPERATOR_KEY, Session};

/// Review and resolve conflicts (wrong or differing answers) and quarantines.
#[derive(Subcommand)]
pub(crate) enum Conflict {
    /// List open conflicts by priority, followed by quarantines.
    #[command(after_help = "Examples:\n  \
        mesh30k mesh conflict list\n  \
        mesh30k mesh conflict list --all --agent 17")]
    List {
        /// Include closed conflicts.
        #[arg(long)]
        all: bool,
        /// Show only conflicts in this sector.
        #[arg(long)]
        sector: Option<u32>,
        /// Show only conflicts of this agent.
        #[arg(long)]
        agent: Option<u64>,
        /// Maximum number of conflicts to list (1 to 1000).
        #[arg(long, short = 'n', value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1_000))]
        limit: u16,
    },
    /// Show a conflict with its evidence and verification result.
    ///
    /// For differing outputs, the node that ran the task also shows the input, each side's output
    /// and where they first differ.
    #[command(after_help = "Example: mesh30k mesh conflict show 0:17")]
    Show {
        /// Conflict ID (SECTOR:NUMBER), as shown by `mesh conflict list`.
        id: ConflictId,
    },
    /// Resolve a conflict, choose one of its sides, or release its agent from quarantine.
    #[command(after_help = "Examples:\n  \
        mesh30k mesh conflict resolve 0:17 release --reason \"memory replaced\"\n  \
        mesh30k mesh conflict resolve 0:18 choose --side 2 --reason \"newer data\"")]
    Resolve {
        /// Conflict ID (SECTOR:NUMBER), as shown by `mesh conflict list`.
        id: ConflictId,
        /// Your decision.
        decision: Decision,
        /// With `choose`, the side that is right, as numbered by `mesh conflict show`.
        #[arg(long, value_name = "N")]
        side: Option<u8>,
        /// Reason for the decision, logged with your signature.
        #[arg(long)]
        reason: String,
        /// Operator key to sign with [default: node in a private mesh, else operator]
        #[arg(long, default_value = OPERATOR_KEY, hide_default_value = true)]
        key: String,
    },
    /// Verify a sector's conflict log against the ledger; add --json to export the log.
    #[command(after_help = "Example: mesh30k mesh conflict verify 0")]
    Verify {
        /// Sector ID.
        sector: u32,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Decision {
    /// Confirm the report; the agent is quarantined if it gave a false answer or a wrong context
    /// hash.
    Uphold,
    /// Reject the report as false or unproven.
    Dismiss,
    /// Release the agent from quarantine; the report stays confirmed.
    Release,
    /// Settle differing outputs for the side in --side; nobody is quarantined.
    Choose,
}

impl Decision {
    fn verdict(self, side: Option<u8>) -> Result<ConflictDecision, UsageError> {
        match (self, side) {
            (Self::Choose, Some(side)) => Ok(ConflictDecision::Side(side)),
            (Self::Choose, None) => Err(UsageError(
                "`choose` needs --side N; `mesh30k mesh conflict show` numbers the sides".into(),
            )),
            (_, Some(_)) => Err(UsageError("--side applies only to `choose`".into())),
            (Self::Uphold, None) => Ok(ConflictDecision::Upheld),
            (Self::Dismiss, None) => Ok(ConflictDecision::Dismissed),
            (Self::Release, None) => Ok(ConflictDecision::Released),
        }
    }
}

impl Conflict {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::List {
                all,
                sector,
                agent,
                limit,
            } => {
                let if_none = match (sector.is_some() || agent.is_some(), all) {
                    (true, _) => "no conflict matches",
                    (false, true) => "no conflict is logged",
                    (false, false) => "no open conflicts and no agents in quarantine",
                };
                let query = ConflictParams {
                    all: Some(all),
                    sector: sector.map(SectorId),
                    agent: agent.map(AgentId),
                    limit: Some(limit),
                };
                let conflicts = session.client()?.call(routes::CONFLICTS.query(&query))?;
                list(session, &conflicts, if_none)
            }
            Self::Show { id } => {
                let row = session.client()?.call(routes::CONFLICT.at(&id))?;
                Ok(show(session, &row))
            }
            Self::Resolve {
                id,
                decision,
                side,
                reason,
                key,
            } => {
                let verdict = decision.verdict(side)?;
                let wallet = session.operator_wallet(&key)?;
                let order = wallet.order(ResolveCommand {
                    conflict: id,
                    verdict,
                    reason,
                })?;
                let request = routes::RESOLVE_CONFLICT.with(&order);
                Ok(show(session, &wallet.client().call(request)?))
            }
            Self::Verify { sector } => verify(session, sector),
        }
    }
}

fn list(session: &Session, list: &ConflictList, if_none: &str) -> Result<Output> {
    let mut out = Output::new(list);
    if !list.conflicts.is_empty() {
        let now = session.now()?;
        let rows = list.conflicts.iter().map(|row| {
            let conflict = &row.case.conflict;
            vec![
                row.id().to_string(),
                priority(&conflict.observation),
                conflict.agent.to_string(),
                conflict.observation.to_string(),
                row.case.state().to_owned(),
                from_now(now, conflict.at.min(now)),
            ]
        });
        let headings = ["id", "priority", "agent", "what", "state", "when"];
        out.table(&headings, &[2], rows.collect());

        if list.matching > list.conflicts.len() as u64 {
            out.line(format!(
                "showing the first {} of {}; see --limit, --sector, --agent",
                list.conflicts.len(),
                list.matching
            ));
        }
    } else if list.unanswered.is_empty() {
        out.line(if_none);
    }

    if !list.unanswered.is_empty() {
        let sectors: Vec<String> = list.unanswered.iter().map(ToString::to_string).collect();
        out.fail(anyhow!(
            "the list is incomplete: no coordinator answered for sector {}; try again",
            sectors.join(", ")
        ));
    }
    Ok(out)
}

fn priority(observation: &Observation) -> String {
    match observation.priority() {
        URGENT => format!("{URGENT} urgent"),
        priority => priority.to_string(),
    }
}

fn show(session: &Session, row: &ConflictRow) -> Output {
    let mut out = Output::new(row);
    let id = row.id();
    let case = &row.case;
    let conflict = &row.case.conflict;

    out.line(format!(
        "conflict {id}, agent {}: {}",
        conflict.agent, conflict.observation
    ));

    let mut fact = |name: &str, value: String| out.line(format!("  {name:<9} {value}"));
    fact("priority", priority(&conflict.observation));
    fact(
        "reported",
        format!("by node {}, {}", conflict.reporter, utc(conflict.at)),
    );
    for (name, value) in evidence(&conflict.observation) {
        fact(name, value);
    }
    if let Observation::Disagreement(disagreement) = &conflict.observation {
        let names = MemberNames::of(session);
        let trace = row.trace.as_ref();
        for (name, value) in sides::facts(disagreement, trace, conflict.reporter, &names) {
            fact(&name, value);
        }
    }
    fact(
        "examined",
        finding(&conflict.finding, &conflict.observation),
    );

    match case
        .resolution
        .as_ref()
        .map(|resolution| (&resolution.by, utc(resolution.at)))
    {
        None => fact("state", format!("open: {}", doubt(&conflict.finding))),
        Some((Decider::Rule(rule), at)) => {
            fact("state", format!("{} by {rule}, {at}", case.state()))
        }
        Some((Decider::Operator { key, reason, .. }, at)) => {
            fact("state", format!("{} by an operator, {at}", case.state()));
            if let Some(ConflictDecision::Side(side)) = case.verdict() {
                fact("chosen", format!("side {side}"));
            }
            fact("key", key.to_string());
            fact("reason", format!("{reason:?}"));
        }
    }

    if let Some(set) = conflict.observation.checked_set()
        && case.quarantines()
    {
        fact(
            "ends",
            format!("when it passes the reporter's `mesh30k model check {set}`"),
        );
    }

    if !case.is_closed() {
        let decisions = match conflict.observation {
            Observation::Disagreement(_) => "choose --side N",
            _ if case.is_open() => "uphold|dismiss",
            _ => "release",
        };
        fact(
            "next",
            format!("mesh30k mesh conflict resolve {id} {decisions} --reason TEXT"),
        );
    }
    out
}

/// Explains why the conflict was not resolved automatically.
///
/// Any node can file a report, so the operator needs to know the strength of the evidence before
/// upholding one.
const fn doubt(finding: &Finding) -> &'static str {
    match finding {
        Finding::Polled { .. } => "no majority of hosts agrees on the correct context",
        _ => "the report is not backed by independent evidence",
    }
}

fn evidence(observation: &Observation) -> Vec<(&'static str, String)> {
    let hashes = |all: &[(&'static str, Hash)]| {
        all.iter()
            .map(|(name, hash)| (*name, hash.to_string()))
            .collect()
    };

    match observation {
        Observation::Digest {
            event,
            expected,
            said,
        } => {
            vec![
                ("event", event.to_string()),
                ("expected", expected.to_string()),
                ("said", format!("{said:?}")),
            ]
        }
        Observation::Context { expected, found } => {
            hashes(&[("expected", *expected), ("found", *found)])
        }
        Observation::Repeat { receipt, expected } => hashes(&[
            ("task", receipt.report.task),
            ("expected", *expected),
            ("signed", receipt.report.output),
        ]),
        Observation::Output { receipt, found } => hashes(&[
            ("task", receipt.report.task),
            ("signed", receipt.report.output),
            ("received", *found),
        ]),
        Observation::Failure { task } => hashes(&[("task", *task)]),
        Observation::WorseScore {
            set,
            lost,
            questions,
        } => {
            let mut numbers: Vec<String> = questions.iter().map(ToString::to_string).collect();
            if let more @ 1.. = usize::from(*lost).saturating_sub(questions.len()) {
                numbers.push(format!("and {more} more"));
            }
            vec![
                ("set", set.to_string()),
                ("lost", format!("questions {}", numbers.join(", "))),
                (
                    "replies",
                    format!("in checks/{set}/replies, in the reporter's data directory"),
                ),
            ]
        }
        Observation::NoAnswers { set } => vec![("set", set.to_string())],
        Observation::Stated { event, reason } => {
            let stated = if reason.is_empty() {
                "no reason in the log; see the event's report on its sender's node".to_owned()
            } else {
                format!("{reason:?}")
            };
            vec![("event", event.to_string()), ("stated", stated)]
        }
        Observation::Outvoted { lost, votes } => vec![
            ("lost", format!("{lost} of its last {votes} votes")),
            ("test it", "mesh30k model check FILE --every 1d".to_owned()),
        ],
        Observation::Disagreement(_) => Vec::new(),
    }
}

fn finding(finding: &Finding, observation: &Observation) -> String {
    let words = match (finding, observation.receipt()) {
        (Finding::Nothing, _) if observation.is_opinion() => {
            "no; this is only the reporter's account"
        }
        (Finding::Nothing, Some(_)) => "the task could not be run again",
        (Finding::Nothing, None) => "on recheck, the host returned no signed answer",
        (Finding::Admitted, _) => "reported by the agent's own host",
        (Finding::ByOperator, _) => "an operator found this in two checks in a row",
        (Finding::Asked(answer), _) if answer.response.is_wrong() => {
            "on recheck, the host signed a wrong answer"
        }
        (Finding::Asked(_), _) => "on recheck, the agent answered correctly",
        (Finding::Ran(output), Some(receipt)) if *output == receipt.report.output => {
            "rerunning the task reproduced the signed output"
        }
        (Finding::Ran(_), _) => "rerunning the task did not reproduce the signed output",
        (Finding::Polled { answer, poll }, _) => {
            let signed = answer.response.context.short();
            return format!(
                "the host signed {signed}; {} hosts agree with the expected context and {} \
                 disagree",
                poll.agreeing, poll.differing
            );
        }
    };
    words.to_owned()
}

fn verify(session: &Session, sector: u32) -> Result<Output> {
    let client = session.client()?;
    let page = |after: u64| {
        client.call(routes::CONFLICT_LOG.query(&ConflictLogParams {
            sector: SectorId(sector),
            after: Some(after),
        }))
    };

    let mut chain = page(0)?;
    while let Some(last) = chain.records.last() {
        let more = page(last.number)?.records;
        if more.is_empty() {
            break;
        }
        chain.records.extend(more);
        if chain.records.len() as u64 > 2 * RECORDS_KEPT {
            bail!(
                "the coordinator of sector {sector} returned more records than a log can hold \
                 ({RECORDS_KEPT})"
            );
        }
    }

    check_whole(
        chain.records.first().map_or(1, |first| first.number),
        chain.records.len() as u64,
    )?;
    let head = verify_chain(&chain.records)?;
    let anchor = anchor(&chain.records, chain.attested_head)?;

    let mut out = Output::new(&chain);
    match chain.records.first().zip(chain.records.last()) {
        Some((first, last)) => {
            out.line(format!(
                "sector {sector}: the hash chain is valid from record {} to {}",
                first.number, last.number
            ));
            out.line(format!("head {head}"));
            out.line(anchor);
        }
        None => out.line(format!("sector {sector}: no conflict is logged")),
    }
    Ok(out)
}

/// Checks that the coordinator did not omit the oldest records. Verifying hashes cannot detect
/// this, because any suffix of a hash chain is also a valid chain.
fn check_whole(first: u64, record_count: u64) -> Result<()> {
    if first != 1 && record_count < RECORDS_KEPT {
        bail!(
            "the coordinator is withholding the records before {first}: it returned \
             {record_count}, but a log keeps {RECORDS_KEPT}"
        );
    }
    Ok(())
}

/// Finds the record that matches the log's head hash on the ledger. Returns a sentence that says
/// how much of the log is attested.
fn anchor(records: &[ConflictRecord], anchored: Option<Hash>) -> Result<String> {
    let Some(anchored) = anchored.filter(|head| *head != Hash::ZERO) else {
        return Ok("the ledger has no attestation of this log from the last two days".to_owned());
    };
    match records.iter().find(|record| record.hash() == anchored) {
        Some(record) => Ok(format!(
            "the ledger attests the log up to record {}",
            record.number
        )),
        None => bail!(
            "no record matches the log head on the ledger ({anchored}): the log was rewritten or \
             lost, or has since grown by more than {RECORDS_KEPT} records"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_full_log_may_omit_old_records() {
        assert_eq!(
            [(1, 5), (2, 5), (2, RECORDS_KEPT)].map(|(first, record_count)| check_whole(
                first,
                record_count
            )
            .is_ok()),
            [true, false, true]
        );
    }

    #[test]
    fn rejects_log_without_attested_head() {
        assert!(anchor(&[], Some(Hash::ZERO)).is_ok());
        assert!(anchor(&[], Some(Hash::of(b"yesterday"))).is_err());
    }
}
