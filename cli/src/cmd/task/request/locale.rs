//! Gives a native job the user's locale, which decides how it sorts text and formats numbers.
//!
//! Servers seldom have a desktop's locale installed, and programs then fall back to `C` without a
//! word. So the job also gets the compiled files, from the places in which glibc looks for them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::{env, io};

use anyhow::{Context as _, Result};
use mesh30k_api::tasks::NativeProgram;
use mesh30k_client::ApiClient;
use mesh30k_types::blob::{Tree, TreeEntry, check_path};
use mesh30k_types::job::Mount;
use mesh30k_types::native::LOCALE_DIR;

/// The categories in the order of their numbers, which is that of an archive's records.
const CATEGORIES: [&str; 13] = [
    "LC_CTYPE",
    "LC_NUMERIC",
    "LC_TIME",
    "LC_COLLATE",
    "LC_MONETARY",
    "LC_MESSAGES",
    ALL,
    "LC_PAPER",
    "LC_NAME",
    "LC_ADDRESS",
    "LC_TELEPHONE",
    "LC_MEASUREMENT",
    "LC_IDENTIFICATION",
];
const ALL: &str = "LC_ALL";
const LANG: &str = "LANG";
const SEARCH_PATH: &str = "LOCPATH";
/// Every host has these.
const BUILT_IN: [&str; 3] = ["C", "POSIX", "C.utf8"];
const SYSTEM_DIR: &str = "/usr/lib/locale";
/// The layout of this file is in glibc's `locale/locarchive.h`.
const ARCHIVE: &str = "locale-archive";
const ARCHIVE_MAGIC: u32 = 0xde02_0109;
/// Maximum size of one table in an archive. The largest `LC_COLLATE` has 3 MiB.
const TABLE_BYTES_MAX: u32 = 32 << 20;

/// The compiled data of a locale, by category.
type Compiled = BTreeMap<&'static str, Vec<u8>>;

/// Returns whether a variable chooses the locale.
pub(super) fn is_variable(name: &str) -> bool {
    CATEGORIES.contains(&name) || [LANG, SEARCH_PATH].contains(&name)
}

/// Adds this process's locale to `program`. One that this machine lacks has no effect here, and is
/// left out.
pub(super) fn apply(client: &ApiClient, program: &mut NativeProgram) -> Result<()> {
    let mut locales = BTreeMap::new();
    for variable in CATEGORIES.into_iter().chain([LANG]) {
        let Ok(name) = env::var(variable) else {
            continue;
        };
        if !BUILT_IN.contains(&normal_name(&name).as_str()) && !locales.contains_key(&name) {
            let found = find(&name).with_context(|| format!("cannot read the locale {name}"))?;
            if found.is_empty() {
                continue;
            }
            locales.insert(name.clone(), found);
        }
        program.env.insert(variable.to_owned(), name);
    }
    if locales.is_empty() {
        return Ok(());
    }

    let mut entries = BTreeMap::new();
    for (name, compiled) in locales {
        let (categories, contents): (Vec<_>, Vec<_>) = compiled.into_iter().unzip();
        for (category, blob) in categories.iter().zip(client.put_blob_batch(&contents)?) {
            entries.insert(format!("{name}/{category}"), TreeEntry::File(blob));
        }
    }
    program.mounts.push(Mount {
        path: format!("/{LOCALE_DIR}"),
        tree: client.put_blob_bytes(&Tree::new(entries)?.to_bytes())?,
    });
    Ok(())
}

/// Returns a locale's data, which is empty if this machine does not have it.
fn find(name: &str) -> io::Result<Compiled> {
    if name.contains('/') || check_path(name).is_err() {
        return Ok(Compiled::new());
    }

    let search_path = env::var_os(SEARCH_PATH).filter(|list| !list.is_empty());
    let archive = Path::new(SYSTEM_DIR).join(ARCHIVE);
    if search_path.is_none()
        && archive.exists()
        && let Some(compiled) = read_archive(&File::open(archive)?, &normal_name(name))?
    {
        return Ok(compiled);
    }

    let dirs = search_path.iter().flat_map(env::split_paths);
    let mut candidates = dirs
        .chain([PathBuf::from(SYSTEM_DIR)])
        .flat_map(|dir| [dir.join(name), dir.join(normal_name(name))]);
    let found = candidates.find(|dir| dir.is_dir());
    found.map_or_else(|| Ok(Compiled::new()), |dir| read_dir(&dir))
}

/// Returns the name under which glibc installs a locale: `de_DE.UTF-8` is `de_DE.utf8`.
fn normal_name(name: &str) -> String {
    let Some((language, rest)) = name.split_once('.') else {
        return name.to_owned();
    };
    let (codeset, modifier) = rest.split_at(rest.find('@').unwrap_or(rest.len()));
    let codeset = codeset.replace(|letter: char| !letter.is_ascii_alphanumeric(), "");
    format!("{language}.{}{modifier}", codeset.to_lowercase())
}

fn read_dir(dir: &Path) -> io::Result<Compiled> {
    let mut compiled = Compiled::new();
    for category in CATEGORIES {
        let path = dir.join(category);
        let places = [path.join(format!("SYS_{category}")), path];
        if let Some(file) = places.iter().find(|path| path.is_file()) {
            compiled.insert(category, fs::read(file)?);
        }
    }
    Ok(compiled)
}

fn read_archive(archive: &File, name: &str) -> io::Result<Option<Compiled>> {
    let bytes = |offset: u32, length: u32| -> io::Result<Vec<u8>> {
        if length > TABLE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut bytes = vec![0; length as usize];
        archive.read_exact_at(&mut bytes, offset.into())?;
        Ok(bytes)
    };
    let words = |offset: u32, count: u32| -> io::Result<Vec<u32>> {
        let bytes = bytes(offset, count.saturating_mul(4))?;
        let words = bytes.as_chunks().0.iter();
        Ok(words.copied().map(u32::from_ne_bytes).collect())
    };

    let [ARCHIVE_MAGIC, _, index_at, _, slots, names_at, names_bytes] = words(0, 7)?[..] else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let names = bytes(names_at, names_bytes)?;
    let wanted = format!("{name}\0");
    let is_wanted = |name_at: u32| {
        let start = name_at.checked_sub(names_at).map(|start| start as usize);
        let rest = start.and_then(|start| names.get(start..));
        rest.is_some_and(|rest| rest.starts_with(wanted.as_bytes()))
    };

    // Each slot of the index has a hash, the offset of a name and that of its record.
    let index = words(index_at, slots.saturating_mul(3))?;
    let mut slots = index.as_chunks().0.iter();
    let Some([_, _, record_at]) = slots.find(|[_, name_at, at]| *at != 0 && is_wanted(*name_at))
    else {
        return Ok(None);
    };

    // After a reference count, the record has the offset and the length of each category.
    let record = words(record_at.saturating_add(4), 2 * CATEGORIES.len() as u32)?;
    let mut compiled = Compiled::new();
    for (category, [offset, length]) in CATEGORIES.into_iter().zip(record.as_chunks().0) {
        if category != ALL {
            compiled.insert(category, bytes(*offset, *length)?);
        }
    }
    Ok(Some(compiled))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_normalised_as_glibc_does() {
        assert_eq!(
            ["de_DE.UTF-8@euro", "C.UTF-8", "sv_SE"].map(normal_name),
            ["de_DE.utf8@euro", "C.utf8", "sv_SE"]
        );
    }

    #[test]
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    fn archive_yields_the_files_that_localedef_has_put_into_it() {
        let root = tempfile::tempdir().unwrap();
        let script = r#"set -e; mkdir -p usr/lib/locale; cp -r /usr/lib/locale/C.[uU]* xx_XX.utf8
            localedef --prefix "$PWD" --add-to-archive xx_XX.utf8"#;
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", script]).current_dir(&root);
        assert!(shell.status().unwrap().success());

        let archive = File::open(root.path().join("usr/lib/locale").join(ARCHIVE)).unwrap();
        let original = read_dir(&root.path().join("xx_XX.utf8")).unwrap();
        assert_eq!(original.len(), 12);
        assert!(read_archive(&archive, "xx_XX.utf8").unwrap() == Some(original));
        assert!(read_archive(&archive, "xx_X").unwrap().is_none());
    }
}
