//! The actions that only rearrange stored bytes: `file.read`, `file.split`, `file.join` and
//! `file.list`.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Seek as _, SeekFrom, Write as _};
use std::num::NonZeroUsize;
use std::sync::Arc;

use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::program::ITEMS_MAX;
use mesh30k_plans_core::value::{Fields, INLINE_BYTES_MAX, Value};
use mesh30k_tasks::split::{Content, Format, SplitError, Splitter};
use mesh30k_types::failure::Failure;

use super::{Arguments as _, Kind, Output};
use crate::prepared::Definition;
use crate::services::Services;

/// Maximum size of a result in a run, in bytes.
pub(crate) const RESULT_BYTES_MAX: u64 = 16 << 30;
const PART_BYTES_DEFAULT: u64 = 8 << 20;
/// Maximum value of `size`. Each part is held in memory while it is cut.
const PART_BYTES_MAX: u64 = 1 << 30;

/// Runs one of these file actions. Fails if the result would exceed `bytes_max`. Blocks.
pub(crate) fn compute(
    services: &Services,
    definition: &Definition,
    call: &Call,
    bytes_max: u64,
) -> Result<Output, Failure> {
    let mut output = Output::default();
    let arguments = &call.arguments;
    output.value = match Kind::of(&call.action) {
        Some(Kind::Read) => read(definition, arguments)?,
        Some(Kind::Split) => split(services, arguments, bytes_max, &mut output)?,
        Some(Kind::Join) => join(services, arguments, bytes_max, &mut output)?,
        Some(Kind::List) => list(services, arguments, &mut output)?,
        _ => {
            return Err(Failure::invalid(format!(
                "{} is not a file action",
                call.action.name
            )));
        }
    };
    Ok(output)
}

fn read(definition: &Definition, arguments: &Fields) -> Result<Value, Failure> {
    let path = arguments.word("path").unwrap_or_default();
    let input = definition
        .inputs
        .get(path)
        .filter(|input| **input != Value::Null);
    input
        .or_else(|| arguments.get("default"))
        .cloned()
        .ok_or_else(|| Failure::not_found(format!("{path} does not exist")))
}

fn split(
    services: &Services,
    arguments: &Fields,
    bytes_max: u64,
    output: &mut Output,
) -> Result<Value, Failure> {
    // Split after any line. `Format::Lines` would reject XML or JSON, which a plan may want to cut
    // into pieces for a model.
    let any_lines = Format::Records(NonZeroUsize::MIN);
    let format = if arguments.word("format") == Some("csv") {
        Format::Csv
    } else {
        any_lines
    };

    let part_bytes = arguments
        .number("size")
        .map_or(PART_BYTES_DEFAULT, |size| size as u64);
    if part_bytes > PART_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "`size` is {part_bytes} bytes, but the limit is {PART_BYTES_MAX}"
        )));
    }

    let mut splitter = Splitter::new(
        BufReader::new(open(services, arguments.required("from")?)?),
        format,
        part_bytes,
    );
    let mut parts = Vec::new();
    let mut total_bytes = 0;
    while let Some(part) = splitter.next_part().map_err(split_failure)? {
        total_bytes += part.len() as u64;
        if parts.len() == ITEMS_MAX || total_bytes > bytes_max {
            return Err(Failure::invalid(format!(
                "there are more than {ITEMS_MAX} parts or {bytes_max} bytes; use a larger `size`"
            )));
        }
        parts.push(output.text_or_file(services, part.as_slice(), part.len() as u64)?);
    }
    Ok(Value::List(parts.into()))
}

/// Replaces the splitter's advice where it names options of `mesh30k run`.
fn split_failure(error: SplitError) -> Failure {
    match error {
        SplitError::Unsuitable(
            Content::Binary | Content::Fastq | Content::Fasta | Content::WithHeader(_),
        ) => Failure::invalid(
            "`from` does not look like CSV; to cut it after any line, remove `format`",
        ),
        other => other.into(),
    }
}

fn join(
    services: &Services,
    arguments: &Fields,
    bytes_max: u64,
    output: &mut Output,
) -> Result<Value, Failure> {
    let end = arguments
        .get("end")
        .map(|end| end.to_text(services))
        .transpose()?
        .unwrap_or_default();
    let items: Vec<_> = arguments
        .items("from")
        .iter()
        .filter_map(|item| Some((item, item.content()?.size)))
        .collect();

    let bytes = items.iter().fold(0_u64, |sum, (_, size)| {
        sum.saturating_add(size + end.len() as u64)
    });
    if bytes > bytes_max {
        return Err(Failure::invalid(format!(
            "the result would have {bytes} bytes, but the limit is {bytes_max}"
        )));
    }

    let failed = |error| Failure::internal(format!("cannot join the files: {error}"));
    let (temp, mut joined) = services.temp_file(bytes).map_err(failed)?;
    for (item, size) in items {
        io::copy(&mut open(services, item)?, &mut joined).map_err(failed)?;
        if size > 0 && !end.is_empty() {
            terminate(&mut joined, size, end.as_bytes()).map_err(failed)?;
        }
    }

    let size = joined
        .seek(SeekFrom::End(0))
        .and_then(|size| joined.rewind().map(|()| size))
        .map_err(failed)?;
    if size > INLINE_BYTES_MAX as u64 {
        return output.import(services, &temp).map(Value::File);
    }
    output.text_or_file(services, joined, size)
}

/// Appends `end`, unless the last `item_bytes` bytes of the file already end with it.
fn terminate(file: &mut File, item_bytes: u64, end: &[u8]) -> io::Result<()> {
    let mut tail = Vec::new();
    file.seek(SeekFrom::End(-(item_bytes.min(end.len() as u64) as i64)))?;
    file.read_to_end(&mut tail)?;
    if tail == end {
        Ok(())
    } else {
        file.write_all(end)
    }
}

fn list(services: &Services, arguments: &Fields, output: &mut Output) -> Result<Value, Failure> {
    let Value::Directory(root) = arguments.required("from")? else {
        return Err(Failure::invalid("`from` is not a directory"));
    };
    let (tree, leases) = services.blobs.tree(services.mesh.me(), root)?;
    let count = tree.files().count();
    if count > ITEMS_MAX {
        return Err(Failure::invalid(format!(
            "the directory has {count} files, but the limit is {ITEMS_MAX}"
        )));
    }

    output.leases = leases;
    let row =
        |(path, blob)| Value::record([("path", Value::text(path)), ("content", Value::File(blob))]);
    Ok(Value::List(tree.files().map(row).collect()))
}

/// Opens the bytes of a file or a text, or the JSON of any other value.
pub(crate) fn open(services: &Services, value: &Value) -> Result<Box<dyn Read + Send>, Failure> {
    let Value::File(blob) = value else {
        let text = match value {
            Value::Text(text) => Arc::clone(text),
            other => other.to_text(services)?,
        };
        return Ok(Box::new(Cursor::new(Arc::<[u8]>::from(text))));
    };
    let file = File::open(services.lease(*blob)?.path());
    Ok(Box::new(file.map_err(|error| {
        Failure::internal(format!("cannot read a stored file: {error}"))
    })?))
}
