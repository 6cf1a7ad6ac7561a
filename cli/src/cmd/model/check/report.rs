//! Prints the results of a check.

use std::cmp::Reverse;

use anyhow::{Result, anyhow};
use mesh30k_api::routes;
use mesh30k_api::scores::{Fault, Score, ScoreRow, Verdict, results};
use mesh30k_models_core::answer::Basis;
use mesh30k_models_core::calls::is_virtual;
use mesh30k_models_core::council::choose;
use mesh30k_models_core::score::DECISIVE_QUESTIONS_MIN;
use mesh30k_terminal::{count, grouped, millis, percent};

use super::Checked;
use super::examiner::Measurement;
use super::grading::MarkBasis;
use super::set::QuestionSet;
use super::target::Target;
use crate::cmd::questions::Pool;
use crate::member_names::with_names;
use crate::render::Output;
use crate::session::Session;
use crate::units::{carbon, price};

/// The report warns if more than this share of a server's replies has no marked final answer.
const UNMARKED_PERCENT_MAX: usize = 10;
const HEADINGS: [&str; 8] = [
    "model",
    "right",
    "score",
    "95 % interval",
    "per answer",
    "tokens",
    "cost",
    "CO2e",
];

/// Returns the report: the table of scores, comparisons, the resulting council, and notes on the
/// grading.
pub(super) fn scores(pool: &Pool, set: &QuestionSet, all: &[Checked]) -> Result<Output> {
    let mut rows: Vec<&ScoreRow> = Vec::new();
    let mut labelled: Vec<(&str, &Score)> = Vec::new();
    let mut notes = Vec::new();
    for Checked { target, result, .. } in all {
        if let Ok((row, measurement)) = result {
            rows.push(row);
            labelled.push((target.label.as_str(), &row.score));
            notes.extend(remarks(target, measurement));
        }
    }
    let mut out = Output::new(&rows);
    if rows.is_empty() {
        return Ok(out);
    }

    let table = labelled.iter().map(|(label, score)| cells(label, score));
    out.table(&HEADINGS, &[1, 2, 3, 4, 5, 6, 7], table.collect());
    out.lines(comparisons(&labelled));
    out.lines(avoided_servers(&labelled));
    for checked in all.iter().filter(|it| it.verdict == Verdict::Released) {
        let label = &checked.target.label;
        out.line(format!("{label} has passed, and leaves quarantine."));
    }
    out.lines(council(pool, set)?);

    for text in notes {
        out.note(text);
    }
    let questions = set.exercises.len();
    if questions < DECISIVE_QUESTIONS_MIN {
        out.note(format_args!(
            "Warning: a set of {} is too small to choose a council, and shows only large \
             differences. Use at least {DECISIVE_QUESTIONS_MIN}.",
            count(questions, "question")
        ));
    }
    out.note(format_args!(
        "The replies and their marks are in {}.",
        set.folder.replies().display()
    ));
    Ok(out)
}

/// Returns notes on a server's marks, such as how many are uncertain, and how many replies count as
/// wrong because they were refused or cut off.
pub(super) fn remarks(target: &Target, measurement: &Measurement) -> Vec<String> {
    let label = &target.label;
    let marks = &measurement.marks;
    let total = marks.len();
    let with_basis = |basis: MarkBasis| marks.iter().filter(move |mark| mark.basis == basis);
    let searched = with_basis(MarkBasis::Rule(Basis::Search)).count();
    let lenient = with_basis(MarkBasis::Rule(Basis::Lenient)).count();
    let unread = with_basis(MarkBasis::Rule(Basis::Unread)).count();
    let refused = with_basis(MarkBasis::Refused).count();
    let cut_off = with_basis(MarkBasis::CutOff)
        .filter(|mark| !mark.is_right)
        .count();

    let mut remarks = Vec::new();
    if searched + lenient + unread > 0 {
        remarks.push(format!(
            "{label}: of {total} marks, {searched} rest on a search for the known answer, and \
             {lenient} ignore a unit, a remark or a capital letter. {unread} replies could not be read, and \
             count as wrong."
        ));
    }

    let unmarked = searched + unread;
    if unmarked * 100 > total * UNMARKED_PERCENT_MAX {
        remarks.push(format!(
            "Warning: {unmarked} of the {total} replies of {label} mark no answer, so its score \
             may be wrong. Read them, and consider --pattern, --grader-model or --grader-command."
        ));
    }

    if let Some(refusal) = &measurement.refusal {
        remarks.push(format!(
            "{label} refused or failed {refused} questions, which count as wrong: {refusal}"
        ));
    }

    if cut_off > 0 {
        remarks.push(format!(
            "{label}: {cut_off} answers were cut off by --max-tokens or the context size, and \
             count as wrong."
        ));
    }

    if measurement.resumed > 0 {
        remarks.push(format!(
            "{label}: {} replies are from an earlier check that did not finish. If the server has \
             changed since, run the check again.",
            measurement.resumed
        ));
    }

    if measurement.escalated > 0 {
        remarks.push(format!(
            "{label} needed its strongest model for {} of {total} questions.",
            measurement.escalated
        ));
    }
    remarks
}

/// Returns the findings that make the command fail.
pub(super) fn problems(session: &Session, all: &[Checked]) -> Vec<anyhow::Error> {
    let rows = all
        .iter()
        .filter_map(|checked| checked.result.as_ref().ok());
    let regressions = rows.filter_map(|(row, _)| row.regression());
    let mut problems: Vec<anyhow::Error> = regressions
        .map(|regression| anyhow!(with_names(session, &regression)))
        .collect();

    for Checked {
        target, verdict, ..
    } in all
    {
        let label = &target.label;
        problems.push(match *verdict {
            Verdict::Unchecked | Verdict::Passed | Verdict::Released => continue,
            Verdict::Suspected(fault) => anyhow!(
                "{label} {}, and is quarantined if the next check confirms that",
                describe(fault)
            ),
            Verdict::Quarantined(fault) => anyhow!(
                "{label} {}, and is quarantined until it passes; see `mesh30k mesh conflict list`",
                describe(fault)
            ),
            Verdict::LastServer(fault) => anyhow!(
                "{label} {}, but stays in service because no other server can take its calls",
                describe(fault)
            ),
            Verdict::StillQuarantined => {
                anyhow!("{label} stays in quarantine; see `mesh30k mesh conflict list`")
            }
        });
    }
    problems
}

const fn describe(fault: Fault) -> &'static str {
    match fault {
        Fault::WorseScore => "is clearly worse than another server or than before",
        Fault::NoAnswers => "does not answer",
    }
}

fn cells(label: &str, score: &Score) -> Vec<String> {
    let count = score.marks.questions().max(1) as u64;
    let [low, high] = score.marks.interval().map(|end| end * 100.0);
    vec![
        label.to_owned(),
        format!("{} of {count}", score.marks.right()),
        percent(score.marks.right() as u64, count),
        format!("{low:.1} to {high:.1} %"),
        millis(score.wall_ms.saturating_mul(1_000) / count),
        grouped(score.tokens),
        price(score.cost_uftns),
        carbon(score.carbon_ug),
    ]
}

/// Compares each score with the best server's. The test is paired, because both answered the same
/// questions. So a difference can be significant even if the confidence intervals overlap.
fn comparisons(scores: &[(&str, &Score)]) -> Vec<String> {
    let best = scores
        .iter()
        .rev()
        .max_by_key(|(_, score)| (!is_virtual(&score.model), score.marks.right()));
    let Some((best_label, best)) = best else {
        return Vec::new();
    };

    let mut lines = Vec::new();
    for (label, score) in scores.iter().filter(|(label, _)| label != best_label) {
        let change = score.marks.change_from(&best.marks);
        let verdict = match change.is_significant() {
            true if change.gained > change.lost => "is significantly better than",
            true => "is significantly worse than",
            false => "does not differ significantly from",
        };
        lines.push(format!(
            "{label} {verdict} {best_label} (better on {} questions and worse on {}; p = {:.3}).",
            change.gained,
            change.lost,
            change.p_value()
        ));
    }
    lines
}

fn avoided_servers(scores: &[(&str, &Score)]) -> Vec<String> {
    let mut lines = Vec::new();
    for (label, score) in scores {
        if let Some((twin, _)) = scores.iter().find(|(_, it)| score.loses_to_twin(it)) {
            lines.push(format!("Calls avoid {label} while {twin} is available."));
        }
    }
    lines
}

/// Describes the council that the set's scores choose, including those of earlier checks.
fn council(pool: &Pool, set: &QuestionSet) -> Result<Option<String>> {
    let rows = pool.client.call(routes::MODEL_SCORES)?;
    let mut scores: Vec<&Score> = rows.iter().map(|row| &row.score).collect();
    scores.retain(|score| {
        let mut servers = pool.servers.iter();
        score.set == set.name()
            && servers.any(|server| score.is_of(server) && pool.trusted_name(server).is_some())
    });

    // Keep only the best score of each model.
    scores.sort_by_cached_key(|score| (score.model.clone(), Reverse(score.marks.right())));
    scores.dedup_by(|later, first| later.model == first.model);

    let Some(choice) = choose(&results(&scores)).filter(|_| scores.len() > 1) else {
        return Ok(None);
    };
    let strongest = &scores[choice.strongest].model;
    let Some([weaker, stronger]) = choice.voters else {
        return Ok(Some(format!(
            "By this set, the council is {strongest} alone. No combination of models is worth its \
             work."
        )));
    };
    Ok(Some(format!(
        "By this set, the council asks {} and {}, and {strongest} only if they differ. That gets \
         {} of {} right, for {:.2} times the work of the best model alone.",
        scores[weaker].model,
        scores[stronger].model,
        choice.right,
        set.exercises.len(),
        choice.relative_cost
    )))
}
