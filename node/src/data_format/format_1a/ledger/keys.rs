//! The keys of layout 1a that the conversion reads, rewrites or drops.

use mesh30k_ledger::types::Height;

// In the table of the state.
pub(in super::super) const GLOBALS: &[u8] = b"cg";
pub(super) const TIP: &[u8] = b"mt";
pub(super) const ESCROWS: &[u8] = b"e";
pub(super) const FAUCET_PERIOD: &[u8] = b"cX";
/// Payment schedules. Format 2 keeps only the treasury's streams under this prefix.
pub(super) const SCHEDULES: &[u8] = b"cp";
pub(super) const LOCKED_PAYMENTS: &[u8] = b"c1";
/// Two indexes of the locked payments.
pub(super) const LOCK_INDEXES: [&[u8]; 2] = [b"c2", b"c3"];
/// The due queue. The rest of a key is the lane, the time and the action.
pub(super) const DUE: &[u8] = b"cd";

// In the table of blocks.
pub(super) const BLOCKS: &[u8] = b"b";
/// The receipts that are left of pruned blocks. The rest of a key is the height and the index.
pub(super) const RECEIPTS: &[u8] = b"r";
pub(super) const CARBON_TOTALS: &[u8] = b"c";
/// The order in which receipts and carbon totals are evicted.
pub(super) const EVICTION_QUEUE: &[u8] = b"q";
pub(super) const KEPT_SIZES: &[u8] = b"s";

/// The node's own records that format 2 lacks, or that concern blocks which never became final.
pub(super) const OBSOLETE: [&[u8]; 7] = [
    b"ledger/candidate",
    b"ledger/import",
    b"ledger/prevoted/",
    b"ledger/restart",
    b"ledger/skipped-until",
    b"ledger/stance/",
    b"ledger/statement",
];

/// The start of the keys of the validators' Raft groups, in both Raft tables.
pub(super) const GLOBAL_GROUPS: &[u8] = &[0];

pub(in super::super) fn block(height: Height) -> Vec<u8> {
    [BLOCKS, &height.0.to_be_bytes()].concat()
}
