//! Multipart forms (RFC 7578), in which clients upload audio.
//!
//! The gateway turns a form into a JSON object, so routing, checks and billing read one format. The
//! agent writes a new form from the checked object. A model server therefore never parses a
//! requester's own framing, which could hide a refused field. A part becomes a string, a repeated
//! part a list, and the part `file` a `FormFile`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use memchr::memmem;
use mesh30k_types::json::parse_untrusted;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::Refusal;

/// The content type of the forms that [`write_form`] returns.
pub const FORM_CONTENT_TYPE: &str = "multipart/form-data; boundary=mesh30k-7c1f4e9ab2d86035";
const DELIMITER: &str = "--mesh30k-7c1f4e9ab2d86035";
const FILE_FIELD: &str = "file";
const PARTS_MAX: usize = 64;
/// Maximum size of the headers of a part, and of its content unless it is the file, in bytes.
const TEXT_BYTES_MAX: usize = 16 << 10;
/// Maximum length of the name of a part, and of the extension and the media type of the file, in
/// bytes.
const WORD_BYTES_MAX: usize = 64;

/// The file of a form. Servers recognise its encoding by the extension of its name, or by its media
/// type.
#[derive(Deserialize)]
struct FormFile {
    extension: String,
    media_type: String,
    /// The content, in Base64.
    data: String,
}

/// Returns the JSON object for a form. `content_type` is the request's header, which names the
/// boundary.
///
/// # Errors
/// Refuses a form that is malformed or incomplete, or that has too many parts or too much text.
pub fn read_form(content_type: &str, body: &[u8]) -> Result<Vec<u8>, Refusal> {
    let boundary = parameter(content_type, "boundary").filter(|boundary| !boundary.is_empty());
    let boundary = boundary
        .ok_or_else(|| invalid("send it with `Content-Type: multipart/form-data; boundary=...`"))?;
    let incomplete = || invalid("it does not end with its boundary");
    let delimiter = format!("\r\n--{boundary}");
    let (_, mut rest) = split_once(body, delimiter.trim_start()).ok_or_else(incomplete)?;

    let mut fields = Map::new();
    for _ in 0..=PARTS_MAX {
        if rest.starts_with(b"--") {
            return Ok(Value::Object(fields).to_string().into_bytes());
        }

        let (part, after) = split_once(rest, &delimiter).ok_or_else(incomplete)?;
        let (name, value) = read_part(part)?;
        match fields.get_mut(&name) {
            Some(Value::Array(values)) => values.push(value),
            Some(first) => *first = Value::Array(vec![first.take(), value]),
            None => drop(fields.insert(name, value)),
        }
        rest = after;
    }
    Err(too_many_parts())
}

/// Returns the form for a JSON object. Its content type is [`FORM_CONTENT_TYPE`].
///
/// # Errors
/// Refuses an object that no form can represent.
pub fn write_form(json: &[u8]) -> Result<Vec<u8>, Refusal> {
    let fields: Map<String, Value> =
        parse_untrusted(json).map_err(|error| invalid(&error.to_string()))?;
    let parts = fields.iter().flat_map(|(name, value)| {
        let values = value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice);
        values.iter().map(move |value| (name, value))
    });

    let mut form = Vec::new();
    // Skip nulls, because `check_request` treats a null as a missing field.
    for (count, (name, value)) in parts.filter(|(_, value)| !value.is_null()).enumerate() {
        if count >= PARTS_MAX {
            return Err(too_many_parts());
        }
        let (headers, content) = write_part(name, value)?;
        if memmem::find(&content, DELIMITER.as_bytes()).is_some() {
            return Err(invalid(&format!(
                "`{name}` contains the reserved text `{DELIMITER}`"
            )));
        }

        form.extend_from_slice(format!("{DELIMITER}\r\n{headers}\r\n\r\n").as_bytes());
        form.extend(content);
        form.extend_from_slice(b"\r\n");
    }

    form.extend_from_slice(format!("{DELIMITER}--\r\n").as_bytes());
    Ok(form)
}

fn read_part(part: &[u8]) -> Result<(String, Value), Refusal> {
    let (headers, content) =
        split_once(part, "\r\n\r\n").ok_or_else(|| invalid("a part has no headers"))?;
    let headers = read_text(headers)?;
    let disposition = header(headers, "content-disposition").unwrap_or_default();
    let name = checked_name(parameter(disposition, "name").unwrap_or_default())?;
    if name != FILE_FIELD {
        return Ok((name.to_owned(), read_text(content)?.into()));
    }

    let filename = parameter(disposition, "filename").unwrap_or_default();
    let extension = filename
        .rsplit_once('.')
        .map_or("", |(_, extension)| extension);
    let media_type = header(headers, "content-type")
        .and_then(|value| value.split(';').next())
        .unwrap_or_default();
    let upload = json!({ "extension": extension, "media_type": media_type, "data": STANDARD.encode(content) });
    Ok((name.to_owned(), upload))
}

/// Returns the headers and the content of a part.
fn write_part(name: &str, value: &Value) -> Result<(String, Vec<u8>), Refusal> {
    let disposition = format!(
        "Content-Disposition: form-data; name=\"{}\"",
        checked_name(name)?
    );
    if name != FILE_FIELD {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        return Ok((disposition, text.into_bytes()));
    }

    let FormFile {
        extension,
        media_type,
        data,
    } = FormFile::deserialize(value).map_err(|_| invalid("`file` must be an uploaded file"))?;
    let content = STANDARD
        .decode(data)
        .map_err(|_| invalid("`file.data` must be Base64"))?;

    // The client chose both values, and they go into a header, so allow only plain words.
    let extension = if is_word(&extension, "") {
        extension.as_str()
    } else {
        "bin"
    };
    let media_type = if is_word(&media_type, "/+-.") {
        media_type.as_str()
    } else {
        "application/octet-stream"
    };

    Ok((
        format!("{disposition}; filename=\"audio.{extension}\"\r\nContent-Type: {media_type}"),
        content,
    ))
}

fn read_text(bytes: &[u8]) -> Result<&str, Refusal> {
    let length = bytes.len();
    if length > TEXT_BYTES_MAX {
        return Err(invalid(&format!(
            "a text has {length} bytes, but the limit is {TEXT_BYTES_MAX}; send the audio as \
             `{FILE_FIELD}`"
        )));
    }
    str::from_utf8(bytes).map_err(|_| invalid("a text is not UTF-8"))
}

fn checked_name(name: &str) -> Result<&str, Refusal> {
    if is_word(name, "_-.[]") {
        return Ok(name);
    }
    Err(invalid(&format!(
        "the name of a part needs 1 to {WORD_BYTES_MAX} letters, digits or any of `_-.[]`"
    )))
}

/// Returns whether `text` is short, and has only ASCII letters, digits and `signs`.
fn is_word(text: &str, signs: &str) -> bool {
    (1..=WORD_BYTES_MAX).contains(&text.len())
        && text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || signs.contains(letter))
}

fn header<'a>(headers: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = headers.lines().filter_map(|line| line.split_once(':'));
    pairs
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map(|(_, value)| value.trim())
}

/// Returns the parameter `name` of a header's value, without its quotes.
fn parameter<'a>(value: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = value
        .split(';')
        .filter_map(|parameter| parameter.trim().split_once('='));
    pairs
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map(|(_, value)| value.trim_matches('"'))
}

fn split_once<'a>(bytes: &'a [u8], delimiter: &str) -> Option<(&'a [u8], &'a [u8])> {
    let (before, rest) = bytes.split_at_checked(memmem::find(bytes, delimiter.as_bytes())?)?;
    Some((before, rest.get(delimiter.len()..)?))
}

fn too_many_parts() -> Refusal {
    invalid(&format!("it has more than {PARTS_MAX} parts"))
}

fn invalid(reason: &str) -> Refusal {
    Refusal {
        param: None,
        message: format!("the request's form is invalid: {reason}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CONTENT_TYPE: &str = "multipart/form-data; Boundary=\"cut\"";

    fn part(disposition: &str, content: &[u8]) -> Vec<u8> {
        let headers = format!("--cut\r\ncontent-disposition: form-data; {disposition}\r\n\r\n");
        [headers.as_bytes(), content, b"\r\n"].concat()
    }

    fn form(parts: &[Vec<u8>]) -> Vec<u8> {
        [parts.concat(), b"--cut--\r\n".to_vec()].concat()
    }

    proptest! {
        #[test]
        fn file_and_repeated_parts_reach_the_server(audio: Vec<u8>) {
            let file = part("filename=\"../a.wav\"; name=\"file\"\r\nContent-Type: audio/wav; rate=1", &audio);
            let sent = form(&[file, part("name=\"x[]\"", b"a"), part("name=x[]", b"")]);
            let read = read_form(CONTENT_TYPE, &sent).unwrap();
            let upload = json!({ "extension": "wav", "media_type": "audio/wav", "data": STANDARD.encode(&audio) });
            let expected = json!({ "file": upload, "x[]": ["a", ""] });
            prop_assert_eq!(serde_json::from_slice::<Value>(&read).unwrap(), expected);
            prop_assert_eq!(read_form(FORM_CONTENT_TYPE, &write_form(&read).unwrap()).unwrap(), read);
        }
    }

    #[test]
    fn truncated_and_oversized_forms_are_refused() {
        let model = part("name=\"model\"", b"m");
        let whole = form(std::slice::from_ref(&model));
        for length in 0..whole.len() - 2 {
            read_form(CONTENT_TYPE, &whole[..length]).unwrap_err();
        }
        read_form("application/json", &whole).unwrap_err();
        read_form(CONTENT_TYPE, &form(&vec![model; PARTS_MAX + 1])).unwrap_err();
        read_form(
            CONTENT_TYPE,
            &form(&[part("name=\"prompt\"", &vec![b'a'; TEXT_BYTES_MAX + 1])]),
        )
        .unwrap_err();
    }

    #[test]
    fn requester_cannot_inject_a_part() {
        for hostile in [
            json!({ "prompt": format!("\r\n{DELIMITER}\r\n") }),
            json!({ "a\"; name=\"lora": "x" }),
            json!({ "file": "http://10.0.0.1/" }),
            json!({ "a": vec![0; PARTS_MAX + 1] }),
        ] {
            write_form(hostile.to_string().as_bytes()).unwrap_err();
        }
        let file =
            json!({ "extension": "\"; name=\"lora", "media_type": "a\r\nlora: 1", "data": "" });
        let upload = json!({ "file": file, "lora": null });
        let written = write_form(upload.to_string().as_bytes()).unwrap();
        assert!(!String::from_utf8(written).unwrap().contains("lora"));
    }
}
