//! The JSON encoding of a call's input and output.
//!
//! Bytes travel in one of two fields. Text stays readable in a field such as `output`. Anything
//! else goes into the same field name with the suffix `_base64` (RFC 4648, with padding).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Maximum size of a text field after JSON escaping, in bytes.
///
/// A control character takes six bytes in JSON, so 2 MiB of text can exceed the API's 4 MiB limit
/// on a body. Such text is sent as Base64 instead, which takes at most 2.7 MiB.
const ESCAPED_BYTES_MAX: usize = 3 << 20;
const CONTROL_BYTES: usize = 6;

/// The two fields of a payload do not describe any bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    #[error("send exactly one of `{0}` and `{0}_base64`")]
    NotOneField(&'static str),
    #[error(
        "`{0}_base64` is not valid Base64; use the standard alphabet with padding and without line \
         breaks"
    )]
    Base64(&'static str),
}

/// Returns the text field and the Base64 field for `bytes`. Exactly one of them is set.
pub fn to_fields(bytes: Vec<u8>) -> (Option<String>, Option<String>) {
    match String::from_utf8(bytes) {
        Ok(text) if fits_escaped(&text) => (Some(text), None),
        Ok(text) => (None, Some(STANDARD.encode(text))),
        Err(error) => (None, Some(STANDARD.encode(error.as_bytes()))),
    }
}

/// Returns the bytes in the text field called `name` or in its Base64 field.
///
/// # Errors
/// Fails unless exactly one field is set, or if the Base64 is invalid.
pub fn from_fields(
    name: &'static str,
    text: Option<String>,
    encoded: Option<String>,
) -> Result<Vec<u8>, PayloadError> {
    match (text, encoded) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(encoded)) => STANDARD
            .decode(encoded)
            .map_err(|_| PayloadError::Base64(name)),
        _ => Err(PayloadError::NotOneField(name)),
    }
}

/// Returns whether `text` certainly takes at most [`ESCAPED_BYTES_MAX`] in a JSON string.
fn fits_escaped(text: &str) -> bool {
    let width = |byte: u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
        0..0x20 => CONTROL_BYTES,
        _ => 1,
    };
    text.len() <= ESCAPED_BYTES_MAX / CONTROL_BYTES
        || text.bytes().map(width).fold(0, usize::saturating_add) <= ESCAPED_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_round_trip_and_text_stays_text(bytes in any::<Vec<u8>>(), text in any::<String>()) {
            let (as_text, encoded) = to_fields(bytes.clone());
            prop_assert_eq!(from_fields("input", as_text, encoded), Ok(bytes));
            prop_assert_eq!(to_fields(text.clone().into_bytes()), (Some(text), None));
        }
    }

    #[test]
    fn text_that_grows_too_much_in_json_becomes_base64() {
        assert!(to_fields(vec![b'x'; 2 << 20]).0.is_some());
        for byte in [0, b'"'] {
            assert!(
                to_fields(vec![byte; 2 << 20])
                    .1
                    .is_some_and(|encoded| encoded.len() < ESCAPED_BYTES_MAX)
            );
        }
    }

    #[test]
    fn exactly_one_valid_field_is_required() {
        let field = |text: &str| Some(text.to_owned());
        assert_eq!(
            from_fields("output", None, field("/wA=")),
            Ok(vec![0xff, 0])
        );
        assert_eq!(
            from_fields("output", None, field("no!")),
            Err(PayloadError::Base64("output"))
        );
        assert_eq!(
            from_fields("output", None, None),
            Err(PayloadError::NotOneField("output"))
        );
        assert_eq!(
            from_fields("output", field(""), field("")),
            Err(PayloadError::NotOneField("output"))
        );
    }
}
