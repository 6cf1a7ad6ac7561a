//! Parses expressions, by precedence climbing.

use super::cursor::{Cursor, Parsed, distinct, is_name};
use super::diagnostic::{clip, suggest};
use super::tree::{
    DEPTH_MAX, Field, Form, NOT_PRECEDENCE, Node, OPERATORS, Span, UNITS, Unit, Word,
};
use crate::action::Action;
use crate::api::Diagnostic;

impl Cursor<'_> {
    pub(super) fn expression(&mut self) -> Parsed<Node> {
        // The JSON form needs one level more than the text form, for its `"${..}"`.
        if self.nesting > DEPTH_MAX {
            return Err(too_deep(self.ahead(0)));
        }
        self.nesting += 1;
        let node = self.operation(0);
        self.nesting -= 1;
        node
    }

    /// Parses the arguments of a call after its `(`.
    pub(super) fn arguments(&mut self) -> Parsed<Vec<Field>> {
        let argument = |cursor: &mut Self| {
            let is_named = cursor.rest()[cursor.peek_name().len()..]
                .trim_start()
                .starts_with([':', '=', '-']);
            if !is_named {
                let help = "each argument has a name, as in file.read(path=\"a.txt\")";
                return Err(cursor.unexpected("`name=value` or `)`").help(help));
            }

            let name = cursor.name("the name of an argument")?;
            cursor.expect("=")?;
            Ok(Field {
                name,
                value: cursor.expression()?,
            })
        };
        distinct(self.separated(")", argument)?, "argument")
    }

    /// Returns a node that ends with the last token.
    pub(super) fn node(&self, form: Form, start: usize) -> Parsed<Node> {
        shallow(Node::new(form, self.since(start)))
    }

    /// Refuses the control flow of other languages.
    pub(super) fn refuse_keyword(&self) -> Parsed<()> {
        let help = match self.peek_path() {
            "if" | "else" => "add `when=CONDITION` to a call, or write `do(when=CONDITION) { .. }`",
            "for" | "foreach" => {
                "add `each=LIST` to a call, or write `do(each=LIST) { .. }`, and use `item`"
            }
            "while" => "every loop needs a bound: write `do(repeat=10, until=CONDITION) { .. }`",
            _ => return Ok(()),
        };
        Err(self
            .ahead(self.peek_path().len())
            .error(format!("plans have no `{}`", self.peek_path()))
            .help(help))
    }

    /// Parses operands that are joined by operators of at least this precedence.
    fn operation(&mut self, precedence_min: u8) -> Parsed<Node> {
        let start = self.at;
        let mut negations = 0;
        while precedence_min <= NOT_PRECEDENCE && self.eat("not") {
            negations += 1;
        }

        let mut left = if negations > 0 {
            self.operation(NOT_PRECEDENCE + 1)?
        } else {
            self.lookup()?
        };
        for _ in 0..negations {
            left = self.node(Form::Not(Box::new(left)), start)?;
        }

        while !self.rest().starts_with("//") && !self.rest().starts_with("/*") {
            let next = OPERATORS
                .iter()
                .find(|(_, symbol, precedence)| *precedence >= precedence_min && self.eat(symbol));
            let Some(&(operator, _, precedence)) = next else {
                break;
            };
            let right = self.operation(precedence + 1)?;
            left = self.node(
                Form::Binary(operator, Box::new(left), Box::new(right)),
                start,
            )?;
        }
        Ok(left)
    }

    fn lookup(&mut self) -> Parsed<Node> {
        let start = self.at;
        let mut base = self.operand()?;
        loop {
            let form = if self.eat(".") {
                Form::Member(Box::new(base), self.name("the name of a field")?)
            } else if self.eat("[") {
                let key = self.expression()?;
                self.expect("]")?;
                Form::Index(Box::new(base), Box::new(key))
            } else {
                return Ok(base);
            };
            base = self.node(form, start)?;
        }
    }

    fn operand(&mut self) -> Parsed<Node> {
        let start = self.at;
        let rest = self.rest();
        if rest.starts_with('"') {
            return self.string();
        }
        if self.eat("(") {
            let inner = self.expression()?;
            return self.expect(")").map(|()| inner);
        }

        let form = if self.eat("[") {
            Form::List(self.separated("]", Self::expression)?)
        } else if self.eat("{") {
            let field = |cursor: &mut Self| {
                Ok(Field {
                    name: cursor.key()?,
                    value: cursor.expression()?,
                })
            };
            Form::Record(distinct(self.separated("}", field)?, "field")?)
        } else if rest
            .strip_prefix('-')
            .unwrap_or(rest)
            .starts_with(|it: char| it.is_ascii_digit())
        {
            self.number()?
        } else {
            self.word()?
        };
        self.node(form, start)
    }

    /// Parses the name of a record's field, and its `:`.
    pub(super) fn key(&mut self) -> Parsed<Word> {
        let key = if self.rest().starts_with('"') {
            self.literal()?
        } else {
            self.name("the name of a field")?
        };
        self.expect(":").map(|()| key)
    }

    fn word(&mut self) -> Parsed<Form> {
        self.refuse_keyword()?;
        let path = self.peek_path();

        if path == "do" {
            return Err(self
                .ahead(2)
                .error("a block cannot be part of an expression")
                .help("write `NAME = do { .. }` first"));
        }
        if matches!(path, "" | "and" | "or" | "not") {
            return Err(self.unexpected("a value"));
        }

        if self.rest()[path.len()..].trim_start().starts_with('(') {
            let name = Word {
                text: path.to_owned(),
                span: self.advance(path.len()),
            };
            self.expect("(")?;
            if path.contains('.') || self.is_at_assignment() {
                return Ok(Form::Call(action_name(name)?, self.arguments()?));
            }
            return Ok(Form::Function(name, self.separated(")", Self::expression)?));
        }

        if let Some(
            keyword @ ("and" | "or" | "not" | "do" | "if" | "else" | "for" | "foreach" | "while"),
        ) = path.split('.').next()
        {
            return Err(self
                .ahead(keyword.len())
                .error(format!("`{keyword}` is a reserved word")));
        }

        let name = self.name("a value")?.text;
        Ok(match name.as_str() {
            "null" => Form::Null,
            "true" | "false" => Form::Bool(name == "true"),
            _ => Form::Name(name),
        })
    }

    fn number(&mut self) -> Parsed<Form> {
        let rest = self.rest();
        let digits = digits_len(rest);
        let end = rest[digits..].find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
        let text = &rest[..end.map_or(rest.len(), |end| digits + end)];
        let span = self.advance(text.len());

        if quantity(text).is_some() {
            return Ok(Form::Number(text.to_owned()));
        }
        Err(if UNITS.iter().any(|(unit, _)| *unit == &text[digits..]) {
            span.error(format!("invalid number `{}`", clip(text)))
                .help("a number has no leading zeros, and is below 1e308")
        } else {
            let help = "sizes end in B, KiB, MiB or GiB, and durations in ms, s, m, h or d";
            span.error(format!("unknown unit `{}`", clip(&text[digits..])))
                .help(help)
        })
    }
}

/// Reads a JSON number with an optional unit. A size is returned in bytes, and a duration in
/// milliseconds.
pub(crate) fn quantity(text: &str) -> Option<(f64, Unit)> {
    let (digits, suffix) = text.split_at(digits_len(text));
    let &(_, unit) = UNITS.iter().find(|(known, _)| *known == suffix)?;
    let number = match (digits.trim_start_matches('-').as_bytes(), unit) {
        ([b'0', b'0'..=b'9', ..], _) => return None,
        (_, Unit::None) => digits.parse().ok()?,
        (_, Unit::Bytes(factor)) => (digits.parse::<f64>().ok()? * f64::from(factor)).round(),
        // Rounded to microseconds, the resolution of mesh time.
        (_, Unit::Milliseconds(factor)) => {
            (digits.parse::<f64>().ok()? * f64::from(factor) * 1e3).round() / 1e3
        }
    };
    f64::is_finite(number).then_some((number, unit))
}

/// Refuses a name that does not have the form `group.name`.
pub(super) fn action_name(name: Word) -> Parsed<Word> {
    if name.text.contains('.') && name.text.split('.').all(is_name) {
        return Ok(name);
    }
    let help = suggest(
        &name.text,
        Action::built_in().iter().map(|action| action.name.as_str()),
    );
    Err(name
        .span
        .error(format!("unknown action `{}`", clip(&name.text)))
        .help(help))
}

/// Rejects a node that is nested more than [`DEPTH_MAX`] levels deep.
pub(super) fn shallow(node: Node) -> Parsed<Node> {
    if node.depth > DEPTH_MAX {
        Err(too_deep(node.span))
    } else {
        Ok(node)
    }
}

fn too_deep(span: Span) -> Diagnostic {
    span.error(format!(
        "the expression is nested more than {DEPTH_MAX} levels deep"
    ))
    .help("give a part of it a name; each operator of a chain counts as one level")
}

/// Returns the length of the sign, the digits, the fraction and the exponent at the start of a
/// text.
fn digits_len(text: &str) -> usize {
    let after = |end: usize, prefixes: &[&str]| {
        let digits = prefixes
            .iter()
            .find_map(|prefix| text[end..].strip_prefix(prefix))
            .unwrap_or_default();
        let rest = digits.trim_start_matches(|it: char| it.is_ascii_digit());
        if rest.len() < digits.len() {
            text.len() - rest.len()
        } else {
            end
        }
    };
    after(
        after(after(0, &["-", ""]), &["."]),
        &["e+", "e-", "e", "E+", "E-", "E"],
    )
}
