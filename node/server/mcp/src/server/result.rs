//! Turns a call's state into a tool result, and saves a program's files.

use std::path::Path;

use mesh30k_api::calls::{CallResult, CallRow, CallState, Content, ProgramOutput};
use mesh30k_api::routes;
use mesh30k_ledger::types::Hash;
use mesh30k_platform::files::project::ProjectCheck;
use mesh30k_runtime::supervise::spawn_blocking;
use mesh30k_types::output::PathSample;
use mesh30k_types::result_names::{UNTRUSTED, safe_path};
use serde_json::{Value, json};

use super::directories::Directories;
use crate::error::ToolError;
use crate::upstream::ToolApi;

/// Maximum text shown of stdout, of stderr, and of all files together. The result must fit in a
/// model's context.
const SHOWN_BYTES_MAX: usize = 16 << 10;
const FILES_SHOWN: usize = 100;

/// Returns the tool result for `call`. If it is a finished program, saves its files in the
/// directory `out`.
pub(super) async fn of(
    call: CallRow,
    node: ToolApi,
    out: Option<String>,
) -> Result<Value, ToolError> {
    let id = call.id;
    let (program, bill) = match call.state {
        CallState::Failed { reason, .. } => return Err(ToolError::new(reason)),
        CallState::Done(CallResult {
            program: Some(program),
            bill,
            ..
        }) => (program, bill),
        state => return Ok(json!(CallRow { id, state })),
    };

    let shown = spawn_blocking("gateway", move || {
        let output = Output::decode(id, *program)?;
        let saved = out
            .map(|out| output.save(&node.directories(), &out))
            .transpose()?;
        Ok::<_, ToolError>(output.show(saved, node.machine().is_some()))
    });
    let mut shown = shown.await.map_err(ToolError::new)??;
    shown["bill"] = json!(bill);
    Ok(shown)
}

struct Output {
    id: Hash,
    exit_code: u8,
    error: Option<String>,
    streams: [(&'static str, Vec<u8>); 2],
    files: Vec<(String, Vec<u8>)>,
}

impl Output {
    fn decode(id: Hash, program: ProgramOutput) -> Result<Self, ToolError> {
        let ProgramOutput {
            exit_code,
            error,
            stdout,
            stderr,
            files,
        } = program;
        let bytes = |content: Content| content.into_bytes().map_err(ToolError::new);
        let files = files
            .into_iter()
            .map(|(name, content)| Ok((name, bytes(content)?)));
        let files = files.collect::<Result<_, ToolError>>()?;

        Ok(Self {
            id,
            exit_code,
            error,
            streams: [("stdout", bytes(stdout)?), ("stderr", bytes(stderr)?)],
            files,
        })
    }

    /// Saves the files, and each stream that cannot be shown in full. Returns the directory's path.
    fn save(&self, directories: &Directories, out: &str) -> Result<String, ToolError> {
        let directory = directories.confine_directory(out.as_ref())?.path();
        let streams = self
            .streams
            .iter()
            .filter(|(_, bytes)| text(bytes, SHOWN_BYTES_MAX).is_none());
        let streams = streams.map(|(name, bytes)| (self.stream_file(name), bytes));

        let mut projects = ProjectCheck::new(&directory, None);
        let mut failures = Vec::new();
        for (name, bytes) in self
            .files
            .iter()
            .map(|(name, bytes)| (safe_path(name, ""), bytes))
            .chain(streams)
        {
            if projects.enters_project(Path::new(&name)) {
                failures.push(ToolError::new(format!(
                    "{name:.200} would enter a project, where tools might run it"
                )));
                continue;
            }

            // Another machine chose the name, so it is checked like a client's path.
            let saved = directories
                .confine(&directory.join(&name))
                .and_then(|file| {
                    file.create(bytes).map_err(|error| {
                        ToolError::new(format!("cannot write {name:.200}: {error}"))
                    })
                });
            failures.extend(saved.err());
        }

        let Some(first) = failures.first() else {
            return Ok(directory.to_string_lossy().into_owned());
        };
        Err(ToolError::new(format!(
            "the program exited with code {}, but {} of its files were not saved in {} ({first}); \
             do not run it again, but call `save` with the id {} and another `out`",
            self.exit_code,
            failures.len(),
            directory.display(),
            self.id
        )))
    }

    fn show(self, saved: Option<String>, can_save: bool) -> Value {
        let mut shown = json!({ "id": self.id, "state": "done", "exit_code": self.exit_code });
        let mut notes = Vec::new();
        for (name, bytes) in &self.streams {
            shown[name] =
                String::from_utf8_lossy(bytes.get(..SHOWN_BYTES_MAX).unwrap_or(bytes)).into();
            if text(bytes, SHOWN_BYTES_MAX).is_none() {
                let place = saved
                    .as_ref()
                    .map(|_| format!(" It is saved as {}.", self.stream_file(name)));
                let size = bytes.len();
                let place = place.unwrap_or_default();
                notes.push(format!(
                    "{name} has {size} bytes, and is too long to show or is not text.{place}"
                ));
            }
        }

        let mut room = if saved.is_some() { 0 } else { SHOWN_BYTES_MAX };
        let file = |(name, bytes): &(String, Vec<u8>)| match text(bytes, room) {
            Some(text) => {
                room -= text.len();
                json!({ "name": name, "bytes": bytes.len(), "text": text })
            }
            None => json!({ "name": name, "bytes": bytes.len() }),
        };
        shown["files"] = self.files.iter().take(FILES_SHOWN).map(file).collect();

        let mut renamed = PathSample::default();
        for (name, _) in &self.files {
            let safe = safe_path(name, "");
            if saved.is_some() && safe != *name {
                renamed.add(&safe);
            }
        }
        if renamed.count() > 0 {
            notes.push(format!(
                "Another machine chose the names, so files that are not data got the suffix \
                 {UNTRUSTED}: {renamed}."
            ));
        }
        if self.files.len() > FILES_SHOWN {
            notes.push(format!(
                "Only {FILES_SHOWN} of {} files are listed.",
                self.files.len()
            ));
        }

        if saved.is_none() && !(notes.is_empty() && self.files.is_empty()) {
            notes.push(if can_save {
                "Nothing is saved. To save the complete output, call `save` with this `id`."
                    .to_owned()
            } else {
                format!(
                    "The node returns the complete output at GET {}.",
                    routes::CALL.path().replace("{id}", &self.id.to_string())
                )
            });
        }

        let note = (!notes.is_empty()).then(|| notes.join(" "));
        for (name, value) in [("error", self.error), ("saved_in", saved), ("note", note)] {
            if let Some(value) = value {
                shown[name] = value.into();
            }
        }
        shown
    }

    fn stream_file(&self, stream: &str) -> String {
        format!("{}.{stream}", self.id.short())
    }
}

fn text(bytes: &[u8], bytes_max: usize) -> Option<&str> {
    str::from_utf8(bytes)
        .ok()
        .filter(|text| text.len() <= bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_of_a_tool_enters_no_project() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("web/.git")).unwrap();
        let directories = Directories {
            allowed: vec![dir.path().to_owned()],
            secret: Vec::new(),
        };
        let output = Output {
            id: Hash::ZERO,
            exit_code: 0,
            error: None,
            streams: [("stdout", Vec::new()), ("stderr", Vec::new())],
            files: vec![("web/tsconfig.json".to_owned(), Vec::new())],
        };

        for (out, is_saved) in [("", false), ("web", false), ("web/results", true)] {
            assert_eq!(output.save(&directories, out).is_ok(), is_saved, "{out}");
            let file = dir.path().join(out).join("web/tsconfig.json");
            assert_eq!(file.exists(), is_saved, "{out}");
        }
    }
}
