//! The syntax tree.

use crate::expression::Operator;

/// Maximum nesting of an expression. Each operator of a chain such as `a + b + c` counts as one
/// level.
pub const DEPTH_MAX: usize = 32;
/// Maximum nesting of blocks.
pub const BLOCK_DEPTH_MAX: usize = 8;
/// The arguments that every call and block accepts.
pub const MODIFIERS: [&str; 8] = [
    "each",
    "when",
    "repeat",
    "until",
    "retries",
    "check",
    "on_failure",
    "after",
];
/// The arguments of `plan(..)`.
pub(super) const SETTINGS: [&str; 6] = [
    "name",
    "budget",
    "purpose",
    "parameters",
    "inputs",
    "replaces",
];

/// The precedence of `not`. A higher one binds more tightly.
pub(super) const NOT_PRECEDENCE: u8 = 3;
/// The binary operators with their precedences. A symbol comes before its prefixes, such as `<=`
/// before `<`, because the parser takes the first match.
pub(super) const OPERATORS: [(Operator, &str, u8); 13] = [
    (Operator::Default, "??", 0),
    (Operator::Or, "or", 1),
    (Operator::And, "and", 2),
    (Operator::Equal, "==", 4),
    (Operator::NotEqual, "!=", 4),
    (Operator::LessOrEqual, "<=", 4),
    (Operator::Less, "<", 4),
    (Operator::GreaterOrEqual, ">=", 4),
    (Operator::Greater, ">", 4),
    (Operator::Add, "+", 5),
    (Operator::Subtract, "-", 5),
    (Operator::Multiply, "*", 6),
    (Operator::Divide, "/", 6),
];

/// The suffixes of numbers.
pub(super) const UNITS: [(&str, Unit); 10] = [
    ("", Unit::None),
    ("B", Unit::Bytes(1)),
    ("KiB", Unit::Bytes(1 << 10)),
    ("MiB", Unit::Bytes(1 << 20)),
    ("GiB", Unit::Bytes(1 << 30)),
    ("ms", Unit::Milliseconds(1)),
    ("s", Unit::Milliseconds(1_000)),
    ("m", Unit::Milliseconds(60_000)),
    ("h", Unit::Milliseconds(3_600_000)),
    ("d", Unit::Milliseconds(86_400_000)),
];

/// A plan as it was written. Two plans are equal if they differ only in form and white space.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// The comments of `plan(..)`.
    pub(crate) comments: Comments,
    pub(crate) settings: Vec<Field>,
    pub(crate) block: Block,
}

/// A range of bytes in the source. Any two spans compare as equal, so that comparing trees ignores
/// positions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Span {
    pub(crate) start: usize,
    pub(crate) end: usize,
}

/// The lines of a statement's comments, without their `#`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Comments {
    /// The comments before the statement and inside it.
    pub(crate) above: Vec<String>,
    /// The comment after the statement's `;` or `{`.
    pub(crate) trailing: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Block {
    pub(crate) statements: Vec<Statement>,
    /// The comments after the last statement.
    pub(crate) end_comments: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Statement {
    pub(crate) comments: Comments,
    pub(crate) name: Option<Word>,
    pub(crate) body: Body,
    /// The statement's first token.
    pub(crate) span: Span,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Body {
    /// A call of an action, or a value.
    Node(Node),
    /// The modifiers and the steps of `do(..) {..}`.
    Block(Vec<Field>, Block),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Word {
    pub(crate) text: String,
    pub(crate) span: Span,
}

/// An argument, or a field of a record. The names in one list are distinct.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Field {
    pub(crate) name: Word,
    pub(crate) value: Node,
}

/// An expression.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    pub(crate) form: Form,
    pub(crate) span: Span,
    /// Number of levels, including this one.
    pub(super) depth: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Form {
    Null,
    Bool(bool),
    /// The number as it was written, with its unit.
    Number(String),
    Text(String),
    /// At least two parts. No text is empty or follows another text.
    Template(Vec<Part>),
    Name(String),
    List(Vec<Node>),
    Record(Vec<Field>),
    Member(Box<Node>, Word),
    Index(Box<Node>, Box<Node>),
    Not(Box<Node>),
    Binary(Operator, Box<Node>, Box<Node>),
    Function(Word, Vec<Node>),
    /// A call of an action, with its arguments and modifiers in their written order.
    Call(Word, Vec<Field>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Part {
    Text(String),
    Node(Node),
}

/// What a number's suffix stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    None,
    Bytes(u32),
    Milliseconds(u32),
}

impl PartialEq for Span {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Node {
    pub(crate) fn new(form: Form, span: Span) -> Self {
        let mut node = Self {
            form,
            span,
            depth: 0,
        };
        node.depth = 1 + node
            .children()
            .iter()
            .map(|child| child.depth)
            .max()
            .unwrap_or(0);
        node
    }

    /// Returns this node and all nodes inside it.
    pub(crate) fn descendants(&self) -> impl Iterator<Item = &Self> {
        let mut open = vec![self];
        std::iter::from_fn(move || open.pop().inspect(|node| open.extend(node.children())))
    }

    fn children(&self) -> Vec<&Self> {
        match &self.form {
            Form::Null | Form::Bool(_) | Form::Number(_) | Form::Text(_) | Form::Name(_) => {
                Vec::new()
            }
            Form::Template(parts) => parts
                .iter()
                .filter_map(|part| {
                    if let Part::Node(node) = part {
                        Some(node)
                    } else {
                        None
                    }
                })
                .collect(),
            Form::List(items) | Form::Function(_, items) => items.iter().collect(),
            Form::Record(fields) | Form::Call(_, fields) => {
                fields.iter().map(|field| &field.value).collect()
            }
            Form::Member(inner, _) | Form::Not(inner) => vec![inner],
            Form::Index(left, right) | Form::Binary(_, left, right) => vec![left, right],
        }
    }
}

impl Field {
    pub(crate) fn is_modifier(&self) -> bool {
        MODIFIERS.contains(&self.name.text.as_str())
    }

    pub(crate) fn find<'a>(fields: &'a [Self], name: &str) -> Option<&'a Self> {
        fields.iter().find(|field| field.name.text == name)
    }
}

/// Returns an operator's symbol and precedence.
pub(crate) fn symbol(operator: Operator) -> (&'static str, u8) {
    OPERATORS
        .iter()
        .find(|entry| entry.0 == operator)
        .map_or(("", 0), |entry| (entry.1, entry.2))
}
