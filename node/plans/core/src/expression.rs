//! Checked expressions: the pure computations between steps.

use crate::value::Value;

/// An expression of a checked plan.
///
/// An operation on null gives null, so the steps that need a skipped step are skipped too. The
/// exceptions are `==`, `!=` and `??`, and conditions, where null counts as false.
#[derive(Clone, Debug, PartialEq)]
pub enum Expression {
    Constant(Value),
    /// An earlier step, or one of `item`, `index`, `round`, `previous` and `result`.
    Name(String),
    /// `error(step)`: why an earlier step was skipped after a failure, or else null.
    Error(String),
    /// The concatenation of the parts as text.
    Template(Vec<Self>),
    List(Vec<Self>),
    Record(Vec<(String, Self)>),
    /// `a[i]` or `a.name`. A negative index counts from the end, and a list's field is the list of
    /// its items' fields.
    Index(Box<Self>, Box<Self>),
    Not(Box<Self>),
    Binary(Operator, Box<Self>, Box<Self>),
    Function(Function, Vec<Self>),
}

/// A binary operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// `a ?? b` is `b` if `a` is null, and otherwise `a`.
    Default,
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
}

/// A built-in function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Function {
    /// `contains(text, part)` or `contains(list, item)`.
    Contains,
    /// `flatten(list)` replaces each inner list with its items, and removes nulls.
    Flatten,
    /// `json(text)` parses JSON.
    Json,
    /// `len(list)` counts items, and `len(text)` counts bytes.
    Len,
    /// `lines(text)` returns the lines that are not empty, without their line endings.
    Lines,
    /// `range(n)` returns the numbers from 0 to n - 1.
    Range,
    /// `sum(list)` adds numbers. True counts as 1, and false and null as 0.
    Sum,
    /// `trim(text)` removes white space at both ends.
    Trim,
}

impl Function {
    /// All functions, with their names and numbers of arguments.
    pub const ALL: [(Self, &'static str, usize); 8] = [
        (Self::Contains, "contains", 2),
        (Self::Flatten, "flatten", 1),
        (Self::Json, "json", 1),
        (Self::Len, "len", 1),
        (Self::Lines, "lines", 1),
        (Self::Range, "range", 1),
        (Self::Sum, "sum", 1),
        (Self::Trim, "trim", 1),
    ];

    pub fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|(function, ..)| *function == self)
            .map_or("", |(_, name, _)| name)
    }
}
