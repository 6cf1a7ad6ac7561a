//! Tells a job which of the user's Python packages it does not get.
//!
//! To send all of them would make every job depend on uv and on the platform, and most jobs import
//! none. So the host fails a part only when it imports one of which it has no equal version.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};

use super::installed::Prefix;
use super::interpreter::{Interpreter, modules_in, names_in};
use crate::cmd::task::input::tree::{Omissions, Reason};

/// Maximum size of the description, in bytes. That is about 2,000 packages.
const BYTES_MAX: usize = 64 << 10;

/// The lines of [`UNSENT_VARIABLE`](mesh30k_native::environment::UNSENT_VARIABLE). They have no
/// absolute paths, which would count as paths that the hosts must have.
#[derive(Default)]
pub(super) struct Unsent(Vec<String>);

impl Unsent {
    /// Adds the packages of `python`, except for those in the environment that is `sent`.
    pub(super) fn add_packages(
        &mut self,
        python: &Interpreter,
        sent: Option<&Prefix>,
        advice: &str,
    ) {
        let mut modules = BTreeSet::new();
        let mut programs = BTreeSet::new();
        for layer in python.layers.iter().filter(|it| Some(&it.prefix) != sent) {
            modules.extend(layer.modules());
            programs.extend(names_in(&layer.prefix.dir.join("bin")));
        }
        if modules.is_empty() {
            return;
        }

        let versions = python.versions().into_iter();
        let packages = versions.map(|(name, version)| format!("{name}-{version}"));
        self.add_words("packages", packages);
        self.add_words("programs", programs);
        self.0.push(format!("advice {advice}"));
        self.add_words("modules", modules);
    }

    /// Adds the files that are left out of an environment, and the directories outside it from which
    /// it imports.
    pub(super) fn add_omitted(&mut self, omitted: &Omissions) {
        for (path, reason) in omitted {
            let advice = match reason {
                Reason::Cache => continue,
                Reason::Unsupported(problem) => problem,
                _ => "it may be private; to send it, name it with --mount",
            };
            self.0.push(format!("advice {advice}"));

            let text = path.to_string_lossy();
            if let Some((_, inner)) = text.rsplit_once("-packages/") {
                let module = inner.split('.').next().unwrap_or_default();
                self.add_words("missing", [module.replace('/', ".")]);
                self.0.push(format!("file site-packages/{inner}"));
            } else {
                let start = path.ancestors().nth(2).unwrap_or(Path::new("/"));
                let end = path.strip_prefix(start).unwrap_or(path);
                self.add_words("missing", modules_in(path));
                self.0.push(format!("file {}", end.display()));
            }
        }
    }

    fn add_words(&mut self, keyword: &str, words: impl IntoIterator<Item = String>) {
        let words = Vec::from_iter(words).join(" ");
        self.0.push(format!("{keyword} {words}"));
    }

    /// Returns the variable's value, or `None` if the job lacks nothing.
    pub(super) fn into_value(self) -> Result<Option<String>> {
        let value = self.0.join("\n");
        ensure!(
            value.len() <= BYTES_MAX,
            "the list of your Python packages that are not sent has {} bytes, but the limit is \
             {BYTES_MAX}; name an environment with --environment, or add `--environment none`",
            value.len()
        );
        Ok(Some(value).filter(|value| !value.is_empty()))
    }
}
