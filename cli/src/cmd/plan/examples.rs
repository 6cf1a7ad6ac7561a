//! `plan examples`: the plans in `cli/examples/plans`, which are part of the binary.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use mesh30k_plans_core::catalog::Catalog;
use mesh30k_plans_core::compile;
use mesh30k_text::CommandLine;
use serde_json::json;

use crate::exit::UsageError;
use crate::files;
use crate::render::Output;

/// An ordinary plan with its inputs.
struct Example {
    name: &'static str,
    needs: &'static str,
    /// The name and the content of each file. The first is the plan.
    files: &'static [(&'static str, &'static str)],
}

macro_rules! example {
    ($name:literal, $needs:literal, [$($file:literal),+]) => {
        Example {
            name: $name,
            needs: $needs,
            files: &[$(($file, include_str!(concat!("../../../examples/plans/", $name, "/", $file)))),+],
        }
    };
}

const EXAMPLES: [Example; 6] = [
    example!("aggregate", "a node", ["aggregate.plan", "earthquakes.csv"]),
    example!(
        "solve",
        "a model",
        ["solve.plan", "question.txt", "notes.txt"]
    ),
    example!(
        "teach",
        "a model, micromamba",
        [
            "teach.plan",
            "teach.sh",
            "train.py",
            "environment.yml",
            "questions.jsonl"
        ]
    ),
    example!(
        "review",
        "a model",
        ["review.plan", "tickets.csv", "labels.csv"]
    ),
    example!("control", "a model, an agent", ["control.plan", "dial.sh"]),
    example!(
        "repair",
        "a model, python3",
        ["repair.plan", "judge.py", "problem.txt", "tests.py"]
    ),
];

impl Example {
    /// Returns the comment in the plan's first line.
    fn summary(&self) -> &'static str {
        self.files
            .first()
            .and_then(|(_, plan)| plan.lines().next()?.strip_prefix("# "))
            .unwrap_or_default()
    }

    /// Returns the comment that says what to do before the first run.
    fn setup(&self) -> Option<&'static str> {
        let (_, plan) = self.files.first()?;
        plan.lines()
            .map_while(|line| line.strip_prefix('#'))
            .map(str::trim)
            .find(|line| line.starts_with("First "))
    }

    /// Returns the command that runs a copy in `folder`. A file that is named like a parameter has
    /// a value for it. A script that is named like the example runs the plan itself.
    fn command(&self, folder: &Path) -> CommandLine {
        let script = format!("{}.sh", self.name);
        if self.files.iter().any(|(file, _)| *file == script) {
            return CommandLine::new("sh").path(folder.join(script));
        }
        let mut command =
            CommandLine::new("mesh30k plan run").path(folder.join(format!("{}.plan", self.name)));
        let program = self
            .files
            .first()
            .and_then(|(_, plan)| compile(plan, &Catalog::offline()).ok());
        for parameter in program.into_iter().flat_map(|program| program.parameters) {
            let name = parameter.name.as_str();
            if let Some((file, _)) = self
                .files
                .iter()
                .find(|(file, _)| file.split('.').next() == Some(name))
            {
                let assignment = format!("{name}={}", folder.join(file).display());
                command = command.words("--arg-file").arg(assignment);
            }
        }
        command
    }
}

pub(super) fn run(name: Option<&str>, out: Option<PathBuf>) -> Result<Output> {
    let Some(name) = name else { return Ok(list()) };
    let unknown = || {
        UsageError(format!(
            "there is no example `{name}`; see `mesh30k plan examples`"
        ))
    };
    let example = EXAMPLES
        .iter()
        .find(|example| example.name == name)
        .ok_or_else(unknown)?;
    let folder = out.unwrap_or_else(|| name.into());
    let paths: Vec<PathBuf> = example
        .files
        .iter()
        .map(|(file, _)| folder.join(file))
        .collect();
    for path in &paths {
        files::check_new(path)?;
    }
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    for (path, (_, text)) in paths.iter().zip(example.files) {
        files::create(path, text)?;
    }
    let mut out = Output::new(&paths);
    for path in &paths {
        out.line(path.display());
    }
    if let Some(setup) = example.setup() {
        out.hint(setup);
    }
    out.hint(format_args!("Next: {}", example.command(&folder)));
    Ok(out)
}

fn list() -> Output {
    let mut out = Output::new(
        &EXAMPLES.map(|it| json!({"name": it.name, "needs": it.needs, "summary": it.summary()})),
    );
    let rows = EXAMPLES.map(|it| {
        [it.name, it.needs, it.summary()]
            .map(str::to_owned)
            .to_vec()
    });
    out.table(&["example", "needs", "summary"], &[], rows.to_vec());
    out.hint("`mesh30k plan examples NAME` copies an example into a new directory.");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_compile_and_embed_all_their_files() {
        for example in EXAMPLES {
            let program = compile(example.files[0].1, &Catalog::offline()).unwrap();
            assert_eq!(program.name.as_deref(), Some(example.name));
            assert!(!example.summary().is_empty());
            for parameter in program
                .parameters
                .iter()
                .filter(|parameter| parameter.default.is_none())
            {
                assert!(
                    example
                        .command(Path::new("my copy"))
                        .to_string()
                        .contains(&format!(" --arg-file '{}=my copy/", parameter.name))
                );
            }
            let folder = format!(
                "{}/examples/plans/{}",
                env!("CARGO_MANIFEST_DIR"),
                example.name
            );
            assert_eq!(
                fs::read_dir(folder).unwrap().count(),
                example.files.len(),
                "{}",
                example.name
            );
        }
    }
}
