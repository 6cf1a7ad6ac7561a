//! Variable-length integers (unsigned LEB128) for Borsh fields.
//!
//! Idle nodes keep sending reports and summaries, in which most numbers are small. Each number has
//! exactly one encoding, so a hash or a signature of the bytes stays unambiguous.

use std::io::{self, Read, Write};

/// The length of `u64::MAX`.
const BYTES_MAX: u64 = 10;

pub(crate) fn write<T: Copy + Into<u64>>(value: &T, writer: &mut impl Write) -> io::Result<()> {
    let mut buffer = unsigned_varint::encode::u64_buffer();
    writer.write_all(unsigned_varint::encode::u64((*value).into(), &mut buffer))
}

/// Fails if the number is padded, or too large for `T`.
pub(crate) fn read<T: TryFrom<u128>>(reader: &mut impl Read) -> io::Result<T> {
    // The library drops the bits that overflow its type, so read into a wider one.
    let value =
        unsigned_varint::io::read_u128(reader.take(BYTES_MAX)).map_err(Into::<io::Error>::into)?;
    T::try_from(value).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "varint overflows"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(value: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(&value, &mut bytes).unwrap();
        bytes
    }

    proptest! {
        #[test]
        fn every_number_is_read_back(bits: u64, shift in 0..64) {
            let value = bits >> shift;
            prop_assert_eq!(read::<u64>(&mut &*encoded(value)).unwrap(), value);
            prop_assert_eq!(read::<u32>(&mut &*encoded(value)).ok(), u32::try_from(value).ok());
        }

        #[test]
        fn number_has_one_encoding(
            mut bytes in prop::collection::vec(0x80..=0xff_u8, 0..20),
            last in 0..8_u8,
        ) {
            bytes.push(last);
            if let Ok(value) = read::<u64>(&mut &*bytes) {
                prop_assert_eq!(encoded(value), bytes);
            }
        }
    }
}
