//! State import. The whole file is verified before anything is written.

use std::io;
use std::sync::Arc;

use mesh30k_consensus::finality::FinalTip;
use mesh30k_consensus::storage::{ScanLimit, Table, WriteBatch};
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::export::Importer;
use mesh30k_ledger::finality_proof::{FinalityProofError, check};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{MemoryState, Overlay, StateError, StateRead};
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, VotedSetChange};

use super::{ExportError, FORMAT, Head};
use crate::store::LedgerStore;

/// The field that the header lines of all versions have.
#[derive(serde::Deserialize)]
struct AnyHead {
    format: String,
}

impl LedgerStore {
    /// Imports an exported state, replacing the genesis state.
    ///
    /// The export's certificate is verified by following its validator-set changes from the genesis
    /// set. The changes are stored too.
    ///
    /// # Errors
    /// Returns an [`ExportError`] and leaves the store unchanged.
    pub fn import_state<L: AsRef<str>>(
        &self,
        genesis: &Genesis,
        lines: impl IntoIterator<Item = io::Result<L>>,
    ) -> Result<FinalTip, ExportError> {
        if let Some(tip) = self.final_tip()? {
            return Err(ExportError::NotNew(tip.height));
        }

        let mut lines = (1_u64..)
            .zip(lines)
            .map(|(line, text)| text.map_err(|source| ExportError::Unread { line, source }));
        let Some(first) = lines.next() else {
            return Err(ExportError::Head("the file is empty".into()));
        };
        let head = Head::parse(genesis, first?.as_ref())?;
        let authority = head.check(genesis)?;

        let Some(second) = lines.next() else {
            return Err(ExportError::Truncated);
        };
        let mut importer = Importer::begin(2, second?.as_ref())?;
        for line in lines {
            importer.take(line?.as_ref())?;
        }
        let changes = Arc::new(importer.finish()?);
        let mut state = Overlay::new(MemoryState::new());
        state.push(Arc::clone(&changes));
        head.check_state(&state)?;

        let mut validator_set_changes = head.validator_set_changes.clone();
        validator_set_changes.extend(head.ended_epoch(&state, authority)?);
        let tip = FinalTip::of(&head.header, &head.certificate);
        self.write_import(&changes, &tip, &validator_set_changes)?;
        Ok(tip)
    }

    /// Atomically replaces the genesis state with the state and the history of `imported`. It
    /// bypasses the cache, so reopen this store before reading its state.
    ///
    /// # Errors
    /// Returns an [`ExportError`] and leaves the store unchanged.
    pub fn replace_with(&self, imported: &Self) -> Result<(), ExportError> {
        if let Some(tip) = self.final_tip()? {
            return Err(ExportError::NotNew(tip.height));
        }

        let mut batch = WriteBatch::new();
        self.delete_state(&mut batch)?;
        let all = ScanLimit {
            entries: usize::MAX,
            bytes: usize::MAX,
        };
        for table in [Table::State, Table::Blocks, Table::Misc] {
            for (key, value) in imported.kv.scan(table, &[], None, all)? {
                batch.put(table, key, value);
            }
        }
        Ok(self.kv.write(&batch)?)
    }
}

impl Head {
    /// Parses the first line, which must be canonical and belong to the chain of `genesis`.
    fn parse(genesis: &Genesis, first: &str) -> Result<Self, ExportError> {
        let malformed = |error: serde_json::Error| ExportError::Head(error.to_string());
        let AnyHead { format } = serde_json::from_str(first).map_err(malformed)?;
        if format != FORMAT {
            return Err(ExportError::Format(format.chars().take(60).collect()));
        }

        let head: Self = serde_json::from_str(first).map_err(malformed)?;
        let found = head.certificate.context;
        let expected = genesis.context();
        if found != expected {
            let found = found.chain.to_string();
            let expected = expected.chain.to_string();
            return Err(ExportError::OtherChain { found, expected });
        }
        if head.text()? != first {
            return Err(ExportError::Head("the encoding is not canonical".into()));
        }
        Ok(head)
    }

    /// Verifies the header's finality proof and validator-set changes. Returns the resulting
    /// validator set.
    fn check(&self, genesis: &Genesis) -> Result<Authority, ExportError> {
        let authority = Authority::led_by(genesis, &self.validator_set_changes)
            .map_err(FinalityProofError::from)?;
        check(
            &authority,
            &self.header,
            &self.commitment,
            &self.certificate,
        )?;
        if authority.place() != (self.certificate.epoch, self.certificate.round) {
            return Err(ExportError::NotCertified("last validator-set change"));
        }
        Ok(authority)
    }

    fn check_state(&self, state: &dyn StateRead) -> Result<(), ExportError> {
        let tip = query::tip(state)?;
        let header = &self.header;
        let peaks = mesh30k_ledger::mmr::root(state)?;
        let claims = [
            ("state", self.commitment.state_root == tip.state_root),
            (
                "block",
                tip.block == header.id() && tip.height == header.height,
            ),
            ("time", tip.time == header.time && tip.round == header.round),
            ("block MMR root", peaks == self.commitment.blocks_root),
        ];
        match claims.into_iter().find(|(_, holds)| !holds) {
            Some((what, _)) => Err(ExportError::NotCertified(what)),
            None => Ok(()),
        }
    }

    /// Returns the validator-set change if the last block ends an epoch. An import must store this
    /// change with the state, as a normal commit does.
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
        let handover = ValidatorSetChange::Voted(VotedSetChange {
            header,
            certificate,
            validators: query::validator_set(state)?,
        });
        Ok(authority.pass(&handover).is_ok().then_some(handover))
    }
}
