//! Keeps the paths of a plan inside its folder, and inserts the steps that read them.

use std::collections::BTreeMap;

use mesh30k_types::blob::check_path;

use super::checker::{Checker, Typed};
use super::kind::Kind;
use crate::api::Diagnostic;
use crate::expression::Expression;
use crate::program::Body;
use crate::syntax::{Form, Node, Span, clip, is_invisible, quote, suggest};
use crate::types::Type;
use crate::value::Value;

impl Checker<'_> {
    /// Checks `file(PATH)`.
    pub(super) fn file(&mut self, node: &Node) -> Typed {
        let typed = self.expression(node);
        match (typed.text(), typed.constant()) {
            (Some(path), _) => self.implied_read(path, node.span),
            (_, Some(Value::Unknown)) => typed,
            _ => self.report(
                node.span
                    .error("the path in file() must be a constant text")
                    .help(
                        "to process many files, read their directory: \
                         each=file.list(from=file(\"DIRECTORY\"))",
                    ),
            ),
        }
    }

    /// Returns the result of the step that reads a path. All blocks share that step, because a file
    /// does not change during a run.
    pub(super) fn implied_read(&mut self, path: &str, span: Span) -> Typed {
        let argument = self.read_path(
            &Typed::new(Expression::Constant(Value::text(path)), Kind::Text),
            span,
        );
        let Some(path) = argument.text() else {
            return argument;
        };

        let name = format!("file({})", quote(path));
        if !self.implied_reads.contains_key(path) {
            let Some(action) = self.action("file.read", span) else {
                return Typed::invalid();
            };
            let mut step = self.new_step(name.clone(), span);
            step.path = name.clone();
            step.is_implied = true;
            step.text = format!("file.read(path={})", quote(path));
            step.body = Body::Call {
                action,
                arguments: BTreeMap::from([("path".to_owned(), argument.expression.clone())]),
            };
            let top = self.outer.first_mut().unwrap_or(&mut self.frame);
            self.implied_reads.insert(path.to_owned(), top.steps.len());
            top.steps.push(step);
        }

        self.outer
            .first_mut()
            .unwrap_or(&mut self.frame)
            .needs
            .extend(self.implied_reads.get(path));
        Typed {
            expression: Expression::Name(name),
            kind: Kind::Content,
            file: Some(path.into()),
        }
    }

    pub(super) fn read_path(&mut self, typed: &Typed, span: Span) -> Typed {
        let path = self.constant_path(typed, span);
        self.read_paths.extend(path.text().map(str::to_owned));
        path
    }

    /// Checks the path of a `file.write`. A computed path must start with a constant directory and
    /// a `/`. The run rejects `..`, so the path cannot leave that directory.
    pub(super) fn write_path(&mut self, mut typed: Typed, span: Span) -> Typed {
        if typed.constant().is_some() {
            return self.constant_path(&typed, span);
        }

        if let Expression::Template(parts) = &mut typed.expression
            && let Some(Expression::Constant(Value::Text(start))) = parts.first_mut()
            && start.trim_start_matches("./").contains('/')
        {
            *start = start.trim_start_matches("./").into();
            let sample = parts.iter().map(|part| {
                if let Expression::Constant(Value::Text(it)) = part {
                    &**it
                } else {
                    "*"
                }
            });
            return match normalize(&sample.collect::<String>(), span) {
                Ok(_) => typed,
                Err(error) => self.report(error),
            };
        }

        let help =
            "write it like \"out/${name}.txt\", so that an approver can see where the plan writes";
        self.report(
            span.error("a computed path must start with a constant directory")
                .help(help),
        )
    }

    /// Checks `inputs`, after all steps.
    pub(super) fn inputs(&mut self, node: &Node) -> Vec<String> {
        let typed = self.constant(node, &Type::List(Box::new(Type::Text)), "`inputs`");
        let Some(Value::List(items)) = typed.constant() else {
            return Vec::new();
        };
        let mut paths = Vec::new();

        // After an earlier mistake, `read_paths` may be incomplete.
        let has_all_reads = self.diagnostics.is_empty();
        for (index, item) in items.iter().enumerate() {
            let span = if let Form::List(nodes) = &node.form {
                nodes[index].span
            } else {
                node.span
            };

            let Value::Text(path) = item else { continue };
            match normalize(path, span) {
                _ if self.has_stopped() => break,
                Err(error) => _ = self.report(error),
                Ok(path) if self.program_paths.contains(path) => {
                    let help = "an input may change without a new approval, and a program must not";
                    self.report(
                        span.error(format!("the program `{}` cannot be an input", clip(path)))
                            .help(help),
                    );
                }
                Ok(path) if !self.read_paths.contains(path) && has_all_reads => {
                    let help = suggest(path, self.read_paths.iter().map(String::as_str));
                    self.report(
                        span.error(format!("the plan does not read the input `{}`", clip(path)))
                            .help(help),
                    );
                }
                Ok(path) => paths.push(path.to_owned()),
            }
        }
        paths
    }

    fn constant_path(&mut self, typed: &Typed, span: Span) -> Typed {
        match normalize(typed.text().unwrap_or_default(), span) {
            Ok(path) => Typed::new(Expression::Constant(Value::text(path)), Kind::Text),
            Err(error) => self.report(error),
        }
    }
}

/// Returns a path in the plan's folder, without a leading `./` and a trailing `/`.
fn normalize(written: &str, span: Span) -> Result<&str, Diagnostic> {
    let path = written.trim_start_matches("./");
    let path = path.strip_suffix('/').unwrap_or(path);

    let outside = "a plan can use only files in its own folder; move or copy the file there";
    let (problem, help) = if written.contains("://") {
        (
            "is a URL",
            "download the file first, or use a tool of an MCP server",
        )
    } else if written.starts_with('/') || written.starts_with("~/") {
        ("is absolute", outside)
    } else if path.split('/').any(|name| name == "..") {
        ("contains `..`", outside)
    } else if path.is_empty() || path == "." {
        (
            "names no file",
            "name a file or a directory inside the plan's folder",
        )
    } else if path.split('/').any(|name| name.starts_with('.')) {
        (
            "has a hidden name",
            "a plan cannot use names that start with `.`",
        )
    } else if check_path(path).is_err() || path.contains(is_invisible) {
        (
            "is invalid or too long",
            "separate names with one `/`, and use no backslashes or control characters",
        )
    } else {
        return Ok(path);
    };

    Err(span
        .error(format!("the path \"{}\" {problem}", clip(written)))
        .help(help))
}
