//! The ledger in a running node: ordered by Raft and certified where this node is a validator, followed and checked
//! where it is not.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod announcer;
mod driver;
mod epochs;
mod evidence;
pub mod foundation;
mod halt;
mod handle;
mod host_key;
mod manifest_parts;
mod observer;
pub mod own;
mod peers;
mod recall;
mod recent;
mod requests;
mod roll_call;
mod snapshot_server;
mod snapshot_sync;
mod sponsor;
mod standstill;
mod start;
mod submission;
mod submission_queue;
mod sync;
mod upgrade;
mod validator_set_proof;
mod wire;

pub use mesh30k_chain::{LedgerStore, Mempool, PoolRefusal, SignatureCache, StoredBlock};

pub use announcer::Announcer;
pub use evidence::{EvidenceRow, EvidenceSort, EvidenceState};
pub use halt::read as halt_report;
pub use handle::{ChainStatus, FinalBlockTip, LedgerHandle, StateProofError, SubmitError, TxStatus, halt_path};
pub use sponsor::{HARDER_MAX, Puzzle, Solution};
pub use start::{LedgerParts, LedgerService, LedgerStartError, account_of, open_sign_log, start};
pub use wire::{Announcement, SponsorAnswer, SponsorRequest, SyncAnswer, SyncRequest, TxMessage, ValidatorNotice};

use mesh30k_runtime::supervise::end_process;

/// Ends the process: state that can't be read or written must not be built upon. A restart resumes from what is final.
fn stop_process(error: &dyn std::fmt::Display) -> ! {
    end_process(format_args!("its ledger can't be trusted any more ({error}); check the disk, then start it again"))
}
