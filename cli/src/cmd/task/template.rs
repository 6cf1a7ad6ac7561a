//! The placeholders `{}`, `{name}` and `{index}` in a program's arguments.
//!
//! No shell is involved: a value becomes part of exactly one argument. All other braces are ordinary text, and so are
//! `${name}` and an empty object inside JSON. A second pair of braces, as in `{{name}}`, escapes a placeholder.

use std::fmt;

use serde::de::IgnoredAny;

/// A value that differs between parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placeholder {
    Path,
    Name,
    Index,
}

/// What the placeholders stand for in one part.
#[derive(Clone, Debug, Default)]
pub(super) struct Values {
    pub(super) path: String,
    pub(super) name: String,
    pub(super) index: String,
}

/// One argument: each placeholder with the text before it, and the text at the end.
#[derive(Clone, Debug, Default)]
pub(super) struct Template {
    pieces: Vec<(String, Placeholder)>,
    tail: String,
}

/// A program's arguments, divided at the first one that differs between parts.
#[derive(Debug, Default)]
pub(super) struct CommandLine {
    pub(super) shared: Vec<String>,
    templates: Vec<Template>,
}

impl Placeholder {
    const ALL: [Self; 3] = [Self::Path, Self::Name, Self::Index];

    const fn text(self) -> &'static str {
        match self {
            Self::Path => "{}",
            Self::Name => "{name}",
            Self::Index => "{index}",
        }
    }

    /// Returns the placeholder with which `text` starts, and the text after it.
    fn strip(text: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|placeholder| Some((placeholder, text.strip_prefix(placeholder.text())?)))
    }
}

impl fmt::Display for Placeholder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.text())
    }
}

impl Values {
    pub(super) fn get(&self, placeholder: Placeholder) -> &str {
        match placeholder {
            Placeholder::Path => &self.path,
            Placeholder::Name => &self.name,
            Placeholder::Index => &self.index,
        }
    }
}

impl Template {
    pub(super) fn parse(arg: &str) -> Self {
        let is_json = arg != Placeholder::Path.text() && serde_json::from_str::<IgnoredAny>(arg).is_ok();
        let mut template = Self::default();
        let mut rest = arg;
        while let Some(next) = rest.chars().next() {
            let before = &arg[..arg.len() - rest.len()];
            if let Some((placeholder, after)) = rest.strip_prefix('{').and_then(Placeholder::strip)
                && let Some(after) = after.strip_prefix('}')
            {
                template.tail.push_str(placeholder.text());
                rest = after;
            } else if let Some((placeholder, after)) = Placeholder::strip(rest)
                && !before.ends_with('$')
                && !(placeholder == Placeholder::Path && expects_json_value(before, is_json))
            {
                template.pieces.push((std::mem::take(&mut template.tail), placeholder));
                rest = after;
            } else {
                template.tail.push(next);
                rest = &rest[next.len_utf8()..];
            }
        }
        template
    }

    pub(super) fn placeholders(&self) -> impl Iterator<Item = Placeholder> {
        self.pieces.iter().map(|(_, placeholder)| *placeholder)
    }

    pub(super) fn is_constant(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Returns the text before the first placeholder.
    pub(super) fn prefix(&self) -> &str {
        self.pieces.first().map_or(&self.tail, |(text, _)| text)
    }

    /// Replaces the placeholders. Braces in the values stay as they are.
    pub(super) fn expand(&self, values: &Values) -> String {
        let pieces = self.pieces.iter().flat_map(|(text, placeholder)| [text.as_str(), values.get(*placeholder)]);
        pieces.chain([self.tail.as_str()]).collect()
    }
}

/// Returns whether a JSON value follows `before`. `is_json` says that the whole argument is valid JSON.
fn expects_json_value(before: &str, is_json: bool) -> bool {
    if is_json {
        let quote_count = before.replace(r"\\", "").replace(r#"\""#, "").matches('"').count();
        return quote_count.is_multiple_of(2);
    }
    let has_object = before.split('{').skip(1).any(|inside| inside.trim_start().starts_with('"'));
    has_object && before.trim_end().ends_with("\":")
}

impl CommandLine {
    pub(super) fn parse(args: &[String]) -> Self {
        let mut shared: Vec<_> = args.iter().map(|arg| Template::parse(arg)).collect();
        let shared_count = shared.iter().take_while(|template| template.is_constant()).count();
        let templates = shared.split_off(shared_count);
        Self { shared: shared.into_iter().map(|template| template.tail).collect(), templates }
    }

    /// Returns a command line in which no brace has a meaning.
    pub(super) fn literal(args: &[String]) -> Self {
        Self { shared: args.to_vec(), templates: Vec::new() }
    }

    pub(super) fn uses(&self, placeholder: Placeholder) -> bool {
        self.templates.iter().flat_map(Template::placeholders).any(|used| used == placeholder)
    }

    /// Returns the arguments of one part, which follow the shared ones.
    pub(super) fn expand(&self, values: &Values) -> Vec<String> {
        self.templates.iter().map(|template| template.expand(values)).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn expand(arg: &str) -> String {
        Template::parse(arg).expand(&Values { path: "in/a.b".into(), name: "a".into(), index: "7".into() })
    }

    #[test]
    fn other_braces_survive() {
        for arg in ["{print}", "${name} ${index}", r#"{"a":{},"b":[{}]}"#, r#"--set={"a": {}}"#, "{{.Name}}", "{a,b}"] {
            assert_eq!(expand(arg), arg);
        }
    }

    #[test]
    fn placeholders_work_inside_json_and_can_be_escaped() {
        assert_eq!(expand(r#"{"in":"{}","more":{},"seed":{index}}"#), r#"{"in":"in/a.b","more":{},"seed":7}"#);
        assert_eq!(expand(r#"["{}",{}]"#), r#"["in/a.b",{}]"#);
        assert_eq!(expand("{{}} {{name}} {{index}} {name}"), "{} {name} {index} a");
    }

    proptest! {
        #[test]
        fn values_are_replaced_once_and_stay_in_their_argument(name in r"(\{\}|\{name\}|[-a \n'$\u{e9}]){0,6}") {
            let line = CommandLine::parse(&["cp", "{}", "-v", "{}:out/{name}.png"].map(String::from));
            let path = format!("in/{name}");
            let expected = [path.clone(), "-v".to_owned(), format!("{path}:out/{name}.png")];
            prop_assert_eq!(line.expand(&Values { path, name, index: String::new() }), expected);
            prop_assert_eq!(line.shared, ["cp"]);
        }

        #[test]
        fn any_text_can_be_escaped(text in r#"(\{\}|\{name\}|\{index\}|[a ":\u{e9}]){0,8}"#) {
            let escaped = text.replace('{', "{{").replace('}', "}}");
            prop_assert_eq!(expand(&escaped), text);
        }
    }
}
