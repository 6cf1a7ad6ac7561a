//! Fork detection: compares this node's branch with its peers', and applies the fork choice rule.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain_core::{Branch, BranchStatus, ForkChoice, ForkVerdict, PeerBranch};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Hash, Height, MemberName, NodeId, TimeMs};
use mesh30k_p2p::{Direction, PeerId};
use mesh30k_runtime::clock;

use super::branch_client::{PROOF_TIMEOUT, ask_status, fetch};
use super::plan::Refusal;
use super::service::RecoverError;
use super::undone_removals;
use crate::handle::LedgerHandle;
use crate::recovery::branch_store::Undecided;
use crate::sync::snapshot_trust::{KnownMember, known_members, unconfirmed_operators};

/// Interval of the comparison while no blocks arrive, or while a member is on another branch or
/// lacks the member list.
const TROUBLED_INTERVAL_MS: u64 = 3_000;
/// Time without a block after which the chain counts as silent, in ms. An idle ledger produces a
/// block every 5 s.
const SILENCE_MS: u64 = 6_000;
/// Time for an inbound guest to report and prove its branch, in addition to the round-trip timeout.
const GUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of member addresses that are saved when the ledger is abandoned.
const CONTACTS_MAX: usize = 32;

/// Decides when to compare the branches.
#[derive(Default)]
pub(super) struct ForkWatch {
    /// The members that were connected at the last step.
    connected: BTreeSet<PeerId>,
    compared_at: Option<TimeMs>,
    has_disagreement: bool,
}

impl ForkWatch {
    /// Compares the branches if that is due, if a member has connected, or if the member list has
    /// changed.
    pub(super) async fn step(&mut self, ledger: &LedgerHandle) -> Result<(), RecoverError> {
        // A block that the accepted recovery drops may have become final just after its acceptance.
        // Withdraw the acceptance in that case, so that the owner decides.
        let store = ledger.trust().branch();
        if !store.is_ledger_abandoned() && drops_tip(ledger, &store.record().branch)? {
            let applied = Branch::of(&ledger.reader().store().validator_set_changes()?);
            store.update(|record| record.branch = applied);
        }
        undone_removals::settle(ledger).await?;

        let connected: BTreeSet<PeerId> = ledger
            .control()
            .peers()
            .iter()
            .map(|info| info.peer)
            .collect();
        let has_arrival = !connected.is_subset(&self.connected);
        self.connected = connected;
        let is_silent =
            ledger.reader().still_ms() >= SILENCE_MS || ledger.reader().tip().height == Height(0);

        let (members, tip) = ledger
            .reader()
            .read(|state| Ok::<_, StateError>((query::members(state)?, query::tip(state)?)))?;
        let me = ledger
            .reader()
            .roster()
            .node_of(&ledger.control().local_peer_id());
        let others = members
            .iter()
            .filter(|member| !member.is_leaving && Some(member.node) != me)
            .map(|member| (member.node, member.name.clone()))
            .collect();
        // Skip this while the node is still joining. It would mistake its own record for another
        // member's.
        if me.is_some() {
            ledger
                .trust()
                .branch()
                .update(|record| record.pending_removals.observe(others, tip.height));
        }

        let members: BTreeSet<NodeId> = members.iter().map(|member| member.node).collect();
        let has_new_list = ledger
            .trust()
            .branch()
            .acks()
            .observe(members.clone(), tip.height);

        let is_connected = |node: NodeId| {
            ledger
                .reader()
                .roster()
                .peer_of(node)
                .is_some_and(|peer| self.connected.contains(&peer))
        };
        let awaits_ack = ledger
            .trust()
            .branch()
            .unacknowledged(&members)
            .into_iter()
            .any(is_connected);

        let is_troubled = is_silent || awaits_ack || self.has_disagreement;
        let interval_ms = if is_troubled {
            TROUBLED_INTERVAL_MS
        } else {
            // Compare periodically even if blocks arrive, because they arrive on both sides of a
            // fork.
            ledger.survey_interval_ms()
        };

        if has_arrival
            || has_new_list
            || self
                .compared_at
                .is_none_or(|at| clock::monotonic().since_ms(at) >= interval_ms)
        {
            self.has_disagreement = compare(ledger).await?;
            self.compared_at = Some(clock::monotonic());
        }
        Ok(())
    }
}

/// Applies the fork choice rule to all peers. Returns whether any of them names another branch.
///
/// The members are judged first, so that a slow guest cannot delay the verdict. Guests count too,
/// because a guest may be a member that joined while this node was offline.
pub(super) async fn compare(ledger: &LedgerHandle) -> Result<bool, RecoverError> {
    let before = ledger.trust().branch().id();
    let (has_disagreement, guests) = tokio::join!(
        compare_with(ledger, Vec::new()),
        recoveries_of_guests(ledger)
    );
    let has_disagreement = has_disagreement?;
    let guests = guests?;
    if guests.is_empty() || ledger.trust().branch().id() != before {
        return Ok(has_disagreement);
    }
    compare_with(ledger, guests).await
}

/// Returns the guests' branches that have a proven recovery which this node lacks.
async fn recoveries_of_guests(ledger: &LedgerHandle) -> Result<Vec<PeerBranch>, RecoverError> {
    let ask = |peer: PeerId| async move {
        let status = ask_status(ledger.control(), peer).await;
        match status.filter(|status| {
            ledger
                .trust()
                .branch()
                .record()
                .branch
                .prefix_with_id(status.branch)
                .is_none()
        }) {
            Some(status) => fetch(ledger, peer, status).await,
            None => Ok(None),
        }
    };

    let mut requests = Vec::new();
    for guest in ledger.control().guests() {
        // Give outbound guests more time. A new member sees its contacts as guests, and they must
        // prove the whole history.
        let limit = if guest.direction == Direction::Inbound {
            GUEST_TIMEOUT + guest.round_trip_timeout
        } else {
            PROOF_TIMEOUT
        };
        requests.push(tokio::time::timeout(limit, ask(guest.peer)));
    }

    join_all(requests)
        .await
        .into_iter()
        .flatten()
        .filter_map(Result::transpose)
        .collect()
}

/// Like [`compare`], but for the members and the given branches of guests.
async fn compare_with(
    ledger: &LedgerHandle,
    guests: Vec<PeerBranch>,
) -> Result<bool, RecoverError> {
    let record = ledger.trust().branch().record();
    let own_id = record.branch.id();
    let roster = ledger.reader().roster();
    let known: BTreeSet<PeerId> = known_members(ledger)?
        .iter()
        .filter_map(KnownMember::peer)
        .collect();

    let statuses = survey(ledger, &record.branch, &known, !guests.is_empty()).await;
    let has_disagreement = statuses.iter().any(|(_, status)| status.branch != own_id);
    let fetches = statuses
        .into_iter()
        .map(|(peer, status)| async move { (peer, fetch(ledger, peer, status).await) });
    let fetched = join_all(fetches).await;

    let mut others = Vec::new();
    let mut witnesses = Vec::new();
    let mut confirmed = BTreeSet::from_iter(roster.node_of(&ledger.control().local_peer_id()));
    for (peer, theirs) in fetched {
        let Some(theirs) = theirs? else { continue };
        let node = roster.node_of(&peer);
        if let Some(node) = node
            && theirs.status.branch == own_id
        {
            confirmed.insert(node);
            record_height(ledger, node, theirs.status.height);
        }
        if node.is_some() || known.contains(&peer) {
            witnesses.push(theirs.clone());
        }
        others.push((node, theirs));
    }

    others.extend(guests.into_iter().map(|theirs| (None, theirs)));
    ledger.trust().branch().update(|record| {
        record.unconfirmed.retain(|node| !confirmed.contains(node));
        record.unseen.retain(|node, _| !confirmed.contains(node));
    });

    let tip = ledger.reader().read(query::tip)?;
    let mut operators = ledger.reader().read(query::operators)?.keys;
    let unconfirmed = unconfirmed_operators(ledger)?;
    operators.retain(|key| !unconfirmed.contains(key));
    let choice = ForkChoice {
        own: &record.branch,
        tip: &tip,
        is_halted: ledger.halt_state().reason().is_some(),
        operators: &operators,
        rejected: &record.abandoned,
        invited: record.invited,
        members: &witnesses,
    };

    let me = roster.node_of(&ledger.control().local_peer_id());
    let found_branch_to_follow = apply_verdicts(ledger, &choice, me, others)?;
    Ok(found_branch_to_follow || has_disagreement)
}

/// Records that the member `node` has reported block `height` on this node's branch. This
/// acknowledges the member list and the removals up to that block.
fn record_height(ledger: &LedgerHandle, node: NodeId, height: Height) {
    let store = ledger.trust().branch();
    store.acks().on_report(node, height);
    store.update(|record| record.pending_removals.on_report(node, height));
}

/// Judges each peer's branch. Follows the first one that the fork choice rule accepts, and returns
/// `true`. If there is none, publishes the warnings and the questions for the owner.
fn apply_verdicts(
    ledger: &LedgerHandle,
    choice: &ForkChoice<'_>,
    me: Option<NodeId>,
    branches: Vec<(Option<NodeId>, PeerBranch)>,
) -> Result<bool, RecoverError> {
    let members = ledger.reader().read(query::members)?;
    let name_of = |node: NodeId| {
        members
            .iter()
            .find(|member| member.node == node)
            .map(|member| &member.name)
    };
    let own_name = me.and_then(name_of);

    let mut warnings = BTreeMap::new();
    let mut undecided = Vec::new();
    for (node, theirs) in branches {
        let member = node.and_then(|node| Some((node, name_of(node)?)));
        match (choice.judge(&theirs), member) {
            (ForkVerdict::Follow(branch), _) => {
                follow(ledger, branch, Consent::Missing)?;
                return Ok(true);
            }
            // Ignore non-members. A removed machine must not be able to stop this node, or to ask
            // for consent.
            (ForkVerdict::NoFork, _) | (_, None) => {}
            (ForkVerdict::Stay, Some((node, name))) => {
                warnings.insert(node, other_branch_warning(name));
            }
            (ForkVerdict::Unauthorised, Some((node, name))) => {
                warnings.insert(node, consent_warning(name));
            }
            (ForkVerdict::Stop(recovery), Some((node, name))) => {
                let question = if choice.is_halted {
                    question_after_halt(name)
                } else {
                    question(name, own_name)
                };
                warnings.insert(node, question.clone());
                undecided.push(Undecided { recovery, question });
            }
        }
    }

    ledger.trust().branch().set_forks(warnings, undecided);
    Ok(false)
}

fn question(name: &MemberName, own_name: Option<&MemberName>) -> String {
    let keep = match own_name {
        Some(own) => format!(
            ". To keep this machine's ledger instead, run `mesh30k node recover --accept {own}`"
        ),
        None => String::new(),
    };
    format!(
        "the ledger has stopped, because member {name} follows an operator's recovery that drops \
         final blocks; to follow it and undo them, run `mesh30k node recover --accept {name}`{keep}"
    )
}

fn question_after_halt(name: &MemberName) -> String {
    format!(
        "member {name} follows an operator's recovery; to follow it too, and undo the final blocks \
         that it lacks, run `mesh30k node recover --accept {name}`"
    )
}

fn other_branch_warning(name: &MemberName) -> String {
    format!(
        "the ledger has forked, and member {name} does not follow this machine's branch; run \
         `mesh30k status` on {name} to see why. To follow its branch instead, run \
         `mesh30k node recover --accept {name}`"
    )
}

fn consent_warning(name: &MemberName) -> String {
    format!(
        "member {name} follows a recovery that this machine cannot trace to a current operator; if \
         you agree to that recovery, run `mesh30k node recover --accept {name}`. Otherwise an \
         operator should remove {name}"
    )
}

/// Asks the connected members for their status, or all members if there is a new recovery. A ledger
/// that is being replayed may lack some of the `known` members.
async fn survey(
    ledger: &LedgerHandle,
    own: &Branch,
    known: &BTreeSet<PeerId>,
    has_new_recovery: bool,
) -> Vec<(PeerId, BranchStatus)> {
    let control = ledger.control();
    let connected: BTreeSet<PeerId> = control.peers().into_iter().map(|it| it.peer).collect();
    let mut answers = ask_all(ledger, connected.clone()).await;

    if has_new_recovery
        || answers
            .iter()
            .any(|(_, status)| own.prefix_with_id(status.branch).is_none())
    {
        // Any member may know that the signer of the new recovery was removed, so dial the others
        // too.
        let mut others: BTreeSet<PeerId> = ledger
            .reader()
            .roster()
            .nodes
            .values()
            .map(|node| node.peer)
            .collect();
        others.extend(known.iter().copied());
        others.retain(|peer| !connected.contains(peer) && *peer != control.local_peer_id());
        answers.extend(ask_all(ledger, others).await);
    }
    answers
}

async fn ask_all(ledger: &LedgerHandle, peers: BTreeSet<PeerId>) -> Vec<(PeerId, BranchStatus)> {
    let control = ledger.control();
    let requests = peers
        .into_iter()
        .map(|peer| async move { ask_status(control, peer).await.map(|it| (peer, it)) });
    join_all(requests).await.into_iter().flatten().collect()
}

/// Follows the branch of the member `name`, because this node's owner says so. The member may be
/// this node. Rejects the other recoveries that wait for a decision.
pub(super) async fn accept(ledger: &LedgerHandle, name: MemberName) -> Result<(), RecoverError> {
    let refused = ledger.reader().refused_members()?;
    if refused.iter().any(|member| member.name == name) {
        return Err(Refusal::NotKept(name).into());
    }

    let member = known_members(ledger)?
        .into_iter()
        .find(|member| member.name == name);
    let peer = member
        .and_then(|member| member.peer())
        .ok_or_else(|| Refusal::UnknownMember(name.clone()))?;

    let store = ledger.trust().branch();
    let mut rejected: Vec<Hash> = store
        .record()
        .undecided
        .iter()
        .map(|undecided| undecided.recovery)
        .collect();
    if peer == ledger.control().local_peer_id() {
        store.update(|record| record.abandoned.extend(rejected));
        store.set_forks(BTreeMap::new(), Vec::new());
        return Ok(());
    }

    let status = ask_status(ledger.control(), peer)
        .await
        .ok_or_else(|| Refusal::NoAnswer(name.clone()))?;
    let theirs = fetch(ledger, peer, status)
        .await?
        .ok_or_else(|| Refusal::NoAnswer(name.clone()))?;

    rejected.retain(|recovery| {
        theirs
            .branch
            .0
            .iter()
            .all(|point| point.recovery != *recovery)
    });
    let accepted = Some((name, ledger.reader().tip().height));
    store.update(|record| {
        record.accepted = accepted;
        record.abandoned.extend(rejected);
    });
    follow(ledger, theirs.branch, Consent::Given)
}

fn drops_tip(ledger: &LedgerHandle, branch: &Branch) -> Result<bool, StateError> {
    let tip = ledger.reader().read(query::tip)?;
    Ok(branch.drops(tip.round, tip.height, tip.block))
}

/// Whether the node's owner has agreed to undo final blocks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Consent {
    Given,
    Missing,
}

/// Makes `branch` this node's branch, and abandons the ledger if it cannot continue there.
fn follow(ledger: &LedgerHandle, branch: Branch, consent: Consent) -> Result<(), RecoverError> {
    if ledger.trust().branch().is_ledger_abandoned() {
        return Ok(());
    }

    let applied = Branch::of(&ledger.reader().store().validator_set_changes()?);
    let is_halted = ledger.halt_state().reason().is_some();
    let tip = ledger.reader().read(query::tip)?;
    let keeps_blocks = branch.0.starts_with(&applied.0)
        && !drops_tip(ledger, &branch)?
        && (!is_halted || branch.keeps(tip.round, tip.block));
    // The node has halted or received a block since the verdict, so following would now undo
    // blocks. The next comparison asks the owner.
    if !keeps_blocks && consent == Consent::Missing {
        return Ok(());
    }

    let can_continue = keeps_blocks && !is_halted;
    tracing::warn!(branch = %branch.id(), can_continue, "following another branch of the ledger");
    let contacts = contacts(ledger);
    let members = known_members(ledger)?;
    let removed =
        tokio::task::block_in_place(|| undone_removals::collect(ledger, &applied, &branch))?;

    ledger.trust().branch().update(|record| {
        record.switch_to(branch);
        if !can_continue {
            record.abandon_ledger();
            record.contacts = contacts;
            record.removed.extend(removed);
            record.former_members = members;
            record.invited = None;
        }
    });
    ledger
        .trust()
        .branch()
        .set_forks(BTreeMap::new(), Vec::new());
    Ok(())
}

/// Returns the addresses of the connected members.
fn contacts(ledger: &LedgerHandle) -> Vec<String> {
    let roster = ledger.reader().roster();
    let mut contacts = Vec::new();
    let reachable = roster
        .nodes
        .values()
        .filter(|node| node.record.service.is_reachable);
    for node in reachable.filter(|node| ledger.control().is_connected(&node.peer)) {
        let addresses = node
            .addresses()
            .filter_map(|address| address.with_p2p(node.peer).ok());
        contacts.extend(addresses.map(|address| address.to_string()));
    }
    contacts.truncate(CONTACTS_MAX);
    contacts
}
