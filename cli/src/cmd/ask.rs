//! `mesh30k ask`: one question, several models, one answer.

mod batch;
mod setup;
mod show;

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use mesh30k_models_core::calls::{COUNCIL, virtual_model};
use mesh30k_terminal::count;
use mesh30k_types::agent_name::AgentName;
use serde_json::json;

use crate::cmd::questions::{ParallelArgs, Pool, RequestArgs, request_of};
use crate::exit::UsageError;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// Stdin is read up to this size, which is more than any context holds.
const STDIN_BYTES_MAX: u64 = 2 << 20;
/// How long to wait for the end of stdin before telling the user about the wait.
const STDIN_NOTICE_DELAY: Duration = Duration::from_secs(3);

const HELP: &str = r#"Examples:
  mesh30k ask "A train leaves at 9:40 and takes 95 minutes. When does it arrive?"
  git diff | mesh30k ask --thorough "Review this change"
  mesh30k ask --model council:small,medium,large "What is the capital of Peru?"
  mesh30k ask --input questions.jsonl > answers.jsonl

The answer goes to stdout, and its sources to stderr. A tie has exit code 1.
In a terminal, it offers to start a node and to set up a model if there is none.
After an interruption, repeat a command with --input: it asks only what is left."#;

#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Ask {
    /// The question. Text from a pipe is appended to it.
    question: Option<String>,
    /// Ask each line of this file, such as {"question": "..."}, and print one JSON line for each.
    #[arg(long, value_name = "FILE", conflicts_with = "question")]
    input: Option<PathBuf>,
    /// A council of named models with the strongest last, such as council:small,medium,large, or a
    /// single model.
    #[arg(long, default_value = COUNCIL)]
    model: String,
    /// Choose the models by their scores on this set of `mesh30k model check`.
    #[arg(long, value_name = "NAME", conflicts_with = "model")]
    set: Option<AgentName>,
    /// Ask the best models until two agree. For a text, such as a review, merge the drafts of an
    /// architect, an implementer and a critic.
    #[arg(long)]
    thorough: bool,
    #[command(flatten)]
    request: RequestArgs,
    #[command(flatten)]
    parallel: ParallelArgs,
}

impl Ask {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let model = self
            .set
            .map_or(self.model, |set| format!("{COUNCIL}#{set}"));
        let is_council = virtual_model(&model) == Some(COUNCIL);
        ensure!(
            is_council || !self.thorough,
            UsageError(format!(
                "--thorough needs a council, and {model} is none; leave out --model"
            ))
        );
        let thorough = self.thorough.then_some(true);
        if let Some(path) = &self.input {
            let pool = Pool::connect(session, &self.request)?;
            let model = pool.resolve(&model)?;
            let complete = |request| {
                self.request
                    .apply(request, &model, json!({ "thorough": thorough }))
            };
            let parallel = pool.parallel(&self.parallel, &model);
            return batch::run(session, path, &pool, &model, parallel, complete);
        }

        let mut request = request_of(&whole_question(self.question)?);
        let pool = setup::connect(session, &self.request, &model)?;
        let model = pool.resolve(&model)?;
        request.set("stream", &true);
        let request = self.request.apply(
            request,
            &model,
            json!({ "thorough": thorough, "progress": true }),
        );

        let mut printer = show::Printer::new(session);
        let answer = pool
            .client
            .chat_with_progress(&request, |progress| printer.print(progress));
        printer.finish(answer.as_ref().ok())?;
        let has_limit = self.request.max_tokens.is_some();
        Ok(show::answer(session, &model, &answer?, has_limit))
    }
}

/// Returns the argument, followed by the text on stdin unless that is a terminal.
fn whole_question(argument: Option<String>) -> Result<String> {
    let mut piped = String::new();
    if !io::stdin().is_terminal() {
        // A parent process may have left open a pipe that it never writes to.
        let (done, is_done) = sync_channel::<()>(0);
        thread::spawn(move || {
            if is_done.recv_timeout(STDIN_NOTICE_DELAY) == Err(RecvTimeoutError::Timeout) {
                note(
                    "Waiting for the end of stdin. If the question has no more text, add \
                     </dev/null.",
                );
            }
        });

        piped = mesh30k_text::read_from(io::stdin(), "stdin", STDIN_BYTES_MAX)?;
        drop(done);
    }

    let parts: Vec<&str> = argument
        .iter()
        .chain([&piped])
        .map(|part| part.trim_end())
        .filter(|part| !part.is_empty())
        .collect();
    if parts.is_empty() {
        bail!(UsageError(
            "there is no question; give it as an argument, on stdin, or with --input".to_owned()
        ));
    }

    // Tell the user that stdin was read. In a shell's `while read` loop, it is the rest of the
    // loop's input.
    if parts.len() > 1 {
        note(format_args!(
            "The question includes {} from stdin.",
            count(piped.lines().count(), "line")
        ));
    }
    Ok(parts.join("\n\n"))
}
