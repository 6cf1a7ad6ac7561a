//! The result of translating a sentence: a `mesh30k` command line.

use std::fmt;

use mesh30k_text::CommandLine;

use super::form::Slots;

/// A translated command. `Display` formats it with shell quoting.
#[derive(Debug)]
pub(crate) struct Translation {
    /// The arguments after `mesh30k`.
    pub(crate) arguments: Vec<String>,
    /// Whether the command changes any state.
    pub(crate) writes: bool,
}

impl Translation {
    /// Fills in a rule's command template. Returns `None` if a value is missing or could be parsed
    /// as a flag.
    pub(super) fn of(template: &str, writes: bool, mut slots: Slots) -> Option<Self> {
        if slots
            .values()
            .any(|value| value.is_empty() || value.starts_with('-'))
        {
            return None;
        }

        // Derive the slots that a template may use but a sentence does not name.
        let scope = ["agent", "cluster", "sector"]
            .into_iter()
            .find_map(|slot| Some(format!("{slot}:{}", slots.get(slot)?)));
        let home = slots
            .get("cluster")
            .and_then(|cluster| Some(cluster.split_once('-')?.0.to_owned()));
        let duration = slots
            .get("minutes")
            .and_then(|minutes| minutes.parse::<u64>().ok());
        let duration = duration.map(|minutes| {
            if minutes % 60 == 0 {
                format!("{}h", minutes / 60)
            } else {
                format!("{minutes}m")
            }
        });
        slots.extend(
            [("scope", scope), ("home", home), ("duration", duration)]
                .into_iter()
                .filter_map(|(slot, value)| Some((slot, value?))),
        );

        let mut arguments = Vec::new();

        // Brackets enclose optional parts, which are dropped if they lack a value.
        for (index, part) in template.split(['[', ']']).enumerate() {
            let words: Option<Vec<String>> = part
                .split_whitespace()
                .map(|word| filled(word, &slots))
                .collect();
            let is_optional = index % 2 == 1;
            arguments.extend(if is_optional {
                words.unwrap_or_default()
            } else {
                words?
            });
        }

        Some(Self { arguments, writes })
    }
}

/// Expands a placeholder: `{a|b:c}` is the value of slot `a`, or else of slot `b`, or else the
/// literal `c`.
fn filled(word: &str, slots: &Slots) -> Option<String> {
    let Some(inner) = word
        .strip_prefix('{')
        .and_then(|word| word.strip_suffix('}'))
    else {
        return Some(word.to_owned());
    };
    let (names, default) = match inner.split_once(':') {
        Some((names, default)) => (names, Some(default)),
        None => (inner, None),
    };
    names
        .split('|')
        .find_map(|name| slots.get(name).map(String::as_str))
        .or(default)
        .map(str::to_owned)
}

impl fmt::Display for Translation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", CommandLine::new("mesh30k").args(&self.arguments))
    }
}
