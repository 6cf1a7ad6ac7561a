//! Reads a Python project's dependencies from its `pyproject.toml` (PEP 621 and PEP 735), or from
//! its `uv.lock`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use mesh30k_types::native::ENVIRONMENT_BYTES_MAX;
use toml::{Table, Value};

use crate::files::read_text;
use crate::output::note;

pub(super) const PYPROJECT: &str = "pyproject.toml";
pub(super) const UV_LOCK: &str = "uv.lock";
const EXTRAS: &str = "project/optional-dependencies";
const GROUPS: &str = "dependency-groups";
/// The keys of `[tool.uv]` that change which packages are installed. Only uv interprets them.
const UV_KEYS: &str = "sources workspace override-dependencies constraint-dependencies \
    dev-dependencies default-groups exclude-newer";

pub(super) struct Pyproject {
    pub(super) dir: PathBuf,
    /// An empty table if the directory has no such file.
    document: Value,
}

impl Pyproject {
    pub(super) fn read(dir: &Path) -> Result<Self> {
        let file = dir.join(PYPROJECT);
        let text = if file.exists() {
            read_text(&file, ENVIRONMENT_BYTES_MAX)?
        } else {
            String::new()
        };
        let table: Table =
            toml::from_str(&text).with_context(|| format!("cannot read {}", file.display()))?;
        Ok(Self {
            dir: Path::new(".").join(dir).components().collect(),
            document: Value::Table(table),
        })
    }

    /// Returns the value at a path of keys, which are separated by slashes.
    pub(super) fn get(&self, path: &str) -> Option<&Value> {
        path.split('/')
            .try_fold(&self.document, |value, key| value.get(key))
    }

    pub(super) fn text(&self, path: &str) -> Option<&str> {
        self.get(path)?.as_str()
    }

    pub(super) fn list(&self, path: &str) -> impl Iterator<Item = &Value> + use<'_> {
        self.get(path)
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
    }

    pub(super) fn table(&self, path: &str) -> impl Iterator<Item = (&String, &Value)> + use<'_> {
        self.get(path)
            .and_then(Value::as_table)
            .into_iter()
            .flatten()
    }

    pub(super) fn describes_project(&self) -> bool {
        self.get("project").is_some() || self.get("tool/poetry").is_some()
    }

    /// Returns `false` if only the build backend knows the dependencies.
    pub(super) fn lists_dependencies(&self) -> bool {
        self.get("project").is_some()
            && !self
                .list("project/dynamic")
                .any(|key| key.as_str() == Some("dependencies"))
    }

    /// Returns the dependencies, and those of the `chosen` extras and dependency groups.
    pub(super) fn requirements(&self, chosen: &[&str]) -> Result<Vec<String>> {
        let own_name = self.text("project/name").map(normal_name);
        let mut pending = vec!["project/dependencies".to_owned()];
        for name in chosen {
            pending.extend(
                self.tables_with(name)?
                    .into_iter()
                    .map(|table| format!("{table}/{name}")),
            );
        }
        let mut visited = BTreeSet::new();
        let mut requirements = BTreeSet::new();
        while let Some(list) = pending.pop() {
            if !visited.insert(list.clone()) {
                continue;
            }
            for item in self.list(&list) {
                if let Some(group) = item.get("include-group").and_then(Value::as_str) {
                    pending.push(format!("{GROUPS}/{group}"));
                    continue;
                }
                let text = item
                    .as_str()
                    .with_context(|| format!("{item} in {PYPROJECT} is not a requirement"))?;
                // An extra can include others through the project's name, which must not be looked
                // up in an index.
                let (name, extras) =
                    super::split_extras(text.split(';').next().unwrap_or(text).trim());
                if Some(normal_name(name)) == own_name {
                    pending.extend(extras.iter().map(|extra| format!("{EXTRAS}/{extra}")));
                } else {
                    requirements.insert(text.to_owned());
                }
            }
        }
        Ok(requirements.into_iter().collect())
    }

    /// Like [`Self::requirements`], but adds the group `dev` as uv does, and fails if the result
    /// would be incomplete.
    pub(super) fn unlocked_requirements(&self, chosen: &[&str]) -> Result<Vec<String>> {
        if !self.lists_dependencies() {
            bail!(
                "{PYPROJECT} does not list its dependencies under [project]; write them into a \
                 requirements.txt, for example with `poetry export` or `uv pip compile`, and add \
                 the line `-e .`"
            );
        }
        if let Some(key) = UV_KEYS
            .split(' ')
            .find(|key| self.get(&format!("tool/uv/{key}")).is_some())
        {
            bail!(
                "{PYPROJECT} sets tool.uv.{key}, but there is no {UV_LOCK} beside it; run `uv lock`"
            );
        }
        let dev = self.get("dependency-groups/dev").map(|_| "dev");
        self.requirements(&chosen.iter().copied().chain(dev).collect::<Vec<_>>())
    }

    /// Returns the locked packages as a requirements file. Fails if the lock does not match the
    /// project.
    pub(super) fn export_lock(&self, chosen: &[&str]) -> Result<String> {
        let mut args = Vec::new();
        for name in chosen {
            for table in self.tables_with(name)? {
                args.extend([
                    if table == EXTRAS {
                        "--extra"
                    } else {
                        "--group"
                    },
                    *name,
                ]);
            }
        }

        // An explicit request overrides `.python-version`, which may name any program. So may a
        // request that is not a range of versions.
        let python = self
            .text("project/requires-python")
            .map(str::trim)
            .filter(|range| range.starts_with(['<', '>', '=', '~', '!']));
        super::uv::export(&self.dir, python.unwrap_or(">=3"), &args)
    }

    /// Returns the tables that have an extra or a dependency group with this name.
    fn tables_with(&self, name: &str) -> Result<Vec<&'static str>> {
        let mut tables = vec![EXTRAS, GROUPS];
        tables.retain(|table| self.table(table).any(|(key, _)| key == name));
        if tables.is_empty() {
            bail!("{PYPROJECT} has no extra and no dependency group named {name:?}");
        }
        Ok(tables)
    }

    /// Says in what the job's packages may differ from those that the user has installed.
    pub(super) fn note_differences(&self, chosen: &[&str]) {
        let extras: Vec<_> = self.table(EXTRAS).map(|(name, _)| name.as_str()).collect();
        if chosen.is_empty() && !extras.is_empty() {
            note(format_args!(
                "hint: to install extras, add --environment '{PYPROJECT}[{}]'",
                extras.join(",")
            ));
        }
        if self
            .list("project/dynamic")
            .any(|key| key.as_str() == Some("version"))
        {
            note(
                "hint: the project's version is dynamic, so importlib.metadata reports 0+unknown \
                 in the job",
            );
        }
        if self.table("tool/uv").any(|(key, _)| key.contains("index"))
            || self.get("tool/poetry/source").is_some()
        {
            note(format_args!(
                "warning: the package indexes in {PYPROJECT} are not used; each node uses its \
                 uv.toml"
            ));
        }
    }

    /// Returns the version of Python that the project needs, or `None` if the system's own will do.
    pub(super) fn python(&self) -> Option<String> {
        if let Some(version) = pinned_python(&self.dir) {
            return Some(version);
        }
        let required = self.text("project/requires-python")?;
        let output = Command::new("/usr/bin/python3")
            .arg("--version")
            .output()
            .ok();
        let system =
            output.and_then(|output| minor_version(&String::from_utf8_lossy(&output.stdout)));
        let nearest = nearest_allowed(required, system.or_else(|| minor_version(required))?);
        (Some(nearest) != system).then(|| format!("3.{nearest}"))
    }
}

/// Returns the version of Python in `.python-version`.
pub(super) fn pinned_python(dir: &Path) -> Option<String> {
    let text = read_text(&dir.join(".python-version"), ENVIRONMENT_BYTES_MAX).ok()?;
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .find_map(minor_version)
        .map(|minor| format!("3.{minor}"))
}

/// Returns N for the first `3.N` in `text`.
fn minor_version(text: &str) -> Option<u8> {
    text.split_once("3.")?
        .1
        .split(|letter: char| !letter.is_ascii_digit())
        .next()?
        .parse()
        .ok()
}

/// Returns the minor version of Python 3 that is nearest to `preferred` within bounds such as
/// `>=3.9,<3.13`.
fn nearest_allowed(required: &str, preferred: u8) -> u8 {
    let mut minor = preferred;
    for clause in required.split(',').map(str::trim) {
        let Some(bound) = minor_version(clause) else {
            continue;
        };
        let has_patch = clause.matches('.').count() > 1;
        minor = match clause.split('3').next().unwrap_or_default().trim() {
            "==" => bound,
            "~=" if has_patch => bound,
            ">=" | ">" | "~=" => minor.max(bound),
            "<=" => minor.min(bound),
            "<" => minor.min(bound.saturating_sub(1)),
            _ => minor,
        };
    }
    minor
}

/// Returns a package's name as it appears in the name of a `.dist-info` directory.
pub(super) fn normal_name(name: &str) -> String {
    name.trim().to_lowercase().replace(['-', '.'], "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn python_version_respects_both_bounds() {
        let required = [
            ">=3.8,<4",
            ">= 3.13",
            ">=3.8, <3.11",
            "==3.9.*",
            "~=3.9",
            "~=3.9.2",
        ];
        assert_eq!(
            required.map(|required| nearest_allowed(required, 11)),
            [11, 13, 10, 9, 11, 9]
        );
    }
}
