//! The line of one record: `LENGTH CHECKSUM JSON` and a newline.

use super::{Damage, RECORD_BYTES_MAX};

/// The form of the bytes before the JSON: `d` is a decimal digit and `x` a hexadecimal one.
const PREFIX_FORM: &[u8] = b"dddddddd xxxxxxxxxxxxxxxx ";
const LENGTH_DIGITS: usize = 8;
/// Maximum length of a line, with its newline.
pub(super) const BYTES_MAX: usize = PREFIX_FORM.len() + RECORD_BYTES_MAX + 1;
/// Every disk writes whole multiples of this many bytes.
const SECTOR_BYTES: u64 = 512;

/// The first bytes of the BLAKE3 hash of the previous checksum and a record's JSON.
pub(super) type Checksum = [u8; 8];

/// Appends the line of a record to `bytes`, and returns its checksum.
pub(super) fn write(bytes: &mut Vec<u8>, previous: Checksum, json: &[u8]) -> Checksum {
    let (prefix, checksum) = prefix_of(previous, json);
    bytes.extend_from_slice(prefix.as_bytes());
    bytes.extend_from_slice(json);
    bytes.push(b'\n');
    checksum
}

/// Verifies a line without its newline, and returns its JSON and checksum.
pub(super) fn verify(line: &[u8], previous: Checksum) -> Result<(&[u8], Checksum), Damage> {
    let (prefix, json) = line
        .split_at_checked(PREFIX_FORM.len())
        .ok_or(Damage::Malformed)?;
    if declared_length(prefix) != Some(json.len()) {
        return Err(Damage::Malformed);
    }
    let (expected, checksum) = prefix_of(previous, json);
    if prefix == expected.as_bytes() {
        Ok((json, checksum))
    } else {
        Err(Damage::Checksum)
    }
}

/// Returns whether an interrupted append can have left `tail`, which starts at `offset` and has no
/// newline.
pub(super) fn is_torn(tail: &[u8], offset: u64) -> bool {
    let written_bytes = tail
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1);
    let (written, zeros) = tail.split_at(written_bytes);

    let is_sector_start = (offset + written_bytes as u64).is_multiple_of(SECTOR_BYTES);
    if !zeros.is_empty() && !written.is_empty() && !is_sector_start {
        return false;
    }

    let has_form = written
        .iter()
        .zip(PREFIX_FORM)
        .all(|(byte, form)| match form {
            b'd' => byte.is_ascii_digit(),
            b'x' => byte.is_ascii_hexdigit(),
            _ => byte == form,
        });
    let Some((prefix, json)) = written.split_at_checked(PREFIX_FORM.len()) else {
        return has_form;
    };
    let Some(length) = declared_length(prefix) else {
        return false;
    };

    // One zero in place of the newline may be a changed byte.
    let is_newline_zeroed = json.len() == length && zeros.len() == 1;
    has_form && json.len() <= length && !is_newline_zeroed
}

fn prefix_of(previous: Checksum, json: &[u8]) -> (String, Checksum) {
    let mut checksum = Checksum::default();
    blake3::Hasher::new()
        .update(&previous)
        .update(json)
        .finalize_xof()
        .fill(&mut checksum);
    (
        format!("{:08} {:016x} ", json.len(), u64::from_be_bytes(checksum)),
        checksum,
    )
}

fn declared_length(prefix: &[u8]) -> Option<usize> {
    let length = str::from_utf8(prefix.get(..LENGTH_DIGITS)?)
        .ok()?
        .parse()
        .ok()?;
    (length <= RECORD_BYTES_MAX).then_some(length)
}
