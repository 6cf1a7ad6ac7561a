//! Confinement of the programs that parse a model's files: decides which paths and variables they
//! get.

use std::env;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use mesh30k_native::{Grants, confine_server};
use mesh30k_types::failure::Failure;

use super::llama::Llama;

/// Name prefixes of the environment variables that the programs inherit. Other variables may hold
/// secrets.
const INHERITED: [&str; 10] = [
    "HOME", "LANG", "LLAMA_", "GGML_", "OMP_", "CUDA_", "HIP_", "HSA_", "ROC", "VK_",
];
/// Installation prefixes that also hold other programs' configuration and data, and so are not
/// granted as a whole.
const SHARED_PREFIXES: [&str; 4] = ["usr", "local", ".local", ".cargo"];
/// A larger program is not read as a wrapper script.
const SCRIPT_BYTES_MAX: u64 = 64 << 10;

/// Checks that this machine can confine a program.
pub fn check_confinement() -> io::Result<()> {
    let mut trial = Command::new("/bin/sh");
    confine_server(trial.args(["-c", ":"]), Grants::default())?;
    let status = trial.output()?.status;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "a trial program failed ({status})"
        )))
    }
}

/// Confines a command of `llama` to `grants`, its installation and the paths in its arguments. It
/// replaces the command's variables, so call it first.
pub(super) fn confine(
    command: &mut Command,
    llama: &Llama,
    data_dir: &Path,
    mut grants: Grants,
) -> Result<(), Failure> {
    let home = env::home_dir();
    let private: Vec<PathBuf> = home
        .as_deref()
        .into_iter()
        .chain([data_dir])
        .flat_map(Path::canonicalize)
        .collect();

    // Grant the installation, unless that would also expose the home or the data directory.
    let programs = programs_behind(
        Path::new(command.get_program()),
        &llama.folders("PATH"),
        home.as_deref(),
    );
    let mut readable: Vec<PathBuf> = programs
        .iter()
        .flat_map(|program| installation_of(program))
        .collect();
    readable.extend(llama.folders("LD_LIBRARY_PATH"));
    readable.retain(|path| !contains_any(path, &private));
    readable.append(&mut grants.readable);

    // Grant the paths that the owner's arguments name.
    let mut writable = Vec::new();
    for pair in llama.arguments.windows(2) {
        let path = llama.directory.join(&pair[1]);
        let list = match pair[0].replace('_', "-").as_str() {
            "--log-file" => {
                let created = File::options()
                    .write(true)
                    .create(true)
                    .truncate(false)
                    .open(&path);
                created.map_err(|error| {
                    Failure::failed(format!("cannot create the log file {}: {error}", pair[1]))
                })?;
                &mut writable
            }
            "--slot-save-path" => &mut writable,
            "--path" | "--media-path" => &mut readable,
            _ => {
                // Some options take a list, such as `FILE:SCALE,FILE:SCALE`.
                let listed = pair[1]
                    .split([',', ':'])
                    .map(|name| llama.directory.join(name));
                readable.extend(listed.chain([path]).filter(|file| file.is_file()));
                continue;
            }
        };

        if contains_any(&path, &private) {
            let option = &pair[0];
            return Err(Failure::failed(format!(
                "{option} contains the home or data directory; name another directory"
            )));
        }
        list.push(path);
    }

    let inherited = env::vars_os().filter(|(name, _)| {
        INHERITED
            .iter()
            .any(|start| name.to_string_lossy().starts_with(*start))
    });
    command.env_clear().envs(inherited);

    let grants = Grants {
        readable,
        writable,
        private,
        ..grants
    };
    confine_server(command, grants).map_err(|error| {
        Failure::failed(format!(
            "cannot confine llama.cpp: {error}; see `mesh30k model serve --unconfined`"
        ))
    })
}

/// Returns whether `path` is one of `dirs`, or an ancestor of one. `dirs` must be canonical.
fn contains_any(path: &Path, dirs: &[PathBuf]) -> bool {
    path.canonicalize()
        .is_ok_and(|real| dirs.iter().any(|dir| dir.starts_with(&real)))
}

/// Returns the real path of `program`. For a script, adds its interpreter and the programs that it
/// names by path.
fn programs_behind(program: &Path, search_path: &[PathBuf], home: Option<&Path>) -> Vec<PathBuf> {
    let mut programs = vec![program.to_owned()];
    if program
        .metadata()
        .is_ok_and(|file| file.len() <= SCRIPT_BYTES_MAX)
        && let Ok(text) = fs::read_to_string(program)
        && let Some(script) = text.strip_prefix("#!")
    {
        // As in `#!/usr/bin/env python3`.
        if let Some(name) = script
            .lines()
            .next()
            .and_then(|line| line.split_whitespace().next_back())
        {
            programs.extend(
                search_path
                    .iter()
                    .map(|dir| dir.join(name))
                    .find(|path| is_executable(path)),
            );
        }

        let script = script
            .replace("${HOME}", "~")
            .replace("$HOME", "~")
            .replace(['"', '\''], "");
        let expand = |word: &str| match (word.strip_prefix("~/"), home) {
            (Some(rest), Some(home)) => home.join(rest),
            _ => PathBuf::from(word),
        };
        let words = script.split([' ', '\t', '\n', '=', ';']).map(expand);
        programs.extend(words.filter(|path| path.is_absolute() && is_executable(path)));
    }

    programs
        .iter()
        .flat_map(|path| path.canonicalize())
        .collect()
}

fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// Returns the paths that belong to a program: its directory, and a prefix such as that of conda or
/// Homebrew.
fn installation_of(program: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = program.ancestors().take(2).map(Path::to_path_buf).collect();
    let cellar = program.ancestors().find(|dir| dir.ends_with("Cellar"));
    let bin = program
        .parent()
        .filter(|dir| dir.ends_with("bin") || dir.ends_with("shims"));
    if let Some(prefix) = cellar.or(bin).and_then(Path::parent) {
        paths.extend([prefix.join("lib"), prefix.join("lib64")]);
        if !SHARED_PREFIXES.iter().any(|name| prefix.ends_with(name)) {
            paths.push(prefix.to_owned());
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn installation_is_found_behind_a_wrapper_and_a_link() {
        let temp = tempfile::tempdir().unwrap();
        let home = temp.path().canonicalize().unwrap();
        let wrapper = home.join(".local/bin/llama-server");
        let real = home.join("brew/Cellar/llama.cpp/1/bin/llama-server");
        for (path, text) in [
            (&wrapper, "#!/bin/sh\nexec \"$HOME/link\" \"$@\"\n"),
            (&real, ""),
        ] {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        symlink(&real, home.join("link")).unwrap();
        let programs = programs_behind(&wrapper, &[], Some(home.as_path()));
        let paths: Vec<PathBuf> = programs
            .iter()
            .flat_map(|program| installation_of(program))
            .collect();
        let is_granted = |name: &str| paths.iter().any(|path| home.join(name).starts_with(path));
        assert!(
            is_granted("brew/opt/ggml") && is_granted(".local/lib"),
            "{paths:?}"
        );
        assert!(
            !is_granted(".local/share") && !is_granted(".ssh"),
            "{paths:?}"
        );
    }
}
