//! Prints a syntax tree as text or as JSON. Invisible characters are always escaped.

use super::cursor::is_name;
use super::diagnostic::is_invisible;
use super::layout::Layout;
use super::tree::{
    Block, Body, Comments, Field, Form, NOT_PRECEDENCE, Node, Part, Plan, Statement, symbol,
};

/// The precedence of `a.b` and `a[i]`.
const LOOKUP_PRECEDENCE: u8 = 7;

type Entries = Vec<(String, Layout)>;

impl Plan {
    /// Returns the text form, which ends with a newline.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        if !self.settings.is_empty() || self.comments != Comments::default() {
            write_line(
                &mut text,
                0,
                &self.comments,
                &(call("plan", &self.settings).wrapped(0, "") + ";"),
            );
            text.push('\n');
        }
        write_block(&mut text, 0, &self.block);
        format!("{}\n", text.trim_end())
    }

    /// Returns the JSON form, which ends with a newline.
    pub fn to_json(&self) -> String {
        let entries = json_fields(&self.settings)
            .into_iter()
            .chain(json_block(&self.block))
            .collect();
        commented(&self.comments, entries).wrapped(0, "") + "\n"
    }
}

/// Returns an expression on one line.
pub(crate) fn flat(node: &Node) -> String {
    layout(node).flat()
}

/// Returns the start of a block on one line.
pub(crate) fn flat_block(modifiers: &[Field]) -> String {
    block_start(modifiers).flat()
}

/// Returns a string literal of the text form.
pub(crate) fn quote(text: &str) -> String {
    format!("\"{}\"", escape(text, false).replace("${", "\\${"))
}

fn write_block(text: &mut String, indent: usize, block: &Block) {
    for statement in &block.statements {
        let label = statement
            .name
            .as_ref()
            .map(|name| format!("{} = ", name.text))
            .unwrap_or_default();

        match &statement.body {
            Body::Node(node) => write_line(
                text,
                indent,
                &statement.comments,
                &(layout(node).wrapped(indent, &label) + ";"),
            ),
            Body::Block(modifiers, inner) => {
                write_line(
                    text,
                    indent,
                    &statement.comments,
                    &(block_start(modifiers).wrapped(indent, &label) + " {"),
                );
                write_block(text, indent + 2, inner);
                text.push_str(&format!("{:indent$}}}\n", ""));
            }
        }
    }

    write_comments(text, indent, &block.end_comments);
}

fn write_line(text: &mut String, indent: usize, comments: &Comments, line: &str) {
    write_comments(text, indent, &comments.above);
    let trailing = comments
        .trailing
        .as_ref()
        .map(|comment| format!("  # {comment}"))
        .unwrap_or_default();
    text.extend([line, trailing.trim_end(), "\n"]);
}

fn write_comments(text: &mut String, indent: usize, lines: &[String]) {
    if !lines.is_empty() && (text.ends_with(";\n") || text.ends_with("}\n")) {
        text.push('\n');
    }
    for line in lines {
        text.extend([format!("{:indent$}# {line}", "").trim_end(), "\n"]);
    }
}

fn block_start(modifiers: &[Field]) -> Layout {
    if modifiers.is_empty() {
        Layout::Atom("do".to_owned())
    } else {
        call("do", modifiers)
    }
}

fn call(name: &str, arguments: &[Field]) -> Layout {
    let arguments = arguments
        .iter()
        .map(|field| (format!("{}=", field.name.text), layout(&field.value)));
    Layout::Group(format!("{name}("), arguments.collect(), ')')
}

fn list(open: &str, items: impl Iterator<Item = Layout>, close: char) -> Layout {
    Layout::Group(
        open.to_owned(),
        items.map(|item| (String::new(), item)).collect(),
        close,
    )
}

fn layout(node: &Node) -> Layout {
    Layout::Atom(match &node.form {
        Form::Null => "null".to_owned(),
        Form::Bool(truth) => truth.to_string(),
        Form::Number(text) | Form::Name(text) => text.clone(),
        Form::Text(text) => return string(&[Part::Text(text.clone())]),
        Form::Template(parts) => return string(parts),
        Form::List(items) => return list("[", items.iter().map(layout), ']'),
        Form::Record(fields) => {
            let key = |text: &str| {
                if is_name(text) {
                    text.to_owned()
                } else {
                    quote(text)
                }
            };
            return object(
                fields
                    .iter()
                    .map(|it| (key(&it.name.text) + ": ", layout(&it.value)))
                    .collect(),
            );
        }
        Form::Member(base, name) => format!("{}.{}", operand(base, LOOKUP_PRECEDENCE), name.text),
        Form::Index(base, key) => format!("{}[{}]", operand(base, LOOKUP_PRECEDENCE), flat(key)),
        Form::Not(inner) => format!("not {}", operand(inner, NOT_PRECEDENCE)),
        Form::Binary(operator, left, right) => {
            let (symbol, precedence) = symbol(*operator);
            format!(
                "{} {symbol} {}",
                operand(left, precedence),
                operand(right, precedence + 1)
            )
        }
        Form::Function(name, arguments) => {
            return list(
                &format!("{}(", name.text),
                arguments.iter().map(layout),
                ')',
            );
        }
        Form::Call(name, arguments) => return call(&name.text, arguments),
    })
}

/// Returns an expression, in parentheses if it binds less tightly than its place requires.
fn operand(node: &Node, precedence_min: u8) -> String {
    let precedence = match node.form {
        Form::Binary(operator, ..) => symbol(operator).1,
        Form::Not(_) => NOT_PRECEDENCE,
        _ => LOOKUP_PRECEDENCE,
    };
    if precedence < precedence_min {
        format!("({})", flat(node))
    } else {
        flat(node)
    }
}

fn string(parts: &[Part]) -> Layout {
    let mut line = String::new();
    let mut lines = String::new();
    for part in parts {
        let texts = match part {
            Part::Text(text) => {
                [false, true].map(|is_multiline| escape(text, is_multiline).replace("${", "\\${"))
            }
            Part::Node(node) => {
                let text = format!("${{{}}}", flat(node));
                [text.clone(), text]
            }
        };
        line.push_str(&texts[0]);
        lines.push_str(&texts[1]);
    }

    let line = format!("\"{line}\"");
    if lines.trim_end().contains('\n') {
        Layout::Lines(line, format!("\"\"\"\n{lines}\"\"\""))
    } else {
        Layout::Atom(line)
    }
}

fn escape(text: &str, is_multiline: bool) -> String {
    let mut escaped = String::new();
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\n' if is_multiline => escaped.push('\n'),
            '"' if is_multiline && characters.peek().is_some_and(|next| *next != '"') => {
                escaped.push('"')
            }
            '"' | '\\' | '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            _ if is_invisible(character) => {
                escaped.extend(
                    character
                        .encode_utf16(&mut [0; 2])
                        .iter()
                        .map(|unit| format!("\\u{unit:04x}")),
                );
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

fn object(entries: Entries) -> Layout {
    Layout::Group("{".to_owned(), entries, '}')
}

fn entry(key: &str, value: Layout) -> (String, Layout) {
    (format!("\"{}\": ", escape(key, false)), value)
}

fn json_string(text: &str) -> Layout {
    Layout::Atom(format!("\"{}\"", escape(text, false)))
}

fn json_comment(key: &str, lines: &[String]) -> Option<(String, Layout)> {
    (!lines.is_empty()).then(|| entry(key, json_string(&lines.join("\n"))))
}

fn commented(comments: &Comments, entries: Entries) -> Layout {
    let trailing = json_comment("trailing_comment", comments.trailing.as_slice());
    object(
        json_comment("comment", &comments.above)
            .into_iter()
            .chain(entries)
            .chain(trailing)
            .collect(),
    )
}

fn json_fields(fields: &[Field]) -> Entries {
    fields
        .iter()
        .map(|field| entry(&field.name.text, json_value(&field.value)))
        .collect()
}

fn json_block(block: &Block) -> Entries {
    let steps = entry(
        "steps",
        list("[", block.statements.iter().map(json_step), ']'),
    );
    [steps]
        .into_iter()
        .chain(json_comment("end_comment", &block.end_comments))
        .collect()
}

fn json_step(statement: &Statement) -> Layout {
    let mut entries: Entries = statement
        .name
        .iter()
        .map(|name| entry("name", json_string(&name.text)))
        .collect();
    match &statement.body {
        Body::Node(Node {
            form: Form::Call(action, fields),
            ..
        }) => {
            // A modifier between two arguments stays in "args", which keeps the order.
            let start = fields
                .iter()
                .take_while(|field| field.is_modifier())
                .count();
            let end = fields
                .iter()
                .rposition(|field| !field.is_modifier())
                .map_or(start, |last| last + 1);

            entries.push(entry("action", json_string(&action.text)));
            entries.extend(json_fields(&fields[..start]));
            entries.push(entry("args", object(json_fields(&fields[start..end]))));
            entries.extend(json_fields(&fields[end..]));
        }
        Body::Node(node) => entries.push(entry("value", json_value(node))),
        Body::Block(modifiers, block) => {
            entries.extend(json_fields(modifiers).into_iter().chain(json_block(block)))
        }
    }

    commented(&statement.comments, entries)
}

fn json_value(node: &Node) -> Layout {
    match &node.form {
        Form::Null | Form::Bool(_) => layout(node),
        Form::Number(text) if text.ends_with(|it: char| it.is_ascii_digit()) => layout(node),
        Form::Text(text) => json_template(&[Part::Text(text.clone())]),
        Form::Template(parts) => json_template(parts),
        Form::List(items) => list("[", items.iter().map(json_value), ']'),
        Form::Record(fields) => object(json_fields(fields)),
        _ => json_string(&format!("${{{}}}", flat(node))),
    }
}

fn json_template(parts: &[Part]) -> Layout {
    let mut template = String::new();
    let open = |template: &mut String, opening: &str| {
        let backslashes = template.len() - template.trim_end_matches('\\').len();
        template.extend([&"\\".repeat(backslashes), opening]);
    };

    for part in parts {
        match part {
            Part::Node(node) => open(&mut template, &format!("${{{}}}", flat(node))),
            Part::Text(text) => {
                for (index, piece) in text.split("${").enumerate() {
                    if index > 0 {
                        open(&mut template, "\\${");
                    }
                    template.push_str(piece);
                }
            }
        }
    }
    json_string(&template)
}
