//! The structure of conda's `environment.yml`.

use std::fmt;

use mesh30k_types::failure::Failure;
use mesh30k_types::native::ENVIRONMENT_BYTES_MAX;
use serde::de::value::MapAccessDeserializer;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::{Error, UserMessageFormatter};

/// The limit on keys, items and lists, with all aliases expanded.
const NODES_MAX: usize = 100_000;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CondaFile {
    /// Hosts choose the name and the place of an environment.
    #[serde(rename = "name")]
    _name: Option<IgnoredAny>,
    #[serde(rename = "prefix")]
    _prefix: Option<IgnoredAny>,
    pub(super) channels: Option<Vec<String>>,
    pub(super) dependencies: Option<Vec<Dependency>>,
}

pub(super) enum Dependency {
    Conda(String),
    Pip(Vec<String>),
}

impl CondaFile {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let options = serde_saphyr::options! {
            budget: serde_saphyr::budget! {
                max_nodes: NODES_MAX,
                max_total_scalar_bytes: ENVIRONMENT_BYTES_MAX as usize,
            },
            // `on` and `y` are names.
            strict_booleans: true,
            with_snippet: false,
        };
        match serde_saphyr::from_str_with_options::<Option<Self>>(text, options) {
            Ok(file) => Ok(file.unwrap_or_default()),
            Err(error) => Err(Failure::invalid(format!(
                "cannot use the environment file: {}",
                explain(&error)
            ))),
        }
    }
}

fn explain(error: &Error) -> String {
    if error.budget_breach().is_some() {
        return format!(
            "it is nested too deeply, or exceeds the limit of {NODES_MAX} items or \
             {ENVIRONMENT_BYTES_MAX} bytes with its aliases expanded"
        );
    }

    let advice = match error.original_error() {
        Error::SerdeUnknownField { field, .. } if field == "variables" => {
            "; set variables with --env".to_owned()
        }
        Error::SerdeUnknownField {
            field, expected, ..
        } => {
            let nearest = mesh30k_text::nearest(field, expected.iter().copied());
            nearest.map_or_else(String::new, |key| format!("; did you mean `{key}`?"))
        }
        _ => String::new(),
    };
    let message = error.render_with_formatter(&UserMessageFormatter);
    format!("{message:.400}{advice}")
}

/// An untagged enum would lose the line and the cause of an error.
impl<'de> Deserialize<'de> for Dependency {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DependencyVisitor)
    }
}

struct DependencyVisitor;

impl<'de> Visitor<'de> for DependencyVisitor {
    type Value = Dependency;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a package such as `python=3.12`, or `pip:` with a list")
    }

    fn visit_str<E>(self, package: &str) -> Result<Dependency, E> {
        Ok(Dependency::Conda(package.to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Dependency, A::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Section {
            pip: Option<Vec<String>>,
        }

        let section = Section::deserialize(MapAccessDeserializer::new(map))?;
        Ok(Dependency::Pip(section.pip.unwrap_or_default()))
    }
}
