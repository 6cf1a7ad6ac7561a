//! Streaming archive import: the header, then the blocks, then the state.
//!
//! Each line is written as soon as it is verified, but the import takes effect only when it finishes.

use std::sync::Arc;

use mesh30k_consensus::finality::FinalTip;
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::export::Importer;
use mesh30k_ledger::finality_proof::{FinalityProofError, check};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{MemoryState, Overlay, StateError, StateRead};
use mesh30k_ledger::types::Height;
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, VotedSetChange};

use super::lineage::{HistoryError, HistoryVerifier};
use super::{ArchiveError, FORMAT, Head, block_line};
use crate::store::LedgerStore;

/// The field that the header lines of all versions have.
#[derive(serde::Deserialize)]
struct AnyHead {
    format: String,
}

/// Imports the lines of one archive into a ledger that contains only the genesis.
pub(super) struct Reader<'a> {
    store: &'a LedgerStore,
    head: Head,
    /// The validator set after all changes listed in the archive header.
    authority: Authority,
    line: u64,
    lineage: HistoryVerifier,
    state: Option<Importer>,
}

impl<'a> Reader<'a> {
    /// Verifies the header line and its finality proof, then marks the import as started in the store.
    pub(super) fn begin(store: &'a LedgerStore, genesis: &Genesis, first: &str) -> Result<Self, ArchiveError> {
        let malformed = |error: serde_json::Error| ArchiveError::Head(error.to_string());
        let AnyHead { format } = serde_json::from_str(first).map_err(malformed)?;
        if format != FORMAT {
            return Err(ArchiveError::Format(format.chars().take(60).collect()));
        }
        let head: Head = serde_json::from_str(first).map_err(malformed)?;
        let found = head.certificate.context;
        let expected = genesis.context();
        if found != expected {
            let found = found.chain.to_string();
            let expected = expected.chain.to_string();
            return Err(ArchiveError::OtherChain { found, expected });
        }
        let authority = head.check(genesis)?;
        let last = head.header.height;
        if head.first_block.is_some_and(|first| first == Height(0) || first > last) {
            return Err(ArchiveError::Head("`first_block` is out of range".into()));
        }
        if head.text()? != first {
            return Err(ArchiveError::Head("the encoding is not canonical".into()));
        }
        let from = head.first_block.unwrap_or(last.next());
        let begins = query::tip(store)?.block;
        let lineage =
            HistoryVerifier::new(genesis, &head.validator_set_changes, from, (from == Height(1)).then_some(begins));
        store.begin_import()?;
        Ok(Self { store, head, authority, line: 1, lineage, state: None })
    }

    /// Imports the next line.
    pub(super) fn take(&mut self, line: &str) -> Result<(), ArchiveError> {
        self.line += 1;
        if let Some(state) = &mut self.state {
            return Ok(state.take(line)?);
        }
        let height = self.lineage.next();
        if height <= self.head.header.height {
            let number = self.line;
            return self.take_block(line).map_err(|refused| match refused {
                Refused::Line(source) => ArchiveError::History { line: number, height, source },
                Refused::Storage(error) => error.into(),
            });
        }
        self.state = Some(Importer::begin(self.line, line)?);
        Ok(())
    }

    fn take_block(&mut self, line: &str) -> Result<(), Refused> {
        let stored = block_line::read(line)?;
        let is_last = self.lineage.next() == self.head.header.height;
        let transactions = self.lineage.take(&stored)?;
        let own = (&stored.block.header, &stored.commitment, &stored.certificate);
        if is_last && own != (&self.head.header, &self.head.commitment, &self.head.certificate) {
            return Err(HistoryError::OtherLast.into());
        }
        Ok(self.store.put_imported(&stored, &transactions)?)
    }

    /// Verifies that the state matches the last block and commits the import.
    pub(super) fn finish(self) -> Result<FinalTip, ArchiveError> {
        let changes = Arc::new(self.state.ok_or(ArchiveError::Truncated(self.line))?.finish()?);
        let mut state = Overlay::new(MemoryState::new());
        state.push(Arc::clone(&changes));
        self.head.check_state(&state)?;
        let mut validator_set_changes = self.head.validator_set_changes.clone();
        validator_set_changes.extend(self.head.ended_epoch(&state, self.authority)?);
        let tip = FinalTip::of(&self.head.header, &self.head.certificate);
        self.store.finish_import(&changes, &tip, &validator_set_changes)?;
        Ok(tip)
    }
}

impl Head {
    /// Verifies the header's finality proof and validator-set changes. Returns the resulting validator set.
    fn check(&self, genesis: &Genesis) -> Result<Authority, ArchiveError> {
        let authority = Authority::led_by(genesis, &self.validator_set_changes).map_err(FinalityProofError::from)?;
        check(&authority, &self.header, &self.commitment, &self.certificate)?;
        if authority.place() != (self.certificate.epoch, self.certificate.round) {
            return Err(ArchiveError::NotCertified("last validator-set change"));
        }
        Ok(authority)
    }

    fn check_state(&self, state: &dyn StateRead) -> Result<(), ArchiveError> {
        let tip = query::tip(state)?;
        let header = &self.header;
        let peaks = mesh30k_ledger::mmr::root(state)?;
        let claims = [
            ("state", self.commitment.state_root == tip.state_root),
            ("block", tip.block == header.id() && tip.height == header.height),
            ("time", tip.time == header.time && tip.round == header.round),
            ("block MMR root", peaks == self.commitment.blocks_root),
        ];
        match claims.into_iter().find(|(_, holds)| !holds) {
            Some((what, _)) => Err(ArchiveError::NotCertified(what)),
            None => Ok(()),
        }
    }

    /// Returns the validator-set change if the last block ends an epoch. An import must store this change with the
    /// block, as a normal commit does.
    fn ended_epoch(
        &self,
        state: &dyn StateRead,
        mut authority: Authority,
    ) -> Result<Option<ValidatorSetChange>, StateError> {
        let header = self.header;
        let certificate = self.certificate.clone();
        if query::epoch(state)? == header.epoch {
            return Ok(None);
        }
        let handover =
            ValidatorSetChange::Voted(VotedSetChange { header, certificate, validators: query::validator_set(state)? });
        Ok(authority.pass(&handover).is_ok().then_some(handover))
    }
}

/// The reason a block was not imported.
enum Refused {
    Line(HistoryError),
    Storage(StoreError),
}

impl From<HistoryError> for Refused {
    fn from(error: HistoryError) -> Self {
        Self::Line(error)
    }
}

impl From<StoreError> for Refused {
    fn from(error: StoreError) -> Self {
        Self::Storage(error)
    }
}
