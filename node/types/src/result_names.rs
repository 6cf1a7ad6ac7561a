//! The rule for file names that another machine has chosen.
//!
//! Test runners, build tools and git discover and run files in a project automatically, such as
//! `conftest.py` or `.git/hooks`. No deny list of such names can be complete, so this is an allow
//! list: a file keeps its name only if its type is data. Any other file, and any hidden directory,
//! gets the suffix [`UNTRUSTED`].
//!
//! Everything that saves a host's files where the user works applies [`safe_path`]: the command
//! line, which also writes for Snakemake, plans and the MCP server.

use mesh30k_ledger::types::is_unprintable;

/// A name that already has this suffix gets it again, so two paths never get the same name.
pub const UNTRUSTED: &str = ".untrusted";
/// The extensions of tables and text, arrays, weights, media, scientific formats and archives.
/// Formats for configuration, such as YAML, TOML and XML, are left out on purpose.
const DATA_EXTENSIONS: &str = "\
    arrow avro csv dat db err feather json jsonl log md ndjson orc out parquet sqlite tsv txt xlsx \
    bin h5 hdf5 mat nc npy npz raw rds \
    ckpt gguf onnx pt safetensors \
    avi avif bmp eps exr flac gif html jpeg jpg m4a mkv mov mp3 mp4 ogg opus pdf png srt svg tif \
    tiff vtt wav webm webp \
    bai bam bcf bed cif crai cram dcm fa fai fasta fastq fits fq gff gtf nii pdb sam tbi vcf vtk \
    bz2 gz tar tgz xz zip zst";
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
            !name.starts_with('.')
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
        return HIDDEN_DATA.split(' ').any(|hidden| hidden == name);
    }

    // The parts of an array and the chunks of a data set are often only numbered.
    if name
        .chars()
        .all(|letter| letter.is_ascii_digit() || letter == '.')
    {
        return true;
    }

    match name.rsplit_once('.') {
        // By default, pytest runs the examples in these files.
        Some((stem, "txt")) if stem.starts_with("test") => false,
        Some((_, extension)) => DATA_EXTENSIONS.split(' ').any(|data| data == extension),
        None => false,
    }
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
            "a.unheard-of",
            ".envrc",
            ".mocharc.json",
            "a.csv.untrusted",
        ] {
            let renamed = safe_path(path, "");
            assert_eq!(renamed, format!("{path}{UNTRUSTED}"));
            assert_eq!(original_path(&renamed), path);
        }
        assert_eq!(safe_path(".git/a.csv", ""), ".git.untrusted/a.csv");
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
