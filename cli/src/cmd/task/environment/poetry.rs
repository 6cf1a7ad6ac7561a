//! Finds the virtual environment that `poetry run` uses. Poetry is not asked, because it runs a
//! project's plugins and its interpreter.

use std::env;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use mesh30k_types::native::ENVIRONMENT_BYTES_MAX;
use sha2::{Digest as _, Sha256};
use toml::{Table, Value};

use super::files::VENV;
use super::installed::Prefix;
use super::interpreter::names_in;

/// The characters of a project's hash that are in the name of its environment.
const HASH_CHARS: usize = 8;

/// Returns the environment of the project in the canonical directory `project`.
pub(super) fn environment(project: &Path) -> Option<Prefix> {
    let settings = Settings::read(project);
    let dir = settings.environments_dir();
    let hash = URL_SAFE.encode(Sha256::digest(project.as_os_str().as_encoded_bytes()));
    let suffix = format!("-{}", &hash[..HASH_CHARS]);

    // `poetry env use` records its choice, which overrides an active environment.
    let choices = read_table(&dir.join("envs.toml"));
    let chosen = choices.iter().find(|(name, _)| name.ends_with(&suffix));
    if let Some(active) = Prefix::active().filter(|_| chosen.is_none() && !is_conda_base()) {
        return Some(active);
    }

    if settings.get("virtualenvs.in-project").as_deref() != Some("false")
        && let Some(own) = Prefix::at(&project.join(VENV))
    {
        return Some(own);
    }
    if let Some((name, choice)) = chosen {
        let minor = choice.get("minor")?.as_str()?;
        return Prefix::at(&dir.join(format!("{name}-py{minor}")));
    }

    // Among several, only Poetry knows which Python it would take.
    let mut names = names_in(&dir);
    names.retain(|name| name.contains(&format!("{suffix}-py")));
    Prefix::at(&dir.join(names.first().filter(|_| names.len() == 1)?))
}

/// Poetry ignores the environment that conda activates in every shell.
fn is_conda_base() -> bool {
    variable("CONDA_DEFAULT_ENV").as_deref() == Some("base") && variable("VIRTUAL_ENV").is_none()
}

/// The project's settings, and the user's.
struct Settings([Table; 2]);

impl Settings {
    fn read(project: &Path) -> Self {
        let user_dir = variable("POETRY_CONFIG_DIR")
            .map_or_else(|| own_dir("XDG_CONFIG_HOME", ".config"), PathBuf::from);
        let files = [project.join("poetry.toml"), user_dir.join("config.toml")];
        Self(files.map(|file| read_table(&file)))
    }

    fn get(&self, key: &str) -> Option<String> {
        let name = format!("POETRY_{}", key.to_uppercase().replace(['.', '-'], "_"));
        let in_file = |table: &Table| {
            let value = match key.split_once('.') {
                Some((section, inner)) => table.get(section)?.get(inner)?,
                None => table.get(key)?,
            };
            match value {
                Value::Boolean(flag) => Some(flag.to_string()),
                other => other.as_str().map(str::to_owned),
            }
        };
        variable(&name).or_else(|| self.0.iter().find_map(in_file))
    }

    fn environments_dir(&self) -> PathBuf {
        let default_cache = || own_dir("XDG_CACHE_HOME", ".cache").display().to_string();
        let cache = self.get("cache-dir").unwrap_or_else(default_cache);
        let path = match self.get("virtualenvs.path") {
            Some(path) => path.replace("{cache-dir}", &cache),
            None => format!("{cache}/virtualenvs"),
        };
        match path.strip_prefix("~/") {
            Some(inner) => env::home_dir().unwrap_or_default().join(inner),
            None => path.into(),
        }
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns Poetry's directory in an XDG base directory. `default` is relative to the home directory.
fn own_dir(name: &str, default: &str) -> PathBuf {
    let in_home = || env::home_dir().unwrap_or_default().join(default);
    let base = variable(name).map_or_else(in_home, PathBuf::from);
    base.join("pypoetry")
}

/// Returns an empty table for a missing file, and for one with which Poetry would not start.
fn read_table(path: &Path) -> Table {
    let text = mesh30k_text::read(path, ENVIRONMENT_BYTES_MAX).unwrap_or_default();
    toml::from_str(&text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn environment_is_the_only_one_of_the_project_or_the_chosen_one() {
        let dir = tempfile::tempdir().unwrap();
        let project = dir.path().canonicalize().unwrap();
        let settings = format!("[virtualenvs]\npath = {project:?}");
        fs::write(project.join("poetry.toml"), settings).unwrap();
        let hash = URL_SAFE.encode(Sha256::digest(project.to_str().unwrap()));
        let stem = format!("lab-{}", &hash[..HASH_CHARS]);
        let create = |name: String| {
            fs::create_dir(project.join(&name)).unwrap();
            fs::write(project.join(&name).join("pyvenv.cfg"), "").unwrap();
            Prefix::at(&project.join(name))
        };

        // The test's shell may have activated an environment.
        let active = || Prefix::active().filter(|_| !is_conda_base());
        create("lab-0therDir-py3.11".to_owned());
        let older = create(format!("{stem}-py3.11"));
        assert_eq!(environment(&project), active().or(older));

        let newer = create(format!("{stem}-py3.12"));
        assert_eq!(environment(&project), active());
        fs::write(
            project.join("envs.toml"),
            format!("[{stem}]\nminor = '3.12'"),
        )
        .unwrap();
        assert_eq!(environment(&project), newer);
    }
}
