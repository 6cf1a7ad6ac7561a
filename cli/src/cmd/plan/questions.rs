//! A run's questions for its owner: `plan answer`, and the prompt of `plan run` and `plan wait`.

use std::io::{self, IsTerminal as _};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::api::{AnswerRequest, Question, RunDetail, RunRow, RunState};
use mesh30k_text::CommandLine;
use rustix::termios::{QueueSelector, tcflush};

use super::NamedRun;
use super::page::Page;
use super::select::{latest_run, next_change};
use crate::cmd::task::reconnect::retrying;
use crate::exit::UsageError;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// How often a prompt checks whether its question was answered elsewhere.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `plan answer`.
#[derive(Args)]
pub(crate) struct Answer {
    #[command(flatten)]
    run: NamedRun,
    /// The answer. Without it, the command waits for a question, and asks it on a terminal or else
    /// prints it.
    answer: Option<String>,
    /// The question's id; needed if several are open.
    #[arg(long, value_name = "ID", requires = "answer")]
    question: Option<String>,
}

/// Asks questions on the terminal.
pub(super) struct Prompter {
    is_available: bool,
    /// The line that a thread is reading. The channel closes at the end of the input.
    pending: Option<Receiver<String>>,
}

impl Answer {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let client = session.home_node()?;
        let id = latest_run(&client, Some(&self.run.run))?.id;
        let detail = client.call(routes::RUN.at(&id))?;
        let Some(answer) = self.answer else {
            return ask_all(&client, detail);
        };

        let question = match (self.question, &detail.questions[..]) {
            (Some(question), _) => question,
            (None, [only]) => only.id.clone(),
            (None, []) => bail!(
                "run {} is {} and has no open question",
                id.short(),
                detail.run.state
            ),
            (None, _) => {
                let advice = format!(
                    "pass --question; `mesh30k plan answer {}` shows them",
                    id.short()
                );
                bail!(UsageError(format!(
                    "{} questions are open; {advice}",
                    detail.run.open_questions
                )));
            }
        };

        let run = send(&client, &id, question, answer)?;
        let mut out = Output::new(&run);
        out.line(format!("run {} has your answer", id.short()));
        out.hint(format_args!(
            "Follow it with `mesh30k plan wait {}`.",
            id.short()
        ));
        Ok(out)
    }
}

fn ask_all(client: &ApiClient, mut detail: RunDetail) -> Result<Output> {
    if detail.questions.is_empty() && detail.run.state == RunState::Running {
        note(format_args!(
            "Waiting for a question of run {}.",
            detail.run.id.short()
        ));
    }
    while detail.questions.is_empty() && detail.run.state == RunState::Running {
        detail = next_change(client, &detail.run)?;
    }

    let mut out = Output::new(&detail.questions);
    if detail.questions.is_empty() {
        out.hint(format_args!(
            "run {} is {} and has no open question",
            detail.run.id.short(),
            detail.run.state
        ));
    }

    let client = client.clone();
    out.lazy_text(move |out| {
        let mut prompter = Prompter::new();
        for question in &detail.questions {
            if prompter.is_available() {
                prompter.ask(&client, &detail.run.id, question)?;
            } else {
                out.lines(page(question).lines());
                out.hint(advice(&detail.run, question));
            }
        }
        Ok(())
    });
    Ok(out)
}

impl Prompter {
    pub(super) fn new() -> Self {
        Self {
            is_available: io::stdin().is_terminal() && io::stderr().is_terminal(),
            pending: None,
        }
    }

    pub(super) const fn is_available(&self) -> bool {
        self.is_available
    }

    /// Asks until the question is answered here or elsewhere, or until the input ends.
    pub(super) fn ask(
        &mut self,
        client: &ApiClient,
        run: &Hash,
        question: &Question,
    ) -> Result<()> {
        // Discard input that was typed before the question appeared, so that it cannot answer it.
        let _ = tcflush(io::stdin(), QueueSelector::IFlush);
        if self
            .pending
            .as_ref()
            .is_some_and(|line| line.try_recv().is_ok())
        {
            self.pending = None;
        }

        page(question).note();
        while let Some(typed) = self.read(client, run, question)? {
            let Some(answer) = chosen(question, &typed) else {
                continue;
            };
            match send(client, run, question.id.clone(), answer) {
                Ok(_) => break,
                Err(error) => crate::output::error(&error),
            }
        }
        Ok(())
    }

    fn read(
        &mut self,
        client: &ApiClient,
        run: &Hash,
        question: &Question,
    ) -> Result<Option<String>> {
        let choices = question.choices.join("/");
        mesh30k_terminal::prompt(&format!(
            "{}> ",
            if choices.is_empty() {
                "answer"
            } else {
                &choices
            }
        ));

        loop {
            match self
                .pending
                .get_or_insert_with(read_line)
                .recv_timeout(CHECK_INTERVAL)
            {
                Ok(typed) => {
                    self.pending = None;
                    return Ok(Some(typed));
                }
                Err(RecvTimeoutError::Disconnected) => {
                    self.is_available = false;
                    note("");
                    return Ok(None);
                }
                Err(RecvTimeoutError::Timeout) => {
                    let detail: RunDetail = retrying(|| client.call(routes::RUN.at(run)))?;
                    if detail.questions.iter().all(|open| open.id != question.id) {
                        note("(this question is no longer open)");
                        return Ok(None);
                    }
                }
            }
        }
    }
}

fn read_line() -> Receiver<String> {
    let (sender, receiver) = sync_channel(1);
    thread::spawn(move || {
        io::stdin()
            .lines()
            .next()
            .and_then(Result::ok)
            .map(|typed| sender.send(typed))
    });
    receiver
}

/// Returns the answer that a typed line means. A choice may be abbreviated, and an empty line is no
/// answer.
fn chosen(question: &Question, typed: &str) -> Option<String> {
    let typed = Some(typed.trim()).filter(|typed| !typed.is_empty())?;
    let matching: Vec<_> = question
        .choices
        .iter()
        .filter(|choice| choice.starts_with(&typed.to_lowercase()))
        .collect();
    Some(if let [only] = matching[..] {
        only.clone()
    } else {
        typed.to_owned()
    })
}

fn send(client: &ApiClient, run: &Hash, question: String, answer: String) -> Result<RunRow> {
    Ok(client.call(
        routes::ANSWER_RUN
            .at(run)
            .with(&AnswerRequest { question, answer }),
    )?)
}

/// Renders a question, after the text that it refers to.
pub(super) fn page(question: &Question) -> Page {
    let mut page = Page::new();
    page.entry("Question of step ", &format!("{}:", question.step));
    page.quote(question.show.as_deref().unwrap_or_default());
    page.entry("  ", &question.text);
    page
}

/// Returns the command that answers a question.
pub(super) fn advice(run: &RunRow, question: &Question) -> String {
    let answer = if question.choices.is_empty() {
        "TEXT".to_owned()
    } else {
        question.choices.join("|")
    };
    let which = if run.open_questions > 1 {
        format!(" {}", CommandLine::new("--question").arg(&question.id))
    } else {
        String::new()
    };
    format!(
        "Answer in the dashboard, or with: mesh30k plan answer {}{which} {answer}",
        run.id.short()
    )
}
