//! Editable installs: lets a job use the project's own Python packages from their sources, as after
//! `pip install -e`.
//!
//! Hosts share an environment between tasks, so it cannot contain them. Instead, the job gets a
//! small directory with their metadata and scripts, and a launcher that puts that directory and the
//! sources on the search paths.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use mesh30k_api::tasks::NativeProgram;
use mesh30k_client::ApiClient;
use mesh30k_types::blob::{Tree, TreeEntry};
use mesh30k_types::job::Mount;
use toml::Value;

use super::pyproject::{Pyproject, normal_name};

/// The place of the generated files in the job's working directory.
const DIR: &str = ".mesh30k-python";

pub(super) fn install(
    client: &ApiClient,
    packages: &[Pyproject],
    program: &mut NativeProgram,
) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    let current = fs::canonicalize(".")?;
    let mut files = BTreeMap::new();
    let mut search_path = Vec::new();
    for package in packages {
        let source = package
            .dir
            .join(source_dir(package))
            .canonicalize()
            .ok()
            .filter(|source| source.is_dir());
        let inner = source
            .as_deref()
            .and_then(|source| source.strip_prefix(&current).ok())
            .and_then(Path::to_str);
        let inner = inner.with_context(|| {
            format!(
                "the local package {:?} is not a directory below the current one; run in a \
                 directory that contains its sources",
                package.dir
            )
        })?;
        search_path.push(format!("\"$PWD\"/'{}'", inner.replace('\'', r"'\''")));
        files.extend(installed_files(package));
    }
    let search_path = search_path.join(":");
    let launcher = format!(
        "#!/bin/sh\nPYTHONPATH=${{PYTHONPATH:+$PYTHONPATH:}}{search_path}:$PWD/{DIR}\nPATH=$PWD/{DIR}/bin:$PATH\n\
         export PYTHONPATH PATH\nexec \"$@\"\n"
    );
    files.insert("run".to_owned(), launcher);

    let mut entries = BTreeMap::new();
    for (name, text) in files {
        entries.insert(
            name,
            TreeEntry::of_file(
                client.put_blob_bytes(text.as_bytes())?,
                text.starts_with("#!"),
            ),
        );
    }
    let tree = client.put_blob_bytes(&Tree::new(entries)?.to_bytes())?;
    program.mounts.push(Mount {
        path: format!("/{DIR}"),
        tree,
    });
    program.args.insert(0, format!("{DIR}/run"));
    Ok(())
}

/// Returns the directory that holds a package's top-level modules.
fn source_dir(package: &Pyproject) -> &str {
    let keys = [
        "tool/setuptools/package-dir/",
        "tool/uv/build-backend/module-root",
        "tool/pdm/build/package-dir",
    ];
    let configured = keys.into_iter().find_map(|key| package.text(key));
    let searched = package
        .list("tool/setuptools/packages/find/where")
        .find_map(Value::as_str);
    // In a flat layout, `src` may be a package itself, or hold code in another language.
    let is_module = |name: &str| package.dir.join(name).join("__init__.py").exists();
    let is_flat = !package.dir.join("src").is_dir()
        || is_module("src")
        || package
            .text("project/name")
            .is_some_and(|name| is_module(&normal_name(name)));
    configured
        .or(searched)
        .unwrap_or(if is_flat { "" } else { "src" })
}

/// Returns the console scripts, and the files that `importlib.metadata` reads.
fn installed_files(package: &Pyproject) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for (name, target) in package.table("project/scripts") {
        let Some((module, function)) = target.as_str().and_then(|target| target.split_once(':'))
        else {
            continue;
        };
        let call = format!(
            "sys.exit(importlib.import_module({:?}).{}())",
            module.trim(),
            function.trim()
        );
        let script = format!(
            "#!/usr/bin/env python3\nimport importlib, sys\nif __name__ == '__main__':\n    \
             {call}\n"
        );
        files.insert(format!("bin/{name}"), script);
    }
    let Some(name) = package.text("project/name") else {
        return files;
    };
    // Only the build backend knows a dynamic version.
    let version = package.text("project/version").unwrap_or("0+unknown");
    let info = format!("{}-{version}.dist-info", normal_name(name));
    files.insert(
        format!("{info}/METADATA"),
        format!("Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"),
    );
    let mut lines = Vec::new();
    for (group, points) in package.table("project/entry-points") {
        lines.push(format!("[{group}]\n"));
        let points = points.as_table().into_iter().flatten();
        lines.extend(
            points.filter_map(|(name, target)| Some(format!("{name} = {}\n", target.as_str()?))),
        );
    }
    files.insert(format!("{info}/entry_points.txt"), lines.concat());
    files
}
