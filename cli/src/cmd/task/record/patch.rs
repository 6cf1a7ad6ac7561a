//! Writes patches in git's format, one file at a time.
//!
//! `git diff` would read the working tree again, run the repository's filters on it, and include
//! files that were not sent.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::time::Duration;

use flate2::Compression;
use flate2::write::ZlibEncoder;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use similar::{DiffOp, DiffTag, TextDiff};

const CONTEXT_LINES: usize = 3;
/// After this time, the difference of one file is correct but not minimal.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);
/// The number of hexadecimal digits of an object id, in a repository that uses SHA-1.
pub(super) const SHA1_DIGITS: usize = 40;
/// Git's alphabet for Base85, and the most bytes that it puts on one line.
const BASE85: &[u8; 85] =
    b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz!#$%&()*+-;<=>?@^_`{|}~";
const LINE_BYTES: usize = 52;

/// The kind of a file, as git stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    File,
    Executable,
    Link,
}

/// A file of a commit.
#[derive(Clone, Debug)]
pub(super) struct Committed {
    pub(super) mode: Mode,
    /// The id of its content, in hexadecimal.
    pub(super) object: String,
    pub(super) bytes: u64,
}

impl Mode {
    pub(super) fn parse(octal: &str) -> Option<Self> {
        [Self::File, Self::Executable, Self::Link]
            .into_iter()
            .find(|mode| mode.octal() == octal)
    }

    const fn octal(self) -> &'static str {
        match self {
            Self::File => "100644",
            Self::Executable => "100755",
            Self::Link => "120000",
        }
    }
}

/// Returns the patch that creates a file, in a repository whose object ids have `digits` digits.
pub(super) fn creation(
    path: &str,
    mode: Mode,
    content: &[u8],
    digits: usize,
) -> io::Result<String> {
    let body = match as_text(content) {
        Some(text) => text_body("/dev/null", &quoted("b/", path), "", text),
        None => binary_body(&"0".repeat(digits), &object_id(content, digits), content)?,
    };
    Ok(format!(
        "{}new file mode {}\n{body}",
        header(path),
        mode.octal()
    ))
}

/// Returns the patch that deletes a file. It has the binary form, which does not repeat the
/// content.
pub(super) fn deletion(path: &str, old: &Committed) -> io::Result<String> {
    let body = binary_body(&old.object, &"0".repeat(old.object.len()), b"")?;
    let mode = old.mode.octal();
    Ok(format!("{}deleted file mode {mode}\n{body}", header(path)))
}

/// Returns the patch that changes a file's content or mode.
pub(super) fn change(
    path: &str,
    (old, old_content): (&Committed, &[u8]),
    (mode, content): (Mode, &[u8]),
) -> io::Result<String> {
    let digits = old.object.len();
    if (old.mode == Mode::Link) != (mode == Mode::Link) {
        return Ok(deletion(path, old)? + &creation(path, mode, content, digits)?);
    }

    let mut patch = header(path);
    if old.mode != mode {
        _ = writeln!(
            patch,
            "old mode {}\nnew mode {}",
            old.mode.octal(),
            mode.octal()
        );
    }
    if old_content == content {
        return Ok(patch);
    }

    let body = match as_text(old_content).zip(as_text(content)) {
        Some((old, new)) => text_body(&quoted("a/", path), &quoted("b/", path), old, new),
        None => binary_body(&old.object, &object_id(content, digits), content)?,
    };
    Ok(patch + &body)
}

fn header(path: &str) -> String {
    format!("diff --git {} {}\n", quoted("a/", path), quoted("b/", path))
}

/// Quotes a path in the style of C, if it needs that.
fn quoted(prefix: &str, path: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\\');
    if path.bytes().all(is_plain) {
        return format!("{prefix}{path}");
    }

    let mut quoted = format!("\"{prefix}");
    for byte in path.bytes() {
        if is_plain(byte) || byte == b' ' {
            quoted.push(char::from(byte));
        } else {
            _ = write!(quoted, "\\{byte:03o}");
        }
    }
    quoted + "\""
}

fn as_text(content: &[u8]) -> Option<&str> {
    str::from_utf8(content)
        .ok()
        .filter(|text| !text.contains('\0'))
}

fn text_body(old_name: &str, new_name: &str, old: &str, new: &str) -> String {
    if old == new {
        return String::new();
    }

    // Unlike `similar`, git does not end a line at a carriage return.
    let old = Vec::from_iter(old.split_inclusive('\n'));
    let new = Vec::from_iter(new.split_inclusive('\n'));
    let diff = TextDiff::configure()
        .timeout(DIFF_TIMEOUT)
        .diff_slices(&old, &new);

    let mut body = format!("--- {old_name}\n+++ {new_name}\n");
    for hunk in diff.grouped_ops(CONTEXT_LINES) {
        write_hunk(&mut body, &hunk, &old, &new);
    }
    body
}

fn write_hunk(body: &mut String, hunk: &[DiffOp], old: &[&str], new: &[&str]) {
    let [old_range, new_range] = [DiffOp::old_range, DiffOp::new_range].map(|range_of| {
        let ranges = Vec::from_iter(hunk.iter().map(range_of).filter(|it| !it.is_empty()));
        let start = ranges.first().map_or(0, |range| range.start + 1);
        let lines: usize = ranges.iter().map(ExactSizeIterator::len).sum();
        format!("{start},{lines}")
    });
    _ = writeln!(body, "@@ -{old_range} +{new_range} @@");

    for operation in hunk {
        if operation.tag() == DiffTag::Equal {
            write_lines(body, ' ', &old[operation.old_range()]);
        } else {
            write_lines(body, '-', &old[operation.old_range()]);
            write_lines(body, '+', &new[operation.new_range()]);
        }
    }
}

fn write_lines(body: &mut String, sign: char, lines: &[&str]) {
    for line in lines {
        body.push(sign);
        body.push_str(line);
        if !line.ends_with('\n') {
            body.push_str("\n\\ No newline at end of file\n");
        }
    }
}

fn binary_body(old_object: &str, new_object: &str, content: &[u8]) -> io::Result<String> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(content)?;
    let compressed = encoder.finish()?;

    let mut body = format!(
        "index {old_object}..{new_object}\nGIT binary patch\nliteral {}\n",
        content.len()
    );
    for line in compressed.chunks(LINE_BYTES) {
        // The first letter states the number of bytes.
        body.extend(('A'..='Z').chain('a'..='z').nth(line.len() - 1));
        for group in line.chunks(4) {
            let mut bytes = [0; 4];
            bytes[..group.len()].copy_from_slice(group);
            let number = u32::from_be_bytes(bytes);
            let digits = (0..5).rev().map(|place| number / 85_u32.pow(place) % 85);
            body.extend(digits.map(|digit| char::from(BASE85[digit as usize])));
        }
        body.push('\n');
    }
    Ok(body + "\n")
}

/// Returns the id that git gives to this content.
fn object_id(content: &[u8], digits: usize) -> String {
    let mut hash = Context::new(if digits == SHA1_DIGITS {
        &SHA1_FOR_LEGACY_USE_ONLY
    } else {
        &SHA256
    });
    hash.update(format!("blob {}\0", content.len()).as_bytes());
    hash.update(content);
    hex::encode(hash.finish())
}
