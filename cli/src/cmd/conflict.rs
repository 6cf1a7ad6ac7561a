//! `mesh30k conflict`.

use anyhow::{Result, bail};
use clap::{Subcommand, ValueEnum};
use mesh30k_api::conflicts::{ConflictChain, ConflictList, ConflictRow};
use mesh30k_core::conflict::{
    ConflictId, ConflictRecord, Decider, Finding, Observation, RECORDS_KEPT, ResolveOrder, URGENT, Verdict,
    verify_chain,
};
use mesh30k_ledger::types::Hash;

use crate::output::{from_now, json, line, table};
use crate::session::Session;
use crate::units::utc;

/// What contradicted, and who is in quarantine for it.
#[derive(Subcommand)]
pub(crate) enum Conflict {
    /// What waits for a person, by priority; then quarantines.
    #[command(after_help = "Examples:\n  mesh30k conflict list\n  mesh30k conflict list --all --agent 17")]
    List {
        /// Closed ones too.
        #[arg(long)]
        all: bool,
        /// Only this sector.
        #[arg(long)]
        sector: Option<u32>,
        /// Only this agent.
        #[arg(long)]
        agent: Option<u64>,
        /// At most so many, 1 to 1000.
        #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1_000))]
        limit: u16,
    },
    /// One conflict: who says what, and what was found.
    #[command(after_help = "Example: mesh30k conflict show 0:17")]
    Show {
        /// SECTOR:NUMBER, as the list has it.
        id: ConflictId,
    },
    /// Decide a conflict, or end the quarantine that it led to.
    #[command(after_help = "Example: mesh30k conflict resolve 0:17 release --reason \"memory replaced\"")]
    Resolve {
        /// SECTOR:NUMBER, as the list has it.
        id: ConflictId,
        /// What you decide.
        decision: Decision,
        /// Why; it is logged with your signature.
        #[arg(long)]
        reason: String,
        /// The operator key that signs.
        #[arg(long, default_value = "operator")]
        key: String,
    },
    /// Check a sector's log against the ledger; --json exports it.
    #[command(after_help = "Example: mesh30k conflict verify 0")]
    Verify {
        /// Number of the sector.
        sector: u32,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Decision {
    /// It is true; a lie or a wrong context means quarantine.
    Uphold,
    /// It is not true, or can't be shown.
    Dismiss,
    /// It was true, and the agent may work again.
    Release,
}

impl Conflict {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::List { all, sector, agent, limit } => {
                let if_none = match (sector.is_some() || agent.is_some(), all) {
                    (true, _) => "no conflict matches",
                    (false, true) => "no conflict is logged",
                    (false, false) => "no conflict is open, and nobody is in quarantine",
                };
                let sector = sector.map(|sector| format!("&sector={sector}")).unwrap_or_default();
                let agent = agent.map(|agent| format!("&agent={agent}")).unwrap_or_default();
                let path = format!("/v1/conflicts?all={all}&limit={limit}{sector}{agent}");
                list(session, &session.client()?.get(&path)?, if_none)
            }
            Self::Show { id } => show(session, &session.client()?.get(&format!("/v1/conflicts/{id}"))?),
            Self::Resolve { id, decision, reason, key } => {
                let verdict = match decision {
                    Decision::Uphold => Verdict::Upheld,
                    Decision::Dismiss => Verdict::Dismissed,
                    Decision::Release => Verdict::Released,
                };
                let wallet = session.wallet(&key)?;
                let order = wallet.order(ResolveOrder { conflict: id, verdict, reason });
                show(session, &wallet.client().post("/v1/conflicts/resolutions", &order)?)
            }
            Self::Verify { sector } => verify(session, sector),
        }
    }
}

fn list(session: &Session, list: &ConflictList, if_none: &str) -> Result<()> {
    if session.wants_json() {
        json(list)?;
    } else if !list.conflicts.is_empty() {
        let now = session.now()?;
        let cells = |row: &ConflictRow| {
            let conflict = &row.case.conflict;
            vec![
                row.id().to_string(),
                priority(&conflict.observation),
                conflict.agent.to_string(),
                conflict.observation.to_string(),
                row.case.state().to_owned(),
                from_now(now, conflict.at.min(now)),
            ]
        };
        table(&["id", "priority", "agent", "what", "state", "when"], &[2], list.conflicts.iter().map(cells).collect());
        if list.matching > list.conflicts.len() as u64 {
            line(format!("the first {} of {}; see --limit, --sector, --agent", list.conflicts.len(), list.matching));
        }
    } else if list.unanswered.is_empty() {
        line(if_none);
    }
    if !list.unanswered.is_empty() {
        let sectors: Vec<String> = list.unanswered.iter().map(ToString::to_string).collect();
        bail!("the list lacks sector {}: no coordinator answered there; try again", sectors.join(", "));
    }
    Ok(())
}

fn priority(observation: &Observation) -> String {
    match observation.priority() {
        URGENT => format!("{URGENT} urgent"),
        priority => priority.to_string(),
    }
}

fn show(session: &Session, row: &ConflictRow) -> Result<()> {
    if session.wants_json() {
        return json(row);
    }
    let (id, case, conflict) = (row.id(), &row.case, &row.case.conflict);
    let fact = |name: &str, value: String| line(format!("  {name:<9} {value}"));
    line(format!("conflict {id}, agent {}: {}", conflict.agent, conflict.observation));
    fact("priority", priority(&conflict.observation));
    fact("reported", format!("by node {}, {}", conflict.reporter, utc(conflict.at)));
    evidence(&conflict.observation).into_iter().for_each(|(name, value)| fact(name, value));
    fact("examined", finding(&conflict.finding, &conflict.observation));
    match case.resolution.as_ref().map(|resolution| (&resolution.by, utc(resolution.at))) {
        None => fact("state", format!("open: {}", doubt(&conflict.finding))),
        Some((Decider::Rule(rule), at)) => fact("state", format!("{} by {rule}, {at}", case.state())),
        Some((Decider::Operator { key, reason, .. }, at)) => {
            fact("state", format!("{} by an operator, {at}", case.state()));
            fact("key", key.to_string());
            fact("reason", format!("{reason:?}"));
        }
    }
    if !case.is_closed() {
        let decisions = if case.is_open() { "uphold|dismiss" } else { "release" };
        fact("next", format!("mesh30k conflict resolve {id} {decisions} --reason TEXT"));
    }
    Ok(())
}

/// Why no rule decides. Who upholds a conflict should know that anybody can report one.
const fn doubt(finding: &Finding) -> &'static str {
    match finding {
        Finding::Polled { .. } => "no majority of hosts says which context is right",
        _ => "there is only the reporter's word for it",
    }
}

fn evidence(observation: &Observation) -> Vec<(&'static str, String)> {
    let hashes = |all: &[(&'static str, Hash)]| all.iter().map(|(name, hash)| (*name, hash.to_string())).collect();
    match observation {
        Observation::Digest { event, expected, said } => {
            vec![("event", event.to_string()), ("expected", expected.to_string()), ("said", format!("{said:?}"))]
        }
        Observation::Probe { expected, found } | Observation::Context { expected, found } => {
            hashes(&[("expected", *expected), ("found", *found)])
        }
        Observation::Paradox { cause, effect } => {
            vec![("stamped", format!("{} ms before the question", cause.wall.since_us(effect.wall) / 1_000))]
        }
        Observation::Repeat { receipt, expected } => {
            hashes(&[("task", receipt.report.task), ("expected", *expected), ("signed", receipt.report.output)])
        }
        Observation::Output { receipt, found } => {
            hashes(&[("task", receipt.report.task), ("signed", receipt.report.output), ("received", *found)])
        }
        Observation::Failure { escrow } => hashes(&[("escrow", *escrow)]),
    }
}

fn finding(finding: &Finding, observation: &Observation) -> String {
    let words = match (finding, observation.receipt()) {
        (Finding::Nothing, Some(_)) => "the task could not be run again",
        (Finding::Nothing, None) => "asked again, its host signed no answer",
        (Finding::Admitted, _) => "the reporter is its own host",
        (Finding::Asked(answer), _) => match (answer.testimony.is_wrong(), answer.testimony.is_paradox()) {
            (true, true) => "asked again, its host signed a wrong answer, stamped too early",
            (true, false) => "asked again, its host signed a wrong answer",
            (false, true) => "asked again, its host stamped the answer before the question",
            (false, false) => "asked again, it answered rightly",
        },
        (Finding::Ran(output), Some(receipt)) if *output == receipt.report.output => {
            "run again, the task gives what was signed"
        }
        (Finding::Ran(_), _) => "run again, the task gives another output than was signed",
        (Finding::Polled { answer, poll }, _) => {
            let signed = answer.testimony.context.short();
            return format!(
                "its host signed {signed}; hosts are {} to {} for the expected",
                poll.agreeing, poll.differing
            );
        }
    };
    words.to_owned()
}

fn verify(session: &Session, sector: u32) -> Result<()> {
    let client = session.client()?;
    let page = |after: u64| client.get::<ConflictChain>(&format!("/v1/conflicts/log?sector={sector}&after={after}"));
    let mut chain = page(0)?;
    while let Some(last) = chain.records.last() {
        let more = page(last.number)?.records;
        if more.is_empty() {
            break;
        }
        chain.records.extend(more);
        if chain.records.len() as u64 > 2 * RECORDS_KEPT {
            bail!("the coordinator of sector {sector} tells more records than a log keeps, {RECORDS_KEPT}");
        }
    }
    check_whole(chain.records.first().map_or(1, |first| first.number), chain.records.len() as u64)?;
    let (head, anchor) = (verify_chain(&chain.records)?, anchor(&chain.records, chain.anchored)?);
    if session.wants_json() {
        return json(&chain);
    }
    match chain.records.first().zip(chain.records.last()) {
        Some((first, last)) => {
            line(format!("sector {sector}: the chain holds from record {} to {}", first.number, last.number));
            line(format!("head {head}"));
            line(anchor);
        }
        None => line(format!("sector {sector}: no conflict is logged")),
    }
    Ok(())
}

/// Any end of a chain verifies, so a coordinator could hide what came before.
fn check_whole(first: u64, told: u64) -> Result<()> {
    if first != 1 && told < RECORDS_KEPT {
        bail!("the coordinator withholds the records before {first}: it tells {told}, and a log keeps {RECORDS_KEPT}");
    }
    Ok(())
}

/// How far the ledger vouches for these records.
fn anchor(records: &[ConflictRecord], anchored: Option<Hash>) -> Result<String> {
    let Some(anchored) = anchored.filter(|head| *head != Hash::ZERO) else {
        return Ok("the ledger has anchored none of it in the last two days".to_owned());
    };
    match records.iter().find(|record| record.hash() == anchored) {
        Some(record) => Ok(format!("the ledger has anchored it up to record {}", record.number)),
        None => bail!(
            "no record has the head that the ledger anchored, {anchored}: the log was rewritten or lost, or has grown by \
             more than {RECORDS_KEPT} records since"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_log_may_lack_its_beginning() {
        assert_eq!(
            [(1, 5), (2, 5), (2, RECORDS_KEPT)].map(|(first, told)| check_whole(first, told).is_ok()),
            [true, false, true]
        );
    }

    #[test]
    fn a_log_that_lacks_the_anchored_head_does_not_pass() {
        assert!(anchor(&[], Some(Hash::ZERO)).is_ok());
        assert!(anchor(&[], Some(Hash::of(b"yesterday"))).is_err());
    }
}
