//! The options of `plan run` that give values to a plan's parameters.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_plans_core::parameter::{ARGUMENT_BYTES_MAX, PlanParameter};

use crate::exit::UsageError;

const STDIN: &str = "-";

/// The arguments of a run, as the command line gives them.
#[derive(Args)]
pub(super) struct RunArguments {
    /// Set one of the plan's parameters. A new value needs no new approval. Can be repeated.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = assignment)]
    values: Vec<(String, String)>,
    /// Set a parameter to the text of a file, or of stdin if FILE is `-`. Can be repeated.
    #[arg(long = "arg-file", value_name = "NAME=FILE", value_parser = assignment)]
    value_files: Vec<(String, String)>,
}

impl RunArguments {
    /// Returns the values by name, after reading the files.
    pub(super) fn read(&self) -> Result<BTreeMap<String, String>> {
        let from_stdin = self
            .value_files
            .iter()
            .filter(|(_, file)| file == STDIN)
            .count();
        ensure!(
            from_stdin <= 1,
            UsageError("only one argument can come from stdin; use files for the others".into())
        );

        let mut given = self.values.clone();
        for (name, file) in &self.value_files {
            let path = Path::new(if file == STDIN {
                "/dev/stdin"
            } else {
                file.as_str()
            });
            given.push((
                name.clone(),
                mesh30k_text::read(path, ARGUMENT_BYTES_MAX as u64)?,
            ));
        }

        let mut arguments = BTreeMap::new();
        for (name, value) in given {
            ensure!(
                !arguments.contains_key(&name),
                UsageError(format!("`{name}` has two values; remove one"))
            );
            arguments.insert(name, value);
        }
        Ok(arguments)
    }
}

/// Returns the options without which a plan cannot run, each after a space.
pub(super) fn required_options(parameters: &[PlanParameter]) -> String {
    let required = parameters
        .iter()
        .filter(|parameter| parameter.default.is_none());
    required
        .map(|parameter| format!(" --arg {}=VALUE", parameter.name))
        .collect()
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text
        .split_once('=')
        .ok_or("expected a parameter's name, `=` and a value")?;
    Ok((name.to_owned(), value.to_owned()))
}
