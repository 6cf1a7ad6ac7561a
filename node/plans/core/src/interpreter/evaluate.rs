//! Evaluates expressions, within a limit on the data that one run may process.

use std::cmp::Ordering;
use std::sync::Arc;
use std::sync::atomic::{self, AtomicU64};

use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;

use super::PROCESSED_BYTES_MAX;
use super::scope::{Scope, error_name};
use crate::expression::{Expression, Function, Operator};
use crate::program::{ITEMS_MAX, OnFailure, Step};
use crate::redact::redact;
use crate::types::Type;
use crate::value::{Contents, DEPTH_MAX, TEXT_BYTES_MAX, Value, ValueError};

/// Bytes charged for each value, in addition to its text.
const VALUE_BYTES: usize = 64;
/// Bytes charged for building a record, in addition to its fields. A `BTreeMap` allocates eleven
/// entries at once.
const RECORD_BYTES: usize = 1 << 10;
/// Bytes charged for the bookkeeping of one step of a block, or of one dependency, in addition to
/// the name.
const STEP_BYTES: usize = 128;
/// Bytes charged for a step or an item that has started. Its future has about this size while it
/// waits.
pub(super) const STARTED_STEP_BYTES: usize = 3 << 10;
/// Number of copies of its id that a waiting attempt holds, in its scopes and its request.
const ID_COPIES: usize = 8;

pub(super) type Evaluated = Result<Value, ValueError>;

/// The evaluator of one run.
pub(super) struct Evaluator {
    contents: Arc<dyn Contents>,
    processed_bytes: AtomicU64,
    processed_bytes_max: u64,
}

impl Contents for Evaluator {
    fn read(&self, blob: BlobRef) -> Result<Vec<u8>, ValueError> {
        self.charge(blob.size as usize)?;
        self.contents.read(blob)
    }
}

impl Evaluator {
    pub(super) const fn new(contents: Arc<dyn Contents>, processed_bytes_max: u64) -> Self {
        Self {
            contents,
            processed_bytes: AtomicU64::new(0),
            processed_bytes_max,
        }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.processed_bytes.load(atomic::Ordering::Relaxed) > self.processed_bytes_max
    }

    /// Counts the id of an attempt, which grows with the names of all enclosing steps.
    pub(super) fn charge_id(&self, id: &str) -> Result<(), ValueError> {
        self.charge(ID_COPIES * id.len())
    }

    /// Returns the value of `error(step)`, or `None` if the step has certainly not failed.
    pub(super) fn error(
        &self,
        step: &Step,
        result: &Value,
        failure: Option<&Failure>,
    ) -> Option<Value> {
        let Some(failure) = failure else {
            return (step.on_failure != OnFailure::Stop && !result.is_known())
                .then_some(Value::Unknown);
        };

        // If this exhausts the limit, the next step ends the run.
        drop(self.charge(RECORD_BYTES + 2 * failure.detail.len()));
        // Redact secrets, because a plan is likely to send its errors to a model.
        let redacted = |text: &str| Value::text(&redact(text, &[]));
        Some(Value::record([
            ("code", Value::text(failure.code.name())),
            ("message", redacted(&failure.to_string())),
            (
                "exit_code",
                failure
                    .exit_code
                    .map_or(Value::Null, |code| Value::Number(code.into())),
            ),
            (
                "stderr",
                failure
                    .exit_code
                    .map_or(Value::Null, |_| redacted(&failure.detail)),
            ),
        ]))
    }

    /// Counts the futures of `count` steps or items. Call it before they are created.
    pub(super) fn charge_started(&self, count: usize) -> Result<(), ValueError> {
        self.charge(STARTED_STEP_BYTES * count)
    }

    /// Counts the memory that one instance of a block takes, with its result. Call it before the
    /// block starts.
    pub(super) fn charge_block(&self, steps: &[Step]) -> Result<(), ValueError> {
        let entry_bytes = |step: &Step| STEP_BYTES + step.name.len();
        let needs = steps
            .iter()
            .flat_map(|step| &step.needs)
            .map(|need| &steps[*need]);
        self.charge(RECORD_BYTES + steps.iter().chain(needs).map(entry_bytes).sum::<usize>())
    }

    pub(super) fn evaluate(&self, expression: &Expression, scope: &Scope) -> Evaluated {
        self.charge(VALUE_BYTES)?;
        let all = |parts: &[Expression]| {
            parts
                .iter()
                .map(|it| self.evaluate(it, scope))
                .collect::<Result<Vec<_>, _>>()
        };

        match expression {
            Expression::Constant(value) => Ok(value.clone()),
            Expression::Name(name) => scope
                .get(name)
                .cloned()
                .ok_or_else(|| ValueError::Undefined(name.clone())),
            Expression::Error(step) => {
                Ok(scope.get(&error_name(step)).cloned().unwrap_or(Value::Null))
            }
            Expression::Template(parts) => {
                self.strict(all(parts)?, |parts| self.concatenate(parts))
            }
            Expression::List(items) => Ok(Value::List(all(items)?.into())),
            Expression::Record(fields) => {
                // Each record has its own copy of the names, and a quoted name can be as long as
                // the plan.
                self.charge(
                    RECORD_BYTES + fields.iter().map(|(name, _)| name.len()).sum::<usize>(),
                )?;
                let fields = fields
                    .iter()
                    .map(|(name, field)| Ok((name.as_str(), self.evaluate(field, scope)?)));
                Ok(Value::record(
                    fields.collect::<Result<Vec<_>, ValueError>>()?,
                ))
            }
            Expression::Index(base, key) => {
                self.index(&self.evaluate(base, scope)?, &self.evaluate(key, scope)?)
            }
            Expression::Not(operand) => Ok(self
                .condition(operand, scope)?
                .map_or(Value::Unknown, |it| Value::Bool(!it))),
            Expression::Binary(operator, left, right) => {
                self.binary(*operator, (left, right), scope)
            }
            Expression::Function(function, arguments) => {
                self.strict(all(arguments)?, |it| self.apply(*function, it))
            }
        }
    }

    /// Returns whether a condition holds, or `None` if that is unknown.
    pub(super) fn condition(
        &self,
        expression: &Expression,
        scope: &Scope,
    ) -> Result<Option<bool>, ValueError> {
        match self.evaluate(expression, scope)? {
            Value::Bool(truth) => Ok(Some(truth)),
            Value::Null => Ok(Some(false)),
            Value::Unknown => Ok(None),
            other => Err(ValueError::NotCondition {
                excerpt: self.excerpt(&other),
            }),
        }
    }

    /// Evaluates an argument, and converts it to its parameter's type.
    pub(super) fn argument(
        &self,
        expression: &Expression,
        kind: &Type,
        scope: &Scope,
    ) -> Evaluated {
        self.convert(&self.bounded(self.evaluate(expression, scope)?)?, kind)
    }

    /// Counts all parts of a value as processed, and checks its depth. Call it before any other
    /// walk over the value.
    pub(super) fn bounded(&self, value: Value) -> Evaluated {
        self.walk(&value, 2 * DEPTH_MAX).map(|()| value)
    }

    /// Returns the start of a value, for an error message.
    pub(super) fn excerpt(&self, value: &Value) -> String {
        match self.text(value) {
            Ok(text) => format!("{:?}", format!("{text:.200}")),
            Err(_) => value.kind().to_owned(),
        }
    }

    fn walk(&self, value: &Value, depth_left: usize) -> Result<(), ValueError> {
        let too_deep = || ValueError::TooDeep {
            depth_max: 2 * DEPTH_MAX,
        };
        let inner = |value| self.walk(value, depth_left.checked_sub(1).ok_or_else(too_deep)?);

        self.charge(VALUE_BYTES)?;
        match value {
            Value::Text(text) => self.charge(text.len())?,
            Value::List(items) => {
                for item in items.iter() {
                    inner(item)?;
                }
            }
            Value::Record(fields) => {
                for (name, field) in fields.iter() {
                    self.charge(name.len()).and(inner(field))?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn charge(&self, bytes: usize) -> Result<(), ValueError> {
        self.processed_bytes
            .fetch_add(bytes as u64, atomic::Ordering::Relaxed);
        if self.is_exhausted() {
            return Err(ValueError::Exhausted {
                bytes_max: self.processed_bytes_max,
            });
        }
        Ok(())
    }

    fn text(&self, value: &Value) -> Result<Arc<str>, ValueError> {
        self.as_text(&self.bounded(value.clone())?)
    }

    /// Converts a value that has passed [`Self::bounded`] to text. The JSON of a list or a record
    /// is charged again, because escapes can make it larger than the value.
    fn as_text(&self, value: &Value) -> Result<Arc<str>, ValueError> {
        let text = value.to_text(self)?;
        if matches!(value, Value::List(_) | Value::Record(_)) {
            self.charge(text.len())?;
        }
        Ok(text)
    }

    /// Applies an operation, unless an operand is null or unknown.
    fn strict(
        &self,
        operands: Vec<Value>,
        operation: impl FnOnce(&[Value]) -> Evaluated,
    ) -> Evaluated {
        let operands = operands
            .into_iter()
            .map(|operand| self.bounded(operand))
            .collect::<Result<Vec<_>, _>>()?;
        if operands.contains(&Value::Null) {
            return Ok(Value::Null);
        }
        if operands.iter().all(Value::is_known) {
            operation(&operands)
        } else {
            Ok(Value::Unknown)
        }
    }

    fn concatenate(&self, parts: &[Value]) -> Evaluated {
        let mut text = String::new();
        for part in parts {
            text.push_str(&self.as_text(part)?);
            if text.len() > TEXT_BYTES_MAX {
                return Err(ValueError::TextTooLarge);
            }
        }
        Ok(Value::text(&text))
    }

    fn index(&self, base: &Value, key: &Value) -> Evaluated {
        self.charge(VALUE_BYTES)?;
        match (base, key) {
            (Value::Null, _) | (_, Value::Null) => Ok(Value::Null),
            (Value::Unknown, _) | (_, Value::Unknown) => Ok(Value::Unknown),
            (Value::List(items), Value::Number(index)) => {
                let position = if *index < 0.0 {
                    index + items.len() as f64
                } else {
                    *index
                };
                match items.get(position as usize) {
                    Some(item) if position >= 0.0 && position.fract() == 0.0 => Ok(item.clone()),
                    _ => Err(ValueError::NoIndex {
                        items: items.len(),
                        index: *index,
                    }),
                }
            }
            (Value::List(items), Value::Text(_)) => items
                .iter()
                .map(|item| self.index(item, key))
                .collect::<Result<_, _>>()
                .map(Value::List),
            (Value::Record(fields), Value::Text(name)) => {
                fields.get(&**name).cloned().ok_or_else(|| {
                    let known: Vec<_> = fields
                        .keys()
                        .take(10)
                        .map(|name| format!("{name:.40}"))
                        .collect();
                    ValueError::NoField {
                        name: format!("{name:.40}"),
                        known,
                    }
                })
            }
            _ => Err(ValueError::NotIndexable {
                excerpt: self.excerpt(key),
                kind: base.kind(),
            }),
        }
    }

    fn binary(
        &self,
        operator: Operator,
        (left, right): (&Expression, &Expression),
        scope: &Scope,
    ) -> Evaluated {
        // Short-circuit with three-valued logic: `false and unknown` is false, and `true or
        // unknown` is true, in either order.
        if let Operator::And | Operator::Or = operator {
            let deciding = Some(operator == Operator::Or);
            let first = self.condition(left, scope)?;
            let second = if first == deciding {
                first
            } else {
                self.condition(right, scope)?
            };
            let result = if second == deciding {
                second
            } else {
                first.and(second)
            };
            return Ok(result.map_or(Value::Unknown, Value::Bool));
        }

        let left = self.evaluate(left, scope)?;
        if operator == Operator::Default {
            return if left == Value::Null {
                self.evaluate(right, scope)
            } else {
                Ok(left)
            };
        }

        let right = self.evaluate(right, scope)?;
        if let Operator::Equal | Operator::NotEqual = operator {
            let left = self.bounded(left)?;
            let right = self.bounded(right)?;
            let holds =
                Value::Bool(self.are_equal(&left, &right)? == (operator == Operator::Equal));
            return Ok(if left.is_known() && right.is_known() {
                holds
            } else {
                Value::Unknown
            });
        }

        self.strict(vec![left, right], |operands| match operands {
            [Value::Number(left), Value::Number(right)] => calculate(operator, *left, *right),
            _ => Err(ValueError::NotNumbers {
                kinds: kinds(operands),
            }),
        })
    }

    fn apply(&self, function: Function, arguments: &[Value]) -> Evaluated {
        Ok(match (function, arguments) {
            (Function::Contains, [Value::List(items), wanted]) => {
                let mut comparisons = items.iter().map(|item| self.are_equal(item, wanted));
                Value::Bool(
                    comparisons
                        .find(|it| *it != Ok(false))
                        .unwrap_or(Ok(false))?,
                )
            }
            (Function::Contains, [text, part]) => {
                Value::Bool(self.as_text(text)?.contains(&*self.as_text(part)?))
            }
            (Function::Flatten, [Value::List(items)]) => {
                let inner = items.iter().flat_map(|item| match item {
                    Value::List(inner) => &**inner,
                    other => std::slice::from_ref(other),
                });
                Value::List(
                    inner
                        .filter(|item| **item != Value::Null)
                        .cloned()
                        .collect(),
                )
            }
            (Function::Json, [text]) => {
                let text = self.as_text(text)?;
                self.charge(
                    text.len() * VALUE_BYTES / 2 + text.matches('{').count() * RECORD_BYTES,
                )?;
                Value::parse_json(&text)?
            }
            (Function::Len, [Value::List(items)]) => Value::Number(items.len() as f64),
            (Function::Len, [Value::File(blob)]) => Value::Number(blob.size as f64),
            (Function::Len, [Value::Text(text)]) => Value::Number(text.len() as f64),
            (Function::Lines, [text]) => {
                let text = self.as_text(text)?;
                self.charge(text.lines().count() * VALUE_BYTES)?;
                Value::List(
                    text.lines()
                        .filter(|line| !line.trim().is_empty())
                        .map(Value::text)
                        .collect(),
                )
            }
            (Function::Range, [Value::Number(count)])
                if !(0.0..=ITEMS_MAX as f64).contains(count) =>
            {
                return Err(ValueError::InvalidRange(*count));
            }
            (Function::Range, [Value::Number(count)]) => self.bounded(Value::List(
                (0..*count as u32)
                    .map(|number| Value::Number(number.into()))
                    .collect(),
            ))?,
            (Function::Sum, [Value::List(items)]) => {
                let add = |sum, item: &Value| match item {
                    Value::Number(number) => Ok(sum + number),
                    Value::Bool(truth) => Ok(sum + f64::from(*truth)),
                    Value::Null => Ok(sum),
                    other => Err(ValueError::NotSummable { kind: other.kind() }),
                };
                finite(items.iter().try_fold(0.0, add)?)?
            }
            (Function::Trim, [text]) => Value::text(self.as_text(text)?.trim()),
            _ => {
                return Err(ValueError::WrongArguments {
                    function: function.name(),
                    kinds: kinds(arguments),
                });
            }
        })
    }

    /// Compares two values. Texts and files are equal if their bytes are.
    fn are_equal(&self, left: &Value, right: &Value) -> Result<bool, ValueError> {
        let all = |pairs: &mut dyn Iterator<Item = (&Value, &Value)>| {
            pairs
                .map(|(left, right)| self.are_equal(left, right))
                .find(|it| *it != Ok(true))
                .unwrap_or(Ok(true))
        };

        Ok(match (left, right) {
            (Value::Text(text), Value::File(blob)) | (Value::File(blob), Value::Text(text)) => {
                text.len() as u64 == blob.size
                    && self
                        .charge(text.len())
                        .map(|()| BlobRef::of(text.as_bytes()))?
                        == *blob
            }
            (Value::List(left), Value::List(right)) => {
                left.len() == right.len() && all(&mut left.iter().zip(&**right))?
            }
            (Value::Record(left), Value::Record(right)) => {
                left.keys().eq(right.keys()) && all(&mut left.values().zip(right.values()))?
            }
            _ => left == right,
        })
    }

    fn convert(&self, value: &Value, kind: &Type) -> Evaluated {
        let is_whole = |number: &f64, min: i64, max: i64| {
            number.fract() == 0.0 && (min..=max).contains(&(*number as i64))
        };

        Ok(match (kind, value) {
            (Type::Any, _)
            | (_, Value::Null | Value::Unknown)
            | (Type::Bool, Value::Bool(_))
            | (Type::Number, Value::Number(_))
            | (Type::Text, Value::Text(_) | Value::File(_))
            | (Type::Directory, Value::Directory(_))
            | (Type::Record(_), Value::Record(_)) => value.clone(),
            (Type::Integer { min, max }, Value::Number(number)) if is_whole(number, *min, *max) => {
                value.clone()
            }
            (Type::Size | Type::Duration, Value::Number(number)) if *number >= 0.0 => value.clone(),
            (Type::Choice(choices), Value::Text(text))
                if choices.iter().any(|choice| **choice == **text) =>
            {
                value.clone()
            }
            (Type::Text, _) if !value.is_known() => Value::Unknown,
            (Type::Text, _) => Value::Text(self.as_text(value)?),
            (Type::List(kind), Value::List(items)) => Value::List(
                items
                    .iter()
                    .map(|item| self.convert(item, kind))
                    .collect::<Result<_, _>>()?,
            ),
            (Type::Map(kind), Value::Record(fields)) => {
                self.charge(RECORD_BYTES)?;
                let fields = fields
                    .iter()
                    .map(|(name, field)| Ok((name.as_str(), self.convert(field, kind)?)));
                Value::record(fields.collect::<Result<Vec<_>, ValueError>>()?)
            }
            _ => {
                return Err(ValueError::WrongType {
                    expected: kind.clone(),
                    kind: value.kind(),
                    excerpt: self.excerpt(value),
                });
            }
        })
    }
}

/// The contents for constants, which contain no files.
pub(crate) struct NoFiles;

impl Contents for NoFiles {
    fn read(&self, _: BlobRef) -> Result<Vec<u8>, ValueError> {
        Err(ValueError::Unreadable(Failure::invalid(
            "a constant cannot contain a file",
        )))
    }
}

/// Evaluates an expression without names for the checker, and converts it to a parameter's type.
pub(crate) fn evaluate_constant(expression: &Expression, kind: &Type) -> Evaluated {
    Evaluator::new(Arc::new(NoFiles), PROCESSED_BYTES_MAX).argument(
        expression,
        kind,
        &Scope::default(),
    )
}

fn calculate(operator: Operator, left: f64, right: f64) -> Evaluated {
    let compare =
        |holds: fn(Ordering) -> bool| Ok(Value::Bool(left.partial_cmp(&right).is_some_and(holds)));
    match operator {
        Operator::Less => compare(Ordering::is_lt),
        Operator::LessOrEqual => compare(Ordering::is_le),
        Operator::Greater => compare(Ordering::is_gt),
        Operator::GreaterOrEqual => compare(Ordering::is_ge),
        Operator::Add => finite(left + right),
        Operator::Subtract => finite(left - right),
        Operator::Multiply => finite(left * right),
        Operator::Divide => finite(left / right),
        Operator::Default | Operator::Or | Operator::And | Operator::Equal | Operator::NotEqual => {
            Err(ValueError::NotArithmetic(operator))
        }
    }
}

fn finite(number: f64) -> Evaluated {
    if number.is_finite() {
        Ok(Value::Number(number))
    } else {
        Err(ValueError::NotFinite)
    }
}

fn kinds(values: &[Value]) -> Vec<&'static str> {
    values.iter().map(Value::kind).collect()
}
