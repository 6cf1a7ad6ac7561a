//! Generates configuration files: either a full reference with all defaults, or a minimal file for
//! a new node.

use std::fmt::Write as _;

use super::error::{ConfigError, Origin};
use super::schema::{self, Value};
use super::settings::SECTIONS;

/// Returns a valid configuration file that documents every key with its meaning, range, unit and
/// default.
pub fn explain() -> String {
    let mut text = String::from(
        "# Configuration of a mesh30k node. Every key is optional and is shown with its default.\n\
         # The environment variable MESH30K_<SECTION>_<KEY> overrides a key (lists are \
         comma-separated). A flag overrides both.\n",
    );

    for section in SECTIONS {
        let _ = write!(text, "\n# {}\n[{}]\n", section.doc, section.name);
        for key in section.keys {
            let unit = if key.unit.is_empty() {
                String::new()
            } else {
                format!(" Unit: {}.", key.unit)
            };
            let _ = writeln!(text, "# {} ({}.{unit})", key.doc, key.expects());
            let _ = writeln!(text, "{} = {}", key.split().1, key.default);
        }
    }
    text
}

/// Returns a configuration file with only the given keys (`section.key`), after validating them.
///
/// # Errors
/// [`ConfigError`] for an unknown key or an invalid value.
pub fn compose(settings: &[(&str, Value)]) -> Result<String, ConfigError> {
    let origin = Origin::Flag("compose".to_owned());
    let mut table = toml::Table::new();
    for (name, value) in settings {
        let key = schema::find(name).ok_or_else(|| schema::unknown(&origin, name))?;
        let value = key.check(&origin, value.clone())?.to_toml();
        let (section, short) = key.split();
        let entry = table
            .entry(section)
            .or_insert_with(|| toml::Value::Table(toml::Table::new()));
        if let Some(section) = entry.as_table_mut() {
            section.insert(short.to_owned(), value);
        }
    }
    Ok(table.to_string())
}
