//! Checks, before a task starts, for file names and values that would act as code or options, and
//! for outputs that would collide.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail};

use super::template::{Placeholder, Template, Values};

const SHELLS: [&str; 9] = [
    "sh", "ash", "bash", "csh", "dash", "fish", "ksh", "tcsh", "zsh",
];
/// Programs that take code after an option such as `-c` or `-e`.
const INTERPRETERS: [&str; 10] = [
    "julia", "lua", "node", "perl", "php", "pypy", "python", "R", "Rscript", "ruby",
];
/// Programs that take code without an option.
const FILTERS: [&str; 4] = ["awk", "gawk", "mawk", "sed"];

/// A part before its input is stored.
#[derive(Debug)]
pub(crate) struct Draft {
    /// The path below the directory of `--each`, the label of a row, or the index of `--array`.
    pub(crate) name: String,
    pub(crate) values: Values,
}

/// Fails if the program would interpret a file's name. Quoting is not attempted, because it depends
/// on the language and on the position in the code.
pub(crate) fn check_injection(args: &[String], columns: &[String], parts: &[Draft]) -> Result<()> {
    let mut takes_options = true;
    for (position, arg) in args.iter().enumerate() {
        if is_code(arg, &args[..position]) {
            let template = Template::with_columns(arg, columns);
            for used in template.placeholders() {
                let Some(Draft { name, values }) =
                    parts.iter().find(|part| !is_plain(&part.values, used))
                else {
                    continue;
                };
                if let Placeholder::Column(column) = used {
                    bail!(
                        "the value {:?} of {name:?} would become part of the code {arg:?}; pass it \
                         as an argument instead, as in: sh -c 'echo \"$1\"' sh {{{}}}",
                        values.get(used),
                        columns[column]
                    );
                }
                bail!(
                    "the file name {name:?} would become part of the code {arg:?}; pass it as an \
                     argument instead, as in: sh -c 'convert \"$1\" \"out/$2.png\"' sh {{}} \
                     {{name}}"
                );
            }
            takes_options = false;
        } else if arg == "--" {
            takes_options = false;
        } else if takes_options
            && arg.starts_with(&Placeholder::Name.to_string())
            && let Some(Draft { name, .. }) =
                parts.iter().find(|part| part.values.name.starts_with('-'))
        {
            bail!(
                "the file name {name:?} would turn {arg:?} into an option; add a prefix, as in \
                 ./{arg}"
            );
        }
    }
    Ok(())
}

/// Returns whether `arg`, which follows the arguments `before`, is source code for a well-known
/// interpreter.
pub(super) fn is_code(arg: &str, before: &[String]) -> bool {
    let has_syntax = arg.contains(|c: char| c.is_whitespace() || "\"'`$;&|<>()".contains(c));

    before.iter().enumerate().any(|(position, word)| {
        let file_name = word.rsplit('/').next().unwrap_or(word);
        let program = file_name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');

        let between = &before[position + 1..];
        let is_first_operand = between.iter().all(|word| word.starts_with('-'));
        let is_interpreter = SHELLS.contains(&program) || INTERPRETERS.contains(&program);
        let runs_script = between
            .first()
            .is_none_or(|word| !word.starts_with(['-', '+']));
        let takes_code =
            is_interpreter && !runs_script && between.iter().any(|word| is_code_option(word));

        (takes_code || FILTERS.contains(&program))
            && (has_syntax || (is_first_operand && !arg.starts_with('-')))
    })
}

/// Returns whether an interpreter's option may announce code, as Python's `-c` does.
fn is_code_option(word: &str) -> bool {
    match word.strip_prefix("--") {
        Some(long) => matches!(long, "command" | "eval"),
        None => word.starts_with('-') && word.contains(['c', 'e', 'E', 'p', 'r']),
    }
}

/// Returns whether a value is one ordinary word in a shell, and inside any kind of quotes.
fn is_plain(values: &Values, used: Placeholder) -> bool {
    let value = values.get(used);
    let is_number =
        matches!(used, Placeholder::Column(_)) && value.parse::<f64>().is_ok_and(f64::is_finite);
    let is_operand = is_number || !value.is_empty() && !value.starts_with('-');
    is_operand
        && value
            .chars()
            .all(|c| c.is_alphanumeric() || "._-+/".contains(c))
}

/// Fails if the arguments name the same output file for two parts.
pub(crate) fn check_collisions(args: &[String], columns: &[String], parts: &[Draft]) -> Result<()> {
    for output in args.iter().flat_map(|arg| outputs(arg, columns)) {
        let mut writers = BTreeMap::new();
        for Draft { name, values } in parts {
            // The output directory mirrors the subdirectories of the input.
            let path = Path::new(name).with_file_name(output.expand(values));
            if let Some(first) = writers.insert(path.clone(), name) {
                bail!(
                    "the parts {first:?} and {name:?} would both write {path:?}; add {{index}} to \
                     the output's name"
                );
            }
        }
    }
    Ok(())
}

/// Returns the paths below `out/` in `arg` that contain a placeholder, such as `out/{name}.png`.
/// Constant paths are skipped, because each part then gets its own directory.
fn outputs(arg: &str, columns: &[String]) -> Vec<Template> {
    let below_out = |word: &str| {
        let path = ["out/", "./out/", "/out/"]
            .into_iter()
            .find_map(|prefix| word.strip_prefix(prefix))?;
        let is_one_file =
            Path::new(path).extension().is_some() && !path.contains(['$', '`', '*', '%']);
        Some(Template::with_columns(path, columns))
            .filter(|output| is_one_file && !output.is_constant())
    };

    if let Some(output) = below_out(option_value(arg)) {
        return vec![output];
    }

    let unquoted = arg.replace(['"', '\''], "");
    let words = unquoted.split(|c: char| c.is_whitespace() || "=;&|<>(),".contains(c));
    words.filter_map(below_out).collect()
}

/// Returns the value of an option of the form `KEY=VALUE`, or else the whole argument.
pub(super) fn option_value(arg: &str) -> &str {
    let is_key = |key: &str| {
        key.chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    match arg.split_once('=') {
        Some((key, value)) if is_key(key) => value,
        _ => arg,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a check on arguments that are separated by `|`.
    fn passes(
        check: impl Fn(&[String], &[String], &[Draft]) -> Result<()>,
        args: &str,
        files: &[&str],
    ) -> bool {
        let draft = |(index, file): (usize, &&str)| {
            let name = Path::new(file)
                .file_stem()
                .unwrap()
                .to_string_lossy()
                .into_owned();
            let values = Values {
                path: format!("in/{file}"),
                name,
                index: index.to_string(),
                cells: Vec::new(),
            };
            Draft {
                name: (*file).to_owned(),
                values,
            }
        };
        let args: Vec<_> = args.split('|').map(String::from).collect();
        check(
            &args,
            &[],
            &files.iter().enumerate().map(draft).collect::<Vec<_>>(),
        )
        .is_ok()
    }

    #[test]
    fn file_name_never_becomes_code() {
        let code = [
            "sh|-c|cat {}",
            "sh|-c|{}",
            "nice|/bin/bash|-o|pipefail|-ec|wc '{}'",
            "python3.12|-c|open('{}')",
        ];
        let data = [
            "cat|{}",
            "sh|-c|cat \"$1\"|sh|{}|{name}",
            "awk|{print}|{}",
            "python|plot.py|-c|Plot {name}",
        ];
        for file in ["a b", "a\nb", "$(reboot)", "a;b", "it's", "*"] {
            assert!(
                !code
                    .iter()
                    .any(|args| passes(check_injection, args, &["plain", file])),
                "{file}"
            );
            assert!(
                data.iter()
                    .all(|args| passes(check_injection, args, &[file])),
                "{file}"
            );
        }
        assert!(code.iter().all(|args| passes(
            check_injection,
            args,
            &["2026/caf\u{e9}_1.txt", "-n"]
        )));
    }

    #[test]
    fn file_name_never_becomes_an_option() {
        for args in ["rm|{name}", "sh|-c|rm {name}"] {
            assert!(!passes(check_injection, args, &["-rf.txt"]), "{args}");
        }
        for args in [
            "rm|{}",
            "rm|./{name}",
            "rm|--|{name}",
            "sh|-c|echo \"$1\"|sh|{name}",
        ] {
            assert!(passes(check_injection, args, &["-rf.txt"]), "{args}");
        }
    }

    #[test]
    fn value_of_a_table_never_becomes_code() {
        let passes = |value: &str| {
            let part = Draft {
                name: String::new(),
                values: Values {
                    cells: vec![value.to_owned()],
                    ..Values::default()
                },
            };
            check_injection(
                &["sh", "-c", "fit {x}"].map(String::from),
                &["x".to_owned()],
                &[part],
            )
            .is_ok()
        };
        assert_eq!(["a;b", "$(id)", "a b", "", "-rf"].map(passes), [false; 5]);
        assert_eq!(["-1e-3", "a/b.fq"].map(passes), [true; 2]);
    }

    #[test]
    fn only_certain_collisions_are_refused() {
        for args in [
            "cp|{}|out/{name}.mp4",
            "x|--to=/out/{name}.mp4",
            "sh|-c|cat >'out/{name}.mp4'",
        ] {
            assert!(
                !passes(check_collisions, args, &["a.mov", "a.mp4"]),
                "{args}"
            );
            assert!(
                passes(check_collisions, args, &["mon/a.mp4", "tue/a.mp4"]),
                "{args}"
            );
        }
        for args in [
            "cp|{}|out/",
            "x|out/all.txt",
            "x|out/{name} {index}.mp4",
            "sh|-c|cat >out/{name}.$$",
            "x|{name}",
        ] {
            assert!(
                passes(check_collisions, args, &["a.mov", "a.mp4"]),
                "{args}"
            );
        }
    }
}
