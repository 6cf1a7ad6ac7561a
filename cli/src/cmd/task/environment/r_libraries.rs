//! Sends the packages that the user has installed for R, as files of the job.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use mesh30k_api::tasks::NativeProgram;
use mesh30k_client::blobs::{LocalEntry, LocalTree};
use mesh30k_native::environment::R_LIBRARIES_VARIABLE;

use super::installed::Prefix;
use super::interpreter::{find_program, names_in};
use crate::cmd::task::input::tree::Mounts;
use crate::output::note;

/// The directory in which a job finds them.
const PLACE: &str = ".mesh30k-r";
const PRINT_LIBRARIES: &str = "writeLines(setdiff(.libPaths(), normalizePath(.Library)))";

/// Adds the user's libraries to a job whose command is R.
pub(super) fn add(program: &mut NativeProgram, mounts: &mut Mounts) -> Result<()> {
    let command = program.args.first().map(Path::new);
    if !command.is_some_and(|it| it.ends_with("R") || it.ends_with("Rscript")) {
        return Ok(());
    }

    let mut places = Vec::new();
    for library in libraries()? {
        let files = installed_files(&library)?;
        if !files.is_empty() {
            note(format_args!("sending the R packages in {library:?}"));
            let place = format!("{PLACE}/{}", places.len());
            mounts.add_files(&place, files);
            places.push(place);
        }
    }
    if !places.is_empty() {
        let name = R_LIBRARIES_VARIABLE.to_owned();
        program.env.insert(name, places.join(":"));
    }
    Ok(())
}

/// Asks R for its libraries, except for the system's. It reads no profile and no file of the project.
fn libraries() -> Result<Vec<PathBuf>> {
    let Some(rscript) = find_program("Rscript") else {
        return Ok(Vec::new());
    };
    let output = Command::new(rscript)
        .args([
            "--no-init-file",
            "--no-site-file",
            "--default-packages=base",
        ])
        .args(["-e", PRINT_LIBRARIES])
        .current_dir("/")
        .stdin(Stdio::null())
        .output()?;
    ensure!(
        output.status.success(),
        "Rscript cannot list your libraries: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );

    let text = String::from_utf8_lossy(&output.stdout);
    let paths = text.lines().map(PathBuf::from);
    Ok(paths.filter(|path| !path.starts_with("/usr")).collect())
}

/// Lists the installed packages of a library, and nothing else that lies there.
fn installed_files(library: &Path) -> Result<LocalTree> {
    let mut packages = names_in(library);
    packages.retain(|name| library.join(name).join("Meta/package.rds").is_file());
    let tops: Vec<_> = packages.iter().map(|name| format!("{name}/")).collect();

    let dir = library.to_owned();
    let listing = Prefix { dir }.list(&Vec::from_iter(tops.iter().map(String::as_str)))?;
    let files = listing.into_keys().map(|name| (library.join(&name), name));
    Ok(files
        .filter(|(path, _)| path.is_file())
        .map(|(path, name)| (name, LocalEntry::File(path)))
        .collect())
}
