//! Merges a module's data segments before it is compiled.
//!
//! Wasmtime compiles the initialisation of all segments into one function. Go, Wizer and Binaryen
//! split the data at runs of zeros into up to 100,000 segments, which is more than Cranelift can
//! compile. The merged module has the same initial memory, and every segment keeps its index. The
//! result depends only on the module, so all hosts count the same fuel.
//!
//! The format is that
//! of <https://webassembly.github.io/spec/core/binary/modules.html#data-section>.

/// A module with at most this many segments compiles quickly, and stays unchanged.
const UNMERGED_SEGMENTS_MAX: usize = 100;
/// The longest run of zeros that is filled in, in bytes. A valid module has at most 100,000
/// segments, so it grows by less than 25 MiB.
const GAP_BYTES_MAX: usize = 256;

const HEADER_BYTES: usize = 8;
const DATA_SECTION: u8 = 11;
const ACTIVE: u8 = 0;
const PASSIVE: u8 = 1;
const I32_CONST: u8 = 0x41;
const END: u8 = 0x0b;

#[derive(Default)]
struct Segment {
    /// The address of an active segment. `None` for a passive one.
    address: Option<usize>,
    bytes: Vec<u8>,
}

/// Returns a valid module with neighbouring segments merged. Returns `None` if it has few segments,
/// or one whose address is not a plain constant.
pub(super) fn merged(module: &[u8]) -> Option<Vec<u8>> {
    let mut rest = module.get(HEADER_BYTES..)?;
    let (before, section) = loop {
        let before = module.get(..module.len() - rest.len())?;
        let id = *rest.split_off_first()?;
        let section = read_bytes(&mut rest)?;
        if id == DATA_SECTION {
            break (before, section);
        }
    };
    let segments =
        read_segments(section).filter(|segments| segments.len() > UNMERGED_SEGMENTS_MAX)?;
    let section = encode(&merge(segments));
    Some(
        [
            before,
            &[DATA_SECTION],
            &leb128(section.len() as i64),
            &section,
            rest,
        ]
        .concat(),
    )
}

/// Appends each active segment to the one before it, if only a short gap of untouched memory
/// separates them.
///
/// An empty passive segment takes its place, because an active segment is empty too once the
/// program runs.
fn merge(segments: Vec<Segment>) -> Vec<Segment> {
    let mut merged: Vec<Segment> = Vec::with_capacity(segments.len());
    // The end of all memory that is initialised so far, and the latest active segment if it ends
    // there.
    let mut top = 0;
    let mut open: Option<usize> = None;
    for segment in segments {
        let Some(address) = segment.address else {
            merged.push(segment);
            continue;
        };

        let end = address + segment.bytes.len();
        let gap = address.checked_sub(top).filter(|gap| *gap <= GAP_BYTES_MAX);
        if let Some((index, gap)) = open.zip(gap) {
            let bytes = &mut merged[index].bytes;
            bytes.resize(bytes.len() + gap, 0);
            bytes.extend(segment.bytes);
            merged.push(Segment::default());
        } else {
            open = (end >= top).then_some(merged.len());
            merged.push(segment);
        }
        top = top.max(end);
    }
    merged
}

fn read_segments(mut section: &[u8]) -> Option<Vec<Segment>> {
    let mut segments = Vec::new();
    for _ in 0..read_leb128(&mut section, false)? {
        let address = match *section.split_off_first()? {
            PASSIVE => None,
            ACTIVE => {
                section = section.strip_prefix(&[I32_CONST])?;
                let address = read_leb128(&mut section, true)?;
                section = section.strip_prefix(&[END])?;
                Some(address)
            }
            _ => return None,
        };
        segments.push(Segment {
            address,
            bytes: read_bytes(&mut section)?.to_vec(),
        });
    }
    Some(segments)
}

fn read_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = read_leb128(rest, false)?;
    rest.split_off(..length)
}

/// Reads a 32-bit number. A negative one stands for an address above 2 GiB.
fn read_leb128(rest: &mut &[u8], is_signed: bool) -> Option<usize> {
    let mut value = 0_i64;
    for shift in (0..35).step_by(7) {
        let byte = *rest.split_off_first()?;
        value |= i64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            if is_signed && byte >= 0x40 {
                value |= -1 << (shift + 7);
            }
            return Some(value as u32 as usize);
        }
    }
    None
}

fn encode(segments: &[Segment]) -> Vec<u8> {
    let mut section = leb128(segments.len() as i64).to_vec();
    for Segment { address, bytes } in segments {
        match address {
            Some(address) => {
                section.extend([ACTIVE, I32_CONST]);
                section.extend(leb128((*address as i32).into()));
                section.push(END);
            }
            None => section.push(PASSIVE),
        }
        section.extend(leb128(bytes.len() as i64));
        section.extend(bytes);
    }
    section
}

/// Encodes a signed or unsigned 32-bit number in five bytes, which the format allows for any value.
fn leb128(value: i64) -> [u8; 5] {
    let group = |shift: u32| (value >> shift) as u8 & 0x7f;
    [
        group(0) | 0x80,
        group(7) | 0x80,
        group(14) | 0x80,
        group(21) | 0x80,
        group(28),
    ]
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;
    use wasmtime::Module;

    use super::*;
    use crate::worker::engine;

    /// Returns the memory after instantiation, and what `memory.init` then finds in each segment.
    fn instantiate(segments: &[Segment]) -> (Vec<u8>, Vec<Vec<u8>>) {
        let mut memory = Vec::new();
        let mut left = Vec::new();
        for Segment { address, bytes } in segments {
            let Some(address) = *address else {
                left.push(bytes.clone());
                continue;
            };
            // The length is the smallest memory in which the instantiation does not trap.
            memory.resize(memory.len().max(address + bytes.len()), 0);
            memory[address..][..bytes.len()].copy_from_slice(bytes);
            left.push(Vec::new());
        }
        (memory, left)
    }

    proptest! {
        #[test]
        fn merging_keeps_the_memory_and_the_indices(
            drawn in vec((option::weighted(0.9, 0..600_usize), vec(1..=255_u8, 0..100)), 0..12),
        ) {
            let segments: Vec<_> = drawn.into_iter().map(|(address, bytes)| Segment { address, bytes }).collect();
            let expected = instantiate(&segments);
            let found = instantiate(&read_segments(&encode(&merge(segments))).unwrap());
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn merged_module_is_valid_with_any_constant_address() {
        let module = |address: &str| {
            let data = format!(r#"(data {address} "x")"#).repeat(UNMERGED_SEGMENTS_MAX + 1);
            wat::parse_str(format!("(module (memory 1) (func (data.drop 100)) {data})")).unwrap()
        };
        for address in [0, 63, 64, i32::MAX, i32::MIN, -1] {
            let module = merged(&module(&format!("(i32.const {address})"))).unwrap();
            Module::validate(&engine::new().unwrap(), &module).unwrap();
            let encoded = [&[I32_CONST][..], &leb128(address.into()), &[END]].concat();
            assert!(
                module.windows(encoded.len()).any(|bytes| bytes == encoded),
                "{address}"
            );
        }
        assert!(merged(&module("(offset (i32.add (i32.const 1) (i32.const 2)))")).is_none());
    }
}
