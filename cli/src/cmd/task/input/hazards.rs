//! Checks, before a task starts, for file names and values that would act as code or options, and
//! for outputs that would collide.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail};
use mesh30k_ledger::types::is_unprintable;
use mesh30k_tasks_core::spec::sweep::KEY_COLUMNS_MAX;
use mesh30k_text::CommandLine;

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
/// Programs that give a shell the argument after `-c`.
const WRAPPERS: [&str; 5] = ["flock", "runuser", "script", "sg", "su"];
/// Programs that join their arguments, and give a shell the result.
const JOINERS: [&str; 5] = ["parallel", "rsh", "sem", "ssh", "watch"];
/// What ends a quotation or starts a command in some language.
const OPERATORS: &str = "\"'`$;&|<>()[]{}\\";

/// What a program may do with an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Data,
    /// It has several words or operators. An unknown program may print it, or run it.
    Unknown,
    Code,
}

/// A part before its input is stored.
#[derive(Debug)]
pub(crate) struct Draft {
    /// The path below the directory of `--each`, the name of a row, or the index of `--array`.
    pub(crate) name: String,
    pub(crate) values: Values,
}

/// Fails if the program might interpret a file's name or a table's value. Quoting is not attempted,
/// because it depends on the language and on the position in the code.
pub(crate) fn check_injection(args: &[String], columns: &[String], parts: &[Draft]) -> Result<()> {
    let sample = Values {
        path: "x".to_owned(),
        name: "x".to_owned(),
        index: "0".to_owned(),
        cells: vec!["x".to_owned(); columns.len()],
    };

    let mut takes_options = true;
    for (position, arg) in args.iter().enumerate() {
        // The user's text decides the role. The names of columns are not part of it.
        let template = Template::with_columns(arg, columns);
        let role = Role::of(&template.expand(&sample), &args[..position]);
        for used in template.placeholders() {
            if let Some(part) = parts.iter().find(|part| !role.admits(&part.values, used)) {
                bail!(refusal(role, arg, part, used, columns));
            }
        }

        if role == Role::Code || arg == "--" {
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

fn refusal(role: Role, arg: &str, part: &Draft, used: Placeholder, columns: &[String]) -> String {
    let name = &part.name;
    let (subject, placeholder) = match used {
        Placeholder::Column(column) => (
            format!("the value {:?} of {name:?}", part.values.get(used)),
            format!("{{{}}}", columns[column]),
        ),
        _ => (format!("the file name {name:?}"), used.to_string()),
    };
    let (danger, script) = if role == Role::Code {
        (
            format!("would become part of the code {arg:?}"),
            r#"sh -c 'COMMAND "$1"' sh"#,
        )
    } else {
        (
            format!("would run as code if the program takes {arg:?} for a script"),
            r#"sh -c 'COMMAND "some text $1"' sh"#,
        )
    };
    let example = CommandLine::new(script).arg(placeholder);
    format!("{subject} {danger}; pass it as an argument of its own, as in: {example}")
}

impl Role {
    /// Any program may take a script, so the form of `arg` decides. The names of programs settle
    /// only what the form cannot show, such as the difference between `gzip -c {}` and `su -c {}`.
    fn of(arg: &str, before: &[String]) -> Self {
        if is_code(arg, before) {
            Self::Code
        } else if !has_syntax(arg) || is_text(arg, before) {
            Self::Data
        } else if is_announced(arg, before) {
            Self::Code
        } else {
            Self::Unknown
        }
    }

    /// Returns whether a value stays text in an argument with this role.
    fn admits(self, values: &Values, used: Placeholder) -> bool {
        match self {
            Self::Data => true,
            Self::Unknown => !values
                .get(used)
                .contains(|c: char| is_unprintable(c) || c == '\n' || OPERATORS.contains(c)),
            Self::Code => is_plain(values, used),
        }
    }
}

fn has_syntax(arg: &str) -> bool {
    arg.contains(|c: char| c.is_whitespace() || "\"'`$;&|<>()".contains(c))
}

/// Returns the name of a program without its directory and version.
fn program_name(word: &str) -> &str {
    let file_name = word.rsplit('/').next().unwrap_or(word);
    file_name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.')
}

fn is_interpreter(program: &str) -> bool {
    SHELLS.contains(&program) || INTERPRETERS.contains(&program)
}

/// Returns whether `arg` is the name of an output, is only printed, or goes to the user's own
/// script.
fn is_text(arg: &str, before: &[String]) -> bool {
    let is_output = option_value(arg).starts_with("out/") && !has_syntax(&arg.replace(' ', ""));
    // The first word may be a module that has several commands.
    let is_printed = before
        .iter()
        .take(2)
        .any(|word| matches!(program_name(word), "echo" | "printf"));
    let is_for_script = before.windows(2).any(|pair| {
        is_interpreter(program_name(&pair[0]))
            && !pair[1].starts_with('-')
            && Path::new(&pair[1]).extension().is_some()
    });
    is_output || is_printed || is_for_script
}

/// Returns whether `arg` is the value of an option that usually takes code, such as `-c`.
fn is_announced(arg: &str, before: &[String]) -> bool {
    let announces = |option: &str| match option.strip_prefix("--") {
        Some(long) => matches!(long, "command" | "eval" | "exec" | "execute" | "expression"),
        None => option.starts_with('-') && option.len() <= 4 && option.ends_with(['c', 'e']),
    };
    before.last().is_some_and(|option| announces(option))
        || arg.split('=').next().is_some_and(announces)
        || arg.get(..2).is_some_and(announces)
}

/// Returns whether `arg`, which follows the arguments `before`, is source code for a well-known
/// program.
pub(super) fn is_code(arg: &str, before: &[String]) -> bool {
    before.iter().enumerate().any(|(position, word)| {
        let program = program_name(word);
        let between = &before[position + 1..];
        if JOINERS.contains(&program) {
            return true;
        }
        if WRAPPERS.contains(&program) {
            return is_announced(arg, between);
        }

        // The arguments after a script or a module belong to that.
        let first = between.first().map_or(arg, String::as_str);
        let reads_options =
            is_interpreter(program) && first.starts_with(['-', '+']) && first != "-m";
        let is_filter = FILTERS.contains(&program);
        if !reads_options && !is_filter {
            return false;
        }

        let takes_code = is_filter || between.iter().any(|word| is_code_option(word));
        let is_first_operand =
            between.iter().all(|word| word.starts_with('-')) && !arg.starts_with('-');
        let follows_file = between
            .iter()
            .any(|word| !has_syntax(word) && Path::new(word).extension().is_some());
        is_announced(arg, between) && !follows_file
            || takes_code && (has_syntax(arg) || is_first_operand)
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

/// Returns the positions of the columns after which the arguments name all their output files. For
/// `out/{sample}.bam`, that is the column `sample`.
pub(super) fn key_columns(args: &[String], columns: &[String]) -> Vec<usize> {
    let mut keys = Vec::from_iter(0..columns.len());
    let mut has_outputs = false;
    for output in args.iter().flat_map(|arg| outputs(arg, columns)) {
        let used = Vec::from_iter(output.placeholders());
        // A row's number changes when other rows are left out.
        if !used.contains(&Placeholder::Index) {
            has_outputs = true;
            keys.retain(|key| used.contains(&Placeholder::Column(*key)));
        }
    }

    keys.truncate(if has_outputs { KEY_COLUMNS_MAX } else { 0 });
    keys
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

    #[test]
    fn key_columns_are_those_that_name_the_outputs() {
        let columns = ["depth", "sample"].map(String::from);
        for (args, expected) in [
            ("--depth|{depth}|out/{sample}.bam", [1].as_slice()),
            ("out/{sample}-{depth}.log|out/{sample}.bam", &[1]),
            ("out/{sample}-{index}.bam", &[]),
            ("{depth}|{sample}|out/a.bam", &[]),
        ] {
            let args = Vec::from_iter(args.split('|').map(String::from));
            assert_eq!(key_columns(&args, &columns), expected, "{args:?}");
        }
    }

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
    fn any_program_may_take_a_script() {
        for args in [
            "flock|lock|-c|true {}",
            "flock|lock|-c|{}",
            "su|ana|--command={name}",
            "ssh|host|cat|{}",
            "xargs|sh|-c|cat {}",
            "bash|-o|pipefail|-c|{}",
            "perl|-e{name}",
            "sed|-e|1d|-e|s/a/{name}/",
            "awk|BEGIN { print \"{name}\" }",
            "env|-S|cat {}",
            "gnuplot|-e|plot '{}'",
            "sqlite3|db|select '{name}'",
            "new-tool|--run=cat {}",
        ] {
            for file in ["a;echo RAN", "$(id)", "`id`", "a\nb", "a'b", "a\"b", "a&b"] {
                assert!(!passes(check_injection, args, &[file]), "{args} {file}");
            }
            assert!(passes(check_injection, args, &["a-1.txt"]), "{args}");
        }
        assert!(!passes(check_injection, "new-tool|-c|rm {}", &["a b"]));
    }

    #[test]
    fn text_and_paths_take_ordinary_names() {
        for args in [
            "gzip|-c|{}",
            "python|-m|tool|-c|{}",
            "python|-u|tool.py|-c|{}",
            "flock|lock|cat|{}",
            "echo|Reading {name}",
            "cp|{}|out/{name} copy.txt",
            "uv|run|python|plot.py|--title|Plot of {name}",
        ] {
            assert!(passes(check_injection, args, &["Q&A's (1).txt"]), "{args}");
        }
        let label = "convert|{}|-annotate|0|Photo: {name}";
        assert!(passes(check_injection, label, &["Rome, day 1.jpg"]));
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
