//! `mesh30k carbon saving`: carbon savings, which earn credits once reviewers attest them.

use mesh30k_ledger::operation::{AttestSaving, ClaimSaving, Operation};
use mesh30k_ledger::types::CarbonMass;

use crate::exit::UsageError;
use crate::output::{hash_of, json, line, table};
use crate::session::{NODE_KEY, Session};
use crate::units;
use anyhow::Result;
use clap::Subcommand;

/// Claim or attest carbon savings against a baseline to earn credits.
#[derive(Subcommand)]
pub(crate) enum Saving {
    /// Claim a carbon saving; credits are issued after reviewers attest it.
    #[command(after_help = "Example: mesh30k carbon saving claim measured.csv --baseline 5kg --actual 2kg --key alice")]
    Claim {
        /// Evidence: a hash, or a file to hash. The ledger accepts each piece of evidence only once.
        evidence: String,
        /// Baseline emissions, with a unit: t, kg, g, mg or ug.
        #[arg(long)]
        baseline: CarbonMass,
        /// Actual emissions, with a unit.
        #[arg(long)]
        actual: CarbonMass,
        /// Key of the account that claims the saving.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Attest a saving (reviewers only); the last required attestation issues the credits.
    #[command(after_help = "Example: mesh30k carbon saving attest \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key keys/account.key")]
    Attest {
        /// Evidence of the claim: its hash, or the file.
        evidence: String,
        /// Key of a reviewer.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// List claimed savings and their status.
    #[command(after_help = "Example: mesh30k carbon saving list")]
    List,
}

impl Saving {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Claim { evidence, baseline, actual, key } => {
                if baseline.0 <= actual.0 {
                    let text =
                        format!("--actual ({actual}) must be less than --baseline ({baseline}): nothing was saved");
                    return Err(UsageError(text).into());
                }
                let evidence = hash_of(&evidence)?;
                let op = ClaimSaving { evidence, baseline_ug: baseline.0, actual_ug: actual.0 };
                let saved = units::carbon(baseline.0 - actual.0);
                session.done(&key, Operation::ClaimSaving(op), &format!("saving of {saved} claimed with {evidence}"))
            }
            Self::Attest { evidence, key } => {
                let op = AttestSaving { evidence: hash_of(&evidence)? };
                session.execute_and_print(&key, Operation::AttestSaving(op))
            }
            Self::List => list(session),
        }
    }
}

fn list(session: &Session) -> Result<()> {
    let answer = session.client()?.savings()?;
    if session.wants_json() {
        return json(&answer);
    }
    if answer.savings.is_empty() {
        line("No savings have been claimed.");
        return Ok(());
    }
    let names = session.names();
    let cells = answer.savings.iter().map(|saving| {
        let stands = saving.issued_at.map_or_else(
            || format!("{} of {} attestations", saving.attested_by.len(), answer.needed),
            |at| format!("credited {}", units::utc(at)),
        );
        vec![
            saving.evidence.to_string(),
            units::carbon(saving.baseline_ug),
            units::carbon(saving.actual_ug),
            units::carbon(saving.baseline_ug.saturating_sub(saving.actual_ug)),
            stands,
            names.of(&saving.account),
        ]
    });
    table(&["evidence", "baseline", "actual", "saved", "status", "by"], &[1, 2, 3], cells.collect());
    if answer.is_truncated {
        line("The list is truncated; more savings exist.");
    }
    Ok(())
}
