//! Decodes and merges the outputs of the built-in `carbon_aggregate` module.

use std::collections::BTreeMap;

/// Size of the header that precedes the entries, in bytes.
const HEADER_BYTES: usize = 24;
const ENTRY_BYTES: usize = 48;
/// Maximum number of entries in one output.
const MAX_ENTRIES: usize = 64;
/// Magic bytes at the start of every output.
const MAGIC: &[u8; 4] = b"MCA1";

/// Error returned when an aggregate cannot be decoded or merged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AggregateError {
    /// The magic bytes are wrong.
    #[error("not a carbon aggregate: it does not begin with MCA1")]
    Magic,
    /// The length does not match the number of entries.
    #[error("invalid carbon aggregate: {entries} entries (limit 64) require {expected} bytes, but it has {length}")]
    Length { entries: usize, expected: usize, length: usize },
    /// An entry's name is not printable ASCII, or the names are not in ascending order.
    #[error("entry {index} of a carbon aggregate has an invalid or out-of-order name")]
    Name { index: usize },
    /// A sum overflowed. This cannot happen with real data.
    #[error("cannot merge carbon aggregates: a sum overflowed")]
    Overflow,
}

/// Carbon intensity statistics of one balancing authority (grid operator).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Authority {
    /// Number of hours for which the data has a value.
    pub hours: u64,
    /// Number of hours for which the data has no value.
    pub missing_hours: u64,
    /// Sum of the hourly values, mg/kWh.
    pub sum_mg_per_kwh: u64,
    /// Smallest value, mg/kWh; `u64::MAX` if there is none.
    pub min_mg_per_kwh: u64,
    /// Largest value, mg/kWh; 0 if there is none.
    pub max_mg_per_kwh: u64,
}

impl Authority {
    /// Returns the mean of the hourly values in mg/kWh, rounded down. Returns `None` if no hour has a value.
    #[must_use]
    pub fn mean_mg_per_kwh(&self) -> Option<u64> {
        self.sum_mg_per_kwh.checked_div(self.hours)
    }

    fn merged(self, other: Self) -> Option<Self> {
        Some(Self {
            hours: self.hours.checked_add(other.hours)?,
            missing_hours: self.missing_hours.checked_add(other.missing_hours)?,
            sum_mg_per_kwh: self.sum_mg_per_kwh.checked_add(other.sum_mg_per_kwh)?,
            min_mg_per_kwh: self.min_mg_per_kwh.min(other.min_mg_per_kwh),
            max_mg_per_kwh: self.max_mg_per_kwh.max(other.max_mg_per_kwh),
        })
    }
}

/// The statistics of one or more parts of the CSV data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CarbonAggregate {
    /// Number of data lines read.
    pub lines: u64,
    /// Number of those lines that were rejected as malformed.
    pub refused: u64,
    /// Statistics by name of the balancing authority.
    pub authorities: BTreeMap<String, Authority>,
}

impl CarbonAggregate {
    /// Decodes the module's output.
    ///
    /// # Errors
    /// Returns [`AggregateError`] if the bytes are not a valid output of the module.
    pub fn decode(bytes: &[u8]) -> Result<Self, AggregateError> {
        if bytes.get(..4) != Some(MAGIC.as_slice()) {
            return Err(AggregateError::Magic);
        }
        let entries = bytes.get(4..8).and_then(|b| b.try_into().ok()).map_or(0, u32::from_le_bytes) as usize;
        let expected = ENTRY_BYTES.saturating_mul(entries).saturating_add(HEADER_BYTES);
        if entries > MAX_ENTRIES || expected != bytes.len() {
            return Err(AggregateError::Length { entries, expected, length: bytes.len() });
        }
        let mut words = bytes
            .get(8..)
            .unwrap_or_default()
            .chunks_exact(8)
            .map(|word| word.try_into().map_or(0, u64::from_le_bytes));
        let mut word = || words.next().unwrap_or(0);
        let mut aggregate = Self { lines: word(), refused: word(), authorities: BTreeMap::new() };
        let mut previous = 0;
        for index in 0..entries {
            let packed = word();
            let name = unpack(packed).filter(|_| packed > previous).ok_or(AggregateError::Name { index })?;
            previous = packed;
            let authority = Authority {
                hours: word(),
                missing_hours: word(),
                sum_mg_per_kwh: word(),
                min_mg_per_kwh: word(),
                max_mg_per_kwh: word(),
            };
            aggregate.authorities.insert(name, authority);
        }
        Ok(aggregate)
    }

    /// Merges another aggregate into this one. The order of merging does not affect the result.
    ///
    /// # Errors
    /// Returns [`AggregateError::Overflow`] if a sum overflows. This aggregate is then unchanged.
    pub fn merge(&mut self, other: &Self) -> Result<(), AggregateError> {
        let mut next = self.clone();
        next.lines = next.lines.checked_add(other.lines).ok_or(AggregateError::Overflow)?;
        next.refused = next.refused.checked_add(other.refused).ok_or(AggregateError::Overflow)?;
        for (name, theirs) in &other.authorities {
            let merged = match next.authorities.get(name) {
                Some(ours) => ours.merged(*theirs).ok_or(AggregateError::Overflow)?,
                None => *theirs,
            };
            next.authorities.insert(name.clone(), merged);
        }
        *self = next;
        Ok(())
    }
}

/// Decodes a name packed into a `u64`. The first letter is in the most significant byte, and unused bytes are zero.
fn unpack(packed: u64) -> Option<String> {
    let bytes = packed.to_be_bytes();
    let len = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    let (name, padding) = bytes.split_at(len);
    let valid = !name.is_empty() && name.iter().all(u8::is_ascii_graphic) && padding.iter().all(|byte| *byte == 0);
    valid.then(|| String::from_utf8_lossy(name).into_owned())
}
