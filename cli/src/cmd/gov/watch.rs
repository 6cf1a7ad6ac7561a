//! `mesh30k gov watch`: follows the governance entries of the event log, or waits for one proposal.

use anyhow::Result;
use clap::{Args, ValueEnum};
use mesh30k_api::event_log::{Change, ChangeKind};
use mesh30k_api::proposals::{ProposalRow, status_of_word, status_word};
use mesh30k_client::ApiClient;
use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::types::{ProposalId, TimeMs};
use mesh30k_runtime::clock::wall_ms;

use crate::event_log::{Follower, print, retry_while_down};
use crate::exit::{ExitCode, ProgramExit};
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// Arguments of `mesh30k gov watch`.
#[derive(Args)]
pub(crate) struct WatchArgs {
    /// Follow only this proposal, and exit with 0 if it passes, 8 if it is rejected, or 9 if it
    /// ends otherwise.
    proposal: Option<ProposalId>,
    /// What to wait for [default: decided]
    #[arg(long, value_name = "STATE", requires = "proposal")]
    until: Option<Until>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Until {
    /// The proposal has passed. It may still wait for its timelock.
    Decided,
    /// The ledger has executed the proposal.
    InEffect,
}

impl WatchArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let client = session.client()?;
        let (mut follower, _) = Follower::start(client.clone(), ChangeKind::is_governance)?;

        if let Some(id) = self.proposal {
            let until = self.until.unwrap_or(Until::Decided);
            return match wait_for(&client, &mut follower, id, until)? {
                ExitCode::Done => Ok(Output::empty()),
                code => Err(ProgramExit(code as u8).into()),
            };
        }

        note(format_args!(
            "Watching for new changes until Ctrl-C. `mesh30k gov list` shows the open proposals."
        ));
        loop {
            for change in follower.wait()? {
                print(&change)?;
            }
        }
    }
}

/// Prints the entries of one proposal until it reaches a status that ends the wait.
fn wait_for(
    client: &ApiClient,
    follower: &mut Follower,
    id: ProposalId,
    until: Until,
) -> Result<ExitCode> {
    // The follower started before this request, so it gets every later status.
    let row = client.proposal(id)?.row;
    if let Some(code) = until.exit_code(row.status) {
        print(&current_status(&row))?;
        return Ok(code);
    }
    note(format_args!(
        "Proposal {id} is {}. Waiting for it.",
        status_word(row.status)
    ));

    loop {
        let mut has_gap = false;
        for change in follower.wait()? {
            if change.kind == ChangeKind::Log {
                has_gap = true;
                print(&change)?;
            } else if change.proposal == Some(id) {
                print(&change)?;
                let status = status_of_word(&change.state);
                if let Some(code) = status.and_then(|status| until.exit_code(status)) {
                    return Ok(code);
                }
            }
        }

        // The entry that ends the wait may have been in the gap.
        if has_gap {
            let row = retry_while_down(|| client.proposal(id))?.row;
            if let Some(code) = until.exit_code(row.status) {
                print(&current_status(&row))?;
                return Ok(code);
            }
        }
    }
}

/// Returns an entry for a status that the command did not see in the log.
fn current_status(row: &ProposalRow) -> Change {
    let reason = match &row.reason {
        Some(reason) => format!("{reason}; “{}”", row.title),
        None => format!("“{}”", row.title),
    };
    Change {
        sequence: 0,
        at: TimeMs(wall_ms()),
        kind: ChangeKind::Proposal,
        subject: format!("proposal:{}", row.proposal),
        state: status_word(row.status).to_owned(),
        reason,
        is_warning: false,
        proposal: Some(ProposalId(row.proposal)),
    }
}

impl Until {
    /// Returns the exit code if this status ends the wait.
    const fn exit_code(self, status: ProposalStatus) -> Option<ExitCode> {
        match status {
            ProposalStatus::Active => None,
            ProposalStatus::Queued | ProposalStatus::Canary => match self {
                Self::Decided => Some(ExitCode::Done),
                Self::InEffect => None,
            },
            ProposalStatus::Executed => Some(ExitCode::Done),
            ProposalStatus::Defeated => Some(ExitCode::ProposalRejected),
            ProposalStatus::Withdrawn
            | ProposalStatus::Canceled
            | ProposalStatus::Failed
            | ProposalStatus::RolledBack => Some(ExitCode::ProposalAbandoned),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_says_how_the_proposal_ended() {
        for (state, decided, in_effect) in [
            ("open", None, None),
            ("extended", None, None),
            ("passed", Some(0), None),
            ("on trial", Some(0), None),
            ("in effect", Some(0), Some(0)),
            ("rejected", Some(8), Some(8)),
            ("withdrawn", Some(9), Some(9)),
            ("cancelled", Some(9), Some(9)),
            ("failed", Some(9), Some(9)),
            ("rolled back", Some(9), Some(9)),
        ] {
            let codes = [Until::Decided, Until::InEffect]
                .map(|until| Some(until.exit_code(status_of_word(state)?)? as u8));
            assert_eq!(codes, [decided, in_effect], "{state}");
        }
    }
}
