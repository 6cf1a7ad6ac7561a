//! `mesh30k wallet stake evidence`: lists a node's evidence of validator misbehaviour.

use anyhow::Result;
use mesh30k_api::routes;
use mesh30k_chain::{EvidenceKind, EvidenceRow, EvidenceState};
use mesh30k_terminal::or_dash;

use crate::render::Output;
use crate::session::Session;

pub(super) fn show(session: &Session, hex: bool) -> Result<Output> {
    let rows = session.client()?.call(routes::EVIDENCE)?;
    let mut out = Output::new(&rows);
    if rows.is_empty() {
        out.line("This node has no evidence against any validator.");
        return Ok(out);
    }

    let cells = rows.iter().map(|row| {
        vec![
            row.height.to_string(),
            or_dash(row.offender),
            describe(row.kind).to_owned(),
            state(row),
            row.tries.to_string(),
        ]
    });
    out.table(
        &["height", "validator", "what", "state", "tries"],
        &[0, 1, 4],
        cells.collect(),
    );

    if hex {
        for row in &rows {
            out.line(format!("{} {}", row.height, row.evidence_hex));
        }
    }
    Ok(out)
}

const fn describe(kind: EvidenceKind) -> &'static str {
    match kind {
        EvidenceKind::DoubleVote => "two votes at one height",
        EvidenceKind::DoubleHeader => "two blocks proposed at one height",
        EvidenceKind::RefutedVote => "a vote that contradicts local execution",
        EvidenceKind::RefutedCertificate => "a certified result that contradicts local execution",
        EvidenceKind::ConflictingFinals => "two certificates at one height",
        EvidenceKind::NoQuorum => "split votes with no quorum",
        EvidenceKind::Complaints => "complaints by a majority of the other validators",
        EvidenceKind::SplitOrder => "different blocks given to different validators",
    }
}

fn state(row: &EvidenceRow) -> String {
    match row.state {
        EvidenceState::Waiting => "waiting to be submitted".to_owned(),
        EvidenceState::Punished(by) => format!("slashed in transaction {}", by.short()),
        EvidenceState::GivenUp => {
            "not accepted by the ledger; restart the node to retry".to_owned()
        }
        EvidenceState::ForOperators => "needs operator review".to_owned(),
    }
}
