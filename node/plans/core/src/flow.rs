//! Static data-flow analysis (taint tracking): which values of a plan can depend on which steps.

use std::collections::BTreeMap;

use crate::expression::Expression;
use crate::program::{Body, OnFailure, Program, Step};
use crate::value::Value;

/// A node of the graph: an argument, a result, or what decides whether and how often a step runs.
pub type Node = usize;

/// The data-flow graph of one program.
pub struct Flow<'a> {
    /// All steps in the order of the source.
    pub steps: Vec<Place<'a>>,
    by_path: BTreeMap<&'a str, usize>,
    /// The nodes that each node's value flows into.
    edges: Vec<Vec<Node>>,
    is_inexact: Vec<bool>,
    /// For each node, the positions of the plan's parameters whose values can reach it.
    parameters: Vec<Vec<usize>>,
}

/// One step and its nodes.
pub struct Place<'a> {
    pub step: &'a Step,
    /// Whether and how often the step runs.
    pub control: Node,
    /// Whether the step's dependencies succeed (`start`), and whether the step itself succeeds
    /// (`end`). Only the analysis of disclosures uses these two.
    pub start: Node,
    end: Node,
    pub result: Node,
    /// The value of `error(step)`. A block's error may quote any step inside it.
    error: Node,
    pub arguments: BTreeMap<&'a str, Node>,
    /// True if the step or an enclosing block has `when`.
    pub is_conditional: bool,
    /// True if the step or an enclosing block has `each` or `repeat`.
    pub is_looped: bool,
}

/// The names in scope, each with a stack of nodes. The last node shadows the others.
type Names<'a> = BTreeMap<&'a str, Vec<Node>>;

impl<'a> Flow<'a> {
    /// Builds the graph. Values that can always differ between the simulation and the run, such as
    /// arguments, are marked inexact at once.
    pub fn new(program: &'a Program, is_scheduled: bool) -> Self {
        let mut flow = Self {
            steps: Vec::new(),
            by_path: BTreeMap::new(),
            edges: Vec::new(),
            is_inexact: Vec::new(),
            parameters: Vec::new(),
        };
        flow.add_block(&program.steps, None, &mut Names::new());
        flow.parameters = flow.reach(0..program.parameters.len(), program.parameters.len());

        for index in 0..flow.steps.len() {
            let Place {
                step,
                control,
                result,
                ..
            } = flow.steps[index];
            let may_skip = step.on_failure != OnFailure::Stop;
            let may_differ = match step.action().map(|action| action.name.as_str()) {
                Some("file.read") => {
                    is_scheduled && word(step, "path").is_some_and(|it| program.inputs.contains(it))
                }
                // The run does not reuse the sample, and another host can return anything.
                Some("wasm.run") => {
                    step.constant("cache") == Some(&Value::Bool(false))
                        && word(step, "on") != Some("local")
                }
                // The owner can skip a write whose outcome is unknown.
                Some("file.write") => true,
                _ => matches!(step.body, Body::Argument),
            };

            if matches!(step.body, Body::Block(_)) && (may_skip || step.retries > 0) {
                // A failure ends such a block early, so the run may reach steps that the simulation
                // has not.
                flow.mark(control);
            } else if may_skip || may_differ {
                flow.mark(result);
            }
        }
        flow
    }

    /// Returns the position in [`Self::steps`] of the step with this path.
    pub fn index(&self, path: &str) -> Option<usize> {
        self.by_path.get(path).copied()
    }

    /// Returns the positions in [`Program::parameters`] of those whose values can reach a node.
    pub fn parameters_of(&self, node: Node) -> &[usize] {
        &self.parameters[node]
    }

    /// Records that the run may get another result for a step than the simulation did.
    pub fn mark_inexact(&mut self, index: usize) {
        self.mark(self.steps[index].result);
    }

    /// Records that the run may get other results for all steps.
    pub fn mark_all_inexact(&mut self) {
        self.is_inexact.fill(true);
    }

    /// Returns whether the node has, so far, had the values that it will have in the run.
    pub fn is_exact(&self, node: Node) -> bool {
        !self.is_inexact[node]
    }

    /// Returns whether all arguments of a step are exact, except for the one named `except`.
    pub fn has_exact_arguments(&self, index: usize, except: Option<&str>) -> bool {
        self.steps[index]
            .arguments
            .iter()
            .all(|(name, node)| Some(*name) == except || self.is_exact(*node))
    }

    /// Returns, for each node, the positions in `sources` of the steps whose results can reach it.
    /// Each list has at most the first `count_max`.
    pub fn reach(&self, sources: impl Iterator<Item = usize>, count_max: usize) -> Vec<Vec<usize>> {
        let mut reaching = vec![Vec::new(); self.edges.len()];
        for (position, source) in sources.enumerate() {
            // If a node's list is full, so are those of all nodes downstream. Each edge is
            // therefore followed at most `count_max` times.
            spread(&self.edges, self.steps[source].result, |node| {
                let is_new =
                    reaching[node].len() < count_max && reaching[node].last() != Some(&position);
                if is_new {
                    reaching[node].push(position);
                }
                is_new
            });
        }
        reaching
    }

    fn mark(&mut self, node: Node) {
        let is_inexact = &mut self.is_inexact;
        spread(&self.edges, node, |node| {
            !std::mem::replace(&mut is_inexact[node], true)
        });
    }

    /// Adds the steps of a block. The checker bounds the depth of the recursion.
    fn add_block(&mut self, steps: &'a [Step], parent: Option<usize>, names: &mut Names<'a>) {
        let mut ends: Vec<Node> = Vec::new();
        for step in steps {
            let index = self.steps.len();
            let result = self.add_step(step, parent, names);
            for need in &step.needs {
                self.edges[ends[*need]].push(self.steps[index].start);
            }
            ends.push(self.add_outcome(index, parent));
            names.entry(&step.name).or_default().push(result);
            if let Some(parent) = parent.filter(|_| step.is_named()) {
                self.edges[result].push(self.steps[parent].result);
            }
        }

        for step in steps {
            if let Some(bindings) = names.get_mut(step.name.as_str()) {
                bindings.pop();
            }
        }
    }

    /// Connects what can make a step fail, and returns the node of its end. A failure keeps later
    /// steps from starting, which a recipient can observe.
    fn add_outcome(&mut self, index: usize, parent: Option<usize>) -> Node {
        let Place {
            step,
            control,
            start,
            end,
            result,
            ref arguments,
            ..
        } = self.steps[index];
        let can_fail_on_result = step.check.is_some() || matches!(step.body, Body::Value(_));

        for cause in arguments.values().copied().chain([control, start]) {
            self.edges[cause].push(end);
        }
        if can_fail_on_result {
            self.edges[result].push(end);
        }

        if step.repeat.is_some() || step.retries > 0 {
            self.edges[end].push(start);
        }
        if let Some(parent) = parent {
            self.edges[self.steps[parent].start].push(start);
            self.edges[end].push(self.steps[parent].end);
        }
        end
    }

    /// Adds a step, and returns the node of its result.
    fn add_step(&mut self, step: &'a Step, parent: Option<usize>, names: &mut Names<'a>) -> Node {
        let index = self.steps.len();
        let [items, control, start, end, result, error] = [(); 6].map(|()| self.node());
        let outer = parent.map(|parent| &self.steps[parent]);
        let is_conditional = step.when.is_some() || outer.is_some_and(|outer| outer.is_conditional);
        let is_looped = step.each.is_some()
            || step.repeat.is_some()
            || outer.is_some_and(|outer| outer.is_looped);

        if let Some(outer) = outer {
            self.edges[outer.control].push(control);
        }
        self.edges[items].push(control);
        self.edges[control].push(result);
        self.edges[result].push(error);
        // The failure of any step in a skipped block makes the block's result null.
        if matches!(step.body, Body::Block(_)) && step.on_failure != OnFailure::Stop {
            self.edges[error].push(result);
        }
        if let Some(parent) = parent {
            self.edges[error].push(self.steps[parent].error);
        }

        self.steps.push(Place {
            step,
            control,
            start,
            end,
            result,
            error,
            arguments: BTreeMap::new(),
            is_conditional,
            is_looped,
        });
        self.by_path.insert(&step.path, index);

        let mut bound = Vec::new();
        let mut bind = |names: &mut Names<'a>, name: &'a str, node| {
            names.entry(name).or_default().push(node);
            bound.push(name);
        };

        if let Some(each) = &step.each {
            self.connect(each, items, names);
            bind(names, "item", items);
            bind(names, "index", items);
        }
        if let Some(when) = &step.when {
            self.connect(when, control, names);
        }
        if step.repeat.is_some() {
            bind(names, "previous", result);
        }

        match &step.body {
            Body::Argument => {}
            Body::Value(expression) => self.connect(expression, result, names),
            Body::Block(steps) => self.add_block(steps, Some(index), names),
            Body::Call { arguments, .. } => {
                for (name, expression) in arguments {
                    let node = self.node();
                    self.connect(expression, node, names);
                    self.edges[node].push(result);
                    self.steps[index].arguments.insert(name, node);
                }
            }
        }

        bind(names, "result", result);
        if let Some(until) = &step.until {
            self.connect(until, control, names);
        }
        if let Some(check) = &step.check {
            self.connect(check, result, names);
        }

        for name in bound {
            if let Some(bindings) = names.get_mut(name) {
                bindings.pop();
            }
        }
        result
    }

    fn node(&mut self) -> Node {
        self.edges.push(Vec::new());
        self.is_inexact.push(false);
        self.edges.len() - 1
    }

    /// Adds an edge to `to` from each name in an expression.
    fn connect(&mut self, expression: &Expression, to: Node, names: &Names<'a>) {
        let mut open = vec![expression];
        while let Some(expression) = open.pop() {
            match expression {
                Expression::Constant(_) => {}
                Expression::Name(name) => {
                    if let Some(from) = names.get(name.as_str()).and_then(|nodes| nodes.last()) {
                        self.edges[*from].push(to);
                    }
                }
                Expression::Error(name) => {
                    let Some(result) = names.get(name.as_str()).and_then(|nodes| nodes.last())
                    else {
                        continue;
                    };
                    // Nodes are numbered in step order, so the steps are sorted by `result`.
                    if let Ok(index) = self
                        .steps
                        .binary_search_by_key(result, |place| place.result)
                    {
                        self.edges[self.steps[index].error].push(to);
                    }
                }
                Expression::Template(parts)
                | Expression::List(parts)
                | Expression::Function(_, parts) => {
                    open.extend(parts);
                }
                Expression::Record(fields) => open.extend(fields.iter().map(|(_, field)| field)),
                Expression::Index(left, right) | Expression::Binary(_, left, right) => {
                    open.extend([&**left, right])
                }
                Expression::Not(operand) => open.push(operand),
            }
        }
    }
}

/// Returns an argument if it is a constant text.
pub fn word<'a>(step: &'a Step, name: &str) -> Option<&'a str> {
    if let Value::Text(text) = step.constant(name)? {
        Some(text)
    } else {
        None
    }
}

/// Visits `start` and follows the edges of each node for which `visit` returns true.
fn spread(edges: &[Vec<Node>], start: Node, mut visit: impl FnMut(Node) -> bool) {
    let mut open = vec![start];
    while let Some(node) = open.pop() {
        if visit(node) {
            open.extend(&edges[node]);
        }
    }
}
