//! Samples of every enum variant of a message, for the wire fixtures.
//!
//! The samples come from the message's decoder, so they cannot fall behind its type. The decoder
//! reads placeholder values, with one element in each list. A byte is an enum's tag if the decoder
//! calls the value 255 there an unknown variant. Each variant then gets a sample, at any depth. The
//! samples are well-formed, but their signatures are not valid.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{CodecError, decode, encode};
use mesh30k_ledger::parameters::Parameter;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::request::{Request, Table, Visitor};

const PARAMETER_COUNT: [u8; 4] = (Parameter::ALL.len() as u32).to_le_bytes();
/// Borsh reports an unknown variant of these standard enums with its own messages.
const STANDARD_ENUM_ERRORS: [&str; 3] = ["Invalid Result", "Invalid IpAddr", "Invalid SocketAddr"];
/// Postcard writes a tag as a varint, so a byte from this value on is not a whole tag.
const POSTCARD_TAG_LIMIT: u8 = 0x80;
/// Number of zeros from which a postcard decoder reads the rest of a message.
const PADDING_BYTES: usize = 1_024;

/// Decodes bytes. Returns their new encoding, and a text that contains the names of their variants.
pub type Read = fn(&[u8]) -> Option<(Vec<u8>, String)>;

/// A type that nodes exchange.
pub struct Message {
    pub name: &'static str,
    pub read: Read,
    /// Extends the start of an encoding to a whole message.
    complete: fn(&[u8]) -> Result<Completed, Rejected>,
    /// Every tag is less than this value.
    tag_limit: u8,
}

/// An encoded message.
pub struct Sample {
    pub bytes: Vec<u8>,
    /// The names of the variants for which this is the sample.
    pub variants: Vec<String>,
}

struct Completed {
    bytes: Vec<u8>,
    /// The offsets of the bytes that may be tags.
    tags: Vec<usize>,
}

#[derive(Debug, PartialEq, Eq)]
enum Rejected {
    UnknownVariant,
    Invalid,
}

impl Message {
    /// Describes a type that is encoded with Borsh.
    pub fn borsh<T: BorshDeserialize + BorshSerialize + Debug>(name: &'static str) -> Self {
        Self {
            name,
            read: read_borsh::<T>,
            complete: complete_borsh::<T>,
            tag_limit: u8::MAX,
        }
    }

    /// Describes the requests of a lane, and the answer to each.
    pub fn table<T: Table + BorshDeserialize + Debug>(name: &'static str) -> Vec<Self> {
        let mut messages = vec![Self::borsh::<T>(name)];
        T::visit(&mut messages);
        messages
    }

    /// Describes a type that is encoded with postcard.
    pub fn postcard<T: DeserializeOwned + Serialize>(name: &'static str) -> Self {
        Self {
            name,
            read: read_postcard::<T>,
            complete: complete_postcard::<T>,
            tag_limit: POSTCARD_TAG_LIMIT,
        }
    }
}

impl Visitor for Vec<Message> {
    fn request<T: Table, R: Request<T>>(&mut self) {
        self.push(Message::borsh::<R::Answer>(R::NAME));
    }
}

fn read_borsh<T: BorshDeserialize + BorshSerialize + Debug>(
    bytes: &[u8],
) -> Option<(Vec<u8>, String)> {
    let value: T = decode(bytes, bytes.len()).ok()?;
    Some((encode(&value), format!("{value:?}")))
}

fn read_postcard<T: DeserializeOwned + Serialize>(bytes: &[u8]) -> Option<(Vec<u8>, String)> {
    let value: T = postcard::from_bytes(bytes).ok()?;
    // Some of these types lack `Debug`, and JSON cannot express every map.
    Some((
        postcard::to_vec(&value).ok()?,
        serde_json::to_string(&value).unwrap_or_default(),
    ))
}

/// Returns the values that a decoder gets in turn if it rejects a placeholder of `width` bytes.
fn alternatives(width: usize) -> &'static [&'static [u8]] {
    match width {
        // The length of a chain name, or the letter of a name.
        1 => &[&[1], b"a"],
        4 => &[&PARAMETER_COUNT],
        // A region, a zone or an agent name.
        _ => &[b"DE"],
    }
}

/// Serves the start of an encoding, and then invents the rest.
struct Placeholders<'a> {
    bytes: Vec<u8>,
    at: usize,
    tags: Vec<usize>,
    /// The offset and the width of each invented value.
    invented: Vec<(usize, usize)>,
    /// Maps the offset of a rejected placeholder to its index in [`alternatives`].
    replaced: &'a BTreeMap<usize, usize>,
}

impl io::Read for Placeholders<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let end = self.at + buffer.len();
        if self.bytes.len() < end {
            // Borsh reads a tag as one byte, and a length as four. Other values differ, which shows
            // a moved field.
            let placeholder = match buffer.len() {
                1 => [0],
                4 => [1],
                _ => [(self.at % 127 + 1) as u8],
            };
            let alternative = self
                .replaced
                .get(&self.at)
                .map(|index| alternatives(buffer.len())[*index]);
            self.bytes
                .extend_from_slice(alternative.unwrap_or(&placeholder));
            self.bytes.resize(end, 0);
            self.invented.push((self.at, buffer.len()));
        }
        self.tags.extend((buffer.len() == 1).then_some(self.at));
        buffer.copy_from_slice(&self.bytes[self.at..end]);
        self.at = end;
        Ok(buffer.len())
    }
}

fn is_unknown_variant(error: &CodecError) -> bool {
    let CodecError::Malformed { reason, .. } = error else {
        return false;
    };
    error.is_unknown_variant()
        || STANDARD_ENUM_ERRORS
            .iter()
            .any(|start| reason.starts_with(start))
}

fn complete_borsh<T: BorshDeserialize + BorshSerialize>(
    start: &[u8],
) -> Result<Completed, Rejected> {
    if decode::<T>(start, start.len()).is_err_and(|error| is_unknown_variant(&error)) {
        return Err(Rejected::UnknownVariant);
    }
    let mut replaced = BTreeMap::new();
    loop {
        let mut reader = Placeholders {
            bytes: start.to_vec(),
            at: 0,
            tags: Vec::new(),
            invented: Vec::new(),
            replaced: &replaced,
        };
        let is_decoded = T::deserialize_reader(&mut reader).is_ok();
        let Placeholders {
            bytes,
            tags,
            invented,
            ..
        } = reader;
        if is_decoded {
            return Ok(Completed { bytes, tags });
        }
        // The decoder rejects the last value, or the length before it.
        let next_alternative = |&(offset, width): &(usize, usize)| {
            let index = replaced.get(&offset).map_or(0, |index: &usize| index + 1);
            (index < alternatives(width).len()).then_some((offset, index))
        };
        let (offset, index) = invented
            .iter()
            .rev()
            .take(2)
            .find_map(next_alternative)
            .ok_or(Rejected::Invalid)?;
        replaced.retain(|earlier, _| *earlier < offset);
        replaced.insert(offset, index);
    }
}

fn complete_postcard<T: DeserializeOwned + Serialize>(start: &[u8]) -> Result<Completed, Rejected> {
    let mut bytes = start.to_vec();
    bytes.resize(start.len() + PADDING_BYTES, 0);
    // An unfinished varint at the end of `start` includes the first zero.
    let is_unfinished = start.last().is_some_and(|byte| *byte >= POSTCARD_TAG_LIMIT);
    let given = start.len() + usize::from(is_unfinished);
    loop {
        let mut decoder = postcard::Deserializer::from_bytes(&bytes);
        let decoded = T::deserialize(&mut decoder);
        let end = bytes.len() - decoder.finalize().expect("a slice has a remainder").len();
        match decoded {
            Ok(value) => {
                bytes.truncate(end);
                // A sample must be the canonical encoding of its value.
                if postcard::to_vec(&value).expect("a decoded value can be encoded") != bytes {
                    return Err(Rejected::Invalid);
                }
                return Ok(Completed {
                    tags: (0..end).collect(),
                    bytes,
                });
            }
            Err(postcard::DeserializerError::Custom(_)) if end <= given => {
                return Err(Rejected::UnknownVariant);
            }
            // The member of a Raft vote is encoded as an `Option`, but `None` is rejected.
            Err(postcard::DeserializerError::Custom(_)) if bytes[end - 1] == 0 => {
                bytes[end - 1] = 1
            }
            Err(_) => return Err(Rejected::Invalid),
        }
    }
}

/// Finds samples. It visits each enum once, in the first message that contains it.
#[derive(Default)]
pub struct Explorer {
    /// The visited enums, as the name and the relative size of each variant.
    visited: BTreeSet<Vec<(String, usize)>>,
}

impl Explorer {
    /// Returns samples of a message, and of all its variants that no earlier message contains.
    ///
    /// # Panics
    /// Panics if the decoder rejects all placeholders. Add a value that it accepts to
    /// `alternatives`.
    pub fn samples(&mut self, message: &Message) -> Vec<Sample> {
        let first = (message.complete)(&[])
            .unwrap_or_else(|_| panic!("no placeholders fit {}", message.name));
        self.explore(message, first, 0, Vec::new())
    }

    /// Varies the bytes from the offset `from` on.
    fn explore(
        &mut self,
        message: &Message,
        mut sample: Completed,
        mut from: usize,
        path: Vec<String>,
    ) -> Vec<Sample> {
        while let Some(at) = sample.tags.iter().copied().find(|at| *at >= from) {
            from = at + 1;
            let with = |byte: u8| (message.complete)(&[&sample.bytes[..at], &[byte]].concat());
            if with(u8::MAX).err() != Some(Rejected::UnknownVariant) {
                // Prefer `Some` to `None`, and a list with an element to an empty one.
                if let Some(filled) = with(1)
                    .ok()
                    .filter(|filled| filled.bytes.len() != sample.bytes.len())
                {
                    sample = filled;
                }
                continue;
            }
            // Explicit tags may have gaps.
            let known = (0..message.tag_limit)
                .map(with)
                .filter(|it| !matches!(it, Err(Rejected::UnknownVariant)));
            let variants: Vec<Completed> = known
                .map(|it| {
                    it.unwrap_or_else(|_| {
                        panic!("no placeholders fit a variant of {} {path:?}", message.name)
                    })
                })
                .collect();
            assert!(
                !variants.is_empty(),
                "an enum in {} {path:?} has no variants",
                message.name
            );
            let names = variant_names(message, &variants);
            let sizes = variants
                .iter()
                .map(|variant| variant.bytes.len().wrapping_sub(variants[0].bytes.len()));
            if self
                .visited
                .insert(names.iter().cloned().zip(sizes).collect())
            {
                let mut samples = Vec::new();
                for (variant, name) in variants.into_iter().zip(names) {
                    let path = path
                        .iter()
                        .cloned()
                        .chain((!name.is_empty()).then_some(name))
                        .collect();
                    samples.extend(self.explore(message, variant, from, path));
                }
                return samples;
            }
        }
        // A type with its own `Debug` may print a value instead of a name.
        let text = (message.read)(&sample.bytes)
            .map(|(_, text)| text)
            .unwrap_or_default();
        let variants = path
            .into_iter()
            .filter(|name| text.contains(name.as_str()))
            .collect();
        vec![Sample {
            bytes: sample.bytes,
            variants,
        }]
    }
}

/// Returns the word at which the texts of the variants first differ. It is empty if there is only
/// one variant.
fn variant_names(message: &Message, variants: &[Completed]) -> Vec<String> {
    let text = |variant: &Completed| {
        (message.read)(&variant.bytes).map_or_else(Vec::new, |(_, text)| text.into_bytes())
    };
    let texts: Vec<Vec<u8>> = variants.iter().map(text).collect();
    let first = &texts[0];
    let differs =
        (0..first.len()).find(|at| texts.iter().any(|text| text.get(*at) != first.get(*at)));
    let Some(differs) = differs else {
        return vec![String::new(); variants.len()];
    };
    let start = first[..differs]
        .iter()
        .rposition(|byte| !byte.is_ascii_alphanumeric())
        .map_or(0, |at| at + 1);
    let word = |text: &Vec<u8>| -> String {
        // A variant with fields starts with a brace in JSON.
        let rest = text
            .iter()
            .skip(start)
            .map(|byte| char::from(*byte))
            .skip_while(|it| !it.is_ascii_alphanumeric());
        rest.take_while(char::is_ascii_alphanumeric).collect()
    };
    texts.iter().map(word).collect()
}
