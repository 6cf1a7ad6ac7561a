//! Simulates `file.write`: lists the files, and compares their new content with what the folder has
//! now.

use std::collections::BTreeSet;
use std::io::Read;
use std::time::Duration;

use mesh30k_plans_core::api::FileWrite;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::program::Body;
use mesh30k_plans_core::value::Value;
use mesh30k_types::failure::Failure;
use similar::TextDiff;

use super::effects::pattern;
use super::report::Report;
use crate::actions::{Kind, files};
use crate::folder::{Entry, Folder};
use crate::prepared::Definition;
use crate::services::Services;

/// Maximum number of files that are listed by name. Beyond that, each step has one entry with a
/// pattern.
const FILES_MAX: usize = 100;
/// Maximum size of a file for which a diff is shown.
const TEXT_BYTES_MAX: u64 = 1 << 20;
/// Maximum size of a diff. Longer ones are truncated.
const DIFF_BYTES_MAX: usize = 16 << 10;
/// Time limit for computing a minimal diff. After it, the diff is still correct but may be longer.
const DIFF_TIMEOUT: Duration = Duration::from_millis(100);

/// The files that a run would write.
pub(super) struct Writes {
    folder: Result<Folder, Failure>,
    /// The listed files, each with the index of the step that writes it.
    listed: Vec<(usize, FileWrite)>,
    /// The steps that write files that are not listed.
    incomplete: BTreeSet<usize>,
}

impl Writes {
    pub(super) fn new(services: &Services, definition: &Definition) -> Self {
        Self {
            folder: Folder::open(services, &definition.folder),
            listed: Vec::new(),
            incomplete: BTreeSet::new(),
        }
    }

    /// Adds the files written by one call of the step at `index`. Stops early if `is_over` returns
    /// `true`.
    pub(super) fn add(
        &mut self,
        services: &Services,
        plan: &Definition,
        report: &mut Report<'_>,
        index: usize,
        call: &Call,
        is_over: &dyn Fn() -> bool,
    ) {
        if is_over() {
            self.incomplete.insert(index);
            return;
        }

        let argument = |name| {
            let node = report.flow.steps[index].arguments.get(name);
            if node.is_some_and(|node| report.flow.is_exact(*node)) {
                call.arguments.get(name)
            } else {
                None
            }
        };
        let Some(path) = argument("path").and_then(|path| path.to_text(services).ok()) else {
            self.incomplete.insert(index);
            return;
        };

        let Some(Value::Directory(root)) = argument("from") else {
            let content = argument("from");
            return self.add_file(services, plan, report, index, (&path, content));
        };

        let Ok((tree, _leases)) = services.blobs.tree(services.mesh.me(), root) else {
            self.incomplete.insert(index);
            return;
        };
        let path = path.trim_end_matches('/');
        for (name, blob) in tree.files() {
            if is_over() {
                self.incomplete.insert(index);
                return;
            }
            self.add_file(
                services,
                plan,
                report,
                index,
                (&format!("{path}/{name}"), Some(&Value::File(blob))),
            );
        }
    }

    /// Returns the list, with an entry for each step whose files the simulation has not seen or not
    /// listed.
    pub(super) fn finish(
        mut self,
        services: &Services,
        plan: &Definition,
        report: &mut Report<'_>,
    ) -> Vec<FileWrite> {
        if self.listed.len() >= FILES_MAX && !self.incomplete.is_empty() {
            report.warn_of_plan(format!(
                "only the first {FILES_MAX} written files are listed by name"
            ));
        }

        for index in 0..report.flow.steps.len() {
            let Body::Call { action, arguments } = &report.flow.steps[index].step.body else {
                continue;
            };
            let is_incomplete =
                self.incomplete.contains(&index) || !report.has_seen_all_calls(index);
            if is_incomplete
                && Kind::of(action) == Some(Kind::Write)
                && let Some(path) = arguments.get("path")
            {
                let row = self.row(services, plan, report, index, (&pattern(path), None));
                if !self.listed.iter().any(|(step, other)| {
                    (*step, &other.path, &other.diff) == (index, &row.path, &None)
                }) {
                    self.listed.push((index, row));
                }
            }
        }

        self.listed.sort_by_key(|(index, _)| *index);
        self.listed.into_iter().map(|(_, row)| row).collect()
    }

    fn add_file(
        &mut self,
        services: &Services,
        plan: &Definition,
        report: &mut Report<'_>,
        index: usize,
        file: File<'_>,
    ) {
        if self.listed.len() >= FILES_MAX {
            self.incomplete.insert(index);
            return;
        }
        let row = self.row(services, plan, report, index, file);
        // The rounds of a loop often write the same file.
        if !self
            .listed
            .iter()
            .any(|(step, other)| (*step, &other.path, &other.diff) == (index, &row.path, &row.diff))
        {
            self.listed.push((index, row));
        }
    }

    /// Describes one file, and warns if the plan cannot write it or also depends on it.
    fn row(
        &self,
        services: &Services,
        plan: &Definition,
        report: &mut Report<'_>,
        index: usize,
        file: File<'_>,
    ) -> FileWrite {
        let (path, content) = file;
        let step = report.flow.steps[index].step;
        let is_append = step.constant("append") == Some(&Value::Bool(true));

        // Unknown content may be a directory, whose files replace those in an existing directory.
        let directory = path.trim_end_matches('/');
        let is_directory =
            |folder: &Folder| matches!(folder.entry(directory), Ok(Some(Entry::Directory(_))));
        let inside = (content.is_none() && self.folder.as_ref().is_ok_and(is_directory))
            .then(|| format!("{directory}/*"));
        let path = inside.as_deref().unwrap_or(path);

        let opened = self
            .folder
            .as_ref()
            .map_err(Failure::clone)
            .and_then(|folder| folder.read(path));
        if content.is_some()
            && let Err(reason) = &opened
        {
            report.warn(index, &format!("cannot write {path:.200}: {reason}"));
        }
        let exists = matches!(opened, Ok(Some(_)));
        let old = match opened {
            Ok(Some(file)) => text_of(file),
            Ok(None) => Some(String::new()),
            Err(_) => None,
        };

        if let Some(input) = plan.inputs.keys().find(|input| overlaps(path, input)) {
            let what = if input.ends_with(".wasm") {
                "program"
            } else {
                "input"
            };
            report.warn(
                index,
                &format!("can change the plan's own {what} {input}, and so what the next run does"),
            );
        } else if exists && old.as_ref() == Some(&plan.source) {
            report.warn(index, &format!("overwrites the plan itself, {path}"));
        }

        let new = content.and_then(|content| text_of(files::open(services, content).ok()?));
        let diff = old.zip(new).map(|(old, new)| {
            let new = if is_append {
                format!("{old}{new}")
            } else {
                new
            };
            diff(exists.then_some(path), path, &old, &new)
        });

        FileWrite {
            step: step.path.clone(),
            path: format!("{path:.1000}"),
            exists,
            is_append,
            blob: None,
            diff,
        }
    }
}

/// A path, and its new content if that is exactly known.
type File<'a> = (&'a str, Option<&'a Value>);

/// Reads `content` as text. Returns `None` if it is too large or is not text.
pub(crate) fn text_of(content: impl Read) -> Option<String> {
    let mut text = String::new();
    let bytes = content
        .take(TEXT_BYTES_MAX + 1)
        .read_to_string(&mut text)
        .ok()?;
    (bytes as u64 <= TEXT_BYTES_MAX && !text.contains('\0')).then_some(text)
}

/// Returns whether writing to `path`, in which `*` is any text, can change the file or directory
/// `input`.
pub(super) fn overlaps(path: &str, input: &str) -> bool {
    let is_inside = |inner: &str, outer: &str| {
        inner
            .strip_prefix(outer)
            .is_some_and(|rest| rest.starts_with('/'))
    };
    let is_match = path
        .split_once('*')
        .is_some_and(|(start, _)| input.starts_with(start));
    is_match || path == input || input == "." || is_inside(path, input) || is_inside(input, path)
}

/// Returns a unified diff. `old_path` is `None` for a new file.
pub(crate) fn diff(old_path: Option<&str>, path: &str, old: &str, new: &str) -> String {
    let changes = TextDiff::configure()
        .timeout(DIFF_TIMEOUT)
        .diff_lines(old, new);
    let mut diff = changes
        .unified_diff()
        .header(old_path.unwrap_or("/dev/null"), path)
        .to_string();
    if diff.len() > DIFF_BYTES_MAX {
        let end = diff.as_bytes()[..DIFF_BYTES_MAX]
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |at| at + 1);
        let cut = diff.split_off(end).lines().count();
        diff.push_str(&format!("\\ {cut} more lines are not shown\n"));
    }
    diff
}
