//! Parsers for `requirements.txt`, and for the subset of YAML that `environment.yml` files use.
//!
//! Whatever a lock file cannot express is an error, so that no line is silently ignored.

use mesh30k_types::failure::Failure;
use mesh30k_types::native::{ENVIRONMENT_BYTES_MAX, EnvironmentKind};

/// The packages that an environment file asks for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    pub(super) channels: Vec<String>,
    /// Empty only for a requirements file.
    pub(super) conda: Vec<String>,
    /// The lines of a requirements file.
    pub pip: Vec<String>,
}

/// Why a line is refused.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error("list conda packages by name, without options, paths or URLs")]
    NotPackage,
    #[error("a channel must be a name, or an HTTP or HTTPS address")]
    NotChannel,
    #[error("only name, prefix, channels and dependencies are supported; set variables with --env")]
    UnknownKey,
    #[error("write one `- item` per line, below `channels:`, `dependencies:` or `- pip:`")]
    Syntax,
}

/// The list that the next item belongs to.
#[derive(Clone, Copy)]
enum Section {
    None,
    Channels,
    Conda,
    Pip { indent: usize },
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

        let joined = text
            .trim_start_matches('\u{feff}')
            .replace("\r\n", "\n")
            .replace("\\\n", " ");

        let mut manifest = Self::default();
        let mut section = Section::None;
        for line in joined
            .lines()
            .map(without_comment)
            .filter(|line| !matches!(*line, "" | "---"))
        {
            let added = if kind == EnvironmentKind::Conda {
                manifest.add_yaml(&mut section, line)
            } else {
                manifest.add(Section::Pip { indent: 0 }, line)
            };
            added.map_err(|error| {
                Failure::invalid(format!(
                    "cannot use `{:.200}` in the environment file: {error}",
                    line.trim()
                ))
            })?;
        }

        if kind == EnvironmentKind::Conda && !manifest.pip.is_empty() {
            manifest.conda.push("python".to_owned());
        }
        if kind == EnvironmentKind::Conda && manifest.conda.is_empty() {
            return Err(Failure::invalid(
                "the environment file has no packages; list them below `dependencies:`",
            ));
        }
        Ok(manifest)
    }

    fn add_yaml(&mut self, section: &mut Section, line: &str) -> Result<(), LineError> {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        let Some(item) = content.strip_prefix("- ").map(str::trim) else {
            let (key, value) = content.split_once(':').ok_or(LineError::Syntax)?;
            *section = match key.trim() {
                "channels" => Section::Channels,
                "dependencies" => Section::Conda,
                "name" | "prefix" => Section::None,
                _ => return Err(LineError::UnknownKey),
            };
            return self.add_flow_list(*section, value.trim());
        };

        // A line that is not indented below `pip:` ends that list.
        if matches!(*section, Section::Pip { indent: parent } if indent <= parent) {
            *section = Section::Conda;
        }
        match (*section, item.strip_prefix("pip:")) {
            (Section::Conda, Some(value)) => {
                *section = Section::Pip { indent };
                self.add_flow_list(*section, value.trim())
            }
            _ => self.add(*section, item),
        }
    }

    /// Adds the items of `[a, "b>1,<2"]`.
    fn add_flow_list(&mut self, section: Section, value: &str) -> Result<(), LineError> {
        if value.is_empty() || matches!(section, Section::None) {
            return Ok(());
        }
        let list = value
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
            .ok_or(LineError::Syntax)?;
        let mut is_quoted = false;
        let items = list.split(|letter| {
            is_quoted ^= matches!(letter, '"' | '\'');
            letter == ',' && !is_quoted
        });
        items
            .filter(|item| !item.trim().is_empty())
            .try_for_each(|item| self.add(section, item))
    }

    fn add(&mut self, section: Section, item: &str) -> Result<(), LineError> {
        let item = unquoted(item.trim());
        let is_name = is_name(item);
        let is_address =
            matches!(item.split_once("://"), Some(("http" | "https", _))) && !item.contains('$');

        match section {
            Section::Channels if item == "nodefaults" => {}
            Section::Channels if is_name || is_address => self.channels.push(item.to_owned()),
            Section::Channels => return Err(LineError::NotChannel),
            Section::Conda if is_name => self.conda.push(item.to_owned()),
            Section::Pip { .. } => self.pip.push(item.to_owned()),
            Section::Conda => return Err(LineError::NotPackage),
            Section::None => return Err(LineError::Syntax),
        }
        Ok(())
    }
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
    start.unwrap_or(line).trim_end()
}

fn unquoted(item: &str) -> &str {
    ['"', '\'']
        .into_iter()
        .find_map(|quote| item.strip_prefix(quote)?.strip_suffix(quote))
        .unwrap_or(item)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_and_flow_lists_are_equal() {
        let block = "name: a\r\nchannels:\n- bioconda #\n- nodefaults\ndependencies:\n  - \
            pip:\n    - six\n  - numpy>1,<3\n";
        let flow = "---\nchannels: [bioconda]\ndependencies: ['numpy>1,<3']\n- pip: [\"six\"]";
        for text in [block, flow] {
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
        for line in [
            "variables:",
            "channels: [file:///a]",
            "channels: [/a]",
            "- --help",
            "numpy",
        ] {
            assert!(
                Manifest::parse(
                    EnvironmentKind::Conda,
                    &format!("dependencies:\n- a\n{line}")
                )
                .is_err(),
                "{line}"
            );
        }
    }
}
