//! The branch that this node follows. It is stored outside the database, because it outlives an
//! abandoned ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use mesh30k_chain_core::{Branch, InvitedBranch, LedgerStore, MemberListAcks, PendingRemovals};
use mesh30k_consensus::storage::StoreError;
use mesh30k_home::config::datadir::{DataDir, DataDirError};
use mesh30k_home::keys::identity::{IdentityError, renew_validator_key};
use mesh30k_ledger::finality::Header;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{BlockId, Hash, Height, MemberName, NodeId, Round};
use mesh30k_ledger::validator_set_change::ValidatorSetChange;
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_runtime::{clock, losses};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::halt_path;
use crate::sync::snapshot_trust::{KnownMember, RefusedSnapshot, TokenTrust};

const BRANCH_FILE: &str = "branch.json";

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BranchRecord {
    /// The accepted recoveries. The ledger may not have reached all of them yet.
    pub(crate) branch: Branch,
    /// The recoveries against which the owner has decided, such as the first one of a branch that
    /// this node has left.
    pub(crate) abandoned: Vec<Hash>,
    /// The recoveries that have stopped this node and await the owner's decision. Each comparison
    /// of branches with the peers replaces the list.
    #[serde(skip)]
    pub(crate) undecided: Vec<Undecided>,
    /// The block of a trusted checkpoint that an accepted restart has undone.
    pub(crate) undone_checkpoint: Option<BlockId>,
    pub(crate) invited: Option<InvitedBranch>,
    /// What the last invitation token says about the members.
    pub(crate) token: Option<TokenTrust>,
    /// The member whose ledger the owner has accepted, and this node's height at that time. That
    /// member may supply one snapshot.
    pub(crate) accepted: Option<(MemberName, Height)>,
    /// The members on an abandoned ledger, until the new ledger has caught up.
    pub(crate) former_members: Vec<KnownMember>,
    /// The members that may still validate another branch, because they have not been seen on this
    /// one.
    pub(crate) unconfirmed: BTreeSet<NodeId>,
    /// The directory to which the next start must move the ledger.
    pub(crate) set_aside_as: Option<String>,
    /// The members' addresses when a ledger was last abandoned. They are needed to reconnect,
    /// because the new, empty ledger lists none.
    pub(crate) contacts: Vec<String>,
    /// The members that an abandoned ledger had removed, or that a restore has not kept, until the
    /// new ledger has caught up.
    pub(crate) removed: Vec<Removal>,
    /// The base block of a recovery that was undone, until this node has revoked the invitations
    /// that are open again.
    #[serde(default)]
    pub(crate) undone_recovery_base: Option<Height>,
    /// The members that have not been seen on this branch since this node's own recovery.
    pub(crate) unseen: BTreeMap<NodeId, UnseenMember>,
    #[serde(default)]
    pub(crate) pending_removals: PendingRemovals,
}

/// A recovery by the operators that drops final blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Undecided {
    pub(crate) recovery: Hash,
    /// Tells the owner how to decide, in the form `problem; advice`.
    pub(crate) question: String,
}

/// The removal of a member on an abandoned ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removal {
    /// Identifies the machine. Node ids may differ between branches.
    pub(crate) transport_key: Vec<u8>,
    /// The key that signed it, if its block came after the fork and this node had that block.
    pub(crate) signer: Option<PublicKey>,
}

/// A member that may have continued another branch. The ledger forgets these details when it
/// removes the member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnseenMember {
    pub name: MemberName,
    /// The key from which its peer id is derived.
    pub transport_key: Vec<u8>,
    /// Its addresses at the time of the recovery.
    pub addresses: Vec<String>,
}

impl BranchRecord {
    /// Clears the trust that was only needed to catch up. Otherwise the owner's acceptance would
    /// apply again the next time this node abandons its ledger.
    pub(crate) fn on_caught_up(&mut self) {
        self.former_members.clear();
        self.accepted = None;
    }

    /// Makes the node exit, and move its ledger aside at its next start.
    pub(crate) fn abandon_ledger(&mut self) {
        self.set_aside_as = Some(format!("abandoned-{}", clock::wall_ms()));
    }

    pub(crate) fn switch_to(&mut self, branch: Branch) {
        let shared = self.branch.shared_with(&branch);
        if let Some(undone) = self.branch.0.get(shared) {
            self.abandoned.push(undone.recovery);
            // Invitations need revoking only if the new branch has no further recovery. A recovery
            // has already revoked those from before the fork.
            if branch.0.len() == shared {
                self.undone_recovery_base = Some(undone.base);
            }
        }
        self.unconfirmed.extend(
            branch
                .0
                .iter()
                .skip(shared)
                .flat_map(|point| point.replaced.iter().copied()),
        );
        self.branch = branch;
    }
}

/// The branch that this node follows.
pub struct BranchStore {
    path: PathBuf,
    record: watch::Sender<BranchRecord>,
    /// A warning for each member that was on another branch at the last comparison.
    forks: ArcSwap<BTreeMap<NodeId, String>>,
    refused_snapshot: ArcSwapOption<RefusedSnapshot>,
    acks: Mutex<MemberListAcks>,
    /// Held from a request of `mesh30k node recover` until its answer is written.
    pub(crate) answering: tokio::sync::Mutex<()>,
}

impl BranchStore {
    pub(crate) fn open(dir: &Path) -> Self {
        let path = dir.join(BRANCH_FILE);
        Self {
            record: watch::Sender::new(load(&path)),
            path,
            forks: ArcSwap::default(),
            refused_snapshot: ArcSwapOption::empty(),
            acks: Mutex::default(),
            answering: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the id of the branch.
    pub fn id(&self) -> Hash {
        self.record.borrow().branch.id()
    }

    /// Returns whether the branch `id` is this one without its last recoveries.
    pub fn is_ahead_of(&self, id: Hash) -> bool {
        let record = self.record.borrow();
        record.branch.id() != id && record.branch.prefix_with_id(id).is_some()
    }

    /// Returns whether the ledger has blocks that the accepted branch lacks, so that the node must
    /// exit.
    pub fn is_ledger_abandoned(&self) -> bool {
        self.record.borrow().set_aside_as.is_some()
    }

    /// Returns whether the member `node` was on another branch at the last comparison.
    pub fn has_forked(&self, node: NodeId) -> bool {
        self.forks.load().contains_key(&node)
    }

    /// Describes a fork that has not been resolved, in the form `problem; advice`.
    pub fn fork_warning(&self) -> Option<String> {
        self.forks.load().values().next().cloned()
    }

    /// Returns whether a recovery has replaced the validator `node`, which has not been seen on
    /// this branch since.
    pub fn is_unconfirmed(&self, node: NodeId) -> bool {
        self.record.borrow().unconfirmed.contains(&node)
    }

    /// Returns the members, current or removed, that have not been seen on this branch since this
    /// node recovered it.
    pub fn unseen(&self) -> BTreeMap<NodeId, UnseenMember> {
        self.record.borrow().unseen.clone()
    }

    /// Takes `node` off the list of [`Self::unseen`].
    pub fn forget_unseen(&self, node: NodeId) {
        self.update(|record| drop(record.unseen.remove(&node)));
    }

    /// Returns the question for the owner, in the form `problem; advice`, if a recovery has stopped
    /// this node.
    pub fn question(&self) -> Option<String> {
        self.record
            .borrow()
            .undecided
            .first()
            .map(|undecided| undecided.question.clone())
    }

    fn is_stopped(&self) -> bool {
        !self.record.borrow().undecided.is_empty()
    }

    /// Returns whether an accepted recovery ends `round`.
    pub fn has_ended(&self, round: Round) -> bool {
        self.is_ledger_abandoned() || self.record.borrow().branch.end_of(round).is_some()
    }

    /// Returns whether the branch allows this node to vote in `round`.
    pub fn may_vote(&self, round: Round) -> bool {
        !self.has_ended(round) && !self.is_stopped()
    }

    /// Waits until `condition` holds.
    pub async fn until(&self, condition: impl Fn(&Self) -> bool) {
        let mut changes = self.record.subscribe();
        while !condition(self) && changes.changed().await.is_ok() {}
    }

    /// Waits until the ledger is abandoned and the response to the command that caused this has
    /// been written. The node must then exit.
    pub async fn until_abandoned(&self) {
        self.until(Self::is_ledger_abandoned).await;
        drop(self.answering.lock().await);
    }

    pub(crate) fn admits(&self, change: &ValidatorSetChange) -> bool {
        self.record.borrow().branch.admits(change)
    }

    /// Returns whether this node must refuse the block.
    pub(crate) fn drops(&self, header: &Header) -> bool {
        self.is_stopped()
            || self
                .record
                .borrow()
                .branch
                .drops(header.round, header.height, header.id())
    }

    /// Accepts the recoveries that the ledger has already applied, such as this node's own.
    pub(crate) fn adopt_applied(&self, store: &LedgerStore) -> Result<(), StoreError> {
        let applied = Branch::of(&store.validator_set_changes()?);
        self.update(|record| {
            if !record.branch.0.starts_with(&applied.0) {
                record.switch_to(applied);
            }
        });
        Ok(())
    }

    pub(crate) fn record(&self) -> BranchRecord {
        self.record.borrow().clone()
    }

    /// Changes the record. If it cannot be saved, the node compares the branches again after a
    /// restart.
    pub(crate) fn update(&self, change: impl FnOnce(&mut BranchRecord)) {
        self.record.send_if_modified(|record| {
            let before = record.clone();
            change(record);
            let has_changed = *record != before;
            if has_changed && let Err(error) = private_file::save(&self.path, &*record) {
                tracing::error!(%error, "cannot save which recoveries this node follows");
            }
            has_changed
        });
    }

    /// Returns those of the current `members` that have not been seen to have this member list.
    pub fn unacknowledged(&self, members: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.acks().missing(members)
    }

    /// Returns a warning while a member has not confirmed a removal.
    pub fn removal_warning(&self) -> Option<String> {
        self.record.borrow().pending_removals.warning()
    }

    pub(crate) fn acks(&self) -> MutexGuard<'_, MemberListAcks> {
        self.acks.lock()
    }

    pub(crate) fn refused_snapshot(&self) -> Option<Arc<RefusedSnapshot>> {
        self.refused_snapshot.load_full()
    }

    pub(crate) fn set_refused_snapshot(&self, refused: RefusedSnapshot) {
        self.refused_snapshot.store(Some(Arc::new(refused)));
    }

    /// Records the result of a comparison: a warning for each node on another branch, and the
    /// recoveries that stop this node.
    pub(crate) fn set_forks(&self, forks: BTreeMap<NodeId, String>, undecided: Vec<Undecided>) {
        self.forks.store(Arc::new(forks));
        self.update(|record| record.undecided = undecided);
    }
}

/// Loads the record, or returns the default if the file is damaged. The node can continue, because
/// the ledger has the applied recoveries and the peers have the rest.
fn load(path: &Path) -> BranchRecord {
    private_file::load_or_move_aside(path).unwrap_or_else(|error| {
        tracing::error!(%error, "continuing with the recoveries in the ledger");
        BranchRecord::default()
    })
}

/// Binds the new node in `dir` to the chain of the operator that invited it.
pub fn record_invitation(dir: &Path, invited: InvitedBranch) -> Result<(), FileError> {
    private_file::save(
        &dir.join(BRANCH_FILE),
        &BranchRecord {
            invited: Some(invited),
            ..BranchRecord::default()
        },
    )
}

/// Tells the stopped node in `dir` whom to trust until it has caught up with a token. The node need
/// not be new.
pub fn record_token_trust(dir: &Path, token: TokenTrust) -> Result<(), FileError> {
    let path = dir.join(BRANCH_FILE);
    let record = load(&path);
    // Skip the write if nothing changes, so that a repeated command can start the node even on a
    // full disk.
    if record.token.as_ref() == Some(&token) {
        return Ok(());
    }
    private_file::save(
        &path,
        &BranchRecord {
            token: Some(token),
            ..record
        },
    )
}

/// The reason why an abandoned ledger cannot be set aside. The next start continues the work.
#[derive(Debug, thiserror::Error)]
pub enum SetAsideError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// Moves the ledger into a subdirectory if the node has abandoned it. Call this before loading the
/// keys and the database. Returns additional bootstrap addresses.
///
/// The node also gets a new validator key. With the old one, it would vote again in the epochs that
/// it replays.
pub fn set_aside_abandoned_ledger(data: &DataDir) -> Result<Vec<String>, SetAsideError> {
    let path = data.path().join(BRANCH_FILE);
    let mut record = load(&path);
    if let Some(name) = record.set_aside_as.take() {
        renew_validator_key(&data.keys())?;
        data.move_ledger_to(&name, &halt_path(data.path()))?;
        let loss = format!(
            "this node left the ledger in {name} for another branch, which undid its last \
             transactions"
        );
        losses::record(data.path(), &loss);
        private_file::save(&path, &record)?;
    }
    Ok(record.contacts)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use futures::FutureExt as _;
    use mesh30k_chain_core::BranchPoint;
    use mesh30k_home::keys::identity::NodeIdentity;

    use super::*;

    #[test]
    fn consent_ends_when_the_node_has_caught_up() {
        let accepted = Some(("ben".parse().unwrap(), Height(7)));
        let mut record = BranchRecord {
            accepted,
            ..BranchRecord::default()
        };
        record.on_caught_up();
        assert_eq!(record.accepted, None);
    }

    #[test]
    fn node_exits_only_after_it_has_answered_the_command_that_abandoned_its_ledger() {
        let dir = tempfile::tempdir().unwrap();
        let store = BranchStore::open(dir.path());
        let answering = store.answering.try_lock().unwrap();
        store.update(BranchRecord::abandon_ledger);
        assert!(store.until_abandoned().now_or_never().is_none());
        drop(answering);
        assert!(store.until_abandoned().now_or_never().is_some());
    }

    /// Returns a branch with a recovery from each of these blocks.
    fn recovered_at(bases: &[u8]) -> Branch {
        let point = |base: &u8| BranchPoint {
            recovery: Hash([*base; 32]),
            round: Round(1),
            operator: None,
            base: Height(u64::from(*base)),
            last: Height(u64::from(*base)),
            kept: Vec::new(),
            replaced: Vec::new(),
        };
        Branch(bases.iter().map(point).collect())
    }

    #[test]
    fn invitations_are_revoked_again_only_if_the_accepted_branch_has_not_recovered_since_the_fork()
    {
        let after_switch = |own: &[u8], accepted: &[u8]| {
            let mut record = BranchRecord {
                branch: recovered_at(own),
                ..BranchRecord::default()
            };
            record.switch_to(recovered_at(accepted));
            record.undone_recovery_base
        };
        assert_eq!(after_switch(&[5], &[]), Some(Height(5)));
        assert_eq!(after_switch(&[5, 7, 9], &[5]), Some(Height(7)));
        assert_eq!(after_switch(&[5], &[6]), None);
        assert_eq!(after_switch(&[5], &[5]), None);
        assert_eq!(after_switch(&[], &[5]), None);
    }

    #[test]
    fn abandoned_ledger_is_kept_and_its_validator_key_is_retired() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let validator_key = || {
            NodeIdentity::load_or_create(&data.keys())
                .unwrap()
                .validator()
                .public()
        };
        let old_key = validator_key();
        fs::write(data.db().join("CURRENT"), "old").unwrap();
        fs::write(data.sign_log(), "votes").unwrap();
        data.mark_database_created().unwrap();
        set_aside_abandoned_ledger(&data).unwrap();
        assert_eq!(validator_key(), old_key);

        // The second pass is a start after a crash that left the request in the file.
        for _ in 0..2 {
            BranchStore::open(dir.path())
                .update(|record| record.set_aside_as = Some("aside".to_owned()));
            set_aside_abandoned_ledger(&data).unwrap();
            assert_eq!(
                fs::read_to_string(dir.path().join("aside/db/CURRENT")).unwrap(),
                "old"
            );
        }
        assert_ne!(validator_key(), old_key);
        assert!(losses::warning(dir.path()).is_some());
        assert!(!data.sign_log().exists() && !BranchStore::open(dir.path()).is_ledger_abandoned());
        drop(data);
        DataDir::open(dir.path()).unwrap();
    }
}
