//! The lines of `task show` that say which code a task has run.

use mesh30k_terminal::count;

use super::Field;
use crate::cmd::task::record::changes::ChangedFile;
use crate::cmd::task::record::revision::{Packages, Revision};

/// Maximum number of files that a line names without `--verbose`.
const NAMED_MAX: usize = 3;

/// Describes a revision. It has a heading if the task has several.
pub(super) fn fields(revision: &Revision, has_others: bool, is_verbose: bool) -> Vec<Field> {
    let parts = count(revision.parts as usize, "part");
    let heading = format!(
        "{}, for {parts}, from {}",
        revision.number, revision.created
    );
    let (patched, missing): (Vec<_>, Vec<_>) = revision
        .files
        .iter()
        .partition(|file| file.not_in_patch.is_none());
    let named_max = if is_verbose { usize::MAX } else { NAMED_MAX };

    let patched_label = if revision.commit.is_some() {
        "changes"
    } else {
        "files"
    };
    let missing = names(&missing, revision.unlisted_files, named_max);
    let packages = revision.packages.as_ref();
    let mut fields = vec![
        ("revision", has_others.then_some(heading)),
        (
            "typed",
            revision.command.as_ref().map(|it| it.replace('\n', "\\n")),
        ),
        ("directory", revision.directory.clone()),
        ("commit", revision.commit.clone()),
        (patched_label, names(&patched, 0, named_max)),
        (
            "missing",
            missing.map(|names| format!("the record has no copy of {names}")),
        ),
        ("image", revision.image.clone()),
        ("packages", packages.map(|it| describe(it, is_verbose))),
    ];

    for (applies, warning) in [
        (
            revision.continues_checkpoints,
            "some parts have continued from checkpoints of earlier code",
        ),
        (
            revision.is_incomplete,
            "the node has evicted the changes or the packages; see the record beside the results",
        ),
    ] {
        fields.push(("warning", applies.then(|| warning.to_owned())));
    }
    fields
}

fn names(files: &[&ChangedFile], unlisted: usize, named_max: usize) -> Option<String> {
    let named = files.iter().take(named_max).map(|file| {
        let path = file.path.escape_debug();
        match file.not_in_patch {
            Some(omission) => format!("{path} ({})", omission.explanation()),
            None => path.to_string(),
        }
    });
    let mut named = Vec::from_iter(named);
    let more = files.len() - named.len() + unlisted;
    if more > 0 {
        named.push(count(more, "other file"));
    }
    (!named.is_empty()).then(|| named.join(", "))
}

fn describe(packages: &Packages, is_verbose: bool) -> String {
    let mut items = Vec::from_iter(packages.python.iter().map(|it| format!("Python {it}")));
    let conda = packages
        .conda
        .iter()
        .filter_map(|url| url.rsplit('/').next());
    let all = Vec::from_iter(conda.chain(packages.pip.iter().map(String::as_str)));
    if is_verbose || all.len() <= NAMED_MAX {
        items.extend(all.into_iter().map(str::to_owned));
    } else {
        items.push(format!(
            "{}; --verbose lists them",
            count(all.len(), "package")
        ));
    }
    items.join(", ")
}
