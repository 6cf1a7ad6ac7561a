//! Parses the statements of the text form, and assigns comments to them.

use super::cursor::{Cursor, Parsed, known_name};
use super::tree::{
    BLOCK_DEPTH_MAX, Block, Body, Comments, Form, MODIFIERS, Plan, SETTINGS, Span, Statement,
};

impl Cursor<'_> {
    pub(super) fn plan(&mut self) -> Parsed<Plan> {
        let mut plan = Plan::default();
        if !self.is_at_assignment() && self.eat("plan") {
            self.expect("(")?;
            plan.settings = self.arguments()?;
            for field in &plan.settings {
                known_name(&field.name, "setting", &SETTINGS)?;
            }
            plan.comments = self.end_of_statement()?;
        }
        plan.block = self.block(0)?;
        if self.rest().is_empty() {
            Ok(plan)
        } else {
            Err(self.unexpected("a step"))
        }
    }

    fn block(&mut self, depth: usize) -> Parsed<Block> {
        let mut statements = Vec::new();
        while !self.is_at_end_of_block() {
            if !self.eat(";") {
                statements.push(self.statement(depth)?);
            }
        }
        Ok(Block {
            statements,
            end_comments: self.comments.drain(..).map(|(_, line)| line).collect(),
        })
    }

    fn statement(&mut self, depth: usize) -> Parsed<Statement> {
        let span = self.ahead(self.peek_path().len());
        let mut name = None;
        if span.start == span.end {
            return Err(self.unexpected("a step"));
        }

        if self.is_at_assignment() {
            name = Some(self.name("a name")?);
            self.expect("=")?;
        } else if self.peek_path() == "plan" {
            return Err(
                span.error("`plan(..)` must be the first statement, and can occur only once")
            );
        }

        if self.eat("do") {
            let modifiers = if self.eat("(") {
                self.arguments()?
            } else {
                Vec::new()
            };
            for field in &modifiers {
                known_name(&field.name, "modifier", &MODIFIERS)?;
            }

            let open = self.ahead(1);
            self.expect("{")?;
            let mut comments = self.take_comments();
            let block = self.block(deeper(depth, span)?)?;
            if !self.eat("}") {
                return Err(open.error("the block has no closing `}`"));
            }
            self.eat(";");

            let closing = self.take_comments();
            comments
                .above
                .extend(closing.above.into_iter().chain(closing.trailing));
            return Ok(Statement {
                comments,
                name,
                body: Body::Block(modifiers, block),
                span,
            });
        }

        let node = self.expression()?;
        if name.is_none() && !matches!(node.form, Form::Call(..)) {
            let help = "a step is `NAME = VALUE;`, a call such as `file.write(..);`, or a block \
                `do(..) { .. }`";
            return Err(node
                .span
                .error("expected a step, but found a value without a name")
                .help(help));
        }

        Ok(Statement {
            comments: self.end_of_statement()?,
            name,
            body: Body::Node(node),
            span,
        })
    }

    fn is_at_end_of_block(&self) -> bool {
        self.rest().is_empty() || self.rest().starts_with('}')
    }

    /// Parses the end of a statement, and returns its comments. The `;` is optional at the end of a
    /// line, because no statement can be read as the continuation of another.
    fn end_of_statement(&mut self) -> Parsed<Comments> {
        if self.eat(";") || self.is_on_new_line() || self.is_at_end_of_block() {
            return Ok(self.take_comments());
        }
        Err(self.unexpected("`;`"))
    }

    /// Takes the comments up to the end of the last token's line.
    fn take_comments(&mut self) -> Comments {
        let count = self
            .comments
            .partition_point(|(at, _)| *at < self.token_end);
        let above = self.comments.drain(..count).map(|(_, line)| line).collect();
        let between = self
            .comments
            .first()
            .and_then(|(at, _)| self.source.get(self.token_end..*at));
        let is_on_same_line = between.is_some_and(|between| !between.contains(['\n', '\r']));
        let trailing = if is_on_same_line {
            Some(self.comments.remove(0).1)
        } else {
            None
        };
        Comments { above, trailing }
    }
}

/// Returns the depth of the steps in a block.
pub(super) fn deeper(depth: usize, span: Span) -> Parsed<usize> {
    if depth < BLOCK_DEPTH_MAX {
        return Ok(depth + 1);
    }
    Err(span
        .error(format!(
            "blocks are nested more than {BLOCK_DEPTH_MAX} levels deep"
        ))
        .help("move this block outwards"))
}
