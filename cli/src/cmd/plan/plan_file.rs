//! A plan in a local file: `plan check`, `plan fmt`, and sending the plan to the node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use clap::{Args, ValueEnum};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_plans_core::api::{CheckAnswer, Diagnostic, PlanDetail, PlanRequest};
use mesh30k_plans_core::catalog::Catalog;
use mesh30k_plans_core::program::SOURCE_BYTES_MAX;
use mesh30k_plans_core::{compile, syntax};
use mesh30k_terminal::count;
use mesh30k_text::CommandLine;

use super::page::{Page, copy_bytes};
use crate::files;
use crate::output::note;
use crate::render::{Output, emit};
use crate::session::Session;

/// Timeout of a request that copies a plan's inputs into the blob store or simulates it.
pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// The content of a plan file, and the folder that the plan reads and writes.
pub(super) struct PlanFile {
    path: PathBuf,
    source: String,
    pub(super) folder: PathBuf,
}

/// Arguments of `plan fmt`.
#[derive(Args)]
pub(crate) struct Format {
    /// The plan, as text or JSON.
    file: PathBuf,
    /// The form to produce [default: the form of the file]
    #[arg(long, value_name = "FORM")]
    to: Option<Form>,
    /// Replace the file instead of printing the result.
    #[arg(long)]
    write: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    Text,
    Json,
}

impl PlanFile {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let source = mesh30k_text::read(path, SOURCE_BYTES_MAX as u64)?;
        let parent = path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        let folder = parent
            .canonicalize()
            .with_context(|| format!("cannot find the folder of {}", path.display()))?;
        Ok(Self {
            path: path.to_owned(),
            source,
            folder,
        })
    }

    /// Returns the name that the plan gives itself, or else the file's name without its extension.
    pub(super) fn name(&self) -> String {
        let own = || {
            let json: serde_json::Value =
                serde_json::from_str(&syntax::Plan::parse(&self.source).ok()?.to_json()).ok()?;
            Some(json.get("name")?.as_str()?.to_owned())
        };
        own().unwrap_or_else(|| {
            self.path
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        })
    }

    pub(super) fn check(&self, session: &Session) -> Result<Output> {
        let answer = match session.home_client() {
            Ok(client) => client.call(routes::CHECK_PLAN.with(&self.request()))?,
            Err(_) => {
                note(
                    "No node is reachable, so this check does not cover files, agents, models, \
                     tools or the policy.",
                );
                match compile(&self.source, &Catalog::offline()) {
                    Ok(program) => CheckAnswer {
                        errors: Vec::new(),
                        steps: program.rows(),
                    },
                    Err(errors) => CheckAnswer {
                        errors,
                        steps: Vec::new(),
                    },
                }
            }
        };
        if !answer.errors.is_empty() {
            return Err(self.rejection(answer.errors));
        }

        let mut out = Output::new(&answer);
        let mut page = Page::new();
        for step in &answer.steps {
            let indent = "  ".repeat(step.path.matches('/').count().min(8));
            let mark = if step.is_implied { '+' } else { ' ' };
            page.entry(&format!("{:>4} {mark} {indent}", step.line), &step.text);
        }
        out.lines(page.lines());

        let implied = match answer.steps.iter().filter(|step| step.is_implied).count() {
            0 => String::new(),
            implied => format!(", {implied} implied (+)"),
        };
        let file = self.path.display();
        let steps = count(answer.steps.len(), "step");
        out.hint(format_args!(
            "{file} is valid: {steps}{implied}. Next: {}",
            CommandLine::new("mesh30k plan simulate").path(&self.path)
        ));
        Ok(out)
    }

    /// Stores the plan on the node. The node simulates it, unless it is approved and
    /// `is_approval_enough`.
    pub(super) fn store(
        &self,
        session: &Session,
        schedule: Option<String>,
        is_approval_enough: bool,
    ) -> Result<PlanDetail> {
        let client: ApiClient = session.home_node()?.with_new_timeout(SNAPSHOT_TIMEOUT);
        let request = PlanRequest {
            schedule,
            is_approval_enough,
            ..self.request()
        };
        client
            .call(routes::STORE_PLAN.with(&request))
            .map_err(|error| {
                // A refusal is one sentence, but a check returns every error with its position.
                match client.call(routes::CHECK_PLAN.with(&request)) {
                    Ok(answer) if !answer.errors.is_empty() => self.rejection(answer.errors),
                    _ => error.into(),
                }
            })
    }

    fn request(&self) -> PlanRequest {
        let source = self.source.clone();
        let folder = Some(self.folder.clone());
        PlanRequest {
            source,
            name: self.name(),
            folder,
            ..PlanRequest::default()
        }
    }

    /// Prints the errors, and returns the error that ends the command.
    fn rejection(&self, errors: Vec<Diagnostic>) -> anyhow::Error {
        let file = self.path.display().to_string();
        let answer = CheckAnswer {
            errors,
            steps: Vec::new(),
        };
        let mut out = Output::new(&answer);
        for error in &answer.errors {
            for text in error.render(&file, &self.source).lines().chain([""]) {
                out.hint(text);
            }
        }
        emit(out)
            .err()
            .unwrap_or_else(|| anyhow!("{file} has {}", count(answer.errors.len(), "error")))
    }
}

impl Format {
    pub(super) fn run(self) -> Result<Output> {
        let file = PlanFile::read(&self.file)?;
        let plan =
            syntax::Plan::parse(&file.source).map_err(|error| file.rejection(vec![error]))?;

        let was_json = file.source.trim_start().starts_with('{');
        let is_json = self.to.map_or(was_json, |form| form == Form::Json);
        let text = format!(
            "{}\n",
            if is_json {
                plan.to_json()
            } else {
                plan.to_text()
            }
            .trim_end()
        );

        if self.write {
            files::replace(&self.file, &text)?;
            return Ok(Output::empty());
        }

        let mut out = if self.to.is_some() && !is_json {
            Output::new(&text)
        } else {
            Output::serialised(plan.to_json())
        };
        out.lazy_text(move |out| copy_bytes(out, text.as_bytes()));
        Ok(out)
    }
}
