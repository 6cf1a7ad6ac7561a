//! `--environment`: chooses and reads the file that names a native job's packages.
//!
//! The node resolves only packages from an index. So a Python project becomes a list of such
//! requirements, and its own packages run from the sources that the job gets. No build script of
//! the project runs outside the sandbox.

mod editable;
mod pyproject;
mod uv;

use std::ffi::OsStr;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::environments::EnvironmentRequest;
use mesh30k_api::routes;
use mesh30k_api::tasks::NativeProgram;
use mesh30k_client::ApiClient;
use mesh30k_types::native::{ENVIRONMENT_BYTES_MAX, Environment, EnvironmentKind};

use self::pyproject::{PYPROJECT, Pyproject, UV_LOCK};
use crate::files::read_text;
use crate::output::note;

/// The value of `--environment` that selects the host's own programs.
const NONE: &str = "none";
/// What `--project` uses if there is no `uv.lock`, in this order and before a `pyproject.toml`.
const USUAL_FILES: [&str; 3] = ["environment.yml", "environment.yaml", "requirements.txt"];
/// The lock files of other tools, which we cannot use.
const OTHER_LOCKS: [&str; 7] = [
    "poetry.lock",
    "pdm.lock",
    "pylock.toml",
    "Pipfile.lock",
    "pixi.lock",
    "conda-lock.yml",
    "renv.lock",
];

/// The content of an environment file, divided by where the packages come from.
struct Packages {
    indexed: EnvironmentRequest,
    local: Vec<Pyproject>,
}

/// Gives `program`, whose arguments and mounts are complete, the environment that the user or the
/// project names.
pub(super) fn apply(
    client: &ApiClient,
    chosen: Option<&str>,
    is_project: bool,
    program: &mut NativeProgram,
) -> Result<()> {
    match chosen {
        Some(NONE) => Ok(()),
        Some(file) => {
            let packages = Packages::read(file)?;
            if !is_project && !packages.local.is_empty() {
                note(
                    "hint: the job can import the project's own packages only if --project or \
                     --mount sends them",
                );
            }
            note(format_args!("resolving {file}"));
            program.environment = Some(packages.resolve(client, file)?);
            editable::install(client, &packages.local, program)
        }
        None if is_project => apply_default(client, program).context(
            "cannot use the project's environment (name a file with --environment, or add \
             `--environment none`)",
        ),
        None => Ok(()),
    }
}

fn apply_default(client: &ApiClient, program: &mut NativeProgram) -> Result<()> {
    let dir = Path::new("");
    let file = default_file(dir)?;
    // Reading a pyproject.toml warns by itself.
    if file != Some(PYPROJECT) {
        warn_of_other_locks(dir);
    }
    let Some(file) = file else {
        if std::env::var_os("VIRTUAL_ENV").is_some()
            || [".venv", "venv"].iter().any(|dir| Path::new(dir).is_dir())
        {
            note(
                "warning: the virtual environment is not sent; list its packages in \
                 requirements.txt or pyproject.toml",
            );
        }
        return Ok(());
    };
    let packages = Packages::read(file)?;
    // An empty environment would only hide the host's packages.
    if !packages.indexed.text.trim().is_empty() || packages.indexed.python.is_some() {
        note(format_args!(
            "resolving the project's {file}; to use the host's packages, add `--environment none`"
        ));
        program.environment = Some(packages.resolve(client, file)?);
    }
    editable::install(client, &packages.local, program)
}

fn default_file(dir: &Path) -> Result<Option<&'static str>> {
    if dir.join(UV_LOCK).is_file() {
        return Ok(Some(PYPROJECT));
    }
    match USUAL_FILES
        .into_iter()
        .find(|name| dir.join(name).is_file())
    {
        Some(name) => Ok(Some(name)),
        // Many such files only configure a formatter.
        None => Ok(Pyproject::read(dir)?
            .describes_project()
            .then_some(PYPROJECT)),
    }
}

fn warn_of_other_locks(dir: &Path) {
    for name in OTHER_LOCKS
        .into_iter()
        .filter(|name| dir.join(name).is_file())
    {
        note(format_args!(
            "warning: {name} is not used, so the job may get other versions; pin them in a \
             requirements.txt or an environment.yml, and name that file with --environment"
        ));
    }
}

impl Packages {
    fn read(argument: &str) -> Result<Self> {
        let (file, extras) = split_extras(argument);
        let path = Path::new(file);
        let dir = path.parent().unwrap_or(Path::new(""));
        if path.ends_with(PYPROJECT) || path.ends_with(UV_LOCK) {
            path.metadata()
                .with_context(|| format!("cannot read {file}"))?;
            return Self::of_project(dir, &extras);
        }
        let kind = match Path::new(argument).extension().and_then(OsStr::to_str) {
            Some("yml" | "yaml") => EnvironmentKind::Conda,
            Some("txt" | "in") => EnvironmentKind::Python,
            _ => bail!(
                "--environment takes a conda file (.yml, .yaml), Python requirements (.txt, .in), \
                 a pyproject.toml or `none`, not {argument}"
            ),
        };
        let python = if kind == EnvironmentKind::Python {
            pyproject::pinned_python(dir)
        } else {
            None
        };
        let mut packages = Self {
            indexed: EnvironmentRequest {
                kind,
                text: String::new(),
                python,
            },
            local: Vec::new(),
        };
        for line in read_text(path, ENVIRONMENT_BYTES_MAX)?.lines() {
            // In a conda file, the line is an item of the `pip:` list.
            let item = line.trim_start().strip_prefix("- ").unwrap_or(line);
            let Some((local, extras)) = local_requirement(item) else {
                packages.add("", line);
                continue;
            };
            // pip takes a path relative to the current directory, and conda relative to the file.
            let base = if kind == EnvironmentKind::Conda {
                dir
            } else {
                Path::new("")
            };
            let project = Pyproject::read(&base.join(local))?;
            if project.lists_dependencies() {
                for requirement in project.requirements(&extras)? {
                    packages.add(line.strip_suffix(item).unwrap_or_default(), &requirement);
                }
            } else {
                note(format_args!(
                    "warning: the dependencies of `{item}` are not installed unless {file} lists \
                     them"
                ));
            }
            packages.local.push(project);
        }
        Ok(packages)
    }

    /// Selects what `uv run` would install.
    fn of_project(dir: &Path, extras: &[&str]) -> Result<Self> {
        let project = Pyproject::read(dir)?;
        project.note_differences(extras);
        let python = project.python();
        let indexed = EnvironmentRequest {
            kind: EnvironmentKind::Python,
            text: String::new(),
            python,
        };
        let mut packages = Self {
            indexed,
            local: Vec::new(),
        };
        if dir.join(UV_LOCK).is_file() {
            for line in project.export_lock(extras)?.lines() {
                match local_requirement(line) {
                    Some((local, _)) => packages.local.push(Pyproject::read(&dir.join(local))?),
                    None => packages.add("", line),
                }
            }
        } else {
            warn_of_other_locks(dir);
            packages.indexed.text = project.unlocked_requirements(extras)?.join("\n");
            packages.local.push(project);
        }
        Ok(packages)
    }

    fn add(&mut self, indent: &str, line: &str) {
        self.indexed.text.extend([indent, line, "\n"]);
    }

    fn resolve(&self, client: &ApiClient, file: &str) -> Result<Environment> {
        client
            .call_without_timeout(routes::RESOLVE_ENVIRONMENT.with(&self.indexed))
            .with_context(|| format!("cannot resolve {file}"))
    }
}

/// Returns the directory and the extras of a requirement such as `-e .[test]` or `./lib`.
fn local_requirement(line: &str) -> Option<(&str, Vec<&str>)> {
    let line = line.split(['#', ';']).next()?.trim();
    let editable = line
        .strip_prefix("--editable")
        .or_else(|| line.strip_prefix("-e"));
    let path = editable.unwrap_or(line).trim_matches([' ', '=', '"', '\'']);
    let is_local = path.starts_with('.') || (editable.is_some() && !path.contains(':'));
    is_local.then(|| split_extras(path))
}

/// Splits `name[first,second]`.
fn split_extras(text: &str) -> (&str, Vec<&str>) {
    match text
        .strip_suffix(']')
        .and_then(|text| text.rsplit_once('['))
    {
        Some((name, extras)) => (name, extras.split(',').map(str::trim).collect()),
        None => (text, Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const PROJECT: &str = r#"
        project.name = "My_Lab"
        project.dependencies = ["numpy"]
        project.optional-dependencies = { plot = ["matplotlib"], all = ["my-lab[plot,all]"] }
        dependency-groups = { dev = [{ include-group = "test" }], test = ["pytest"], docs = ["sphinx"] }
    "#;

    fn read(files: &[(&str, &str)], argument: &str) -> Result<String> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            fs::write(dir.path().join(name), text).unwrap();
        }
        Ok(Packages::read(dir.path().join(argument).to_str().unwrap())?
            .indexed
            .text)
    }

    #[test]
    fn project_has_its_dependencies_its_dev_group_and_the_chosen_extras() {
        let files = [(PYPROJECT, PROJECT)];
        assert_eq!(read(&files, PYPROJECT).unwrap(), "numpy\npytest");
        assert_eq!(
            read(&files, "pyproject.toml[all,docs]").unwrap(),
            "matplotlib\nnumpy\npytest\nsphinx"
        );
        assert!(
            read(&files, "pyproject.toml[gpu]")
                .unwrap_err()
                .to_string()
                .contains("gpu")
        );
    }

    #[test]
    fn editable_requirement_becomes_its_dependencies() {
        let files = [
            (PYPROJECT, PROJECT),
            ("a.yml", "- pip:\n  - -e .[plot] # own\n  - six"),
        ];
        assert_eq!(
            read(&files, "a.yml").unwrap(),
            "- pip:\n  - matplotlib\n  - numpy\n  - six\n"
        );
    }

    #[test]
    fn dependencies_that_only_a_tool_can_find_are_refused() {
        for text in [
            "project.dynamic = ['dependencies']",
            "tool.poetry.name = 'a'",
            "[project]\n[tool.uv.sources]",
        ] {
            assert!(read(&[(PYPROJECT, text)], PYPROJECT).is_err(), "{text}");
        }
    }
}
