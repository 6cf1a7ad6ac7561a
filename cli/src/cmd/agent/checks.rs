//! The rules of `--block` and `--flag`.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use mesh30k_models_core::checks::{Check, Checks, Rule};

use crate::exit::UsageError;

/// Maximum size of a schema's file. The limit of the schema itself is lower, but does not count
/// whitespace.
pub(super) const SCHEMA_FILE_BYTES_MAX: u64 = 256 << 10;

/// Makes the path in `schema=FILE` absolute, because a saved agent may start in another directory.
pub(super) fn with_absolute_path(rule: &str) -> std::io::Result<String> {
    let Some(file) = rule.strip_prefix("schema=") else {
        return Ok(rule.to_owned());
    };
    Ok(format!("schema={}", std::path::absolute(file)?.display()))
}

/// Parses and validates the rules. The blocking ones come first.
pub(super) fn parse(block: &[String], flag: &[String]) -> Result<Checks, UsageError> {
    let blocking = block.iter().map(|text| rule(text).map(Check::Block));
    let checks = blocking
        .chain(flag.iter().map(|text| rule(text).map(Check::Flag)))
        .collect::<Result<Vec<_>>>();
    checks
        .and_then(|checks| Ok(Checks::try_from(checks)?))
        .map_err(|error| UsageError(format!("{error:#}")))
}

fn rule(text: &str) -> Result<Rule> {
    let invalid = || format!("invalid rule `{text}`");
    Ok(match text.split_once('=') {
        None if text == "secrets" => Rule::Secrets,
        None if text == "pii" => Rule::Pii,
        Some(("max_bytes", bytes)) => Rule::MaxBytes(bytes.parse().with_context(invalid)?),
        Some(("schema", file)) => {
            let schema = mesh30k_text::read(Path::new(file), SCHEMA_FILE_BYTES_MAX)?;
            Rule::Schema(
                serde_json::from_str(&schema).with_context(|| format!("{file} is not JSON"))?,
            )
        }
        Some(("regex", pattern)) => Rule::Regex(pattern.to_owned()),
        Some(("agent", name)) => Rule::Agent(name.parse().with_context(invalid)?),
        _ => bail!(
            "{}; expected secrets, pii, max_bytes=N, schema=FILE, regex=PATTERN or agent=NAME",
            invalid()
        ),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn options_and_requests_name_rules_alike() {
        let block = ["secrets", "max_bytes=9", "regex=a=b"].map(str::to_owned);
        let checks = parse(&block, &["pii", "agent=guard"].map(str::to_owned)).unwrap();
        let expected = json!([
            { "block": "secrets" }, { "block": { "max_bytes": 9 } }, { "block": { "regex": "a=b" } },
            { "flag": "pii" }, { "flag": { "agent": "guard" } },
        ]);
        assert_eq!(json!(checks), expected);
        for invalid in [
            "secret",
            "pii=1",
            "max_bytes=-1",
            "regex=(",
            "schema=/dev/null",
            "agent=",
        ] {
            assert!(parse(&[invalid.to_owned()], &[]).is_err(), "{invalid}");
        }
    }
}
