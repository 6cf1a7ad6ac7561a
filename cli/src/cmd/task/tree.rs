//! `--mount` and `--each`: local files that a program sees in its file system.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::tasks::{PARTS_MAX, PartSpec};
use mesh30k_client::ApiClient;
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry, check_path};
use mesh30k_types::job::Mount;

/// The directory in which a part of `--each` finds its file.
const INPUT_DIR: &str = "/in";

/// One `--mount` argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MountArg {
    local: PathBuf,
    /// The path in the sandbox, without the leading slash. Empty for the root directory.
    guest: String,
}

impl FromStr for MountArg {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (local, guest) = text.rsplit_once(":/").ok_or("use PATH:/GUEST, such as scripts:/s")?;
        let guest = guest.trim_end_matches('/');
        if !guest.is_empty() && check_path(guest).is_err() {
            return Err("use a guest path without `.`, `..` or backslashes");
        }
        Ok(Self { local: local.into(), guest: guest.to_owned() })
    }
}

impl MountArg {
    /// Stores the directory or file in the node. A file becomes a tree with one entry, mounted at its parent.
    pub(super) fn store(&self, client: &ApiClient) -> Result<Mount> {
        let shown = self.local.display();
        let metadata = fs::metadata(&self.local).with_context(|| format!("cannot mount {shown}"))?;
        if metadata.is_dir() {
            return Ok(Mount { path: format!("/{}", self.guest), tree: client.put_blob_directory(&self.local)? });
        }
        if !metadata.is_file() {
            bail!("cannot mount {shown}: it is neither a directory nor a regular file");
        }
        let (parent, name) = self.guest.rsplit_once('/').unwrap_or(("", self.guest.as_str()));
        if name.is_empty() {
            bail!("cannot mount the file {shown} at /; add a file name to the guest path");
        }
        mount_file(client, format!("/{parent}"), name, client.put_blob_file(&self.local)?)
    }
}

fn mount_file(client: &ApiClient, path: String, name: &str, file: BlobRef) -> Result<Mount> {
    let tree = Tree::new(BTreeMap::from([(name.to_owned(), TreeEntry::File(file))]))?;
    Ok(Mount { path, tree: client.put_blob_bytes(&tree.to_bytes())? })
}

/// Returns whether an argument differs between the parts of `--each`.
pub(super) fn has_placeholder(arg: &str) -> bool {
    arg.contains("{}") || arg.contains("{name}")
}

/// Stores each file below `dir` as a part. A part contains only its own file, so a host sees no other file, and a
/// change to one file leaves the cached results of the others valid.
pub(super) fn store_each(client: &ApiClient, dir: &Path, args: &[String], is_sandboxed: bool) -> Result<Vec<PartSpec>> {
    let names = list_files(dir)?;
    let takes_path = args.iter().any(|arg| arg.contains("{}"));
    let empty = takes_path.then(|| client.put_blob_bytes(&[])).transpose()?;
    let part = |name: String| -> Result<PartSpec> {
        let file = client.put_blob_file(&dir.join(&name))?;
        let mount = is_sandboxed.then(|| mount_file(client, INPUT_DIR.to_owned(), &name, file)).transpose()?;
        let args = args.iter().map(|arg| expand(arg, &name)).collect();
        Ok(PartSpec { name, stdin: empty.unwrap_or(file), args, mounts: mount.into_iter().collect() })
    };
    names.into_iter().map(part).collect()
}

/// Replaces the placeholders in `arg`. Placeholders in the file's own name stay as they are.
fn expand(arg: &str, file: &str) -> String {
    let stem = Path::new(file).file_stem().unwrap_or_default().to_string_lossy();
    let pieces: Vec<String> = arg.split("{}").map(|piece| piece.replace("{name}", &stem)).collect();
    pieces.join(&format!("{INPUT_DIR}/{file}"))
}

/// Returns the relative paths of all files below `root`, sorted.
fn list_files(root: &Path) -> Result<Vec<String>> {
    let mut files = Vec::new();
    let mut prefixes = vec![String::new()];
    while let Some(prefix) = prefixes.pop() {
        let dir = root.join(&prefix);
        for entry in fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))? {
            let entry = entry?;
            let path = entry.path();
            let kind = entry.file_type()?;
            let Ok(name) = entry.file_name().into_string() else {
                bail!("the name of {} is not valid UTF-8; rename it", path.display());
            };
            if kind.is_dir() {
                prefixes.push(format!("{prefix}{name}/"));
            } else if kind.is_file() {
                files.push(format!("{prefix}{name}"));
            } else {
                bail!("{} is a symbolic link or a special file; replace it with a copy, or remove it", path.display());
            }
            if files.len() > PARTS_MAX {
                bail!("{} has more than {PARTS_MAX} files, which is the limit of a task", root.display());
            }
        }
    }
    if files.is_empty() {
        bail!("{} contains no files", root.display());
    }
    files.sort_unstable();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_replaced_once() {
        assert_eq!(expand("{}:/out/{name}.png", "2026/a.b.jpg"), "/in/2026/a.b.jpg:/out/a.b.png");
        assert_eq!(expand("{} {name}", "{name}{}.txt"), "/in/{name}{}.txt {name}{}");
    }

    #[test]
    fn guest_path_is_absolute_and_normal() {
        let guest = |text: &str| text.parse::<MountArg>().ok().map(|mount| mount.guest);
        assert_eq!([guest("a:/s/"), guest("a:/")], [Some("s".to_owned()), Some(String::new())]);
        assert_eq!([guest("a"), guest("a:s"), guest("a:/s/../t")], [None, None, None]);
    }

    #[test]
    fn files_are_sorted_and_symlinks_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("b/empty")).unwrap();
        for name in ["c", "b/x", "a"] {
            fs::write(dir.path().join(name), name).unwrap();
        }
        assert_eq!(list_files(dir.path()).unwrap(), ["a", "b/x", "c"]);
        std::os::unix::fs::symlink("/etc/passwd", dir.path().join("b/link")).unwrap();
        assert!(list_files(dir.path()).unwrap_err().to_string().contains("link is a symbolic link"));
    }
}
