//! The sign-log: double-signing protection for a validator key.
//!
//! The log permits at most one vote per (phase, epoch, round, height), regardless of the Raft term.
//! It also forbids signing block headers in a term that this validator led before a restart.
//!
//! A vote is written to the log and synced *before* it is sent. The log is a separate file outside
//! the database and must never be backed up: restoring an old copy would let the validator vote
//! twice. If the log is missing, outdated or corrupt, the validator does not sign until the next
//! epoch.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;

use mesh30k_ledger::finality::{Phase, Vote};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{Epoch, Hash, Height, Round};

use super::sign_file::{DiskSignFile, SignFile, SignFileError};
use super::sign_record::{self, Entry, RECORD_BYTES};

/// Number of records after which the file is rotated: 4,096 records of 128 bytes, or 512 KiB.
pub const ROTATE_AT_RECORDS: usize = 4_096;
/// Number of recent votes kept when the file is rotated. This is twice the maximum number of
/// non-final blocks, so a restarted validator can resend its votes for all of them.
pub const KEPT_RECORDS: usize = 128;

/// The position of a vote: its phase, epoch, round and height. A validator may sign at most one
/// vote per position. Positions sort by phase first, because the requirement to vote in increasing
/// order applies to each phase separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VoteKey {
    pub phase: Phase,
    pub epoch: Epoch,
    /// Round of the global Raft group.
    pub round: Round,
    pub height: Height,
}

impl VoteKey {
    /// Returns the position of a vote.
    pub fn of(vote: &Vote) -> Self {
        Self {
            phase: vote.phase,
            epoch: vote.epoch,
            round: vote.round,
            height: vote.height,
        }
    }
}

impl fmt::Display for VoteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "epoch {}, round {}, height {}",
            self.epoch, self.round, self.height
        )
    }
}

/// A Raft term in which a validator proposes blocks. The sign-log records the term but not the
/// headers signed in it, so after a restart the validator cannot know which headers it signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TermKey {
    pub epoch: Epoch,
    /// Round of the global Raft group.
    pub round: Round,
    pub term: u64,
}

impl fmt::Display for TermKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "epoch {}, round {}, term {}",
            self.epoch, self.round, self.term
        )
    }
}

/// The expected state of the sign-log. The caller derives it from the node's database and from
/// certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignLogExpectation {
    /// The validator key has never signed in `first_epoch` or later. The log is created if it is
    /// missing, and it refuses to sign for any earlier epoch. After one successful open with
    /// `Fresh`, use `Existing`.
    Fresh {
        /// First epoch in which the validator may sign.
        first_epoch: Epoch,
    },
    /// The validator key may have signed before, so the file must exist.
    Existing {
        /// Position of this validator's latest vote in any known certificate. The log must contain
        /// a vote at this position or a later one.
        at_least: Option<VoteKey>,
    },
}

/// The result of recording a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recorded {
    /// The vote is new and has been written and synced.
    New,
    /// The identical vote is already recorded and may be sent again.
    Again,
}

/// Error returned when the sign-log refuses a signature.
#[derive(Debug, thiserror::Error)]
pub enum SignLogError {
    /// The file should exist but is missing.
    #[error(
        "the sign-log is missing, although this validator has signed before. To prevent double \
         signing, the validator will not sign until a new epoch starts; never restore this file \
         from a backup"
    )]
    Missing,
    /// This validator signed a vote that was seen on the network but is missing from the log.
    #[error("the sign-log is outdated and may have been restored from a backup: the network has \
        seen this validator's vote at {seen}, which the log does not contain (last recorded vote: \
        {}). To prevent double signing, the validator will not sign until a new epoch starts", OrNone(.last))]
    Behind {
        last: Option<VoteKey>,
        /// Position of the vote that is missing from the log.
        seen: VoteKey,
    },
    /// A record is corrupt, and the damage is not a torn write at the end of the file.
    #[error(
        "record {record} of {records} in the sign-log is corrupt. To prevent double signing, the \
         validator will not sign until a new epoch starts; do not restore the file from a backup"
    )]
    Corrupt {
        /// Zero-based index of the record, not counting the header.
        record: usize,
        records: usize,
    },
    /// The header is corrupt.
    #[error(
        "the sign-log header is corrupt. To prevent double signing, the validator will not sign \
         until a new epoch starts; do not restore the file from a backup"
    )]
    CorruptHeader,
    /// The log belongs to a different validator key.
    #[error(
        "the sign-log belongs to validator key {found}, but this node signs with key {expected}; \
         check that the key file and the data directory belong to the same node"
    )]
    WrongKey {
        found: PublicKey,
        expected: PublicKey,
    },
    /// A different vote is already recorded for the same position.
    #[error(
        "double signing prevented at {key}: the sign-log already contains vote {recorded}, which \
         conflicts with vote {asked}; check that no other node uses this validator key"
    )]
    Different {
        key: VoteKey,
        /// Hash of the vote in the log.
        recorded: Hash,
        asked: Hash,
    },
    /// The vote is not in the log, and a vote at a later position has already been recorded. Votes
    /// must be signed in increasing order.
    #[error(
        "refused to vote at {key} to prevent double signing: votes must be signed in increasing \
         order, and this validator has already voted at {last}"
    )]
    OutOfOrder { key: VoteKey, last: VoteKey },
    /// The vote is for an epoch before the log's first epoch.
    #[error(
        "refused to vote at {key} to prevent double signing: the sign-log starts at epoch \
         {first_epoch} and has no record of earlier votes; the validator can vote from that epoch \
         on"
    )]
    BeforeLog { key: VoteKey, first_epoch: Epoch },
    /// This validator may have signed block headers in this Raft term before a restart.
    #[error(
        "refused to propose a block in {key} to prevent double signing: before its last restart, \
         this validator may have signed blocks in any Raft term up to and including {last}; it can \
         propose again in a later term"
    )]
    TermAlreadyUsed {
        key: TermKey,
        /// The last recorded term, or term 0 of the log's first epoch if that is later.
        last: TermKey,
    },
    /// Signing is disabled, because one of this validator's votes was seen on the network but is
    /// missing from the log.
    #[error(
        "refused to sign in epoch {epoch}: the network has seen a vote by this validator that is \
         not in the sign-log, so either the log was restored from a backup or another node uses \
         the same validator key. To prevent double signing, the validator will not sign until a \
         new epoch starts; stop any other node that uses this key"
    )]
    Refusing {
        /// Last epoch in which signing is refused.
        epoch: Epoch,
    },
    /// An earlier write failed, so the file's contents are unknown until the log is reopened.
    #[error(
        "an earlier write to the sign-log failed, so signing is disabled; check the disk and \
         restart the node"
    )]
    Poisoned,
    /// The file could not be opened or locked.
    #[error("cannot open or lock the sign-log file")]
    File(#[from] SignFileError),
    /// Reading, writing or syncing failed.
    #[error("cannot read or write the sign-log file")]
    Io(#[from] io::Error),
}

struct OrNone<'a>(&'a Option<VoteKey>);

impl fmt::Display for OrNone<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(key) => key.fmt(f),
            None => f.write_str("none"),
        }
    }
}

/// The sign-log of one validator key.
#[derive(Debug)]
pub struct SignLog<F: SignFile = DiskSignFile> {
    file: F,
    key: PublicKey,
    first_epoch: Epoch,
    votes: BTreeMap<VoteKey, Hash>,
    term: Option<TermKey>,
    /// Number of records of all kinds in the file.
    records: usize,
    /// Checksum of the last record. The next record's checksum covers it.
    chain: Hash,
    /// Whether the file has been rotated. Rotation drops old votes, so a missing old vote is then
    /// not an error.
    rotated: bool,
    refused: Option<Epoch>,
    poisoned: bool,
}

impl SignLog<DiskSignFile> {
    /// Locks and opens the log at `path`.
    pub fn open(
        path: &Path,
        key: PublicKey,
        expected: SignLogExpectation,
    ) -> Result<Self, SignLogError> {
        Self::over(DiskSignFile::open(path)?, key, expected)
    }
}

impl<F: SignFile> SignLog<F> {
    /// Opens the log stored in `file`. Verifies every record and truncates a torn final record.
    pub fn over(
        mut file: F,
        key: PublicKey,
        expected: SignLogExpectation,
    ) -> Result<Self, SignLogError> {
        let bytes = file.read_all()?.unwrap_or_default();
        // If the file is shorter than the header, its creation never completed. No vote can have
        // been recorded in it.
        if bytes.len() < RECORD_BYTES {
            let SignLogExpectation::Fresh { first_epoch } = expected else {
                return Err(SignLogError::Missing);
            };
            let (header, chain) = sign_record::header(&key, first_epoch, false);
            file.replace(&header)?;
            return Ok(Self {
                file,
                key,
                first_epoch,
                votes: BTreeMap::new(),
                term: None,
                records: 0,
                chain,
                rotated: false,
                refused: None,
                poisoned: false,
            });
        }

        let image = sign_record::parse(&bytes)?;
        if image.key != key {
            return Err(SignLogError::WrongKey {
                found: image.key,
                expected: key,
            });
        }
        if image.valid_bytes < bytes.len() {
            file.truncate(image.valid_bytes as u64)?;
        }

        let mut log = Self {
            file,
            key,
            first_epoch: image.first_epoch,
            votes: BTreeMap::new(),
            term: None,
            records: image.entries.len(),
            chain: image.chain,
            rotated: image.rotated,
            refused: None,
            poisoned: false,
        };
        for entry in image.entries {
            log.remember(entry);
        }

        // A log that lacks a vote known from elsewhere is out of date, and could allow double
        // signing.
        match expected {
            SignLogExpectation::Fresh { first_epoch } => {
                log.first_epoch = log.first_epoch.max(first_epoch)
            }
            SignLogExpectation::Existing {
                at_least: Some(seen),
            } if log.last(seen.phase) < Some(seen) => {
                return Err(SignLogError::Behind {
                    last: log.last(seen.phase),
                    seen,
                });
            }
            SignLogExpectation::Existing { .. } => {}
        }
        Ok(log)
    }

    /// Durably records the vote with hash `vote` at position `key`. The vote may be signed and sent
    /// only after this returns `Ok`. After a failed write, the log refuses to sign until it is
    /// reopened.
    pub fn record(&mut self, key: VoteKey, vote: Hash) -> Result<Recorded, SignLogError> {
        let recorded = self.check(key, vote)?;
        if recorded == Recorded::New {
            self.write(Entry::Vote { key, vote })?;
        }
        Ok(recorded)
    }

    /// Returns what [`Self::record`] would, without writing.
    pub fn check(&self, key: VoteKey, vote: Hash) -> Result<Recorded, SignLogError> {
        if self.poisoned {
            return Err(SignLogError::Poisoned);
        }
        if let Some(epoch) = self.refused.filter(|&epoch| key.epoch <= epoch) {
            return Err(SignLogError::Refusing { epoch });
        }
        if key.epoch < self.first_epoch {
            return Err(SignLogError::BeforeLog {
                key,
                first_epoch: self.first_epoch,
            });
        }

        match (self.votes.get(&key), self.last(key.phase)) {
            (Some(recorded), _) if *recorded == vote => Ok(Recorded::Again),
            (Some(&recorded), _) => Err(SignLogError::Different {
                key,
                recorded,
                asked: vote,
            }),
            (None, Some(last)) if last > key => Err(SignLogError::OutOfOrder { key, last }),
            (None, _) => Ok(Recorded::New),
        }
    }

    /// Durably records that this process will sign block headers in a Raft term. Headers may be
    /// signed only after this returns `Ok`.
    ///
    /// Each term can be recorded only once. A restarted validator therefore cannot propose in the
    /// same term again, even if its Raft state was lost. After a failed write, the log refuses to
    /// sign until it is reopened.
    pub fn record_term(&mut self, key: TermKey) -> Result<(), SignLogError> {
        if let Some(epoch) = self.refused.filter(|&epoch| key.epoch <= epoch) {
            return Err(SignLogError::Refusing { epoch });
        }
        let beginning = TermKey {
            epoch: self.first_epoch,
            round: Round(0),
            term: 0,
        };
        let last = self.term.map_or(beginning, |last| last.max(beginning));
        if key <= last {
            Err(SignLogError::TermAlreadyUsed { key, last })
        } else {
            self.write(Entry::Term { key })
        }
    }

    /// Checks that one of this validator's own votes, seen in a certificate or received from a
    /// peer, is in the log. If it is not, either the log was restored from a backup or another node
    /// uses the same validator key. The log then refuses to sign until the next epoch, even across
    /// restarts.
    pub fn witness(&mut self, key: VoteKey, vote: Hash) -> Result<(), SignLogError> {
        if key.epoch < self.first_epoch || self.refused.is_some_and(|epoch| key.epoch <= epoch) {
            return Ok(());
        }

        let error = match self.votes.get(&key) {
            Some(recorded) if *recorded == vote => return Ok(()),
            Some(&recorded) => SignLogError::Different {
                key,
                recorded,
                asked: vote,
            },

            // Rotation drops old votes, so their absence proves nothing.
            None if self.rotated && self.oldest(key.phase).is_some_and(|oldest| key < oldest) => {
                return Ok(());
            }
            None => SignLogError::Behind {
                last: self.last(key.phase),
                seen: key,
            },
        };

        self.write(Entry::Refusal { epoch: key.epoch })?;
        Err(error)
    }

    /// Returns the position of the latest vote recorded for a phase.
    pub fn last(&self, phase: Phase) -> Option<VoteKey> {
        self.votes
            .keys()
            .rev()
            .find(|key| key.phase == phase)
            .copied()
    }

    /// Returns the last epoch in which signing is disabled, if any. Signing is disabled when
    /// `witness` finds that one of this validator's votes is missing from the log.
    pub fn refused(&self) -> Option<Epoch> {
        self.refused
    }

    fn oldest(&self, phase: Phase) -> Option<VoteKey> {
        self.votes.keys().find(|key| key.phase == phase).copied()
    }

    fn remember(&mut self, entry: Entry) {
        match entry {
            Entry::Vote { key, vote } => {
                self.votes.insert(key, vote);
            }
            Entry::Refusal { epoch } => self.refused = self.refused.max(Some(epoch)),
            Entry::Term { key } => self.term = self.term.max(Some(key)),
        }
    }

    fn write(&mut self, entry: Entry) -> Result<(), SignLogError> {
        if self.poisoned {
            return Err(SignLogError::Poisoned);
        }

        // Stay poisoned unless every step below succeeds.
        self.poisoned = true;
        if self.records >= ROTATE_AT_RECORDS {
            self.rotate()?;
        }
        let (bytes, chain) = sign_record::record(&entry, &self.chain);
        self.file.append(&bytes)?;
        self.file.sync()?;
        self.chain = chain;
        self.records += 1;
        self.remember(entry);
        self.poisoned = false;
        Ok(())
    }

    fn rotate(&mut self) -> Result<(), SignLogError> {
        let mut kept = BTreeMap::new();
        for phase in sign_record::PHASES {
            let newest = self
                .votes
                .iter()
                .rev()
                .filter(|(key, _)| key.phase == phase)
                .take(KEPT_RECORDS);
            kept.extend(newest.map(|(key, vote)| (*key, *vote)));
        }

        let (mut bytes, mut chain) = sign_record::header(&self.key, self.first_epoch, true);
        let refusal = self.refused.map(|epoch| Entry::Refusal { epoch });
        let term = self.term.map(|key| Entry::Term { key });
        let votes = kept.iter().map(|(&key, &vote)| Entry::Vote { key, vote });
        let entries: Vec<Entry> = refusal.into_iter().chain(term).chain(votes).collect();
        for entry in &entries {
            let (record, next) = sign_record::record(entry, &chain);
            bytes.extend_from_slice(&record);
            chain = next;
        }

        self.file.replace(&bytes)?;
        self.votes = kept;
        self.records = entries.len();
        self.chain = chain;
        self.rotated = true;
        Ok(())
    }
}
