//! Changes one key of a configuration file, and keeps its comments and layout.

use std::collections::BTreeMap;
use std::path::Path;

use toml::Spanned;

use super::error::{ConfigError, Origin};
use super::{Layers, schema};

/// Returns `text`, the content of the file at `path`, with the key `name` set to `value`. Lists are
/// comma-separated.
///
/// # Errors
/// [`ConfigError`] for an unknown key or an invalid value, or if the result is not a valid
/// configuration.
pub fn with_setting(
    path: &Path,
    text: &str,
    name: &str,
    value: &str,
) -> Result<String, ConfigError> {
    let origin = Origin::File(path.to_owned());
    let key = schema::find(name).ok_or_else(|| schema::unknown(&origin, name))?;
    let value = key.take_text(&origin, value)?.to_toml().to_string();

    let sections: BTreeMap<String, BTreeMap<String, Spanned<toml::Value>>> =
        toml::from_str(text).map_err(|error| ConfigError::Syntax {
            path: path.to_owned(),
            message: error.to_string(),
        })?;

    let (section, short_name) = key.split();
    let changed = match sections.get(section).and_then(|keys| keys.get(short_name)) {
        Some(old_value) => {
            let mut changed = text.to_owned();
            changed.replace_range(old_value.span(), &value);
            changed
        }
        None => with_line(text, section, &format!("{short_name} = {value}")),
    };

    Layers::new().text(path, &changed)?.finish()?;
    Ok(changed)
}

/// Inserts a line below the header of a section. Adds the section if it is missing.
fn with_line(text: &str, section: &str, line: &str) -> String {
    let header = format!("[{section}]");
    let mut lines: Vec<&str> = text.lines().collect();
    match lines
        .iter()
        .position(|line| line.replace([' ', '\t'], "").starts_with(&header))
    {
        Some(index) => lines.insert(index + 1, line),
        None => lines.extend(["", &header, line]),
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# mine\n[native] # jobs\nallow = [\n  \"ana\",\n] # friends\n";

    fn set(name: &str, value: &str) -> Result<String, ConfigError> {
        with_setting(Path::new("node.toml"), FILE, name, value)
    }

    #[test]
    fn other_content_is_kept() {
        assert_eq!(
            set("native.allow", "all").unwrap(),
            "# mine\n[native] # jobs\nallow = [\"all\"] # friends\n"
        );
        assert_eq!(
            set("native.network", "true").unwrap(),
            FILE.replace("allow", "network = true\nallow")
        );
        assert_eq!(
            set("resources.cores", "2").unwrap(),
            format!("{FILE}\n[resources]\ncores = 2\n")
        );
        assert!(set("native.allow", "none").unwrap().contains("allow = []"));
    }

    #[test]
    fn invalid_settings_are_refused() {
        for (name, value) in [
            ("resources.coers", "2"),
            ("resources.cores", "-1"),
            ("native.allow", "Ana B"),
            ("native.allow", "none,ana"),
            ("native.paths", "opt"),
            ("node.disk_resume_mib", "2"),
        ] {
            assert!(set(name, value).is_err(), "{name} = {value}");
        }
    }
}
