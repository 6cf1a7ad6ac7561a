//! The answer to a [`Read`](crate::wire::Read), without copies of its content.
//!
//! These functions write and read the Borsh encoding of an `Option<Data>`, which ends with the bytes
//! of the range. Borsh itself would copy those once to send them, and twice to receive them.

use std::io;

use borsh::BorshDeserialize as _;
use bytes::Bytes;
use mesh30k_ledger::codec::{self, CodecError};

use crate::buffers::Buffers;

/// An `Option<Data>` up to the length of `Data::encoded`.
type Header = Option<(u64, Option<u32>)>;

/// Returns an answer with a range of `encoded_bytes`, which `fill` writes as for
/// [`Buffers::filled`].
pub(crate) fn encode(
    buffers: &Buffers,
    available: u64,
    encoded_bytes: usize,
    fill: impl FnOnce(&mut [u8]) -> io::Result<()>,
) -> io::Result<Bytes> {
    let length = u32::try_from(encoded_bytes).map_err(io::Error::other)?;
    let header = codec::encode::<Header>(&Some((available, Some(length))));
    buffers.filled(header.len() + encoded_bytes, |buffer| {
        let (start, encoded) = buffer.split_at_mut(header.len());
        start.copy_from_slice(&header);
        fill(encoded)
    })
}

/// Returns the fields of the answer's [`Data`](crate::wire::Data).
pub(crate) fn decode(answer: Bytes) -> Result<Option<(u64, Option<Bytes>)>, CodecError> {
    let malformed = |reason| CodecError::Malformed {
        at: 0,
        bytes: answer.len(),
        reason,
    };
    let mut rest = &answer[..];
    let header = Header::deserialize(&mut rest).map_err(|error| malformed(error.to_string()))?;
    let declared_bytes = header.and_then(|(_, length)| length).unwrap_or(0);
    if rest.len() != declared_bytes as usize {
        let reason = format!("the range declares {declared_bytes} bytes");
        return Err(malformed(reason));
    }

    let encoded = answer.slice(answer.len() - rest.len()..);
    Ok(header.map(|(available, length)| (available, length.map(|_| encoded))))
}

#[cfg(test)]
mod tests {
    use mesh30k_runtime::request::Request as _;
    use proptest::prelude::*;

    use super::*;
    use crate::wire::{Data, Read};

    proptest! {
        #[test]
        fn agrees_with_borsh(fields: Option<(u64, Option<Vec<u8>>)>, cut: usize) {
            let data = fields.clone().map(|(available, encoded)| Data { available, encoded });
            let answer = Read::answer(&data);
            let expected = fields.map(|(available, encoded)| (available, encoded.map(Bytes::from)));
            prop_assert_eq!(&decode(answer.clone()).unwrap(), &expected);
            prop_assert!(decode(answer.slice(..cut % answer.len())).is_err());
            prop_assert!(decode([&answer[..], &[0]].concat().into()).is_err());

            if let Some((available, Some(bytes))) = expected {
                let ours = encode(&Buffers::default(), available, bytes.len(), |encoded| {
                    encoded.copy_from_slice(&bytes);
                    Ok(())
                });
                prop_assert_eq!(ours.unwrap(), answer);
            }
        }
    }
}
