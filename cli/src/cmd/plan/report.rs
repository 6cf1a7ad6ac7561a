//! The report that the owner reads before approving a plan.
//!
//! The long parts, such as sources and diffs, come first. They therefore cannot push the effects,
//! the budget and the hash off the screen.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use mesh30k_ledger::features::carbon::ESTIMATE_METHOD;
use mesh30k_ledger::types::{SpanMs, Uftns};
use mesh30k_plans_core::api::{Disclosure, Estimate, FileWrite, InputRow, PlanDetail, Simulation};
use mesh30k_plans_core::parameter::PlanParameter;
use mesh30k_plans_core::types::Type;
use mesh30k_platform::files::confined::{ConfinedDir, Entry, Rules};
use mesh30k_terminal::{count, utc};

use super::page::Page;
use super::select::abbreviated;
use crate::units::{carbon, price, size};

/// Maximum size of a proposed file that is shown, in bytes.
const FILE_BYTES_MAX: u64 = 256 << 10;
/// Maximum number of files and directories of one proposed input that are shown.
const FILES_MAX: usize = 100;
/// Maximum number of lines of one diff that are shown.
const DIFF_LINES_MAX: usize = 40;
/// The same limit for a new file: 10 lines after the diff's header of 3.
const NEW_FILE_LINES_MAX: usize = 13;
/// Maximum length of the predicted failure that the closing block repeats, in characters.
const FAILURE_CHARS_MAX: usize = 200;
/// Maximum number of steps that one line of disclosures names.
const STEPS_NAMED_MAX: usize = 3;

/// Why a report is shown. A proposed plan always shows its source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Preview,
    /// Adds the source of a plan that has an effect or a disclosure, because the other parts omit
    /// arguments.
    Approval,
    /// Adds the source, and does not shorten diffs.
    Inspection,
}

/// Renders a plan and its simulation. `budget` replaces the plan's own.
pub(super) fn render(detail: &PlanDetail, budget: Option<Uftns>, purpose: Purpose) -> Page {
    let mut page = Page::new();
    let is_full = purpose == Purpose::Inspection;
    let is_harmless = detail
        .simulation
        .as_ref()
        .is_some_and(|it| it.effects.is_empty() && it.disclosures.is_empty());
    if is_full || detail.plan.proposed_by.is_some() || purpose == Purpose::Approval && !is_harmless
    {
        page.heading("Source");
        page.quote(&detail.source);
    } else {
        programs(&mut page, detail);
    }
    if detail.plan.proposed_by.is_some() {
        for input in &detail.inputs {
            proposed_files(&mut page, &detail.plan.folder, input);
        }
    }

    if !detail.parameters.is_empty() {
        page.list(
            "Parameters (one approval covers all their values)",
            detail.parameters.iter().map(parameter),
            "",
        );
    }
    if let Some(simulation) = &detail.simulation {
        steps(&mut page, detail, simulation);
        files(&mut page, detail, simulation, is_full);
        consequences(&mut page, simulation);
    }

    summary(&mut page, detail, budget);
    page
}

fn parameter(parameter: &PlanParameter) -> String {
    let PlanParameter {
        name,
        kind,
        default,
        bytes_max,
        ..
    } = parameter;
    let limit = if *kind == Type::Text {
        format!(" of at most {}", size(*bytes_max as u64))
    } else {
        String::new()
    };
    match default {
        Some(default) => format!("{name}: {kind}{limit}; the default is {default:?}"),
        None => format!("{name}: {kind}{limit}; required"),
    }
}

/// Shows the steps that run a program, because their arguments may contain a script.
fn programs(page: &mut Page, detail: &PlanDetail) {
    let programs: Vec<_> = detail
        .steps
        .iter()
        .filter(|step| step.action.as_deref() == Some("wasm.run"))
        .collect();
    if !programs.is_empty() {
        page.heading("Programs in the sandbox");
        for step in &programs {
            page.quote(&step.text);
        }
    }
}

/// Shows the files of one input. The node refuses to run the plan if they differ from those that it
/// has hashed.
fn proposed_files(page: &mut Page, folder: &Path, input: &InputRow) {
    let mut unvisited = Vec::from_iter(input.hash.map(|_| PathBuf::from(&input.path)));
    for _ in 0..FILES_MAX {
        let Some(path) = unvisited.pop() else { return };
        let Some(text) = visit(folder, &path, &mut unvisited).transpose() else {
            continue;
        };

        page.heading("Proposed file");
        page.entry("  ", &path.to_string_lossy());
        match text {
            Ok(text) => page.quote(&text),
            Err(error) => page.entry("  NOT SHOWN: ", &error.to_string()),
        }
    }

    if !unvisited.is_empty() {
        page.entry(
            "  NOT SHOWN: ",
            &format!("the other files in {}", folder.join(&input.path).display()),
        );
    }
}

/// Returns the text of a proposed file. For a directory, pushes its entries onto the stack
/// `unvisited`, so that they are popped in alphabetical order.
fn visit(folder: &Path, path: &Path, unvisited: &mut Vec<PathBuf>) -> Result<Option<String>> {
    match ConfinedDir::open(
        folder,
        Rules {
            allows_hidden: false,
            is_durable: false,
        },
    )?
    .entry(path)?
    {
        Entry::Directory(directory) => {
            for name in directory.names()? {
                unvisited.push(path.join(name?));
            }
            unvisited.sort_by(|left, right| right.cmp(left));
            Ok(None)
        }
        Entry::File(file) => {
            let bytes = file.metadata()?.len();
            ensure!(
                bytes <= FILE_BYTES_MAX,
                "{} has more than {FILE_BYTES_MAX} bytes",
                folder.join(path).display()
            );
            Ok(Some(io::read_to_string(file.take(FILE_BYTES_MAX))?))
        }
    }
}

fn steps(page: &mut Page, detail: &PlanDetail, simulation: &Simulation) {
    let rows = simulation.steps.iter().map(|step| {
        let action = detail
            .steps
            .iter()
            .find(|row| row.path == step.step)
            .and_then(|row| row.action.clone());
        let calls = match step.calls {
            Some(calls) => calls.to_string(),
            None => "?".to_owned(),
        };
        let [time, cost] = amounts(step.estimate);
        vec![
            step.step.clone(),
            action.unwrap_or_default(),
            calls,
            time,
            cost,
        ]
    });

    page.heading("Steps");
    page.table(
        &["step", "action", "calls", "time", "cost"],
        &[2, 3, 4],
        rows.collect(),
    );

    if simulation.steps.iter().any(|step| step.calls.is_none()) {
        page.entry(
            "  ",
            "? means that only the run will know the number of calls. The estimate is for one \
             item.",
        );
    }
    if simulation.total.carbon_ug > 0 {
        page.entry(
            "  ",
            &format!(
                "Emissions: {} CO2e, {ESTIMATE_METHOD}.",
                carbon(simulation.total.carbon_ug)
            ),
        );
    }
}

fn amounts(estimate: Estimate) -> [String; 2] {
    [
        SpanMs(estimate.time_ms).to_string(),
        price(estimate.cost_uftns),
    ]
}

fn files(page: &mut Page, detail: &PlanDetail, simulation: &Simulation, is_full: bool) {
    let inputs = &detail.inputs;
    let hash = abbreviated(&detail.plan.hash);
    page.heading("Files");
    for input in inputs {
        let state = if input.hash.is_some() {
            size(input.bytes)
        } else {
            "does not exist".to_owned()
        };
        let binding = if input.is_bound_by_path {
            ", may change between scheduled runs"
        } else {
            ""
        };
        page.entry("  reads    ", &format!("{} ({state}{binding})", input.path));
    }

    for write in &simulation.writes {
        file_write(page, write, &hash, is_full);
    }
    if inputs.is_empty() && simulation.writes.is_empty() {
        page.entry("  ", "none");
    }
}

/// Adds a written file with its diff, and names the commands that show more. `id` is for `plan show`.
pub(super) fn file_write(page: &mut Page, write: &FileWrite, id: &str, is_full: bool) {
    let lead = match (write.is_append, write.exists) {
        (true, _) => "  appends  ",
        (false, true) => "  replaces ",
        (false, false) if write.path.contains('*') => "  writes   ",
        (false, false) => "  creates  ",
    };
    let remark = match write.diff.as_deref() {
        None if write.path.contains('*') && !write.is_append => {
            " (no preview; may replace existing files)"
        }
        None => " (no preview)",
        Some("") => " (unchanged)",
        Some(_) => "",
    };
    page.entry(lead, &format!("{}{remark}", write.path));

    let diff = write.diff.as_deref().unwrap_or_default();
    let diff_lines_max = match (is_full, write.exists) {
        (true, _) => usize::MAX,
        (false, true) => DIFF_LINES_MAX,
        (false, false) => NEW_FILE_LINES_MAX,
    };
    for line in diff.lines().take(diff_lines_max) {
        page.quote(line);
    }

    if let hidden @ 1.. = diff.lines().count().saturating_sub(diff_lines_max) {
        let advice = if write.is_diff_cut() {
            format!("and more; `mesh30k plan show {id}` prints a longer part, but not all")
        } else {
            let lines = count(hidden, "more line");
            format!("and {lines}; `mesh30k plan show {id}` prints them")
        };
        page.entry("  ... ", &advice);
    }
    if let Some(blob) = &write.blob
        && (write.diff.is_none() || write.is_diff_cut())
    {
        let command = format!("mesh30k node blob get {}", abbreviated(blob));
        page.entry("  ... ", &format!("`{command}` prints the whole new file"));
    }
}

fn consequences(page: &mut Page, simulation: &Simulation) {
    let effects = simulation.effects.iter().map(|effect| {
        let condition = if effect.is_conditional {
            ", conditional"
        } else {
            ""
        };
        format!(
            "[{} hazard{condition}] {}",
            effect.hazard, effect.description
        )
    });
    page.list("Effects", effects, "none");
    page.list(
        "Data that leaves this machine",
        disclosures(&simulation.disclosures),
        "none",
    );

    for (title, texts) in [
        ("Failures", &simulation.failures),
        ("Warnings", &simulation.warnings),
    ] {
        if !texts.is_empty() {
            page.list(title, texts.iter().cloned(), "");
        }
    }
}

/// Returns one line for all disclosures with the same recipient and sources.
fn disclosures(all: &[Disclosure]) -> impl Iterator<Item = String> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for disclosure in all {
        groups
            .entry((&disclosure.to, &disclosure.sources))
            .or_default()
            .push(disclosure);
    }

    groups.into_iter().map(|((to, sources), group)| {
        let named: Vec<_> = group
            .iter()
            .take(STEPS_NAMED_MAX)
            .map(|it| it.step.as_str())
            .collect();
        let verb = match (group.len(), group.len() - named.len()) {
            (1, _) => "sends".to_owned(),
            (_, 0) => "send".to_owned(),
            (_, more) => format!("and {} send", count(more, "more step")),
        };

        let bytes = group
            .iter()
            .try_fold(0_u64, |sum, it| Some(sum.saturating_add(it.bytes?)));
        let amount = match bytes {
            Some(bytes) => size(bytes),
            None => "data".to_owned(),
        };
        let sources = if sources.is_empty() {
            "the plan's text".to_owned()
        } else {
            sources.join(", ")
        };
        format!(
            "{} {verb} {amount} to {to}, derived from {sources}",
            named.join(", ")
        )
    })
}

fn summary(page: &mut Page, detail: &PlanDetail, budget: Option<Uftns>) {
    let plan = &detail.plan;
    page.heading("Plan");
    let mut field = |label: &str, text: &str| page.entry(&format!("  {label:<10}"), text);
    field("name", &plan.name);
    if let Some(token) = &plan.proposed_by {
        field(
            "author",
            &format!("the token `{token}`, not you; read the source above"),
        );
    }
    field("folder", &plan.folder.to_string_lossy());

    if let Some(schedule) = &plan.schedule {
        let next = match plan.next_run {
            Some(next) => format!("next run {}", utc(next)),
            None => "not active".to_owned(),
        };
        field("schedule", &format!("{schedule} (UTC), {next}"));
    }
    if let Some(problem) = &plan.problem {
        field("problem", problem);
    }
    field("hazard", &plan.hazard.to_string());
    if let Some(purpose) = detail.purpose {
        field("purpose", &purpose.to_string());
    }

    match &detail.simulation {
        Some(simulation) => field("estimate", &amounts(simulation.total).join(", ")),
        None => field("estimate", "none, because the plan has not been simulated"),
    }
    if detail
        .parameters
        .iter()
        .any(|parameter| !parameter.may_choose.is_empty())
    {
        field(
            "arguments",
            "can change what the plan does without a new approval; read the warnings above",
        );
    }

    field(
        "budget",
        &format!("{} per run", budget.unwrap_or(plan.budget_uftns)),
    );
    match (&plan.approval, plan.may_run) {
        (Some(approval), true) => field(
            "approval",
            &format!(
                "{} per run, until {}",
                approval.budget_uftns,
                utc(approval.expires)
            ),
        ),
        (Some(approval), false) => field(
            "approval",
            &format!(
                "needed; the last one was valid until {}",
                utc(approval.expires)
            ),
        ),
        (None, true) => field("approval", "not needed, because of the node's policy"),
        (None, false) => field("approval", "needed"),
    }
    field("hash", &plan.hash.to_string());

    if let Some([first, others @ ..]) = detail.simulation.as_ref().map(|it| &it.failures[..]) {
        let cut = if first.chars().count() > FAILURE_CHARS_MAX {
            "…"
        } else {
            ""
        };
        let more = if others.is_empty() {
            String::new()
        } else {
            format!(" (and {} more above)", others.len())
        };
        field(
            "FAILURE",
            &format!("{first:.FAILURE_CHARS_MAX$}{cut}{more}"),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use mesh30k_ledger::types::{Hash, visible};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    /// Returns a proposed plan that has `text` in every field that its author controls.
    fn plan_with(text: &str, folder: &Path) -> PlanDetail {
        fs::write(folder.join("script.py"), text).unwrap();
        let hash = Hash::of(b"");
        let estimate = Estimate::default();
        let plan = json!({
            "plan": {"hash": hash, "name": text, "folder": folder, "created": 0, "proposed_by": text, "hazard": "high",
                     "budget_uftns": Uftns(1), "may_run": false, "is_proposal": true, "schedule": text, "problem": text},
            "source": text,
            "parameters": [{"name": text, "type": "text", "default": text, "bytes_max": 1, "may_choose": ["path"]}],
            "steps": [],
            "inputs": [{"path": "script.py", "hash": hash, "bytes": 1, "is_bound_by_path": false}],
            "simulation": {
                "total": estimate,
                "steps": [{"step": text, "sampled": 0, "estimate": estimate}],
                "effects": [{"step": text, "hazard": "high", "description": text, "is_conditional": false}],
                "writes": [{"step": text, "path": text, "exists": true, "is_append": false, "diff": text}],
                "disclosures": [{"step": text, "to": text, "sources": [text]}],
                "failures": [text],
                "warnings": [text],
            },
        });
        serde_json::from_value(plan).unwrap()
    }

    #[test]
    fn approval_starts_with_the_source_and_groups_disclosures() {
        let folder = tempfile::tempdir().unwrap();
        let mut detail = plan_with("a/*", folder.path());
        let simulation = detail.simulation.as_mut().unwrap();
        simulation.disclosures = vec![
            Disclosure {
                bytes: Some(1),
                ..simulation.disclosures[0].clone()
            };
            100
        ];
        simulation.writes[0].diff = None;
        detail.plan.proposed_by = None;
        let text = |purpose| render(&detail, None, purpose).lines().join("\n");
        let shown = text(Purpose::Approval);
        assert!(
            shown.starts_with("Source\n  | a/*\n") && !text(Purpose::Preview).contains("Source"),
            "{shown}"
        );
        for words in [
            "a/* and 97 more steps send 100 B",
            "may replace existing files",
            "Failures\n  - a/*",
            "FAILURE   a/*",
        ] {
            assert!(shown.contains(words), "no `{words}` in {shown}");
        }
    }

    #[test]
    fn emissions_appear_once_with_their_source_and_uncertainty() {
        let folder = tempfile::tempdir().unwrap();
        let mut detail = plan_with("a", folder.path());
        let text = |detail: &PlanDetail| render(detail, None, Purpose::Preview).lines().join(" ");
        assert!(!text(&detail).contains("CO2e"));
        detail.simulation.as_mut().unwrap().total.carbon_ug = 5_000;
        let shown = text(&detail)
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        assert_eq!(shown.matches("CO2e").count(), 1, "{shown}");
        assert!(
            shown.contains("5.0 mg CO2e, estimated from fuel and tokens, uncertain by a factor"),
            "{shown}"
        );
    }

    proptest! {
        #[test]
        fn untrusted_text_cannot_forge_or_hide_lines(
            text in "(\n\
                |\r|\t|\u{1b}\\[2J|\u{202e}|\u{2028}|\u{9b}| {1,120}|字|x{1,120}|Effects|  - none|  \
                hash 00){0,12}"
        ) {
            let folder = tempfile::tempdir().unwrap();
            let [hostile, plain] = [&*text, "plain"].map(|text| render(&plan_with(text, folder.path()), None, Purpose::Preview));
            let own = |page: &Page| -> Vec<String> {
                let is_own = |line: &&String| !line.is_empty() && !line.starts_with(' ');
                page.lines().iter().filter(is_own).cloned().collect()
            };
            prop_assert_eq!(own(&hostile), own(&plain));
            let widest = Page::new().columns();
            for line in hostile.lines() {
                prop_assert!(visible(line) == *line && mesh30k_terminal::Tone::Plain.of(line).width() <= widest, "{line:?}");
            }
        }
    }

    #[test]
    fn proposed_path_cannot_leave_its_folder() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join("plan");
        fs::create_dir(&folder).unwrap();
        fs::write(home.path().join("secret"), "secret").unwrap();
        std::os::unix::fs::symlink("../secret", folder.join("link")).unwrap();
        for path in ["../secret", "link"] {
            assert!(
                visit(&folder, Path::new(path), &mut Vec::new()).is_err(),
                "{path}"
            );
        }
    }
}
