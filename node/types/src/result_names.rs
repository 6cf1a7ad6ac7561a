//! The rule for file names that another machine has chosen.
//!
//! Test runners, build tools and git discover and run files in a project automatically, such as
//! `conftest.py` or `.git/hooks`. Data has countless formats, but those tools look for few kinds of
//! files. So these get the suffix [`UNTRUSTED`], and everything else keeps its name:
//!
//! - hidden files and directories, from which most tools take their settings
//! - source code and libraries
//! - the project files of build tools and test runners, and the directories of installed packages
//! - [commands](is_command)
//!
//! Everything that saves a host's files where the user works applies [`safe_path`]: the command
//! line, which also writes for Snakemake, plans and the MCP server.

use mesh30k_ledger::types::is_unprintable;

/// A name that already has this suffix gets it again, so two paths never get the same name.
pub const UNTRUSTED: &str = ".untrusted";
/// The extensions of source code, compiled code and build scripts.
const CODE_EXTENSIONS: &str = "\
    py pyc pyd pyi pyo pyw pyx ipy egg egg-link whl smk nf \
    js cjs mjs jsx ts cts mts tsx coffee vue svelte node wasm \
    sh bash bats csh fish ksh zsh bat cmd ps1 psm1 command desktop \
    c cc cpp cu cxx h hh hpp hxx f f90 go rs swift zig \
    java class jar kt kts groovy gradle scala sbt clj cljc cs fs vb csproj fsproj vbproj props \
    targets sln \
    r rmd qmd jl m lua pl pm t php rb rake gemspec ex exs erl hs cabal ml dart el vim tcl \
    so dylib dll exe mk cmake ninja bzl bazel nix tf";
/// The files from which build tools and test runners take commands, and the mark of a bare Git
/// repository.
const PROJECT_FILES: &str = "\
    head makefile gnumakefile cmakelists.txt ctesttestfile.txt meson.build sconstruct sconscript \
    justfile taskfile.yml taskfile.yaml snakefile nextflow.config rakefile gemfile vagrantfile \
    dockerfile containerfile compose.yml compose.yaml docker-compose.yml docker-compose.yaml \
    pyproject.toml pytest.ini pytest.toml tox.ini tox.toml setup.cfg mypy.ini pylintrc pyvenv.cfg \
    uv.toml pixi.toml mise.toml lefthook.yml cargo.toml rust-toolchain rust-toolchain.toml go.mod \
    go.work package.json deno.json bunfig.toml jest.config.json composer.json phpunit.xml pom.xml \
    build.xml";
/// Interpreters load more than source code from these directories, such as `.pth` files.
const PACKAGE_DIRS: &str = "dist-packages node_modules site-packages";
/// The hidden files without which a directory of data is incomplete.
const HIDDEN_DATA: &str = ".snakemake_timestamp .zarray .zattrs .zgroup .zmetadata";

/// Returns the path under which a file may enter a directory of the user. A directory's path ends
/// with a slash.
///
/// Unprintable characters are escaped, except those in `known`. An output is often named after an
/// input, whose name is the user's own.
pub fn safe_path(path: &str, known: &str) -> String {
    rename(path, known, |name, is_file| {
        if is_file {
            is_data(name)
        } else {
            !name.starts_with('.') && !has_word(PACKAGE_DIRS, &name.to_ascii_lowercase())
        }
    })
}

/// Like [`safe_path`], for a directory outside all projects. Only the two names that mark a Git
/// repository change, because many shell prompts run git in any directory that the user enters.
pub fn path_outside_projects(path: &str, known: &str) -> String {
    rename(path, known, |name, is_file| {
        !(name.eq_ignore_ascii_case(".git") || (is_file && name.eq_ignore_ascii_case("HEAD")))
    })
}

/// Removes the suffixes that [`safe_path`] has added.
pub fn original_path(path: &str) -> String {
    let names = path
        .split('/')
        .map(|name| name.strip_suffix(UNTRUSTED).unwrap_or(name));
    Vec::from_iter(names).join("/")
}

/// Returns whether a file with this name is data. Ignores case, as some file systems do.
pub fn is_data(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    if name.starts_with('.') {
        return has_word(HIDDEN_DATA, &name);
    }

    let is_code = match name.rsplit_once('.') {
        // By default, pytest runs the examples in these files.
        Some((stem, "txt")) => stem.starts_with("test"),
        Some((_, extension)) => has_word(CODE_EXTENSIONS, extension) || name.contains(".so."),
        None => false,
    };
    !is_code && !has_word(PROJECT_FILES, &name)
}

/// Returns whether a file looks like a command, which a shell may find in its search path: it is
/// executable, and its name ends in no type, as `python` and `python3.12` do. Data can be
/// executable too, because some file systems set that bit on every file.
pub fn is_command(path: &str, is_executable: bool) -> bool {
    let name = path.rsplit_once('/').map_or(path, |(_, name)| name);
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    is_executable && !extension.contains(char::is_alphabetic)
}

fn has_word(list: &str, word: &str) -> bool {
    list.split(' ').any(|entry| entry == word)
}

/// Adds [`UNTRUSTED`] to each name in `path` that `is_allowed` rejects. `is_allowed` gets the name,
/// and whether it is the last one in the path.
fn rename(path: &str, known: &str, is_allowed: fn(&str, bool) -> bool) -> String {
    let mut names = path.split('/').peekable();
    let mut renamed = Vec::new();
    while let Some(name) = names.next() {
        let mut printable = escape(name, known);
        let is_kept = printable == name
            && !name.ends_with(UNTRUSTED)
            && is_allowed(name, names.peek().is_none());
        if !is_kept && !name.is_empty() {
            printable.push_str(UNTRUSTED);
        }
        renamed.push(printable);
    }
    renamed.join("/")
}

fn escape(name: &str, known: &str) -> String {
    name.chars()
        .map(|letter| {
            if is_unprintable(letter) && !known.contains(letter) {
                format!("%{:x}", u32::from(letter))
            } else {
                String::from(letter)
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_data_keeps_its_name() {
        for path in [
            "fit.txt",
            "test/scores.csv",
            "a b/Plot.PNG",
            "reads.fq.gz",
            "17",
            "grid/0.1",
            "grid/.zarray",
            "empty/",
            "cells.h5ad",
            "fort.10",
            "model",
            "model.pth",
            "hparams.yaml",
            "events.out.tfevents.1799151025.lab.7.0",
            "a.unheard-of",
        ] {
            assert_eq!(safe_path(path, ""), path);
        }
        for path in [
            "test_scores.txt",
            "a/TEST.TXT",
            "test/a.js",
            "conftest.py",
            "a.csv.py",
            "Makefile",
            "bare/HEAD",
            "pytest.ini",
            "libz.so.1",
            "CMakeLists.txt",
            "a/package.json",
            "tests/test-a.R",
            ".envrc",
            ".mocharc.json",
            "a.csv.untrusted",
        ] {
            let renamed = safe_path(path, "");
            assert_eq!(renamed, format!("{path}{UNTRUSTED}"));
            assert_eq!(original_path(&renamed), path);
        }
        assert_eq!(safe_path(".git/a.csv", ""), ".git.untrusted/a.csv");
        assert_eq!(
            safe_path("site-packages/a.pth", ""),
            "site-packages.untrusted/a.pth"
        );
        assert_eq!(safe_path("a\x1b\n.csv", "\n"), "a%1b\n.csv.untrusted");
    }

    #[test]
    fn outside_projects_only_a_repository_is_renamed() {
        for (path, expected) in [
            (".hydra/test_a.py", ".hydra/test_a.py"),
            ("a/.GIT/config", "a/.GIT.untrusted/config"),
            ("a/.git", "a/.git.untrusted"),
            ("bare/HEAD", "bare/HEAD.untrusted"),
        ] {
            assert_eq!(path_outside_projects(path, ""), expected);
        }
    }
}
