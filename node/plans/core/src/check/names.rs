//! Resolves names, and explains those that cannot be resolved.

use std::collections::{BTreeMap, BTreeSet};

use super::checker::{Checker, Frame, Local, Typed};
use super::kind::Kind;
use crate::api::Diagnostic;
use crate::expression::Expression;
use crate::program::{OnFailure, Step};
use crate::syntax::{Body, Form, Node, Span, Statement, Word, suggest};

/// The names that modifiers define, and where each exists.
const LOCALS: [(&str, &str); 5] = [
    ("item", "a step or block with `each`"),
    ("index", "a step or block with `each`"),
    (
        "round",
        "a step or block with `repeat`, but not in its `each` and `when`",
    ),
    (
        "previous",
        "a step or block with `repeat`, but not in its `each` and `when`",
    ),
    ("result", "`check` and `until`"),
];
const KEYWORDS: [&str; 12] = [
    "true", "false", "null", "and", "or", "not", "do", "if", "else", "for", "foreach", "while",
];

impl<'a> Checker<'a> {
    /// Resolves a name, and records that the current statement needs its step.
    pub(super) fn name(&mut self, name: &str, span: Span) -> Typed {
        let typed = if let Some(index) = self.locals.iter().rposition(|local| local.name == name) {
            let local = &mut self.locals[index];
            local.is_used = true;
            if index < self.nesting.outside_locals && local.depth == self.outer.len() {
                let message =
                    format!("a nested call cannot use the `{name}` of the step around it");
                return self.report(
                    span.error(message)
                        .help("put both calls in a block: `do(each=LIST) { a = ..; b = ..; }`"),
                );
            }
            Typed::new(Expression::Name(name.to_owned()), local.kind.clone())
        } else if let Some(typed) = self.record_dependency(name) {
            typed.clone()
        } else {
            return self.report(self.unresolved(name, span));
        };

        self.charge(typed.kind.bytes(), span);
        if let Some(value) = typed.constant() {
            self.charge_value(value, 0, span);
        }
        if self.has_stopped() {
            Typed::invalid()
        } else {
            typed
        }
    }

    /// Records that the current statement needs the step with this name, if there is one.
    pub(super) fn record_dependency(&mut self, name: &str) -> Option<&Typed> {
        self.outer
            .iter_mut()
            .chain([&mut self.frame])
            .rev()
            .find_map(|frame| {
                let (index, typed) = frame.names.get(name)?;
                frame.needs.insert(*index);
                Some(typed)
            })
    }

    /// Checks `error(STEP)`.
    pub(super) fn error_of(&mut self, node: &Node) -> Typed {
        let not_a_step = || node.span.error("error() needs the name of a step");
        let Form::Name(name) = &node.form else {
            return self.report(not_a_step());
        };

        let diagnostic = match self.step_named(name) {
            None if self.is_visible(name) => not_a_step(),
            None => self.unresolved(name, node.span),
            Some(step) if step.each.is_some() || step.repeat.is_some() => node
                .span
                .error(format!(
                    "`{name}` has `each` or `repeat`, so it has no single error"
                ))
                .help("read each error in a block: `do(each=LIST) { a = ..; b = error(a); }`"),
            Some(step) if step.on_failure == OnFailure::Stop => node
                .span
                .error(format!(
                    "`error({name})` is always null, because a failure of `{name}` stops the steps \
                     after it"
                ))
                .help("add on_failure=\"skip\" to the call or the block"),
            Some(_) => {
                self.record_dependency(name);
                let fields = [
                    ("code", Kind::Text),
                    ("message", Kind::Text),
                    ("exit_code", Kind::Number),
                    ("stderr", Kind::Text),
                ];
                let kind = Kind::record(fields.map(|(field, kind)| (field.to_owned(), kind)));
                return Typed::new(Expression::Error(name.clone()), kind);
            }
        };
        self.report(diagnostic)
    }

    pub(super) fn is_visible(&self, name: &str) -> bool {
        self.frames().any(|frame| frame.names.contains_key(name))
            || self.locals.iter().any(|local| local.name == name)
    }

    pub(super) fn define(&mut self, name: &'static str, kind: Kind) {
        self.locals.push(Local {
            name,
            kind: kind.bounded(),
            depth: self.outer.len(),
            is_used: false,
        });
    }

    /// Refuses a step's name if it is reserved or taken.
    pub(super) fn check_new_name(&mut self, Word { text, span }: &Word) {
        if let Some(line) = self.step_named(text).map(|step| step.line) {
            let help = "a name cannot be assigned again; choose another one";
            self.report(
                span.error(format!(
                    "duplicate name `{text}`: line {line} already defines it"
                ))
                .help(help),
            );
        } else if KEYWORDS.contains(&text.as_str()) || LOCALS.iter().any(|(local, _)| local == text)
        {
            self.report(
                span.error(format!("`{text}` is a reserved name"))
                    .help("choose another name"),
            );
        }
    }

    /// Returns a new name for a step without one, such as `file.write`, `file.write(2)` or `do(1)`.
    pub(super) fn fresh_name(&mut self, action: &str) -> String {
        let count = self.unnamed.entry(action.to_owned()).or_default();
        *count += 1;
        if *count == 1 && action.contains('.') {
            action.to_owned()
        } else {
            format!("{action}({count})")
        }
    }

    pub(super) fn unresolved(&self, name: &str, span: Span) -> Diagnostic {
        if let Some((_, place)) = LOCALS.iter().find(|(local, _)| *local == name) {
            return span
                .error(format!("`{name}` is not defined here"))
                .help(format!("`{name}` exists only in {place}"));
        }

        // The name may belong to this step or to a later one.
        let defines_name = |statement: &Statement| name_of(statement) == Some(name);
        for remaining in self.frames().map(|frame| frame.remaining) {
            let Some(position) = remaining.iter().position(defines_name) else {
                continue;
            };

            let line = self.line(remaining[position].span);
            let help = "to use the result of the last round, add `repeat` and use `previous`";
            return match name_of(&remaining[0]) {
                _ if position == 0 => span
                    .error(format!("cycle: `{name}` uses its own result"))
                    .help(help),
                Some(current) if depends_on(remaining, name, current) => span
                    .error(format!(
                        "cycle: `{current}` needs `{name}`, which needs `{current}`"
                    ))
                    .help(help),
                _ => span
                    .error(format!(
                        "`{name}` is used before its definition on line {line}"
                    ))
                    .help("a step can use only earlier steps; change their order"),
            };
        }

        // Otherwise it may be the field of a visible name, or a misspelling.
        let error = span.error(format!("unknown name `{name}`"));
        let steps = self
            .frames()
            .flat_map(|frame| &frame.names)
            .map(|(name, (_, typed))| (*name, &typed.kind));
        let visible: Vec<_> = self
            .locals
            .iter()
            .rev()
            .map(|local| (local.name, &local.kind))
            .chain(steps)
            .collect();
        if let Some((owner, _)) = visible.iter().find(|(_, kind)| has_field(kind, name)) {
            return error.help(format!("did you mean `{owner}.{name}`?"));
        }

        match suggest(
            name,
            visible
                .iter()
                .map(|(name, _)| *name)
                .chain(KEYWORDS[..3].iter().copied()),
        ) {
            _ if matches!(name, "None" | "nil") => error.help("did you mean `null`?"),
            help if help.ends_with('?') => error.help(help),
            _ => error.help("define it in an earlier step, or write a text in double quotes"),
        }
    }

    /// Returns the earlier step that a name refers to.
    fn step_named(&self, name: &str) -> Option<&Step> {
        self.frames()
            .find_map(|frame| frame.steps.get(frame.names.get(name)?.0))
    }

    /// Iterates over the open blocks, innermost first.
    fn frames(&self) -> impl Iterator<Item = &Frame<'a>> {
        self.outer.iter().chain([&self.frame]).rev()
    }
}

fn name_of(statement: &Statement) -> Option<&str> {
    statement.name.as_ref().map(|name| name.text.as_str())
}

/// Returns whether the statement named `from` uses `to`, directly or through other statements.
fn depends_on<'a>(statements: &'a [Statement], from: &'a str, to: &str) -> bool {
    let by_name: BTreeMap<_, _> = statements
        .iter()
        .filter_map(|it| Some((name_of(it)?, it)))
        .collect();

    let mut seen = BTreeSet::from([from]);
    let mut open = Vec::from_iter(by_name.get(from).copied());
    while let Some(statement) = open.pop() {
        let nodes: Vec<&Node> = match &statement.body {
            Body::Node(node) => vec![node],
            Body::Block(modifiers, block) => {
                open.extend(&block.statements);
                modifiers.iter().map(|field| &field.value).collect()
            }
        };

        for node in nodes.into_iter().flat_map(Node::descendants) {
            if let Form::Name(name) = &node.form
                && seen.insert(name)
            {
                open.extend(by_name.get(name.as_str()));
            }
        }
    }

    seen.contains(to)
}

/// Returns whether a record, or the records in a list, have the field `name`.
fn has_field(kind: &Kind, name: &str) -> bool {
    let record = match kind {
        Kind::List(item) => &**item,
        other => other,
    };
    matches!(record, Kind::Record(fields) if fields.contains_key(name))
}
