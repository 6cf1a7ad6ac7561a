//! The placeholders `{}`, `{name}`, `{index}` and `{COLUMN}` in a program's arguments.
//!
//! No shell is involved: a value becomes part of exactly one argument. All other braces are
//! ordinary text, and so are `${name}` and an empty object inside JSON. A second pair of braces, as
//! in `{{name}}`, escapes a placeholder. With a table, any other `{word}` is taken for a misspelt
//! column, and is escaped in the same way. Without one, only a word that is one typo away from a
//! placeholder is.

use std::fmt;

use mesh30k_text::nearest;
use serde::de::IgnoredAny;

/// Statements of awk that look like a column.
const AWK_STATEMENTS: [&str; 10] = [
    "break", "continue", "delete", "exit", "getline", "next", "nextfile", "print", "printf",
    "return",
];

/// A value that differs between parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placeholder {
    Path,
    Name,
    Index,
    /// A column of a table, by position. It hides another placeholder with the same name.
    Column(usize),
}

/// What the placeholders stand for in one part.
#[derive(Clone, Debug, Default)]
pub(crate) struct Values {
    pub(crate) path: String,
    pub(crate) name: String,
    pub(crate) index: String,
    pub(crate) cells: Vec<String>,
}

/// One argument: each placeholder with the text before it, and the text at the end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Template {
    pieces: Vec<(String, Placeholder)>,
    tail: String,
    /// The first `{word}` that seems meant as a placeholder, but is none.
    pub(super) unknown: Option<String>,
}

/// A program's arguments, divided at the first one that differs between parts.
#[derive(Debug, Default)]
pub(crate) struct CommandLine {
    pub(crate) shared: Vec<String>,
    /// The first `{word}` that seems meant as a placeholder, but is none.
    pub(super) unknown: Option<String>,
    templates: Vec<Template>,
}

impl Placeholder {
    fn named(word: &str, columns: &[String]) -> Option<Self> {
        let exact = columns.iter().position(|column| column == word);
        let in_other_case = || {
            let position = columns.iter().position(|it| it.eq_ignore_ascii_case(word));
            position.filter(|_| !AWK_STATEMENTS.contains(&word))
        };

        match (exact, word) {
            (Some(position), _) => Some(Self::Column(position)),
            (None, "") => Some(Self::Path),
            (None, "index") => Some(Self::Index),
            (None, "name") => Some(in_other_case().map_or(Self::Name, Self::Column)),
            (None, _) => in_other_case().map(Self::Column),
        }
    }
}

impl fmt::Display for Placeholder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Path => "{}",
            Self::Name => "{name}",
            Self::Index => "{index}",
            Self::Column(_) => "{COLUMN}",
        })
    }
}

impl Values {
    pub(crate) fn get(&self, placeholder: Placeholder) -> &str {
        match placeholder {
            Placeholder::Path => &self.path,
            Placeholder::Name => &self.name,
            Placeholder::Index => &self.index,
            Placeholder::Column(position) => self.cells.get(position).map_or("", String::as_str),
        }
    }
}

impl Template {
    pub(crate) fn parse(arg: &str) -> Self {
        Self::with_columns(arg, &[])
    }

    pub(crate) fn with_columns(arg: &str, columns: &[String]) -> Self {
        let is_json = arg != "{}" && serde_json::from_str::<IgnoredAny>(arg).is_ok();

        let mut template = Self::default();
        let mut rest = arg;
        while let Some(next) = rest.chars().next() {
            let before = &arg[..arg.len() - rest.len()];
            if let Some((word, after)) = rest.strip_prefix('{').and_then(braced)
                && (Placeholder::named(word, columns).is_some() || is_misspelt(word, columns))
                && let Some(after) = after.strip_prefix('}')
            {
                // Doubled braces stand for the text itself.
                template.tail.extend(["{", word, "}"]);
                rest = after;
            } else if let Some((word, after)) = braced(rest)
                && let Some(placeholder) = Placeholder::named(word, columns)
                && !before.ends_with('$')
                && !(word.is_empty() && expects_json_value(before, is_json))
            {
                template
                    .pieces
                    .push((std::mem::take(&mut template.tail), placeholder));
                rest = after;
            } else {
                // Shells, curl and git have variables with these prefixes.
                if let Some((word, _)) = braced(rest)
                    && is_misspelt(word, columns)
                    && !before.ends_with(['$', '%', '@', '^'])
                {
                    template.unknown.get_or_insert_with(|| word.to_owned());
                }
                template.tail.push(next);
                rest = &rest[next.len_utf8()..];
            }
        }
        template
    }

    pub(crate) fn placeholders(&self) -> impl Iterator<Item = Placeholder> {
        self.pieces.iter().map(|(_, placeholder)| *placeholder)
    }

    pub(super) fn is_constant(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Returns the text before the first placeholder.
    pub(crate) fn prefix(&self) -> &str {
        self.pieces.first().map_or(&self.tail, |(text, _)| text)
    }

    /// Cuts the constant text at `is_separator`. Returns each word that has a placeholder, and
    /// whether it follows a `>`.
    pub(super) fn words(&self, is_separator: impl Fn(char) -> bool) -> Vec<(Self, bool)> {
        let mut words = Vec::new();
        let mut word = Self::default();
        let mut is_redirected = false;

        let pieces = self
            .pieces
            .iter()
            .map(|(text, placeholder)| (text, Some(*placeholder)));
        for (text, placeholder) in pieces.chain([(&self.tail, None)]) {
            for letter in text.chars() {
                if !is_separator(letter) {
                    word.tail.push(letter);
                    continue;
                }
                if !word.is_constant() || !word.tail.is_empty() {
                    words.push((
                        std::mem::take(&mut word),
                        std::mem::take(&mut is_redirected),
                    ));
                }
                is_redirected |= letter == '>';
            }

            word.pieces.extend(
                placeholder.map(|placeholder| (std::mem::take(&mut word.tail), placeholder)),
            );
        }

        words.push((word, is_redirected));
        words.retain(|(word, _)| !word.is_constant());
        words
    }

    /// Replaces the placeholders. Braces in the values stay as they are.
    pub(super) fn expand(&self, values: &Values) -> String {
        let pieces = self
            .pieces
            .iter()
            .flat_map(|(text, placeholder)| [text.as_str(), values.get(*placeholder)]);
        pieces.chain([self.tail.as_str()]).collect()
    }
}

/// Returns the text between the braces with which `text` starts, and the text after them.
fn braced(text: &str) -> Option<(&str, &str)> {
    let inside = text.strip_prefix('{')?;
    let (word, rest) = inside.split_at(inside.find(['{', '}'])?);
    Some((word, rest.strip_prefix('}')?))
}

/// Returns whether `{word}`, which is no placeholder, seems meant as one.
fn is_misspelt(word: &str, columns: &[String]) -> bool {
    if columns.is_empty() {
        return placeholder_near(word).is_some();
    }
    // A column such as `rate (%)` does not look like a name, and neither does its misspelling.
    let unusual = columns
        .iter()
        .filter(|it| it.len() > 4 && !looks_like_column(it));
    looks_like_column(word)
        || (word.starts_with(char::is_alphabetic)
            && nearest(word, unusual.map(String::as_str)).is_some())
}

/// Returns the placeholder that is at most one typo away. Python's f-strings have braces too.
pub(super) fn placeholder_near(word: &str) -> Option<Placeholder> {
    let word = word.to_lowercase();
    [("name", Placeholder::Name), ("index", Placeholder::Index)]
        .into_iter()
        .find(|(name, _)| {
            word.chars().all(char::is_alphabetic)
                && word.starts_with(&name[..1])
                && strsim::damerau_levenshtein(&word, name) <= 1
        })
        .map(|(_, placeholder)| placeholder)
}

/// Returns whether `{word}` is more likely a column than code.
pub(super) fn looks_like_column(word: &str) -> bool {
    let is_name = word.starts_with(char::is_alphabetic)
        && word
            .chars()
            .all(|c| c.is_alphanumeric() || "_-. ".contains(c));
    // Go's templates have words such as `json .Config`.
    let is_code = word.contains("..") || word.contains(" .") || word.ends_with(['-', ' ']);
    let first = word.split(' ').next().unwrap_or_default();
    is_name && !is_code && !AWK_STATEMENTS.contains(&first)
}

/// Returns whether a JSON value follows `before`. `is_json` says that the whole argument is valid
/// JSON.
fn expects_json_value(before: &str, is_json: bool) -> bool {
    if is_json {
        let quote_count = before
            .replace(r"\\", "")
            .replace(r#"\""#, "")
            .matches('"')
            .count();
        return quote_count.is_multiple_of(2);
    }
    let has_object = before
        .split('{')
        .skip(1)
        .any(|inside| inside.trim_start().starts_with('"'));
    has_object && before.trim_end().ends_with("\":")
}

impl CommandLine {
    pub(crate) fn parse(args: &[String], columns: &[String]) -> Self {
        let mut shared: Vec<_> = args
            .iter()
            .map(|arg| Template::with_columns(arg, columns))
            .collect();
        let unknown = shared.iter().find_map(|template| template.unknown.clone());
        let shared_count = shared
            .iter()
            .take_while(|template| template.is_constant())
            .count();
        let templates = shared.split_off(shared_count);
        Self {
            shared: shared.into_iter().map(|template| template.tail).collect(),
            unknown,
            templates,
        }
    }

    /// Returns a command line in which no brace has a meaning.
    pub(super) fn literal(args: &[String]) -> Self {
        Self {
            shared: args.to_vec(),
            ..Self::default()
        }
    }

    pub(crate) fn uses(&self, placeholder: Placeholder) -> bool {
        self.templates
            .iter()
            .flat_map(Template::placeholders)
            .any(|used| used == placeholder)
    }

    /// Returns the arguments of one part, which follow the shared ones.
    pub(super) fn expand(&self, values: &Values) -> Vec<String> {
        self.templates
            .iter()
            .map(|template| template.expand(values))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn expand(arg: &str) -> String {
        Template::parse(arg).expand(&Values {
            path: "in/a.b".into(),
            name: "a".into(),
            index: "7".into(),
            cells: Vec::new(),
        })
    }

    #[test]
    fn other_braces_survive() {
        for arg in [
            "{print}",
            "${name} ${index}",
            r#"{"a":{},"b":[{}]}"#,
            r#"--set={"a": {}}"#,
            "{{.Name}}",
            "{a,b}",
        ] {
            assert_eq!(expand(arg), arg);
        }
    }

    #[test]
    fn placeholders_work_inside_json_and_can_be_escaped() {
        assert_eq!(
            expand(r#"{"in":"{}","more":{},"seed":{index}}"#),
            r#"{"in":"in/a.b","more":{},"seed":7}"#
        );
        assert_eq!(expand(r#"["{}",{}]"#), r#"["in/a.b",{}]"#);
        assert_eq!(
            expand("{{}} {{name}} {{index}} {name}"),
            "{} {name} {index} a"
        );
    }

    #[test]
    fn columns_leave_the_braces_of_other_languages_alone() {
        let parse = |arg: &str| Template::with_columns(arg, &["name", "read 1"].map(String::from));
        let values = Values {
            cells: vec!["{read 1}".into(), "b".into()],
            ..Values::default()
        };
        assert_eq!(
            parse("{name}/{read 1} {{name}} {{other}}").expand(&values),
            "{read 1}/b {name} {other}"
        );
        for arg in [
            "${name} ${x}",
            "NR>1{print} {print $1} {print x} {delete seen}",
            "{{json .Config}}",
            "a{3} {a,b}",
            "%{http_code}",
            "@{u}",
            r#"{"a":{}}"#,
        ] {
            assert_eq!(
                (parse(arg).expand(&values).as_str(), parse(arg).unknown),
                (arg, None)
            );
        }
        assert_eq!(parse("reads/{nmae}.fq").unknown.unwrap(), "nmae");
    }

    #[test]
    fn typo_in_a_placeholder_is_found_without_a_table() {
        for word in ["nmae", "indx", "Index"] {
            assert_eq!(
                Template::parse(&format!("out/{{{word}}}")).unknown.unwrap(),
                word
            );
        }
        assert_eq!(
            Template::parse("f'{num} {time} {game}' ${indx}").unknown,
            None
        );
        assert_eq!(expand("{{names}}"), "{names}");
    }

    proptest! {
        #[test]
        fn values_are_replaced_once_and_stay_in_their_argument(name in r"(\{\}|\{name\}|[-a \n'$\u{e9}]){0,6}") {
            let line = CommandLine::parse(&["cp", "{}", "-v", "{}:out/{name}.png"].map(String::from), &[]);
            let path = format!("in/{name}");
            let expected = [path.clone(), "-v".to_owned(), format!("{path}:out/{name}.png")];
            prop_assert_eq!(line.expand(&Values { path, name, ..Values::default() }), expected);
            prop_assert_eq!(line.shared, ["cp"]);
        }

        #[test]
        fn any_text_can_be_escaped(text in r#"(\{\}|\{name\}|\{index\}|[a ":\u{e9}]){0,8}"#) {
            let escaped = text.replace('{', "{{").replace('}', "}}");
            prop_assert_eq!(expand(&escaped), text);
        }
    }
}
