//! Scores one server: asks it the questions, grades its replies, and saves them with their marks.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::models::ModelBill;
use mesh30k_api::scores::Score;
use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use mesh30k_models_core::answer::FinalAnswer;
use mesh30k_models_core::calls::is_virtual;
use mesh30k_runner::program::Program;
use mesh30k_runtime::private_file;
use serde_json::{Value, json};

use super::asking::{self, Ending, Replies, Reply, Start};
use super::grading::{self, Mark, MarkBasis};
use super::set::{Exercise, Grader, QuestionSet};
use super::target::Target;
use crate::cmd::questions::batch::Batch;
use crate::cmd::questions::{ParallelArgs, Pool, RequestArgs};

pub(super) struct Examiner<'a> {
    pub(super) pool: &'a Pool,
    pub(super) set: &'a QuestionSet,
    request: &'a RequestArgs,
    parallel: &'a ParallelArgs,
    /// The set's grader. If it is a model, its name is resolved for use in requests.
    grader: Option<Grader>,
}

/// A score with its marks and other details for the report.
pub(super) struct Measurement {
    pub(super) score: Score,
    pub(super) marks: Vec<Mark>,
    /// The message of the first refusal.
    pub(super) refusal: Option<String>,
    /// Number of a council's answers for which the strongest model was called.
    pub(super) escalated: usize,
    /// Number of replies from an earlier check that did not finish.
    pub(super) resumed: usize,
    /// The journals of the replies and of a grading model's verdicts.
    journals: (Batch<Reply>, Option<Batch<bool>>),
}

impl Measurement {
    /// Deletes the journals, so that the next check asks afresh.
    pub(super) fn finish(self) -> Result<Score> {
        let (replies, verdicts) = self.journals;
        replies.finish()?;
        if let Some(verdicts) = verdicts {
            verdicts.finish()?;
        }
        Ok(self.score)
    }
}

impl<'a> Examiner<'a> {
    pub(super) fn new(
        pool: &'a Pool,
        set: &'a QuestionSet,
        request: &'a RequestArgs,
        parallel: &'a ParallelArgs,
    ) -> Result<Self> {
        let mut grader = set.settings.grader.clone();
        if let Some(Grader::Model(model)) = &mut grader {
            *model = pool.resolve(model)?;
        }
        Ok(Self {
            pool,
            set,
            request,
            parallel,
            grader,
        })
    }

    /// Scores a target. `lines` gets its replies as JSON lines, even if the grader then fails.
    pub(super) fn measure(
        &self,
        target: &Target,
        start: Start,
        lines: &mut String,
    ) -> Result<Measurement> {
        let (journal, replies, resumed) = self.ask(target, start)?;

        // All replies must come from one host and one file. A virtual model, such as `council`, is
        // exempt.
        let bills = replies.iter().filter_map(|reply| reply.bill);
        let mut servers: BTreeSet<(NodeId, Option<Hash>)> = bills
            .filter(|_| !is_virtual(&target.model))
            .map(|bill| (bill.host, bill.file))
            .collect();
        if servers.len() > 1 {
            journal.finish()?;
            bail!("different files or servers have answered under this name; check it again");
        }

        let (marks, verdicts) = match self.grade(target, &replies, start) {
            Ok(graded) => graded,
            Err(error) => {
                *lines = self.lines(target, &replies, &[]);
                let advice = "the replies are kept, and the next check grades them";
                return Err(error.context(format!("the grader has failed ({advice})")));
            }
        };
        *lines = self.lines(target, &replies, &marks);
        let name = format!("{}.jsonl", target.file_stem()?);
        private_file::replace(&self.set.folder.replies().join(name), lines.as_bytes())?;

        let refusal = replies.iter().find(|it| it.ending == Ending::Refused);
        Ok(Measurement {
            score: self.score(target, servers.pop_first(), &replies, &marks),
            marks,
            refusal: refusal.map(|reply| reply.text.clone()),
            escalated: replies.iter().filter(|reply| reply.is_escalated).count(),
            resumed,
            journals: (journal, verdicts),
        })
    }

    /// Returns the journal, the replies, and how many of them the journal had already.
    fn ask(&self, target: &Target, start: Start) -> Result<(Batch<Reply>, Vec<Reply>, usize)> {
        let model = &target.model;
        let mut requests = Vec::new();
        for exercise in &self.set.exercises {
            let request = asking::request_of(exercise, &self.set.settings, model);
            let options = json!({ "host": target.host });
            requests.push(self.request.apply(request, model, options));
        }
        let parallel = match &target.server {
            Some(server) => self.parallel.or_slots(server.slots),
            None => self.pool.parallel(self.parallel, model),
        };

        let name = format!("{}.replies", target.file_stem()?);
        let path = start.journal(self.set.folder.unfinished().join(name))?;
        let (mut journal, mut replies) = Replies::open(path, requests, target)?;
        let resumed = replies.count();
        let ended = journal.run(self.pool, &target.label, parallel, |slot, result| {
            replies.accept(slot, result)
        });
        Ok((journal, replies.finish(ended)?, resumed))
    }

    /// Returns one mark for each reply, and the journal of a grading model.
    fn grade(
        &self,
        target: &Target,
        replies: &[Reply],
        start: Start,
    ) -> Result<(Vec<Mark>, Option<Batch<bool>>)> {
        let pairs = || self.set.exercises.iter().zip(replies);
        let mut marks: Vec<Mark> = pairs()
            .map(|(exercise, reply)| grading::by_rules(exercise, reply))
            .collect();

        // A grader sees only the complete replies, and overrides their rule-based marks.
        let complete: Vec<(&Exercise, &Reply)> = pairs()
            .filter(|(_, reply)| reply.ending == Ending::Complete)
            .collect();
        let (verdicts, journal) = match &self.grader {
            None => return Ok((marks, None)),
            Some(Grader::Command { command, directory }) => {
                let verdicts = grade_by_command(command, directory, target, &complete)?;
                (verdicts, None)
            }
            Some(Grader::Model(model)) => {
                let (verdicts, journal) = self.grade_by_model(model, target, &complete, start)?;
                (verdicts, Some(journal))
            }
        };

        let by_rule = marks
            .iter_mut()
            .filter(|mark| matches!(mark.basis, MarkBasis::Rule(_)));
        for (mark, is_right) in by_rule.zip(verdicts) {
            *mark = Mark {
                is_right,
                basis: MarkBasis::Grader,
            };
        }
        Ok((marks, journal))
    }

    fn grade_by_model(
        &self,
        model: &str,
        target: &Target,
        pairs: &[(&Exercise, &Reply)],
        start: Start,
    ) -> Result<(Vec<bool>, Batch<bool>)> {
        let requests = pairs
            .iter()
            .map(|(exercise, reply)| grading::grader_request(exercise, reply))
            .map(|request| self.request.apply(request, model, Value::Null))
            .collect();
        let name = format!("{}.verdicts", target.file_stem()?);
        let path = start.journal(self.set.folder.unfinished().join(name))?;
        let (mut journal, mut verdicts) = Batch::<bool>::open(path, requests, None)?;

        let label = format!("{model} grades {}", target.label);
        let parallel = self.pool.parallel(self.parallel, model);
        journal.run(self.pool, &label, parallel, |slot, result| {
            let line = pairs[slot.index].0.line;
            let is_right = grading::read_verdict(&result?)
                .with_context(|| format!("{model} cannot grade the reply to line {line}"))?;
            verdicts[slot.index] = Some(is_right);
            slot.save(&is_right)
        })?;
        Ok((verdicts.into_iter().flatten().collect(), journal))
    }

    /// Returns one JSON line for each reply. `is_right` and `basis` are null if the reply has no
    /// mark.
    fn lines(&self, target: &Target, replies: &[Reply], marks: &[Mark]) -> String {
        let mut lines = String::new();
        for (index, (exercise, reply)) in self.set.exercises.iter().zip(replies).enumerate() {
            let mark = marks.get(index);
            let mut json = describe(target, exercise, reply);
            json["is_right"] = json!(mark.map(|mark| mark.is_right));
            json["basis"] = json!(mark.map(|mark| mark.basis));
            lines.push_str(&format!("{json}\n"));
        }
        lines
    }

    /// Computes the score. `server` is the host that answered and the hash of its model file.
    fn score(
        &self,
        target: &Target,
        server: Option<(NodeId, Option<Hash>)>,
        replies: &[Reply],
        marks: &[Mark],
    ) -> Score {
        let pairs = self.set.exercises.iter().zip(replies);
        let answers = pairs.map(|(exercise, reply)| Some(vote(exercise, reply)?.fingerprint()));

        let bills = replies.iter().filter_map(|reply| reply.bill);
        let tokens = bills.clone().map(|bill| bill.usage.tokens()).sum();
        let bill = bills.reduce(ModelBill::plus);

        Score {
            set: self.set.name(),
            questions: self.set.digest,
            model: target.model.clone(),
            host: server.map(|(host, _)| host),
            file: server.and_then(|(_, file)| file),
            parameters: target.server.as_ref().and_then(|it| it.model.parameters),
            marks: marks.iter().map(|mark| mark.is_right).collect(),
            answers: answers.collect(),
            wall_ms: replies.iter().map(|reply| reply.wall_ms).sum(),
            tokens,
            cost_uftns: bill.map_or(Uftns::ZERO, |bill| bill.cost_uftns),
            carbon_ug: bill.map_or(0, |bill| bill.carbon_ug),
        }
    }
}

fn grade_by_command(
    command: &str,
    directory: &Path,
    target: &Target,
    pairs: &[(&Exercise, &Reply)],
) -> Result<Vec<bool>> {
    let shell = Program::find("/bin/sh", &["-c".to_owned(), command.to_owned()])?;
    let lines: Vec<String> = pairs
        .iter()
        .map(|(exercise, reply)| format!("{}\n", describe(target, exercise, reply)))
        .collect();
    grading::by_command(shell.command(), directory, &lines)
}

/// Returns a reply and its question as JSON, for a grading command and for the saved replies.
fn describe(target: &Target, exercise: &Exercise, reply: &Reply) -> Value {
    let final_answer = final_answer(exercise, reply);
    json!({
        "line": exercise.line,
        "id": exercise.id,
        "question": exercise.text,
        "answer": exercise.answers,
        "model": target.model,
        "host": target.host,
        "reply": reply.text,
        "final_answer": final_answer.as_ref().map(FinalAnswer::text),
    })
}

/// Returns the answer on which a council could agree with a reply.
fn vote(exercise: &Exercise, reply: &Reply) -> Option<FinalAnswer> {
    let answer = exercise.question.vote(&reply.text)?.answer;
    (reply.ending == Ending::Complete && answer.is_sufficient()).then_some(answer)
}

fn final_answer(exercise: &Exercise, reply: &Reply) -> Option<FinalAnswer> {
    if reply.ending != Ending::Complete {
        return None;
    }
    exercise.question.final_answer(&reply.text)
}
