//! The packages that a `requirements.txt` or an `environment.yml` lists.
//!
//! Whatever a lock file cannot express is an error, so that no line is silently ignored.

use mesh30k_types::failure::Failure;
use mesh30k_types::native::{ENVIRONMENT_BYTES_MAX, EnvironmentKind};

use super::conda_file::{CondaFile, Dependency};

/// The packages that an environment file asks for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    pub(super) channels: Vec<String>,
    /// Empty only for a requirements file.
    pub(super) conda: Vec<String>,
    /// The lines of a requirements file.
    pub pip: Vec<String>,
}

impl Manifest {
    /// Parses a file that refers to nothing but packages in an index or a channel.
    ///
    /// # Errors
    /// Returns `Invalid` for any other file.
    pub fn parse(kind: EnvironmentKind, text: &str) -> Result<Self, Failure> {
        let manifest = Self::parse_any(kind, text)?;
        match manifest
            .pip
            .iter()
            .find(|line| !is_name(line) || line.contains('/'))
        {
            Some(line) => Err(Failure::invalid(format!(
                "cannot use `{line:.200}` in the environment file: a node resolves only packages \
                 from an index; for options, paths and URLs, use `mesh30k run` on Linux, with uv"
            ))),
            None => Ok(manifest),
        }
    }

    /// Like [`Self::parse`], but Python requirements may also be options, paths and URLs.
    ///
    /// # Errors
    /// Returns `Invalid` if the file is malformed or too large.
    pub fn parse_any(kind: EnvironmentKind, text: &str) -> Result<Self, Failure> {
        if kind == EnvironmentKind::Image {
            return Err(Failure::invalid(
                "a node does not pull images; use `mesh30k task pull`",
            ));
        }
        if text.len() as u64 > ENVIRONMENT_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "the environment file has {} bytes, but the limit is {ENVIRONMENT_BYTES_MAX}; use \
                 fewer packages",
                text.len()
            )));
        }

        // The text of a plan's file or of a request may still have its byte order mark.
        let text = mesh30k_text::decode(text.as_bytes())
            .map_err(|error| Failure::invalid(format!("the environment file: {error}")))?;
        if kind == EnvironmentKind::Conda {
            Self::of_conda_file(CondaFile::parse(&text)?)
        } else {
            Ok(Self::of_requirements(&text))
        }
    }

    fn of_requirements(text: &str) -> Self {
        let joined = text
            .replace("\r\n", "\n")
            .replace('\r', "\n")
            .replace("\\\n", " ");
        let lines = joined.lines().map(without_comment);
        Self {
            pip: lines
                .filter(|line| !line.is_empty())
                .map(str::to_owned)
                .collect(),
            ..Self::default()
        }
    }

    fn of_conda_file(file: CondaFile) -> Result<Self, Failure> {
        let mut manifest = Self::default();
        for channel in file.channels.unwrap_or_default() {
            if channel != "nodefaults" {
                manifest.channels.push(checked_channel(&channel)?);
            }
        }
        for dependency in file.dependencies.unwrap_or_default() {
            match dependency {
                Dependency::Conda(package) => manifest.conda.push(checked_package(&package)?),
                Dependency::Pip(requirements) => {
                    for requirement in requirements {
                        manifest.pip.push(one_line(&requirement)?);
                    }
                }
            }
        }

        if !manifest.pip.is_empty() {
            manifest.conda.push("python".to_owned());
        }
        if manifest.conda.is_empty() {
            return Err(Failure::invalid(
                "the environment file has no packages; list them below `dependencies:`",
            ));
        }
        Ok(manifest)
    }
}

fn checked_channel(item: &str) -> Result<String, Failure> {
    let item = one_line(item)?;
    let is_address = matches!(item.split_once("://"), Some(("http" | "https", _)));
    if is_name(&item) || is_address && !item.contains('$') {
        return Ok(item);
    }
    Err(refusal(
        &item,
        "a channel must be a name, or an HTTP or HTTPS address",
    ))
}

fn checked_package(item: &str) -> Result<String, Failure> {
    let item = one_line(item)?;
    if is_name(&item) {
        return Ok(item);
    }
    Err(refusal(
        &item,
        "list conda packages by name, without options, paths or URLs",
    ))
}

/// A YAML string can have several lines. Each would be an option or a package that nobody checked.
fn one_line(item: &str) -> Result<String, Failure> {
    let item = item.trim();
    if item.contains(|letter: char| letter.is_control() && letter != '\t') {
        let shown = item.escape_debug().to_string();
        return Err(refusal(
            &shown,
            "write each item on one line, after its own `- `",
        ));
    }
    Ok(item.to_owned())
}

fn refusal(item: &str, advice: &str) -> Failure {
    Failure::invalid(format!(
        "cannot use `{item:.200}` in the environment file: {advice}"
    ))
}

fn is_name(item: &str) -> bool {
    item.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
        && !item.contains("://")
        && !item.contains(['@', '$'])
}

/// Removes a trailing comment. A `#` inside a word does not start one, as in
/// `git+https://a.org/b#subdirectory=c`.
fn without_comment(line: &str) -> &str {
    let start = line
        .match_indices('#')
        .map(|(start, _)| &line[..start])
        .find(|content| content.is_empty() || content.ends_with(char::is_whitespace));
    start.unwrap_or(line).trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_and_flow_lists_are_equal() {
        let block = "name: a\r\nchannels:\n- bioconda #\n- nodefaults\ndependencies:\n  - \
            pip:\n    - six\n  - numpy>1,<3\n";
        let flow = "---\nchannels: [bioconda]\ndependencies: [\n  'numpy>1,<3', # why\n  \
            {pip: [\"six\"]},\n]\n...\n";
        let aliased = "\u{feff}name: &name six\nprefix: C:\\envs\\a\nchannels:\n- >-\n  bioconda\n\
            \"dependencies\":\n- numpy>1,<3\n- pip: [*name]";
        for text in [
            block,
            flow,
            aliased,
            &block.replace("\r\n", "\n").replace('\n', "\r"),
        ] {
            let manifest = Manifest::parse(EnvironmentKind::Conda, text).unwrap();
            assert_eq!(manifest.channels, ["bioconda"]);
            assert_eq!(manifest.conda, ["numpy>1,<3", "python"]);
            assert_eq!(manifest.pip, ["six"]);
        }
    }

    #[test]
    fn lines_that_cannot_be_locked_are_refused() {
        for line in [
            "-r other.txt",
            "-e .",
            ".",
            "a/b",
            "git+https://a.org/b",
            "a @ file:///b",
            "--index-url x",
        ] {
            let failure =
                Manifest::parse(EnvironmentKind::Python, &format!("six\n{line}")).unwrap_err();
            assert!(failure.detail.contains(line), "{failure}");
        }
        for (line, cause) in [
            ("variables:", "set variables with --env"),
            ("chanels: [a]", "did you mean `channels`?"),
            ("channels: ['file:///a']", "`file:///a`"),
            ("channels: [/a]", "`/a`"),
            ("dependencies: [b]", "line 3"),
            ("---\ndependencies: [b]", "document"),
            ("- --help", "`--help`"),
            ("- python: 3.10", "line 3"),
            ("- pip: [\"six\\n--pre\"]", "one line"),
            ("numpy", "line "),
        ] {
            let text = format!("dependencies:\n- a\n{line}");
            let failure = Manifest::parse(EnvironmentKind::Conda, &text).unwrap_err();
            assert!(failure.detail.contains(cause), "{line}: {failure}");
        }
    }

    #[test]
    fn versions_and_names_stay_text() {
        let text = "name: 3.10\nchannels: [2.10, no]\ndependencies:\n- python=3.10\n- on\n- pip:\n";
        let manifest = Manifest::parse(EnvironmentKind::Conda, text).unwrap();
        assert_eq!(manifest.channels, ["2.10", "no"]);
        assert_eq!(manifest.conda, ["python=3.10", "on"]);
    }

    #[test]
    fn empty_file_has_no_packages() {
        for text in ["", "# a\n", "channels:\ndependencies:\n"] {
            let failure = Manifest::parse(EnvironmentKind::Conda, text).unwrap_err();
            assert!(failure.detail.contains("has no packages"), "{failure}");
        }
    }

    #[test]
    fn aliases_cannot_multiply_a_file() {
        let long = "a".repeat(1 << 20);
        let text = format!("name: &a {long}\ndependencies: [{}]", "*a, ".repeat(50));
        let failure = Manifest::parse(EnvironmentKind::Conda, &text).unwrap_err();
        assert!(failure.detail.contains("limit"), "{failure}");
    }

    #[test]
    fn requirements_may_have_any_line_end() {
        for end in ["\n", "\r\n", "\r"] {
            let text = "\u{feff}six # a\n\n  numpy\\\n>1\n".replace('\n', end);
            let manifest = Manifest::parse(EnvironmentKind::Python, &text).unwrap();
            assert_eq!(manifest.pip, ["six", "numpy >1"]);
        }
    }
}
