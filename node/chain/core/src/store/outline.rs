//! Block outlines: an index of the byte offsets within a large block.
//!
//! A full block takes milliseconds to decode. A list of blocks needs only its header, and an
//! account's history needs only one of its transactions. A small block has no outline, and is
//! decoded as a whole.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::storage::{StoreError, Table, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::finality::{Certificate, Header};
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::movement::{Movement, Step};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Height, TxId};

use super::{LedgerStore, STORED_BLOCK_BYTES_MAX, StoredBlock, block_key, corrupt, prefixed};

/// The rest of an outline's key is the height.
const OUTLINE_PREFIX: u8 = b'x';
/// The size from which a stored block has an outline.
const OUTLINED_BYTES_MIN: usize = 8 * 1_024;
/// The size of the length that precedes an encoded list.
const LENGTH_BYTES: usize = 4;

/// The start of the encoding of both a [`StoredBlock`] and its outline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BlockHead {
    pub header: Header,
    /// Number of transactions.
    pub transactions: u32,
}

/// The offsets in an encoded [`StoredBlock`]. Item `i` of a list is between its offsets `i` and
/// `i + 1`.
#[derive(BorshSerialize, BorshDeserialize)]
pub(super) struct Outline {
    head: BlockHead,
    transactions: Vec<u32>,
    outcomes: Vec<u32>,
    /// Each item is the movements of one step: the start, each transaction, and the end.
    steps: Vec<u32>,
}

impl Outline {
    fn of(stored: &StoredBlock) -> Self {
        let StoredBlock {
            block,
            certificate,
            outcomes,
            due,
            movements: _,
            commitment: _,
        } = stored;
        let count = block.transactions.len();

        let mut at = size(&block.header) + LENGTH_BYTES;
        let transactions = offsets(&mut at, block.transactions.iter().map(size));

        at += size(&block.proposer_signature) + size(certificate) + LENGTH_BYTES;
        let outcomes = offsets(&mut at, outcomes.iter().map(size));

        at += size(due) + LENGTH_BYTES;
        let steps = [Step::START]
            .into_iter()
            .chain((0..count).map(Step::of_transaction))
            .chain([Step::END])
            .map(|step| size(stored.movements_at(step)) - LENGTH_BYTES);

        Self {
            head: BlockHead {
                header: block.header,
                transactions: count as u32,
            },
            transactions,
            outcomes,
            steps: offsets(&mut at, steps),
        }
    }
}

/// A final block with the ids of some of its transactions.
pub struct BlockExcerpt {
    pub head: BlockHead,
    pub certificate: Certificate,
    pub ids: Vec<TxId>,
}

/// A final block from which single steps are read.
pub(super) enum BlockReader {
    Decoded(Box<StoredBlock>),
    Outlined(Box<Outline>, Vec<u8>),
}

impl BlockReader {
    pub(super) fn height(&self) -> Height {
        match self {
            Self::Decoded(stored) => stored.block.header.height,
            Self::Outlined(outline, _) => outline.head.header.height,
        }
    }

    /// Returns the transaction at `index` with its outcome.
    pub(super) fn executed(
        &self,
        index: usize,
    ) -> Result<Option<(SignedTransaction, Outcome)>, StoreError> {
        match self {
            Self::Decoded(stored) => {
                let signed = stored.block.transactions.get(index).cloned();
                Ok(signed.zip(stored.outcomes.get(index).cloned()))
            }
            Self::Outlined(outline, bytes) => {
                let signed = item(bytes, &outline.transactions, index);
                let Some((mut signed, mut outcome)) =
                    signed.zip(item(bytes, &outline.outcomes, index))
                else {
                    return Ok(None);
                };
                Ok(Some((take(&mut signed)?, take(&mut outcome)?)))
            }
        }
    }

    fn excerpt(&self, from: usize, limit: usize) -> Result<BlockExcerpt, StoreError> {
        let (head, certificate) = match self {
            Self::Decoded(stored) => {
                let head = BlockHead {
                    header: stored.block.header,
                    transactions: stored.block.transactions.len() as u32,
                };
                (head, stored.certificate.clone())
            }
            Self::Outlined(outline, bytes) => {
                let end = outline.transactions.last().copied().unwrap_or_default();
                let mut rest = bytes.get(end as usize..).unwrap_or_default();
                let (_proposer, certificate): (Signature, Certificate) = take(&mut rest)?;
                (outline.head, certificate)
            }
        };

        let mut ids = Vec::new();
        for index in (from..head.transactions as usize).take(limit) {
            ids.extend(self.executed(index)?.map(|(signed, _)| signed.id()));
        }
        Ok(BlockExcerpt {
            head,
            certificate,
            ids,
        })
    }

    pub(super) fn movements(&self, step: Step) -> Result<Vec<Movement>, StoreError> {
        let (outline, bytes) = match self {
            Self::Decoded(stored) => return Ok(stored.movements_at(step).to_vec()),
            Self::Outlined(outline, bytes) => (outline, bytes),
        };

        let index = step.0.min(outline.head.transactions + 1) as usize;
        let mut rest = item(bytes, &outline.steps, index).unwrap_or_default();
        let mut movements = Vec::new();
        while !rest.is_empty() {
            movements.push(take(&mut rest)?);
        }
        Ok(movements)
    }
}

impl LedgerStore {
    /// Returns the header and the number of transactions of a final block, if it is stored.
    pub fn block_head(&self, height: Height) -> Result<Option<BlockHead>, StoreError> {
        for key in [outline_key(height), block_key(height)] {
            if let Some(bytes) = self.kv.get(Table::Blocks, &key)? {
                return take(&mut bytes.as_slice()).map(Some);
            }
        }
        Ok(None)
    }

    /// Returns a final block with the ids of up to `limit` transactions from index `from`, if it is
    /// stored.
    pub fn block_excerpt(
        &self,
        height: Height,
        from: usize,
        limit: usize,
    ) -> Result<Option<BlockExcerpt>, StoreError> {
        let reader = self.block_reader(height)?;
        reader.map(|it| it.excerpt(from, limit)).transpose()
    }

    pub(super) fn block_reader(&self, height: Height) -> Result<Option<BlockReader>, StoreError> {
        let Some(bytes) = self.kv.get(Table::Blocks, &block_key(height))? else {
            return Ok(None);
        };

        // Earlier releases wrote no outlines.
        if bytes.len() >= OUTLINED_BYTES_MIN
            && let Some(outline) = self.kv.get(Table::Blocks, &outline_key(height))?
        {
            let outline = Box::new(take(&mut outline.as_slice())?);
            return Ok(Some(BlockReader::Outlined(outline, bytes)));
        }
        decode(&bytes, STORED_BLOCK_BYTES_MAX)
            .map(|stored| Some(BlockReader::Decoded(Box::new(stored))))
            .map_err(|error| corrupt("a block", &error))
    }
}

/// Adds the outline of a block to `batch`, if the block's encoding of `bytes` bytes needs one.
pub(super) fn put_outline(batch: &mut WriteBatch, stored: &StoredBlock, bytes: usize) {
    let key = outline_key(stored.block.header.height);
    if bytes >= OUTLINED_BYTES_MIN {
        batch.put(Table::Blocks, key, encode(&Outline::of(stored)));
    } else {
        // A large block of an abandoned branch may have had this height.
        batch.delete(Table::Blocks, key);
    }
}

fn outline_key(height: Height) -> Vec<u8> {
    prefixed(OUTLINE_PREFIX, &height.0.to_be_bytes())
}

/// Returns the length of a value's encoding.
fn size<T: BorshSerialize + ?Sized>(value: &T) -> usize {
    // This fails only for a list of 2^32 or more items, which no block has.
    borsh::object_length(value).unwrap_or(LENGTH_BYTES)
}

/// Returns the offsets of consecutive items that start at `at`, and moves `at` to their end.
fn offsets(at: &mut usize, sizes: impl Iterator<Item = usize>) -> Vec<u32> {
    let mut offsets = vec![*at as u32];
    for size in sizes {
        *at += size;
        offsets.push(*at as u32);
    }
    offsets
}

fn item<'a>(bytes: &'a [u8], offsets: &[u32], index: usize) -> Option<&'a [u8]> {
    let [start, end] = *offsets.get(index..)?.first_chunk()?;
    bytes.get(start as usize..end as usize)
}

/// Decodes the value at the start of `rest`, and advances past it.
fn take<T: BorshDeserialize>(rest: &mut &[u8]) -> Result<T, StoreError> {
    T::deserialize(rest).map_err(|error| StoreError::Corrupt {
        reason: format!("cannot decode a part of a block: {error}"),
    })
}
