//! The admission server, which every member runs.

use std::sync::Arc;

use mesh30k_chain::{LedgerHandle, WalletError};
use mesh30k_ledger::operation::{AdmitMember, Operation};
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{Done, Limit, Rejection};
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{NodeId, SpanMs, TimeMs};
use mesh30k_p2p::{Inbox, PeerId, peer_span, public_key_of};
use mesh30k_runtime::inbound::decode;
use mesh30k_runtime::request::Request as _;
use mesh30k_runtime::{access, clock, roster, supervise};
use tokio::sync::Semaphore;

use super::seating::SharedPlanner;
use super::wire::{APPLY_TIMEOUT, AdmissionRequest, Apply, Approve, Check, Decision, Membership};

/// Maximum number of applications that wait for a block. Only a valid invitation can occupy a
/// place.
const PENDING_MAX: usize = 16;
/// Maximum age of the last block for deciding on an application. A node that is further behind may
/// not know a new invitation. An idle ledger makes three blocks in this time.
const CURRENT_MS: u64 = 15_000;
/// Maximum clock difference of an applicant. A new member may soon become a validator, and a wrong
/// clock would then delay the ledger.
const CLOCKS_APART_MAX_MS: u64 = 10_000;

/// The reason why this member cannot answer a request. The applicant receives the message, and may
/// ask another member.
#[derive(Debug, thiserror::Error)]
enum Undecided {
    #[error("the mesh cannot admit members now, because too few of its validators are online")]
    NoQuorum,
    #[error("{PENDING_MAX} other machines are joining")]
    Busy,
    #[error("this member sees no need for that change of validators")]
    NotApproved,
    #[error("the mesh has its maximum of {0} members until a temporary member leaves")]
    Full(u64),
    #[error(
        "this machine's clock is {apart} {side} the mesh, and the limit is {}; set it with \
         `timedatectl set-ntp true`",
        SpanMs(CLOCKS_APART_MAX_MS)
    )]
    Clock { apart: SpanMs, side: &'static str },
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Wallet(#[from] WalletError),
}

/// Serves requests until the network shuts down.
pub(super) async fn serve(inbox: &mut Inbox, ledger: &LedgerHandle, planner: &SharedPlanner) {
    let pending = Arc::new(Semaphore::new(PENDING_MAX));
    while let Some(mut inbound) = inbox.recv().await {
        let Some(request) = decode(&mut inbound) else {
            continue;
        };
        let Some(reply) = inbound.reply.take() else {
            continue;
        };
        let permit = match inbound.admit(&access::ADMISSION.quota) {
            Ok(permit) => permit,
            Err(over) => {
                reply.refuse(&over.to_string());
                continue;
            }
        };

        let ledger = ledger.clone();
        let pending = Arc::clone(&pending);
        let planner = planner.clone();
        supervise::spawn("admission", async move {
            let peer = &inbound.peer;
            let answer = match request {
                AdmissionRequest::Check => check(&ledger, peer).map(|it| Check::answer(&it)),
                AdmissionRequest::Apply { admit, clock } => {
                    apply(&ledger, peer, *admit, clock, &pending)
                        .await
                        .inspect(|decision| log_decision(peer, decision))
                        .map(|decision| Apply::answer(&decision))
                }
                AdmissionRequest::Approve { validators } => {
                    approve(&ledger, peer, &planner, &validators).map(|it| Approve::answer(&it))
                }
            };

            drop(permit);
            match answer {
                Ok(answer) => reply.send(answer),
                Err(error) => reply.refuse(&error.to_string()),
            }
        });
    }
}

fn log_decision(peer: &PeerId, decision: &Decision) {
    let _span = peer_span(peer).entered();
    match decision {
        Decision::Admitted(_) => tracing::debug!("admitted peer as a member"),
        Decision::Refused(reason) => tracing::debug!(?reason, "refused application to join"),
        Decision::Removed => tracing::debug!("refused peer: it was removed from the mesh"),
    }
}

fn check(ledger: &LedgerHandle, peer: &PeerId) -> Result<Membership, Undecided> {
    let branch = ledger.trust().branch().id();
    if ledger.reader().roster().node_of(peer).is_some() {
        return Ok(Membership::Member {
            height: ledger.reader().tip().height,
            can_vote: can_vote(ledger),
            branch,
        });
    }

    peer_span(peer).in_scope(|| tracing::debug!("told the peer that it is not a member"));
    if was_removed(ledger, peer)? {
        let round = ledger.reader().read(query::tip)?.round;
        Ok(Membership::Removed { round })
    } else {
        Ok(Membership::Unknown { branch })
    }
}

fn approve(
    ledger: &LedgerHandle,
    peer: &PeerId,
    planner: &SharedPlanner,
    validators: &[NodeId],
) -> Result<KeyedSignature, Undecided> {
    let is_member = ledger.reader().roster().node_of(peer).is_some();
    if !is_member
        || !planner
            .lock()
            .approves(TimeMs(clock::wall_ms()), validators)
    {
        return Err(Undecided::NotApproved);
    }
    Ok(ledger.wallet().approve_seating(validators)?)
}

/// Returns whether this node votes, or would vote if it were a validator.
pub(crate) fn can_vote(ledger: &LedgerHandle) -> bool {
    ledger
        .health()
        .silent()
        .or_else(|| ledger.halt_state().reason())
        .or_else(|| ledger.disk().refusal())
        .is_none()
        && ledger
            .reader()
            .read(query::tip)
            .is_ok_and(|tip| ledger.trust().branch().may_vote(tip.round))
        && matches!(ledger.reader().outdated(), Ok(None))
        && crate::validator_key::is_outdated(ledger) == Ok(false)
}

/// Returns whether this node's ledger records the removal of `peer`.
pub(super) fn was_removed(ledger: &LedgerHandle, peer: &PeerId) -> Result<bool, StateError> {
    let Some(key) = public_key_of(peer) else {
        return Ok(false);
    };
    let node = ledger
        .reader()
        .read(|state| query::removed_node(state, &key))?;
    Ok(node.is_some())
}

async fn apply(
    ledger: &LedgerHandle,
    peer: &PeerId,
    admit: AdmitMember,
    applicant_clock: TimeMs,
    pending: &Semaphore,
) -> Result<Decision, Undecided> {
    let key = admit.application.node.registration.transport_key.clone();
    if roster::peer_of(&key) != Some(*peer) {
        return Ok(Decision::Refused(
            "the application was made for another machine".to_owned(),
        ));
    }

    let admitted = || Decision::Admitted(Box::new(ledger.reader().genesis().clone()));
    // Read the ledger state and not the roster, which is updated a moment later.
    let is_member = || {
        ledger
            .reader()
            .read(|state| query::node_of_transport(state, &key))
            .map(|node| node.is_some())
    };
    if is_member()? {
        return Ok(admitted());
    }

    let now = TimeMs(clock::wall_ms());
    if now.since_ms(ledger.reader().tip().time) > CURRENT_MS {
        return Err(Undecided::NoQuorum);
    }

    let verdict = ledger.reader().read(|state| admit.check(state, now))?;
    // `Decision::Removed` makes the machine move its files aside, so send it only for a valid
    // invitation.
    let is_invited = matches!(
        verdict,
        Ok(()) | Err(Rejection::AlreadyDone(Done::KeyRetired(_)))
    );
    if is_invited && was_removed(ledger, peer)? {
        return Ok(Decision::Removed);
    }
    if let Err(rejection) = verdict {
        return refuse(ledger, rejection);
    }
    check_clock(applicant_clock, now)?;

    let _place = pending.try_acquire().map_err(|_| Undecided::Busy)?;
    let executed = ledger
        .wallet()
        .execute(Operation::AdmitMember(admit), |_| {});
    let executed = tokio::time::timeout(APPLY_TIMEOUT, executed)
        .await
        .map_err(|_| Undecided::NoQuorum)?;

    match executed.map(|executed| executed.outcome.rejection().cloned()) {
        // An earlier attempt by the same applicant may have been executed first.
        _ if is_member()? => Ok(admitted()),
        Ok(Some(rejection)) => refuse(ledger, rejection),
        Ok(None) => Ok(admitted()),
        Err(error) => Err(error.into()),
    }
}

fn check_clock(applicant: TimeMs, now: TimeMs) -> Result<(), Undecided> {
    // Whole seconds keep the message the same, so that the applicant prints it once.
    let apart_ms = applicant.0.abs_diff(now.0).saturating_add(500) / 1_000 * 1_000;
    if apart_ms <= CLOCKS_APART_MAX_MS {
        return Ok(());
    }
    let side = if applicant > now {
        "ahead of"
    } else {
        "behind"
    };
    Err(Undecided::Clock {
        apart: SpanMs(apart_ms),
        side,
    })
}

/// Refuses an application. If the mesh is only full and has a temporary member, postpones it
/// instead.
fn refuse(ledger: &LedgerHandle, rejection: Rejection) -> Result<Decision, Undecided> {
    if let Rejection::TooMany {
        what: Limit::Members,
        max,
        ..
    } = rejection
        && ledger
            .reader()
            .read(query::members)?
            .iter()
            .any(|member| member.is_temporary)
    {
        return Err(Undecided::Full(max));
    }
    Ok(Decision::Refused(rejection.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applicant_with_a_wrong_clock_is_told_so() {
        let check = |clock_ms| {
            check_clock(TimeMs(clock_ms), TimeMs(100_000)).map_err(|error| error.to_string())
        };
        assert!(check(91_000).is_ok() && check(109_000).is_ok());
        assert!(
            check(159_990)
                .unwrap_err()
                .contains("clock is 1 min ahead of the mesh")
        );
        assert!(
            check(39_990)
                .unwrap_err()
                .contains("clock is 1 min behind the mesh")
        );
    }
}
