//! Finds the directories from which a Python interpreter imports packages, without starting it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{env, fs};

use mesh30k_native::environment::PythonVersion;
use mesh30k_types::native::ENVIRONMENT_BYTES_MAX;

use super::conda::CONDA_META;
use super::installed::{Prefix, python_version};

/// The prefix of a Linux distribution's Python. Its own packages count as programs of the host.
const SYSTEM_PREFIX: &str = "/usr";

/// A Python on this machine.
pub(super) struct Interpreter {
    pub(super) version: PythonVersion,
    /// In the order in which Python searches them.
    pub(super) layers: Vec<Layer>,
    /// Whether it also searches the packages of the Linux distribution.
    pub(super) has_system_packages: bool,
}

/// A `site-packages` directory: that of an environment, of the user, or of an installation of Python.
pub(super) struct Layer {
    pub(super) prefix: Prefix,
    /// Relative to the prefix, with a final slash.
    pub(super) site: String,
}

/// Returns the file that a shell would start for `command`.
pub(super) fn find_program(command: &str) -> Option<PathBuf> {
    if command.contains('/') {
        return Some(PathBuf::from(command)).filter(|path| path.is_file());
    }
    let search_path = env::var_os("PATH")?;
    env::split_paths(&search_path)
        .filter(|dir| dir.is_absolute())
        .flat_map(|dir| behind_shims(&dir))
        .map(|dir| dir.join(command))
        .find(|path| path.is_file())
}

/// Replaces pyenv's shims with the programs of the versions that it selects in the current directory.
fn behind_shims(dir: &Path) -> Vec<PathBuf> {
    let versions = dir.with_file_name("versions");
    if !dir.ends_with("shims") || !versions.is_dir() {
        return vec![dir.to_owned()];
    }

    let current = env::current_dir().unwrap_or_default();
    let mut files = current
        .ancestors()
        .map(|dir| dir.join(".python-version"))
        .chain([dir.with_file_name("version")]);
    let selected = env::var("PYENV_VERSION").ok().filter(|it| !it.is_empty());
    let selected = selected
        .or_else(|| files.find_map(|file| mesh30k_text::read(&file, ENVIRONMENT_BYTES_MAX).ok()));

    // `3.12` selects the newest `3.12.N`.
    let installed = names_in(&versions);
    let resolve = |wanted: &str| {
        let patch = |name: &String| name.strip_prefix(&format!("{wanted}."))?.parse::<u8>().ok();
        let newest = installed.iter().filter(|it| patch(it).is_some());
        let name = installed.get(wanted);
        name.or_else(|| newest.max_by_key(|it| patch(it)))
    };
    let selected = selected.unwrap_or_default();
    let names = selected.split([':', ' ', '\n', '\r']).filter_map(resolve);
    names.map(|name| versions.join(name).join("bin")).collect()
}

/// Returns the names in a directory, or none if Python could not read it either.
pub(super) fn names_in(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

impl Interpreter {
    /// Returns the Python that `command` is, or else the one that a script would start.
    pub(super) fn of_command(command: Option<&str>) -> Option<Self> {
        let commands = command.into_iter().chain(["python3", "python"]);
        commands
            .filter_map(find_program)
            .find_map(|program| Self::at(&program))
    }

    /// Returns `None` unless `program` is a CPython 3.
    pub(super) fn at(program: &Path) -> Option<Self> {
        let environment = Prefix::of_program(program);
        let version = python_version(program).or_else(|| {
            // A virtual environment may have a copy of its interpreter.
            let is_python = program.file_name()?.to_str()?.starts_with("python");
            environment.as_ref().filter(|_| is_python)?.python()
        })?;
        let standard = format!("lib/python{version}/site-packages/");
        let mut interpreter = Self {
            version,
            layers: Vec::new(),
            has_system_packages: false,
        };

        let mut base_bin = program.canonicalize().ok()?.parent()?.to_owned();
        if let Some(venv) = environment.filter(|it| !it.dir.join(CONDA_META).is_dir()) {
            interpreter.add(&venv.dir, &standard);
            if let Some(parent) = venv.setting("extends-environment") {
                interpreter.add(Path::new(&parent), &standard);
            }
            if venv.setting("include-system-site-packages").as_deref() != Some("true") {
                return Some(interpreter);
            }
            if base_bin.starts_with(&venv.dir) {
                base_bin = venv.setting("home")?.into();
            }
        }

        if let Some(user_base) = user_base() {
            interpreter.add(&user_base, &standard);
        }
        let base = base_bin.parent()?;
        if base == Path::new(SYSTEM_PREFIX) {
            // This is where `sudo pip install` writes, on Debian and on Fedora.
            let local = base.join("local");
            interpreter.add(&local, &format!("lib/python{version}/dist-packages/"));
            interpreter.add(&local, &format!("lib64/python{version}/site-packages/"));
            interpreter.add(&local, &standard);
            interpreter.has_system_packages = true;
        } else {
            interpreter.add(base, &standard);
        }
        Some(interpreter)
    }

    fn add(&mut self, prefix: &Path, site: &str) {
        if let Ok(dir) = prefix.canonicalize()
            && dir.join(site).is_dir()
        {
            self.layers.push(Layer {
                prefix: Prefix { dir },
                site: site.to_owned(),
            });
        }
    }

    /// Returns the conda environment that is among its layers.
    pub(super) fn conda(&self) -> Option<&Prefix> {
        let mut prefixes = self.layers.iter().map(|layer| &layer.prefix);
        prefixes.find(|prefix| prefix.dir.join(CONDA_META).is_dir())
    }

    /// Returns the versions of the distributions that it imports, by their names in lower case.
    pub(super) fn versions(&self) -> BTreeMap<String, String> {
        let mut versions = BTreeMap::new();
        for entry in self.layers.iter().flat_map(|it| names_in(&it.dir())) {
            let stem = entry.strip_suffix(".dist-info");
            let stem = stem.or_else(|| entry.strip_suffix(".egg-info"));
            let mut words = stem.unwrap_or_default().split('-');
            if let (Some(name), Some(version)) = (words.next(), words.next())
                && name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && version.starts_with(|first: char| first.is_ascii_digit())
            {
                let name = name.to_lowercase().replace('.', "_");
                versions.entry(name).or_insert_with(|| version.to_owned());
            }
        }
        versions
    }
}

/// Returns the prefix of `pip install --user`, unless the user has turned that off.
fn user_base() -> Option<PathBuf> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    if variable("PYTHONNOUSERSITE").is_some() {
        return None;
    }
    let named = variable("PYTHONUSERBASE").map(PathBuf::from);
    named.or_else(|| Some(env::home_dir()?.join(".local")))
}

impl Layer {
    pub(super) fn dir(&self) -> PathBuf {
        self.prefix.dir.join(&self.site)
    }

    /// Returns the top-level modules that it provides, including those of editable installs.
    pub(super) fn modules(&self) -> BTreeSet<String> {
        let site = self.dir();
        let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
        let mut modules = BTreeSet::new();
        for name in names_in(&site) {
            let path = site.join(&name);
            match name.rsplit_once('.') {
                None if path.is_dir() => drop(modules.insert(name)),
                Some((_, "pth")) => {
                    for line in read(path).lines().filter(|line| !line.trim().is_empty()) {
                        modules.extend(modules_in(&site.join(line.trim_end())));
                    }
                }
                Some((_, "dist-info")) if path.join("direct_url.json").exists() => {
                    let listed = read(path.join("top_level.txt"));
                    modules.extend(listed.split_whitespace().map(str::to_owned));
                }
                _ => modules.extend(module_of_file(&name)),
            }
        }

        // pip comes with Python, and Python itself looks for the last two.
        let ignored = ["__pycache__", "pip", "sitecustomize", "usercustomize"];
        modules.retain(|name| is_identifier(name) && !ignored.contains(&name.as_str()));
        modules
    }
}

/// Returns the modules and the regular packages in a directory.
pub(super) fn modules_in(dir: &Path) -> BTreeSet<String> {
    let module = |name: String| {
        let is_package = dir.join(&name).join("__init__.py").is_file();
        module_of_file(&name).or_else(|| is_package.then_some(name))
    };
    let modules = names_in(dir).into_iter().filter_map(module);
    modules.filter(|name| is_identifier(name)).collect()
}

fn module_of_file(name: &str) -> Option<String> {
    let (module, _) = name.split_once('.')?;
    matches!(name.rsplit('.').next(), Some("py" | "so")).then(|| module.to_owned())
}

fn is_identifier(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|it| it.is_alphanumeric() || it == '_')
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const SETUP: &str = r#"base=versions/3.77.10; site=lib/python3.77/site-packages
        mkdir -p $base/bin $base/$site/old-1.0.dist-info $base/$site/Two.Words-2.egg-info
        mkdir -p venv/bin venv/$site/old-2.0.dist-info $base/$site/space lab/linked lab/data
        touch $base/bin/python3.77 $base/$site/fast.cpython-377.so $base/$site/README lab/linked/__init__.py
        echo "$PWD/lab" >$base/$site/lab.pth; ln -s "$PWD/$base/bin/python3.77" venv/bin/python
        echo 'include-system-site-packages = true' >venv/pyvenv.cfg"#;

    #[test]
    fn inherited_packages_are_found_and_the_first_version_counts() {
        let dir = tempfile::tempdir().unwrap();
        let mut shell = Command::new("sh");
        let status = shell.args(["-ec", SETUP]).current_dir(&dir).status();
        assert!(status.unwrap().success());

        let program = dir.path().join("venv/bin/python");
        let python = Interpreter::at(&program).unwrap();
        assert_eq!(
            format!("{:?}", python.versions()),
            r#"{"old": "2.0", "two_words": "2"}"#
        );
        assert_eq!(
            Vec::from_iter(python.layers[1].modules()),
            ["fast", "linked", "space"]
        );

        fs::write(dir.path().join("venv/pyvenv.cfg"), "").unwrap();
        assert_eq!(Interpreter::at(&program).unwrap().layers.len(), 1);
    }
}
