//! `mesh30k model check`: measures each server of the models on questions with known answers.
//!
//! - `set` saves the questions and the way to grade them, so that a check can be repeated by name.
//! - `target` finds the servers, `asking` gets one server's replies, and `grading` marks them.
//! - `examiner` makes a score from those steps, and saves each reply with its mark.
//!
//! The node stores the scores and acts on them; see [`mesh30k_models::scores`].

mod asking;
mod examiner;
mod grading;
mod report;
mod set;
mod target;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_api::scores::{
    Fault, ReviewRequest, Score, ScoreRequest, ScoreRow, ShareRequest, Verdict,
};
use mesh30k_ledger::types::NodeId;
use mesh30k_models::scores::schedule::Schedule;
use mesh30k_types::agent_name::AgentName;
use serde_json::json;

use self::asking::{Start, Unanswered};
use self::examiner::{Examiner, Measurement};
pub(super) use self::set::QuestionSet;
use self::set::{Folder, Grader, Settings};
use self::target::Target;
use crate::cmd::questions::{ParallelArgs, RequestArgs};
use crate::exit::UsageError;
use crate::files;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;
use crate::when::{DAY_MS, SECOND_MS, Span};

#[derive(Args)]
pub(crate) struct CheckArgs {
    /// A file with one question on each line, such as {"question": "What is 9 * 60?", "answer":
    /// "540"}, or the name of a set that was checked before.
    file: PathBuf,
    /// Check only this model, server (NAME@MEMBER) or council; repeat it for several
    /// [default: every chat model]
    #[arg(long)]
    model: Vec<String>,
    /// Keep the questions and the scores under this name [default: the file's name]
    #[arg(long, value_name = "NAME")]
    set: Option<AgentName>,
    /// Also write each reply with its mark to this file, one JSON object on each line.
    #[arg(long, value_name = "FILE")]
    replies: Option<PathBuf>,
    /// Ask every question again, instead of resuming an interrupted check.
    #[arg(long)]
    restart: bool,
    /// Compare later checks with this one, even if it is worse than before. This ends an alert.
    #[arg(long)]
    baseline: bool,
    /// Let all members act on this set's scores, and quarantine the servers that fail it. Only for
    /// an operator of a private mesh.
    #[arg(long)]
    share: bool,
    /// Let the node repeat this check at this interval, such as 1d.
    #[arg(long, value_name = "DURATION", value_parser = Span::within(SECOND_MS, 365 * DAY_MS))]
    every: Option<Span>,
    /// Stop repeating and sharing this set's check, and ask nothing.
    #[arg(long, conflicts_with_all = ["share", "every"])]
    stop: bool,
    #[command(flatten)]
    request: RequestArgs,
    #[command(flatten)]
    parallel: ParallelArgs,
    /// Read a reply's answer from the first group of this regular expression's last match.
    #[arg(long, value_name = "REGEX", help_heading = "Grading")]
    pattern: Option<String>,
    /// Let this model decide whether each reply is right.
    #[arg(long, value_name = "MODEL", help_heading = "Grading")]
    grader_model: Option<String>,
    /// Let this shell command decide. It reads one JSON line for each reply, with `question`,
    /// `reply` and the list `answer`, and prints `true` or `false` for each.
    #[arg(
        long,
        value_name = "COMMAND",
        conflicts_with = "grader_model",
        help_heading = "Grading"
    )]
    grader_command: Option<String>,
}

/// The result of checking one server, or one virtual model.
struct Checked {
    target: Target,
    /// The score as the node stored it, and the measurement behind it.
    result: Result<(ScoreRow, Measurement)>,
    /// Its replies as JSON lines. They have no marks if the grader has failed.
    lines: String,
    verdict: Verdict,
}

/// A running check.
struct Check<'a> {
    examiner: Examiner<'a>,
    is_baseline: bool,
    /// The errors that belong to no single server.
    failures: Vec<anyhow::Error>,
}

/// Opens a saved question set by name, or saves a file of questions as a set named after the file.
/// Fails instead of replacing a saved set's questions, because the node may repeat and share that
/// set.
pub(super) fn open_set(session: &Session, set: &str) -> Result<QuestionSet> {
    let folder = Folder::find(session, Path::new(set), None)?;
    let (set, _lock) = QuestionSet::open(folder, Ok)?;
    ensure!(
        !set.has_changed()?,
        UsageError(format!(
            "the set {} has other questions; rename the file, or first replace the set with \
             `mesh30k model check FILE`",
            set.name()
        ))
    );
    set.save()?;
    Ok(set)
}

/// Scores one server of a model, and saves its replies. The model need not be listed. The score is
/// not recorded in the node.
pub(super) fn measure(
    session: &Session,
    set: &QuestionSet,
    model: &str,
    host: Option<NodeId>,
) -> Result<Score> {
    let _lock = set.folder.lock()?;
    let request = RequestArgs::default();
    let parallel = ParallelArgs::default();
    let pool = target::connect(session, &request)?;
    let examiner = Examiner::new(&pool, set, &request, &parallel)?;

    let target = Target::of_model(session, &pool, model, host)?;
    // An unlisted server's file is unknown, so saved replies could be from another file with the
    // same name. Do not resume from them.
    let start = match target.server {
        Some(_) => Start::Resume,
        None => Start::Afresh,
    };
    let measurement = examiner.measure(&target, start, &mut String::new())?;
    for remark in report::remarks(&target, &measurement) {
        note(remark);
    }
    measurement.finish()
}

impl CheckArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let folder = Folder::find(session, &self.file, self.set)?;
        if self.stop {
            return stop(session, &folder);
        }
        self.validate(&folder)?;

        let (set, _lock) = QuestionSet::open(folder, |saved| self.settings(saved))?;
        let pool = target::connect(session, &self.request)?;
        let (models, failures) = target::select(session, &pool, &self.model)?;
        let mut check = Check {
            examiner: Examiner::new(&pool, &set, &self.request, &self.parallel)?,
            is_baseline: self.baseline,
            failures,
        };
        check.prepare(self.share)?;

        let start = if self.restart {
            Start::Afresh
        } else {
            Start::Resume
        };
        let mut all = Vec::new();
        for servers in models {
            all.extend(check.run_model(servers, start)?);
        }

        let has_score = all.iter().any(|checked| checked.result.is_ok());
        let mut out = report::scores(&pool, &set, &all)?;
        if let Some(path) = &self.replies {
            let lines: String = all.iter().map(|it| it.lines.as_str()).collect();
            files::replace(path, &lines)?;
        }
        if has_score && let Some(every) = self.every {
            set.folder.save_schedule(&self.schedule(every))?;
            out.note(format_args!(
                "The node repeats this check every {every}. To end that, run \
                 `mesh30k model check {} --stop`.",
                set.name()
            ));
        }

        // Delete the journals only now that the results are saved. A server without a score keeps
        // its journal, so that a repeated check can resume.
        let mut failures = report::problems(session, &all);
        for Checked { target, result, .. } in all {
            match result {
                Ok((_, measurement)) => drop(measurement.finish()?),
                Err(error) => {
                    failures.push(error.context(format!("{} has no score", target.label)))
                }
            }
        }
        failures.extend(check.failures);

        let last = failures.pop();
        for failure in failures {
            out.note(format_args!("{failure:#}"));
        }
        Ok(out.with_verdict(last.map_or(Ok(()), Err)))
    }

    fn validate(&self, folder: &Folder) -> Result<()> {
        ensure!(
            self.every.is_none() || folder.is_in_data_dir,
            UsageError(
                "--every writes to the node's data directory; run this on the node's machine, as \
                 the user that runs the node"
                    .into()
            )
        );

        if let Some(replies) = &self.replies {
            let questions = self.file.canonicalize().ok();
            ensure!(
                questions.is_none() || questions != replies.canonicalize().ok(),
                UsageError("--replies would overwrite the questions; name another file".into())
            );
        }
        Ok(())
    }

    /// Returns `settings` updated with the command-line options. An empty value, such as `--pattern
    /// ""`, removes the setting.
    fn settings(&self, mut settings: Settings) -> Result<Settings> {
        if let Some(max_tokens) = self.request.max_tokens {
            settings.max_tokens = max_tokens;
        }
        if let Some(pattern) = &self.pattern {
            settings.pattern = Some(pattern.clone()).filter(|pattern| !pattern.is_empty());
        }

        if let Some(model) = &self.grader_model {
            settings.grader = (!model.is_empty()).then(|| Grader::Model(model.clone()));
        }
        if let Some(command) = &self.grader_command {
            let directory = std::env::current_dir().context("cannot find this directory")?;
            settings.grader = (!command.is_empty()).then(|| Grader::Command {
                command: command.clone(),
                directory,
            });
        }

        Ok(settings)
    }

    fn schedule(&self, every: Span) -> Schedule {
        // A scheduled check never resumes, because the saved replies would be a whole interval old.
        let mut options = vec!["--restart".to_owned()];
        options.extend(self.model.iter().map(|model| format!("--model={model}")));
        options.extend(self.request.to_options());
        options.extend(self.parallel.to_option());
        Schedule {
            every_ms: every.ms,
            options,
        }
    }
}

impl Check<'_> {
    /// Shares the set if `is_shared`, and warns if the new scores will replace the set's earlier
    /// ones.
    fn prepare(&self, is_shared: bool) -> Result<()> {
        let client = &self.examiner.pool.client;
        let set = self.examiner.set.name();
        if is_shared {
            client.call(routes::SHARE_MODEL_SCORES.with(&ShareRequest { set, is_shared }))?;
        }

        let digest = self.examiner.set.digest;
        let earlier = client.call(routes::MODEL_SCORES)?;
        if earlier
            .iter()
            .any(|row| row.score.set == set && row.score.questions != digest)
        {
            note(format_args!(
                "The questions, the token limit or the grading of {set} have changed, so a new \
                 score replaces all its old ones."
            ));
        }
        Ok(())
    }

    /// Checks the servers of one model. If one is suspected of a worse score, checks them again to
    /// confirm it.
    fn run_model(&mut self, servers: Vec<Target>, start: Start) -> Result<Vec<Checked>> {
        let first = self.run_round(servers, start);
        // Do not recheck at once a server that gave no answers. It may be restarting, so the next
        // regular check confirms that fault.
        let suspected = Verdict::Suspected(Fault::WorseScore);
        let Some(suspect) = first.iter().find(|it| it.verdict == suspected) else {
            return Ok(first);
        };
        note(format_args!(
            "{} seems to be worse. A second check must confirm that.",
            suspect.target.label
        ));

        let mut scored = Vec::new();
        let mut failed = Vec::new();
        for checked in first {
            match checked.result {
                Ok((_, measurement)) => {
                    measurement.finish()?;
                    scored.push(checked.target);
                }
                Err(_) => failed.push(checked),
            }
        }
        let mut second = self.run_round(scored, Start::Afresh);
        second.extend(failed);
        Ok(second)
    }

    /// Scores each server of one model, and then lets the node review them together.
    fn run_round(&mut self, servers: Vec<Target>, start: Start) -> Vec<Checked> {
        let mut round = Vec::new();
        for target in servers {
            let mut lines = String::new();
            let result = self.score(&target, start, &mut lines);
            round.push(Checked {
                target,
                result,
                lines,
                verdict: Verdict::Unchecked,
            });
        }

        if let Err(error) = self.review(&mut round) {
            self.failures
                .push(error.context("cannot update the quarantines; repeat the check"));
        }
        round
    }

    fn score(
        &self,
        target: &Target,
        start: Start,
        lines: &mut String,
    ) -> Result<(ScoreRow, Measurement)> {
        let measurement = self.examiner.measure(target, start, lines)?;
        // Replace the saved set only after the new one has produced a score.
        self.examiner.set.save()?;

        let request = ScoreRequest {
            score: measurement.score.clone(),
            is_baseline: self.is_baseline,
        };
        let client = &self.examiner.pool.client;
        let row = client.call(routes::RECORD_MODEL_SCORE.with(&request))?;
        Ok((row, measurement))
    }

    /// Asks the node to review the servers, and stores its verdicts in `round`. The node gives no
    /// verdicts unless the set is shared.
    fn review(&self, round: &mut [Checked]) -> Result<()> {
        let Some(first) = round.first().filter(|it| it.target.host.is_some()) else {
            return Ok(());
        };
        let mut request = ReviewRequest {
            set: self.examiner.set.name(),
            model: first.target.model.clone(),
            scored: Vec::new(),
            unanswered: Vec::new(),
        };
        for Checked { target, result, .. } in &*round {
            match result {
                // Leave out a resumed score, because the server may have changed since its earlier
                // replies.
                Ok((_, measurement)) if measurement.resumed > 0 => {}
                Ok(_) => request.scored.extend(target.host),
                Err(error) if error.is::<Unanswered>() => request.unanswered.extend(target.host),
                Err(_) => {}
            }
        }

        let client = &self.examiner.pool.client;
        let rows = client.call_without_timeout(routes::REVIEW_MODEL_SERVERS.with(&request))?;
        for checked in round {
            if let Some(row) = rows.iter().find(|it| Some(it.host) == checked.target.host) {
                checked.verdict = row.verdict;
            }
        }
        Ok(())
    }
}

fn stop(session: &Session, folder: &Folder) -> Result<Output> {
    let set = folder.name;
    let request = ShareRequest {
        set,
        is_shared: false,
    };
    let client = session.client()?.as_owner()?;
    client.call(routes::SHARE_MODEL_SCORES.with(&request))?;
    ensure!(
        folder.is_in_data_dir,
        UsageError(format!(
            "{set} is no longer shared; to stop repeating it too, run this on the node's machine"
        ))
    );
    folder.check_saved()?;
    folder.remove_schedule()?;

    let mut out = Output::new(&json!({ "set": set }));
    out.line(format!("The check of {set} is not repeated or shared."));
    out.hint("Its quarantines stay until you release them; see `mesh30k mesh conflict list`.");
    Ok(out)
}
