//! Reads the JSON form. Keys keep their order, and a duplicate key is an error.

use std::collections::BTreeSet;

use super::cursor::{Cursor, Parsed, comment_line, distinct, known_name, valid_name};
use super::expressions::{action_name, shallow};
use super::statements::deeper;
use super::tree::{
    Block, Body, Comments, Field, Form, MODIFIERS, Node, Plan, SETTINGS, Span, Statement, Word,
};

const COMMON_KEYS: [&str; 4] = ["steps", "comment", "trailing_comment", "end_comment"];
const STEP_KEYS: [&str; 4] = ["name", "action", "args", "value"];

/// The keys of a step that have been read so far.
#[derive(Default)]
struct Keys {
    name: Option<Word>,
    action: Option<Word>,
    value: Option<Node>,
    fields: Vec<Field>,
    comments: Comments,
    block: Block,
    /// All keys, in their order.
    seen: Vec<Word>,
}

impl Cursor<'_> {
    pub(super) fn json_plan(&mut self) -> Parsed<Plan> {
        let mut keys = Keys::default();
        self.object(&[&SETTINGS[..], &COMMON_KEYS].concat(), |cursor, key| {
            cursor.common_key(key, &mut keys, 0)
        })?;
        if !self.rest().is_empty() {
            return Err(self.unexpected("the end of the plan"));
        }
        Ok(Plan {
            comments: keys.comments,
            settings: keys.fields,
            block: keys.block,
        })
    }

    fn json_step(&mut self, depth: usize) -> Parsed<Statement> {
        let span = self.ahead(1);
        let mut keys = Keys::default();
        self.object(
            &[&STEP_KEYS[..], &MODIFIERS, &COMMON_KEYS].concat(),
            |cursor, key| {
                keys.seen.push(key.clone());
                match key.text.as_str() {
                    "name" => keys.name = Some(valid_name(cursor.literal()?)?),
                    "action" => keys.action = Some(action_name(cursor.literal()?)?),
                    "value" => keys.value = Some(cursor.expression()?),
                    "args" => {
                        cursor.expect("{").map_err(|error| {
                            error.help("\"args\" is an object with a key for each argument")
                        })?;
                        let field = |it: &mut Self| {
                            Ok(Field {
                                name: valid_name(it.key()?)?,
                                value: it.expression()?,
                            })
                        };
                        keys.fields.extend(cursor.separated("}", field)?);
                    }
                    "steps" => cursor.common_key(key, &mut keys, deeper(depth, span)?)?,
                    _ => cursor.common_key(key, &mut keys, depth)?,
                }
                Ok(())
            },
        )?;
        keys.into_statement(span)
    }

    /// Reads the value of a key that a plan and a step have in common, or of a setting or a
    /// modifier.
    fn common_key(&mut self, key: Word, keys: &mut Keys, depth: usize) -> Parsed<()> {
        let lines = |word: Word| word.text.split('\n').map(comment_line).collect();
        match key.text.as_str() {
            "comment" => keys.comments.above = lines(self.literal()?),
            "trailing_comment" => {
                keys.comments.trailing = Some(comment_line(&self.literal()?.text))
            }
            "end_comment" => keys.block.end_comments = lines(self.literal()?),
            "steps" => {
                self.expect("[")?;
                keys.block.statements = self.separated("]", |cursor| cursor.json_step(depth))?;
            }
            _ => keys.fields.push(Field {
                name: key,
                value: self.expression()?,
            }),
        }
        Ok(())
    }

    /// Reads an object with known keys. `value` reads the value of each.
    fn object(
        &mut self,
        known: &[&str],
        mut value: impl FnMut(&mut Self, Word) -> Parsed<()>,
    ) -> Parsed<()> {
        let mut seen = BTreeSet::new();
        self.expect("{")?;
        let entry = |cursor: &mut Self| {
            let key = cursor.key()?;
            known_name(&key, "key", known)?;
            if !seen.insert(key.text.clone()) {
                return Err(key
                    .span
                    .error(format!("duplicate key `{}`", key.text))
                    .help("remove one of them"));
            }
            value(cursor, key)
        };
        self.separated("}", entry).map(drop)
    }
}

impl Keys {
    fn into_statement(self, span: Span) -> Parsed<Statement> {
        let Some(kind) = self
            .seen
            .iter()
            .find(|key| matches!(key.text.as_str(), "action" | "value" | "steps"))
        else {
            return Err(
                span.error("a step needs one of the keys \"action\", \"value\" and \"steps\"")
            );
        };
        if let Some(key) = self
            .seen
            .iter()
            .find(|key| !is_allowed_key(&key.text, &kind.text))
        {
            return Err(key.span.error(format!(
                "a step with \"{}\" cannot have \"{}\"",
                kind.text, key.text
            )));
        }

        let fields = distinct(self.fields, "argument")?;
        let body = match (self.action, self.value) {
            (Some(action), _) => Body::Node(shallow(Node::new(Form::Call(action, fields), span))?),
            (_, Some(_)) if self.name.is_none() => {
                return Err(span.error("a step with \"value\" needs a \"name\""));
            }
            (_, Some(value)) => Body::Node(value),
            (None, None) => Body::Block(fields, self.block),
        };

        Ok(Statement {
            comments: self.comments,
            name: self.name,
            body,
            span,
        })
    }
}

/// Returns whether `key` may occur in a step of this `kind`: `action`, `value` or `steps`.
fn is_allowed_key(key: &str, kind: &str) -> bool {
    match key {
        "name" | "comment" | "trailing_comment" => true,
        "action" | "args" => kind == "action",
        "steps" | "end_comment" => kind == "steps",
        "value" => kind == "value",
        _ => kind != "value",
    }
}
