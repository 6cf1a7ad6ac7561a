//! Checks that a set of GGUF files forms one complete model.

use std::fs::File;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use mesh30k_models::files::{FileSet, Header};

use crate::exit::UsageError;

/// A file on this machine.
pub(super) struct Input {
    /// What the user calls the file.
    pub(super) label: String,
    pub(super) path: PathBuf,
}

/// Returns the header of the first part, with the tensors of all parts.
///
/// # Errors
/// Fails with [`UsageError`] if a file is damaged, or is not the part or projector that it should
/// be.
pub(super) fn inspect(files: &FileSet<Input>) -> Result<Header> {
    let headers = files.try_map(|Input { label, path }| {
        let file = File::open(path).with_context(|| format!("cannot read {label}"))?;
        let header = Header::read(&file, file.metadata()?.len());
        let header =
            header.map_err(|reason| UsageError(format!("cannot add {label}: {reason}")))?;
        anyhow::Ok((label.clone(), header))
    })?;
    combine(headers)
}

/// Like [`inspect`], for headers that have been read. Each comes with the label of its file.
pub(super) fn combine(FileSet { parts, projector }: FileSet<(String, Header)>) -> Result<Header> {
    let count = parts.len() as u64;
    for (index, (label, header)) in (0_u64..).zip(&parts) {
        let found = (header.part_index.saturating_add(1), header.parts.max(1));
        let advice = format!(
            "cannot add {label}: it is part {} of {}, but its name says {} of {count}; give the \
             parts their original names, as in NAME-00001-of-00003.gguf",
            found.0,
            found.1,
            index + 1
        );
        ensure!(found == (index + 1, count), UsageError(advice));
    }

    if let Some((label, header)) = projector {
        let advice =
            format!("{label} is not a vision projector; such a file is usually named mmproj*.gguf");
        ensure!(header.is_projector(), UsageError(advice));
    }

    let mut parts = parts.into_iter();
    let (label, mut first) = parts.next().context("the model has no file")?;
    for (_, part) in parts {
        first.add_part(&part);
    }

    let tensors = first.tensors;
    let refusal = |reason: &str| UsageError(format!("cannot add {label}: {reason}"));
    ensure!(
        !first.is_projector(),
        refusal("it is a vision projector; add its model, and name it with --projector")
    );
    ensure!(
        tensors > 0,
        refusal("it has no tensors, so it is not a model")
    );

    let expected = first.tensors_in_all_parts;
    let mixed =
        format!("its parts have {tensors} tensors instead of {expected}; download all parts again");
    ensure!(count == 1 || tensors == expected, refusal(&mixed));
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(part_index: u64, parts: u64, tensors: u64) -> (String, Header) {
        let parameters = 10 * tensors;
        (
            "f".into(),
            Header {
                parameters,
                tensors,
                part_index,
                parts,
                tensors_in_all_parts: 5,
                ..Header::default()
            },
        )
    }

    fn projector() -> (String, Header) {
        (
            "p".into(),
            Header {
                architecture: "clip".into(),
                tensors: 1,
                ..Header::default()
            },
        )
    }

    #[test]
    fn files_must_be_one_whole_model() {
        let whole = FileSet {
            parts: vec![part(0, 2, 0), part(1, 2, 5)],
            projector: Some(projector()),
        };
        assert_eq!(combine(whole).unwrap().parameters, 50);
        for (parts, projector, wanted) in [
            (
                vec![part(0, 2, 2)],
                None,
                "it is part 1 of 2, but its name says 1 of 1",
            ),
            (
                vec![part(1, 2, 3), part(0, 2, 2)],
                None,
                "it is part 2 of 2, but its name says 1 of 2",
            ),
            (
                vec![part(0, 2, 2), part(1, 2, 4)],
                None,
                "6 tensors instead of 5",
            ),
            (vec![part(0, 0, 0)], None, "no tensors"),
            (vec![projector()], None, "it is a vision projector"),
            (
                vec![part(0, 0, 1)],
                Some(part(0, 0, 1)),
                "not a vision projector",
            ),
        ] {
            let error = combine(FileSet { parts, projector }).unwrap_err();
            assert!(
                error.is::<UsageError>() && error.to_string().contains(wanted),
                "{error}"
            );
        }
    }
}
