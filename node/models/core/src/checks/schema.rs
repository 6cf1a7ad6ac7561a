//! JSON Schema validation with a bound on its cost.
//!
//! A small schema can take exponential time through nested references, or overflow the stack
//! through recursive ones. The validator has no limits, so [`Walk`] measures the schema with its
//! references expanded before the validator sees it.

use std::collections::BTreeSet;

use boon::{Compiler, SchemaIndex, Schemas, SchemeUrlLoader};
use mesh30k_types::json::parse_untrusted;
use serde_json::{Value, json};

use super::{RuleError, patterns};

pub(super) const SCHEMA_BYTES_MAX: usize = 32 << 10;
/// Limits for a schema whose references are expanded.
pub(super) const SUBSCHEMAS_MAX: usize = 10_000;
pub(super) const DEPTH_MAX: usize = 48;
/// Maximum total length of the JSON pointers to a schema's values. The validator stores a pointer
/// for each subschema and each error, so one long key above many values is copied thousands of
/// times.
pub(super) const POINTER_BYTES_MAX: usize = 1 << 20;
/// Bytes of memory per byte of a pointer. The validator keeps several copies, some of them
/// percent-encoded.
const POINTER_MEMORY_FACTOR: usize = 6;
/// Maximum number of patterns in all schemas of a list of checks.
pub(super) const PATTERNS_MAX: usize = 64;
/// The validator compiles a pattern with Unicode classes, so it takes more memory than
/// [`patterns::compile`] allows.
const PATTERN_MEMORY_BYTES: usize = 1 << 20;
/// The memory that a compiled subschema takes.
const SUBSCHEMA_MEMORY_BYTES: usize = 1 << 10;
/// Maximum number of pairs of a subschema and a value that one validation may compare.
const STEPS_MAX: usize = 500_000;
/// Like [`STEPS_MAX`], for a validation that reports where the answer fails. Each pair can then
/// allocate an error of over 1 KiB.
const EXPLAINED_STEPS_MAX: usize = 20_000;
const LOCATION: &str = "urn:mesh30k:check";
const VERDICT_LOCATION: &str = "urn:mesh30k:verdict";
/// Keywords that change how references resolve, so [`Walk`] would measure the wrong subschema.
const UNSUPPORTED: [&str; 4] = [
    r#""$id":""#,
    r#""$dynamicRef":""#,
    r#""$recursiveRef":""#,
    "draft-04",
];

/// A compiled JSON Schema.
pub(super) struct Schema {
    schemas: Schemas,
    root: SchemaIndex,
    /// Accepts the same values as `root`, but as the condition of an `if`, for which the validator
    /// describes no errors.
    verdict: SchemaIndex,
    /// The most subschemas that can apply to one value.
    width: usize,
    /// An estimate of the memory that the compiled schema takes.
    pub(super) memory_bytes: usize,
}

/// A traversal of a schema that follows its references.
struct Walk<'a> {
    root: &'a Value,
    subschemas: usize,
    /// The addresses of the patterns. The validator compiles each once, however many references
    /// lead to it.
    patterns: BTreeSet<*const u8>,
    patterns_max: usize,
}

impl Schema {
    /// Compiles a schema, and subtracts its patterns from `patterns_left`.
    pub(super) fn compile(schema: &Value, patterns_left: &mut usize) -> Result<Self, RuleError> {
        let mut schema = schema.clone();
        if let Some(fields) = schema.as_object_mut() {
            fields.remove("$id");
        }

        let text = schema.to_string();
        if text.len() > SCHEMA_BYTES_MAX {
            return Err(RuleError::SchemaTooLong(text.len()));
        }
        if let Some(word) = UNSUPPORTED.into_iter().find(|word| text.contains(word)) {
            return Err(RuleError::Unsupported(word.trim_matches(['"', ':'])));
        }
        let pointer_bytes = pointer_bytes_of(&schema, 0);
        if pointer_bytes > POINTER_BYTES_MAX {
            return Err(RuleError::PointersTooLong(pointer_bytes));
        }

        let mut walk = Walk {
            root: &schema,
            subschemas: 0,
            patterns: BTreeSet::new(),
            patterns_max: *patterns_left,
        };
        let width = walk.width(&schema, 0)?;
        *patterns_left = patterns_left.saturating_sub(walk.patterns.len());

        let pattern_bytes = walk.patterns.len().saturating_mul(PATTERN_MEMORY_BYTES);
        let memory_bytes = walk
            .subschemas
            .saturating_mul(SUBSCHEMA_MEMORY_BYTES)
            .saturating_add(pattern_bytes);
        let memory_bytes =
            memory_bytes.saturating_add(pointer_bytes.saturating_mul(POINTER_MEMORY_FACTOR));

        let mut compiler = Compiler::new();
        let mut schemas = Schemas::new();
        // The default loader reads files.
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        let describe = |error: boon::CompileError| {
            RuleError::SchemaSyntax(
                format!("{error:#}")
                    .replace(LOCATION, "schema")
                    .replace('\n', " "),
            )
        };
        compiler.add_resource(LOCATION, schema).map_err(describe)?;
        let root = compiler.compile(LOCATION, &mut schemas).map_err(describe)?;

        // A second schema wraps the first, for answers that are too large to explain a failure.
        let verdict = json!({ "if": { "$ref": LOCATION }, "else": false });
        compiler
            .add_resource(VERDICT_LOCATION, verdict)
            .map_err(describe)?;
        let verdict = compiler
            .compile(VERDICT_LOCATION, &mut schemas)
            .map_err(describe)?;

        Ok(Self {
            schemas,
            root,
            verdict,
            width,
            memory_bytes,
        })
    }

    /// Returns why `text` does not match the schema. The reason names a location in the schema and
    /// never one in the answer, because even a key can be a secret.
    pub(super) fn failure(&self, text: &[u8]) -> Option<String> {
        let Ok(value) = parse_untrusted::<Value>(text) else {
            return Some("the answer is not JSON".to_owned());
        };

        let size = size_of(&value);
        let limit = STEPS_MAX.checked_div(self.width).unwrap_or(STEPS_MAX);
        if size > limit {
            return Some(format!(
                "the answer has about {size} JSON values; the limit for this schema is {limit}"
            ));
        }
        if size.saturating_mul(self.width) > EXPLAINED_STEPS_MAX {
            let is_invalid = self.schemas.validate(&value, self.verdict).is_err();
            return is_invalid.then(|| {
                "the answer does not match the schema, and is too large to say where".to_owned()
            });
        }

        let error = self.schemas.validate(&value, self.root).err()?;
        let cause = std::iter::successors(Some(&error), |error| error.causes.first())
            .last()
            .unwrap_or(&error);
        let place = cause
            .schema_url
            .split_once('#')
            .map_or("", |(_, pointer)| pointer);
        let keyword = cause
            .kind
            .keyword_path()
            .map(|path| format!("/{}", path.keyword))
            .unwrap_or_default();
        Some(format!(
            "the answer does not match the schema at #{place}{keyword}"
        ))
    }
}

impl<'a> Walk<'a> {
    /// Returns an upper bound on the number of subschemas of `schema` that apply to any one value.
    fn width(&mut self, schema: &'a Value, depth: usize) -> Result<usize, RuleError> {
        self.subschemas = self.subschemas.saturating_add(1);
        if depth > DEPTH_MAX {
            return Err(RuleError::SchemaTooDeep);
        }
        if self.subschemas > SUBSCHEMAS_MAX {
            return Err(RuleError::TooManySubschemas);
        }

        let depth = depth.saturating_add(1);
        let mut total = usize::from(!schema.is_string());
        for item in schema.as_array().into_iter().flatten() {
            total = total.saturating_add(self.width(item, depth)?);
        }
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            total = total.saturating_add(self.keyword_width(keyword, value, depth)?);
        }
        Ok(total)
    }

    fn keyword_width(
        &mut self,
        keyword: &str,
        value: &'a Value,
        depth: usize,
    ) -> Result<usize, RuleError> {
        let members = || value.as_object().into_iter().flatten();
        let mut widths = || {
            members()
                .map(|(_, member)| self.width(member, depth))
                .collect::<Result<Vec<_>, _>>()
        };
        Ok(match (keyword, value) {
            // Any one value belongs to at most one property, so only the widest counts.
            ("properties", _) => widths()?.into_iter().max().unwrap_or(0),
            ("$defs" | "definitions", _) => widths().map(|_| 0)?,
            ("dependencies" | "dependentSchemas", _) => widths()?.into_iter().sum(),
            ("patternProperties", _) => {
                let width = widths()?.into_iter().sum();
                members()
                    .try_for_each(|(pattern, _)| self.add_pattern(pattern))
                    .map(|()| width)?
            }
            ("pattern", Value::String(pattern)) => self.add_pattern(pattern).map(|()| 1)?,
            ("$ref", Value::String(target)) => {
                let pointer = target
                    .strip_prefix('#')
                    .filter(|pointer| !pointer.contains('%'));
                let referenced = pointer.and_then(|pointer| self.root.pointer(pointer));
                let missing = || RuleError::UnresolvedReference(target.clone());
                self.width(referenced.ok_or_else(missing)?, depth)?
            }
            ("const" | "enum" | "required", _) => size_of(value) / 16,
            ("default" | "examples", _) | (_, Value::Number(_)) => 0,
            _ => self.width(value, depth)?,
        })
    }

    fn add_pattern(&mut self, pattern: &'a str) -> Result<(), RuleError> {
        if self.patterns.insert(pattern.as_ptr()) {
            patterns::compile(pattern).or_else(|_| patterns::compile(&format!("(?u){pattern}")))?;
        }
        if self.patterns.len() > self.patterns_max {
            return Err(RuleError::TooManyPatterns);
        }
        Ok(())
    }
}

/// Returns the total length of the JSON pointers to `value` and to all values nested in it, without
/// the digits of array indices. `own_bytes` is the length of the pointer to `value`. The parser
/// limits the depth of the recursion.
fn pointer_bytes_of(value: &Value, own_bytes: usize) -> usize {
    let prefix_bytes = own_bytes.saturating_add(1);
    let items = value
        .as_array()
        .into_iter()
        .flatten()
        .map(|item| pointer_bytes_of(item, prefix_bytes));
    let fields = value.as_object().into_iter().flatten();
    let fields =
        fields.map(|(key, field)| pointer_bytes_of(field, prefix_bytes.saturating_add(key.len())));
    items.chain(fields).fold(own_bytes, usize::saturating_add)
}

/// Counts the values in `value`. A long string counts as several. The parser limits the depth of
/// the recursion.
fn size_of(value: &Value) -> usize {
    let inner: usize = match value {
        Value::String(text) => text.len() / 256,
        Value::Array(items) => items.iter().map(size_of).sum(),
        Value::Object(fields) => fields
            .iter()
            .map(|(key, value)| size_of(value).saturating_add(key.len() / 256))
            .sum(),
        _ => 0,
    };
    inner.saturating_add(1)
}
