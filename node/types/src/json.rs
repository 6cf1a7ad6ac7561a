//! Checks untrusted JSON before it is parsed.
//!
//! `serde_json::Value` alone is not safe for such input. A value of a few bytes can take a hundred
//! times as much memory. And after one reserved key, it parses a string as further JSON with a new
//! recursion limit, so nested strings overflow the stack, which aborts the process.

use std::io::{Cursor, Write as _};

use memchr::{memchr, memchr_iter, memchr2};
use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Error, Result};

const RESERVED_KEY: &str = "$serde_json::private::RawValue";
/// The length of the reserved key's longest spelling, with quotes and with every character escaped.
const RESERVED_KEY_BYTES_MAX: usize = 6 * RESERVED_KEY.len() + 2;
/// The estimated memory of a parsed value. The next two constants are for an array and an object,
/// each with its first value. Strings are not included.
const VALUE_BYTES: usize = 64;
const ARRAY_BYTES: usize = 160;
const OBJECT_BYTES: usize = 700;
/// Maximum estimated memory of a parsed document. It allows a batch of 2,048 embeddings with 3,072
/// dimensions.
const PARSED_BYTES_MAX: usize = 512 << 20;
const ERROR_BYTES_MAX: usize = 2_000;

#[derive(Default)]
struct Size {
    values: usize,
    parsed_bytes: usize,
}

impl Size {
    /// Adds the values that start in `text`, which has no string.
    fn add(&mut self, text: &[u8]) {
        for (mark, bytes) in [
            (b',', VALUE_BYTES),
            (b'[', ARRAY_BYTES),
            (b'{', OBJECT_BYTES),
        ] {
            let count = memchr_iter(mark, text).count();
            self.values = self.values.saturating_add(count);
            self.parsed_bytes = self
                .parsed_bytes
                .saturating_add(count.saturating_mul(bytes));
        }
    }
}

/// Returns an upper bound on the number of array items and object members in `json`.
///
/// # Errors
/// Fails if `json` has the reserved key, which can hide any number of values.
pub fn count_values(json: &[u8]) -> Result<usize> {
    measure(json).map(|size| size.values)
}

/// Returns the estimated memory of `json` as a `serde_json::Value`, in bytes, without any text.
///
/// # Errors
/// As for [`count_values`].
pub fn parsed_bytes(json: &[u8]) -> Result<usize> {
    measure(json).map(|size| size.parsed_bytes)
}

/// Parses JSON from a peer, a caller or a model.
///
/// # Errors
/// Fails if `json` is not a `T`, has the reserved key, or would take too much memory.
pub fn parse_untrusted<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    let Size {
        values,
        parsed_bytes,
    } = measure(json)?;
    if parsed_bytes > PARSED_BYTES_MAX {
        return Err(Error::custom(format!(
            "its {values} values need about {parsed_bytes} bytes of memory, but the limit is \
             {PARSED_BYTES_MAX}"
        )));
    }
    serde_json::from_slice(json)
}

/// Returns the start of an error's text. The whole text can quote a string of the input, at six
/// times its size.
pub fn error_text(error: &Error) -> String {
    let mut buffer = Cursor::new([0_u8; ERROR_BYTES_MAX]);
    let is_cut = write!(buffer, "{error}").is_err();
    let written = buffer
        .get_ref()
        .get(..buffer.position() as usize)
        .unwrap_or_default();
    format!(
        "{}{}",
        String::from_utf8_lossy(written),
        if is_cut { "..." } else { "" }
    )
}

fn measure(json: &[u8]) -> Result<Size> {
    let mut size = Size::default();
    let mut rest = json;
    loop {
        let (between, quoted) = rest.split_at(memchr(b'"', rest).unwrap_or(rest.len()));
        size.add(between);

        // The parser reports a string without an end.
        let Some((string, after)) = split_string(quoted) else {
            return Ok(size);
        };
        if is_reserved(string) && after.trim_ascii_start().starts_with(b":") {
            return Err(Error::custom(format!(
                "the key `{RESERVED_KEY}` is reserved"
            )));
        }
        rest = after;
    }
}

/// Splits `json` after the quoted string with which it starts.
fn split_string(json: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut index = 1_usize;
    loop {
        index = index.saturating_add(memchr2(b'"', b'\\', json.get(index..)?)?);
        if json.get(index) == Some(&b'"') {
            return json.split_at_checked(index.saturating_add(1));
        }
        index = index.saturating_add(2);
    }
}

fn is_reserved(string: &[u8]) -> bool {
    matches!(string, [b'"', b'$' | b'\\', ..])
        && (RESERVED_KEY.len()..=RESERVED_KEY_BYTES_MAX).contains(&string.len())
        && serde_json::from_slice::<String>(string).is_ok_and(|key| key == RESERVED_KEY)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn strings_neither_add_nor_hide_values() {
        assert_eq!(count_values(br#"{"a":[1,2],"b":3}"#).unwrap(), 4);
        assert_eq!(count_values(br#"["\",[,","\\",1]"#).unwrap(), 3);
        assert_eq!(count_values(br#"["a,\"#).unwrap(), 1);
    }

    #[test]
    fn reserved_key_is_refused_in_any_spelling() {
        let escapes: Vec<String> = RESERVED_KEY
            .bytes()
            .map(|byte| format!("\\u{byte:04x}"))
            .collect();
        for key in [RESERVED_KEY.to_owned(), escapes.concat()] {
            let json = format!(r#"{{"{key}" : "[]"}}"#);
            // This fails if a new version of serde_json changes the key.
            assert!(serde_json::from_str::<Value>(&json).unwrap().is_array());
            parse_untrusted::<Value>(json.as_bytes()).unwrap_err();
            let quoted = serde_json::to_vec(&[RESERVED_KEY, json.as_str()]).unwrap();
            parse_untrusted::<Value>(&quoted).unwrap();
        }
    }

    #[test]
    fn error_quotes_only_the_start_of_a_long_string() {
        let error = |text: &str| serde_json::from_str::<u8>(&format!("\"{text}\"")).unwrap_err();
        assert_eq!(error_text(&error("a")), error("a").to_string());
        assert_eq!(
            error_text(&error(&"\x7f".repeat(9_999))).len(),
            ERROR_BYTES_MAX + 3
        );
    }

    #[test]
    fn many_tiny_objects_are_refused() {
        let objects = r#"{"":0},"#.repeat(PARSED_BYTES_MAX / OBJECT_BYTES);
        assert!(parse_untrusted::<Value>(format!("[{objects}0]").as_bytes()).is_err());
    }
}
