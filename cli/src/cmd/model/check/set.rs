//! Saved sets of questions. Each has a folder in the node's data directory:
//!
//! ```text
//! checks/NAME/questions.jsonl   a copy of the user's file
//!             settings.json     the token limit, the pattern and the grader
//!             schedule.json     only if the node repeats the check
//!             replies/          the marked replies behind the latest score of each server
//!             unfinished/       the journals of an interrupted check
//! ```

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::scores::QUESTIONS_MAX;
use mesh30k_ledger::types::Hash;
use mesh30k_models::RequestBody;
use mesh30k_models::scores::schedule::{CHECKS_DIR, SCHEDULE_FILE, Schedule};
use mesh30k_models_core::answer::Question;
use mesh30k_models_core::calls::agent_name_of;
use mesh30k_platform::files::if_present;
use mesh30k_runtime::private_file;
use mesh30k_types::agent_name::AgentName;
use regex::Regex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cmd::agent::local_data_dir;
use crate::cmd::questions::file::{self, Line, Unused};
use crate::exit::{RefusedError, UsageError};
use crate::files::cache_folder;
use crate::output::note;
use crate::session::Session;

/// Default token limit for each reply. Without a limit, a model that repeats itself would fill its
/// whole context for each question.
pub(super) const MAX_TOKENS_DEFAULT: u32 = 4_096;
const QUESTIONS_FILE: &str = "questions.jsonl";
const SETTINGS_FILE: &str = "settings.json";

/// The folder of a question set. The set may not be saved there yet.
pub(super) struct Folder {
    pub(super) name: AgentName,
    path: PathBuf,
    /// False for another machine's node. The folder is then in the user's cache.
    pub(super) is_in_data_dir: bool,
    /// The file with new questions, unless the user has named a saved set.
    pub(super) file: Option<PathBuf>,
}

/// How a set's questions are asked and graded.
#[derive(Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) max_tokens: u32,
    /// A regular expression that finds the answer in a reply.
    pub(super) pattern: Option<String>,
    pub(super) grader: Option<Grader>,
}

/// A model or a command that grades the replies instead of the built-in rules.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Grader {
    Model(String),
    Command {
        command: String,
        /// The command's working directory: the one in which the user gave the command.
        directory: PathBuf,
    },
}

/// Questions with known answers, and the way to grade the replies.
pub(in crate::cmd::model) struct QuestionSet {
    pub(super) folder: Folder,
    pub(super) settings: Settings,
    pub(super) exercises: Vec<Exercise>,
    /// Hash of the questions, the answers and the settings. Scores are comparable only if it is
    /// equal.
    pub(super) digest: Hash,
    /// The contents of the questions file.
    text: String,
}

/// A question with its known answers.
pub(super) struct Exercise {
    /// Its line in the file, from 1.
    pub(super) line: usize,
    pub(super) id: Value,
    pub(super) request: RequestBody,
    /// The text of the last message.
    pub(super) text: String,
    pub(super) question: Question,
    pub(super) answers: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            max_tokens: MAX_TOKENS_DEFAULT,
            pattern: None,
            grader: None,
        }
    }
}

impl Folder {
    /// Finds the folder for `source`, which is a file of questions or the name of a saved set.
    /// `name` overrides the name that is derived from the file.
    pub(super) fn find(session: &Session, source: &Path, name: Option<AgentName>) -> Result<Self> {
        let is_file = source == Path::new("-") || (source.exists() && !source.is_dir());
        let name: AgentName = match name {
            Some(name) if is_file => name,
            None if is_file => {
                let stem = source.file_stem().unwrap_or_default().to_string_lossy();
                agent_name_of(&stem).map_err(|_| UsageError("name the set with --set".into()))?
            }
            Some(_) => {
                let shown = source.display();
                return Err(UsageError(format!("{shown} is not a file, which --set needs")).into());
            }
            None => {
                let text = source.to_string_lossy();
                text.parse().map_err(|_| unknown_set(&text))?
            }
        };

        let (root, is_in_data_dir) = match local_data_dir(&session.client()?.as_owner()?) {
            Ok(data_dir) => (data_dir.join(CHECKS_DIR), true),
            Err(error) if error.is::<RefusedError>() => (cache_folder(CHECKS_DIR)?, false),
            Err(error) => return Err(error),
        };
        Ok(Self {
            name,
            path: root.join(name.as_str()),
            is_in_data_dir,
            file: is_file.then(|| source.to_owned()),
        })
    }

    pub(super) fn check_saved(&self) -> Result<()> {
        ensure!(
            self.path.join(QUESTIONS_FILE).try_exists()?,
            unknown_set(self.name.as_str())
        );
        Ok(())
    }

    /// Locks the set, waiting for any other check that uses it. Dropping the file releases the
    /// lock.
    pub(super) fn lock(&self) -> Result<File> {
        let path = self.path.join("lock");
        let locking = || format!("cannot lock {}", path.display());
        fs::create_dir_all(self.unfinished()).with_context(locking)?;
        let lock = File::create(&path).with_context(locking)?;

        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                note(format_args!("Waiting for another check of {}.", self.name));
                lock.lock().with_context(locking)?;
            }
            Err(TryLockError::Error(error)) => return Err(error).with_context(locking),
        }
        Ok(lock)
    }

    pub(super) fn replies(&self) -> PathBuf {
        self.path.join("replies")
    }

    pub(super) fn unfinished(&self) -> PathBuf {
        self.path.join("unfinished")
    }

    pub(super) fn save_schedule(&self, schedule: &Schedule) -> Result<()> {
        Ok(private_file::save(
            &self.path.join(SCHEDULE_FILE),
            schedule,
        )?)
    }

    pub(super) fn remove_schedule(&self) -> Result<()> {
        let path = self.path.join(SCHEDULE_FILE);
        if_present(mesh30k_platform::files::remove(&path))
            .with_context(|| format!("cannot delete {}", path.display()))?;
        Ok(())
    }
}

impl QuestionSet {
    /// Reads a set without saving anything. `change` gets the saved settings and returns the ones
    /// to use. Also returns the folder's lock.
    pub(super) fn open(
        folder: Folder,
        change: impl FnOnce(Settings) -> Result<Settings>,
    ) -> Result<(Self, File)> {
        if folder.file.is_none() {
            folder.check_saved()?;
        }
        let lock = folder.lock()?;

        let settings_path = folder.path.join(SETTINGS_FILE);
        let settings = change(private_file::load(&settings_path)?)?;
        let copy = folder.path.join(QUESTIONS_FILE);
        let source = folder.file.as_deref().unwrap_or(copy.as_path());
        let unused = if folder.file.is_some() {
            Unused::Refuse
        } else {
            Unused::Ignore
        };
        let text = file::read(source)?;
        let lines = file::lines_of(&text, source, QUESTIONS_MAX, unused)?;
        let exercises = exercises_of(lines, source, &settings)?;

        let set = Self {
            digest: digest(&exercises, &settings),
            folder,
            settings,
            exercises,
            text,
        };
        Ok((set, lock))
    }

    /// Replaces the saved set. The caller must hold the folder's lock.
    pub(super) fn save(&self) -> Result<()> {
        private_file::save(&self.folder.path.join(SETTINGS_FILE), &self.settings)?;
        private_file::replace(&self.folder.path.join(QUESTIONS_FILE), self.text.as_bytes())?;
        Ok(())
    }

    /// Returns whether a set of this name is saved with other questions.
    pub(super) fn has_changed(&self) -> Result<bool> {
        let saved = if_present(fs::read(self.folder.path.join(QUESTIONS_FILE)))?;
        Ok(saved
            .is_some_and(|saved| mesh30k_text::decode(&saved).as_deref() != Ok(self.text.as_str())))
    }

    pub(in crate::cmd::model) const fn name(&self) -> AgentName {
        self.folder.name
    }
}

fn unknown_set(text: &str) -> UsageError {
    UsageError(format!(
        "{text} is neither a file nor a saved set; name a file with one question on each line"
    ))
}

/// Returns the exercises of a file. Every line must be valid, because a score on only some of the questions
/// would be misleading.
fn exercises_of(lines: Vec<Line>, path: &Path, settings: &Settings) -> Result<Vec<Exercise>> {
    let marker = settings.pattern.as_deref().map(Regex::new).transpose();
    let marker = marker.map_err(|error| UsageError(format!("--pattern is invalid: {error}")))?;
    let shown = path.display();

    let mut exercises = Vec::new();
    for Line { number, entry } in lines {
        let entry = entry.map_err(|error| error.at(number, path))?;
        ensure!(
            !entry.known_answers.is_empty(),
            UsageError(format!("line {number} of {shown} has no `answer`"))
        );

        let mut question = Question::new(&entry.question);
        if let Some(marker) = &marker {
            question = question.with_marker(marker.clone());
        }
        exercises.push(Exercise {
            line: number,
            id: entry.id,
            request: entry.request,
            text: entry.question,
            question,
            answers: entry.known_answers,
        });
    }
    Ok(exercises)
}

fn digest(exercises: &[Exercise], settings: &Settings) -> Hash {
    let grader = settings.grader.as_ref().map(|grader| match grader {
        Grader::Model(model) => model,
        Grader::Command { command, .. } => command,
    });
    let settings = json!([settings.max_tokens, settings.pattern, grader]).to_string();

    let mut digest = Hash::derive("mesh30k question set v1", &[settings.as_bytes()]);
    for exercise in exercises {
        let request = exercise.request.to_bytes();
        let answers = json!(exercise.answers).to_string();
        digest = Hash::derive(
            "mesh30k question set v1",
            &[digest.as_bytes(), &request, answers.as_bytes()],
        );
    }
    digest
}
