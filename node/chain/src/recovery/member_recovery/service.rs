//! The node's side of `mesh30k node recover`: checks each request, and applies a confirmed
//! recovery.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain_core::{
    Finalized, RecoverAloneError, is_sole_authority, listen_ms, recover_alone,
};
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{Height, MemberName, NodeId, TimeMs};
use mesh30k_runtime::private_file::FileError;
use mesh30k_runtime::request::call;
use mesh30k_runtime::{clock, shared_tick};
use tokio::sync::{mpsc, oneshot};

use super::files::{self, Action, Reply, Request};
use super::fork_watch::{self, ForkWatch};
use super::plan::{RecoveryPlan, Refusal, StalledMesh};
use super::restart_watch::RestartWatch;
use super::undone_removals::remove_refused_members;
use crate::handle::LedgerHandle;
use crate::peers::Peers;
use crate::recovery::branch_store::UnseenMember;
use crate::recovery::fencing;
use crate::wire::GetTip;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The chain counts as stalled after this long without a block. Equals two idle block intervals.
const STALLED_AFTER_MS: u64 = 10_000;
/// Maximum time to wait while old blocks keep arriving.
const CATCH_UP_MAX_MS: u64 = 60_000;
/// Maximum time to wait for the first block after a recovery.
const FIRST_BLOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// A confirmed recovery, for the epoch supervisor to apply while the node has no role.
pub(crate) struct RecoveryOrder {
    me: NodeId,
    /// The last final block when the plan was made. `None` for a forced recovery, during which
    /// blocks may arrive.
    height: Option<Height>,
    account_key: SecretKey,
    done: oneshot::Sender<Result<(), RecoverError>>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoverError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Recovery(#[from] RecoverAloneError),
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
    #[error("database error")]
    Store(#[from] StoreError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "the node is shutting down or needs an update; restart it, and run `mesh30k node recover` \
         again"
    )]
    Closed,
}

/// Watches for forks, and answers the requests in the data directory `dir`. One task does both, so
/// that this node never accepts another recovery while it makes its own.
pub(crate) async fn serve(
    ledger: LedgerHandle,
    peers: Peers,
    dir: PathBuf,
    account_key: SecretKey,
    orders: mpsc::Sender<RecoveryOrder>,
) {
    let is_membership_closed = ledger.reader().genesis().kind().is_membership_closed();
    let mut forks = ForkWatch::default();
    let mut restarts = RestartWatch::new(peers.clone());

    loop {
        shared_tick::sleep(POLL_INTERVAL).await;
        let watched = if is_membership_closed {
            forks.step(&ledger).await
        } else {
            restarts.step(&ledger).await
        };
        if let Err(error) = watched {
            tracing::error!(rate_limited = true, %error, "cannot check whether the ledger has forked");
        }

        let Some(Request { sent, action }) = files::take_request(&dir, TimeMs(clock::system_ms()))
        else {
            continue;
        };
        let _answering = ledger.trust().branch().answering.lock().await;
        let outcome = match action {
            Action::Recover {
                is_forced,
                confirmed,
            } => plan_or_recover(&ledger, &account_key, is_forced, confirmed, &orders)
                .await
                .map(Reply::Plan),
            Action::Accept(name) => {
                let accepted = fork_watch::accept(&ledger, name).await;
                accepted.map(|()| Reply::Accepted {
                    must_restart: ledger.trust().branch().is_ledger_abandoned(),
                })
            }
            Action::Readmit(names) => readmit(&ledger, &names).map(|()| Reply::Readmitted),
            Action::Restart { is_forced } => {
                restart(&ledger, &peers, &account_key, is_forced, &orders)
                    .await
                    .map(Reply::Restarted)
            }
            Action::AcceptRestart => restarts
                .accept(&ledger)
                .await
                .map(|()| Reply::Accepted { must_restart: true }),
        };

        let outcome = outcome.map_err(|error| with_causes(&error));
        if let Err(error) = tokio::task::block_in_place(|| files::answer(&dir, sent, outcome)) {
            tracing::error!(%error, "cannot answer `mesh30k node recover`");
        }
    }
}

fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(": ")
}

async fn plan_or_recover(
    ledger: &LedgerHandle,
    account_key: &SecretKey,
    is_forced: bool,
    confirmed: Option<RecoveryPlan>,
    orders: &mpsc::Sender<RecoveryOrder>,
) -> Result<RecoveryPlan, RecoverError> {
    if !is_forced {
        wait_for_stall(ledger, STALLED_AFTER_MS, Refusal::Working).await?;
        let round = ledger.reader().read(query::tip)?.round;
        fork_watch::compare(ledger).await?;
        if let Some(question) = ledger.trust().branch().question() {
            return Err(Refusal::Undecided(question).into());
        }
        if ledger.trust().branch().has_ended(round) {
            return Err(Refusal::AlreadyRecovered.into());
        }
    }
    if ledger.trust().branch().is_ledger_abandoned() {
        return Err(RecoverError::Closed);
    }

    let (me, plan) = survey(ledger, account_key.public(), is_forced)
        .await?
        .plan()?;
    let Some(confirmed) = confirmed else {
        return Ok(plan);
    };
    if confirmed != plan && !is_forced {
        return Err(Refusal::Changed.into());
    }

    execute(
        ledger,
        me,
        (!is_forced).then_some(plan.height),
        account_key,
        orders,
    )
    .await?;
    Ok(plan)
}

/// Ends the refusal of members that were not kept at a restore.
fn readmit(ledger: &LedgerHandle, names: &[MemberName]) -> Result<(), RecoverError> {
    let refused = ledger.reader().refused_members()?;
    let mut keys = Vec::new();
    for name in names {
        let member = refused.iter().find(|member| member.name == *name);
        let member = member.ok_or_else(|| Refusal::NotRefused(name.clone()))?;
        keys.push(member.account_key);
    }

    Ok(ledger.replication().readmit(keys)?)
}

/// Starts a new round on a public network's sole authority, without waiting for absent nodes. That
/// ends a fence or, by force, a fork. Returns the last kept block.
async fn restart(
    ledger: &LedgerHandle,
    peers: &Peers,
    account_key: &SecretKey,
    is_forced: bool,
    orders: &mpsc::Sender<RecoveryOrder>,
) -> Result<Height, RecoverError> {
    let is_fenced = ledger.reader().store().fence()?.is_some();
    if is_fenced || !is_forced {
        // An old backup lists no other validator or operator, so first give the other nodes time
        // to deliver their blocks.
        wait_for_stall(
            ledger,
            listen_ms(ledger.reader().genesis().kind()),
            Refusal::NetworkWorking,
        )
        .await?;
    }

    let seat = ledger
        .reader()
        .read(|state| fencing::only_seat(ledger, state))?;
    let is_sole = ledger
        .reader()
        .read(|state| is_sole_authority(state, account_key.public()))?;
    let (Some(me), true) = (seat, is_sole) else {
        return Err(RecoverAloneError::NotSoleAuthority.into());
    };
    if !is_fenced && !is_forced {
        return Err(Refusal::NotFenced.into());
    }
    let own = ledger.reader().tip().height;
    let theirs = fencing::ask_tips(ledger, peers)
        .await
        .into_values()
        .max()
        .unwrap_or(own);
    if theirs > own && !is_forced {
        return Err(Refusal::LaterBlocks { theirs, own }.into());
    }
    execute(ledger, me, is_fenced.then_some(own), account_key, orders).await?;
    Ok(own)
}

/// Hands a recovery to the epoch supervisor, and waits for its first block.
async fn execute(
    ledger: &LedgerHandle,
    me: NodeId,
    height: Option<Height>,
    account_key: &SecretKey,
    orders: &mpsc::Sender<RecoveryOrder>,
) -> Result<(), RecoverError> {
    let (done, applied) = oneshot::channel();
    let order = RecoveryOrder {
        me,
        height,
        account_key: account_key.clone(),
        done,
    };
    orders.send(order).await.map_err(|_| RecoverError::Closed)?;
    applied.await.map_err(|_| RecoverError::Closed)??;
    // Wait for the first block, because other nodes follow the recovery only once the survivor has
    // certified one. A timeout is not an error: the recovery is already stored.
    tokio::time::timeout(FIRST_BLOCK_TIMEOUT, ledger.reader().finals().changed())
        .await
        .ok();
    Ok(())
}

/// Waits until no block has arrived for `silence_ms`. Returns the error `working` if the validators
/// produce a new block meanwhile.
async fn wait_for_stall(
    ledger: &LedgerHandle,
    silence_ms: u64,
    working: Refusal,
) -> Result<(), Refusal> {
    let asked_at = TimeMs(clock::wall_ms());
    let started = clock::monotonic();
    let start_height = ledger.reader().tip().height;
    while ledger.reader().still_ms() < silence_ms {
        let tip = ledger.reader().tip();
        if tip.height > start_height && tip.time >= asked_at {
            return Err(working);
        }
        if clock::monotonic().since_ms(started) > CATCH_UP_MAX_MS {
            return Err(Refusal::CatchingUp);
        }
        shared_tick::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Asks every other member for its last block.
async fn survey(
    ledger: &LedgerHandle,
    own_account_key: PublicKey,
    is_forced: bool,
) -> Result<StalledMesh, StateError> {
    let roster = ledger.reader().roster();
    let control = ledger.control();
    let others = roster
        .nodes
        .values()
        .filter(|node| node.peer != control.local_peer_id());
    let mut others: Vec<_> = others.map(|node| (node.record.id, node.peer)).collect();
    others.retain(|(node, _)| !ledger.trust().branch().has_forked(*node));

    let tips = join_all(others.into_iter().map(|(node, peer)| async move {
        // A member that is connected but does not answer is not lost, even if its version is
        // incompatible.
        let tip = call(control, peer, GetTip)
            .await
            .ok()
            .map(|(height, _)| height)
            .or_else(|| control.peer(&peer).map(|_| Height(0)));
        tip.map(|tip| (node, tip))
    }));
    let reachable = tips.await.into_iter().flatten().collect();

    let refused = ledger.reader().refused_members()?;
    ledger.reader().read(|state| {
        Ok(StalledMesh {
            own_account_key,
            own_validator_key: ledger.wallet().validator_key(),
            is_forced,
            is_fenced: matches!(ledger.reader().store().fence(), Ok(Some(_))),
            height: query::tip(state)?.height,
            members: query::members(state)?,
            validators: query::validator_set(state)?,
            operator_keys: query::operators(state)?.keys,
            reachable,
            refused,
        })
    })
}

/// Applies a recovery and reports the outcome to the sender of the order. The global Raft group
/// must not be running.
pub(crate) async fn apply(ledger: &LedgerHandle, key: &SecretKey, order: RecoveryOrder) {
    let RecoveryOrder {
        me,
        height,
        account_key,
        done,
    } = order;
    // The receiver is gone only during shutdown.
    done.send(recover(ledger, key, &account_key, me, height).await)
        .ok();
}

pub(crate) async fn recover(
    ledger: &LedgerHandle,
    key: &SecretKey,
    account_key: &SecretKey,
    me: NodeId,
    planned_at: Option<Height>,
) -> Result<(), RecoverError> {
    let height = ledger.reader().tip().height;
    if planned_at.is_some_and(|planned_at| planned_at != height) {
        return Err(Refusal::Changed.into());
    }
    if planned_at.is_some()
        && ledger
            .trust()
            .branch()
            .has_ended(ledger.reader().read(query::tip)?.round)
    {
        return Err(Refusal::AlreadyRecovered.into());
    }
    // A recovery makes its signer an operator, so a plain member must never make one without being
    // forced.
    if planned_at.is_some()
        && !ledger
            .reader()
            .read(query::operators)?
            .keys
            .contains(&account_key.public())
    {
        return Err(Refusal::NotOperator.into());
    }

    // Write the recovery, and publish its blocks only once they are on disk.
    let members = ledger.reader().read(permanent_members)?;
    let now = TimeMs(clock::wall_ms());
    let retained = tokio::task::block_in_place(|| {
        recover_alone(ledger.reader().store(), me, key, account_key, now)
    })?;
    let (synced, on_disk) = oneshot::channel();
    ledger
        .reader()
        .store()
        .flush(Box::new(move |result| drop(synced.send(result))));
    if let Err(error) = on_disk.await.unwrap_or(Err(StoreError::Closed)) {
        crate::stop_process(&error);
    }

    for Finalized {
        stored,
        changes,
        transactions,
    } in &retained
    {
        ledger
            .replication()
            .publish(stored, changes, transactions, false);
    }

    if let Err(error) = ledger
        .trust()
        .branch()
        .adopt_applied(ledger.reader().store())
    {
        crate::stop_process(&error);
    }
    ledger
        .trust()
        .branch()
        .update(|record| record.unseen.extend(members));
    remove_refused_members(ledger).unwrap_or_else(|error| crate::stop_process(&error));

    ledger.halt_state().clear();
    ledger.health().set_silent(None);
    ledger.replication().refresh_roster();
    tracing::warn!(
        %height,
        retained = retained.len(),
        "recovered the chain; this node is its only validator"
    );
    Ok(())
}

fn permanent_members(state: &dyn StateRead) -> Result<Vec<(NodeId, UnseenMember)>, StateError> {
    let mut members = Vec::new();
    for member in query::members(state)?
        .into_iter()
        .filter(|member| !member.is_temporary)
    {
        let Some(node) = query::node(state, member.node)? else {
            continue;
        };
        let unseen = UnseenMember {
            name: member.name,
            transport_key: node.transport_key,
            addresses: node.addresses,
        };
        members.push((member.node, unseen));
    }
    Ok(members)
}
