//! Control flow: one function for each modifier, from the outermost to the innermost.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use mesh30k_types::failure::Failure;

use super::evaluate::Evaluated;
use super::scope::{Scope, error_name};
use super::{Call, Decision, FailedStep, Request, Shared, VISITS_MAX};
use crate::action::Action;
use crate::api::StepProgress;
use crate::expression::Expression;
use crate::program::{Body, ITEMS_MAX, OnFailure, Step};
use crate::value::{Fields, Value, ValueError};

/// A step's result. An error propagates to the nearest enclosing block that handles failures.
type Outcome = Result<Value, Failure>;

impl Shared {
    /// Runs each step as soon as the steps that it needs have their results. After a failure, it
    /// starts no more steps that need the failed one, but lets all others finish.
    pub(super) fn block<'a>(&'a self, steps: &'a [Step], scope: Scope) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let mut missing: Vec<usize> = steps.iter().map(|step| step.needs.len()).collect();
            let mut dependents = vec![Vec::new(); steps.len()];
            for (index, step) in steps.iter().enumerate() {
                for need in &step.needs {
                    dependents[*need].push(index);
                }
            }

            let mut ready: VecDeque<usize> = (0..steps.len())
                .filter(|index| missing[*index] == 0)
                .collect();
            let mut results = vec![Value::Null; steps.len()];
            let mut errors = BTreeMap::new();
            // The name and the value of `error(step)`, for the steps where it is not null.
            let mut handled = BTreeMap::<usize, (String, Value)>::new();
            let mut running = FuturesUnordered::new();

            loop {
                self.reserve(ready.len()).await;
                running.extend(ready.drain(..).map(|index| {
                    let step = &steps[index];
                    let separator = if scope.id.is_empty() { "" } else { "/" };
                    let needs = step
                        .needs
                        .iter()
                        .map(|need| (steps[*need].name.as_str(), results[*need].clone()));
                    let mut values: Vec<(&str, Value)> = needs.collect();
                    for need in &step.needs {
                        if let Some((name, error)) = handled.get(need) {
                            values.push((name.as_str(), error.clone()));
                        }
                    }

                    let mut inner = scope.enter(&format!("{separator}{}", step.name), values);
                    inner.skipped_after = Arc::default();
                    let skipped_after = Arc::clone(&inner.skipped_after);
                    self.each(step, inner)
                        .map(move |outcome| (index, outcome, skipped_after))
                }));

                match running.next().await {
                    None => break,
                    Some((index, Err(failure), _)) => _ = errors.insert(index, failure),
                    Some((index, Ok(result), skipped_after)) => {
                        if let Some(error) =
                            self.evaluator
                                .error(&steps[index], &result, skipped_after.get())
                        {
                            handled.insert(index, (error_name(&steps[index].name), error));
                        }

                        if scope.id.is_empty() {
                            self.state()
                                .results
                                .insert(steps[index].name.clone(), result.clone());
                        }
                        results[index] = result;

                        for &dependent in &dependents[index] {
                            missing[dependent] -= 1;
                            if missing[dependent] == 0 {
                                ready.push_back(dependent);
                            }
                        }
                    }
                }
            }

            // If several steps have failed, the error is that of the first one in the source.
            let named = steps
                .iter()
                .zip(results)
                .filter(|(step, _)| step.is_named());
            let result = Value::record(named.map(|(step, result)| (step.name.as_str(), result)));
            match errors.into_values().next() {
                Some(error) => Err(error),
                None => Ok(result),
            }
        })
    }

    async fn each(&self, step: &Step, scope: Scope) -> Outcome {
        let Some(each) = &step.each else {
            self.count(step, |progress| progress.total += 1);
            return self.when(step, scope).await;
        };

        let item = |index: Value, item, suffix: &str| {
            scope.enter(suffix, [("item", item), ("index", index)])
        };
        let items = self
            .guard(step, &scope, 0, |scope| async move {
                self.read(|| self.items(each, &scope)).await
            })
            .await;

        match items {
            Ok(Value::List(items)) => {
                self.visit(items.len()).await;
                self.reserve(items.len()).await;
                self.count(step, |progress| progress.total += items.len() as u32);

                let runs = (0..items.len()).map(|index| {
                    let scope = item(
                        Value::Number(index as f64),
                        items[index].clone(),
                        &format!("[{index}]"),
                    );
                    self.when(step, scope)
                });
                let outcomes =
                    stream::iter(runs).buffered(if step.is_serial { 1 } else { ITEMS_MAX });
                outcomes
                    .collect::<Vec<_>>()
                    .await
                    .into_iter()
                    .collect::<Result<_, _>>()
                    .map(Value::List)
            }
            // A simulation does not know the items, so it runs the step once for all of them.
            Ok(Value::Unknown) => {
                let mut scope = item(Value::Unknown, Value::Unknown, "[*]");
                scope.is_one_of_many = true;
                self.count(step, |progress| progress.total += 1);
                self.when(step, scope).await.map(|_| Value::Unknown)
            }
            outcome => {
                self.count(step, |progress| progress.total += 1);
                self.conclude(step, outcome)
            }
        }
    }

    fn items(&self, each: &Expression, scope: &Scope) -> Evaluated {
        match self.evaluator.evaluate(each, scope)? {
            Value::List(items) if items.len() > ITEMS_MAX => {
                Err(ValueError::TooManyItems(items.len()))
            }
            list @ (Value::List(_) | Value::Null | Value::Unknown) => Ok(list),
            other => Err(ValueError::NotList { kind: other.kind() }),
        }
    }

    async fn when(&self, step: &Step, scope: Scope) -> Outcome {
        let condition = |when, scope: Scope| {
            self.read(move || {
                self.evaluator
                    .condition(when, &scope)
                    .map(|it| Value::Bool(it != Some(false)))
            })
        };

        let is_wanted = match &step.when {
            Some(when) => {
                self.guard(step, &scope.enter("?", []), 0, |scope| {
                    condition(when, scope)
                })
                .await
            }
            None => Ok(Value::Bool(true)),
        };

        let outcome = match is_wanted {
            Ok(Value::Bool(true)) => self.repeat(step, scope).await,
            other => other.map(|_| Value::Null),
        };
        self.conclude(step, outcome)
    }

    async fn repeat(&self, step: &Step, scope: Scope) -> Outcome {
        let Some(rounds) = step.repeat else {
            return self
                .guard(step, &scope, step.retries, |scope| {
                    self.attempt(step, scope)
                })
                .await;
        };

        let mut results: Vec<Value> = Vec::new();
        for round in 1..=rounds {
            let previous = results.last().cloned().unwrap_or(Value::Null);
            let scope = scope.enter(
                &format!("#{round}"),
                [
                    ("round", Value::Number(round.into())),
                    ("previous", previous),
                ],
            );

            let result = self
                .guard(step, &scope, step.retries, |scope| {
                    self.attempt(step, scope)
                })
                .await?;
            results.push(result.clone());

            let Some(until) = &step.until else { continue };
            let is_last = |scope: Scope| {
                self.read(move || {
                    self.evaluator
                        .condition(until, &scope)
                        .map(|it| Value::Bool(it == Some(true)))
                })
            };

            let scope = scope.enter("?", [("result", result)]);
            if self.guard(step, &scope, 0, is_last).await? == Value::Bool(true) {
                break;
            }
        }

        Ok(Value::List(results.into()))
    }

    /// Applies `retries` and `on_failure` to `work`.
    async fn guard<F>(
        &self,
        step: &Step,
        scope: &Scope,
        retries: u32,
        work: impl Fn(Scope) -> F,
    ) -> Outcome
    where
        F: Future<Output = Outcome>,
    {
        let mut retry = 0;
        loop {
            self.visit(1).await;
            let mut inner = scope.enter(
                &if retry == 0 {
                    String::new()
                } else {
                    format!("~{retry}")
                },
                [],
            );
            inner.retry += retry;
            inner.has_handler |= step.retries > 0 || step.on_failure != OnFailure::Stop;
            inner.is_checked |= step.check.is_some();
            let id = inner.id.clone();

            if let Err(exhausted) = self.evaluator.charge_id(&id) {
                return self.halt(Failure::from(exhausted).context(id)).await;
            }

            let failure = match work(inner).await {
                Ok(result) => return Ok(result),
                Err(failure) if self.evaluator.is_exhausted() => {
                    return self.halt(failure.context(id)).await;
                }
                Err(failure) => failure,
            };

            retry += 1;
            let decision = match step.on_failure {
                _ if retry <= retries => Decision::Retry,
                OnFailure::Skip => Decision::Skip,
                OnFailure::Stop if scope.has_handler => return Err(failure.context(&step.name)),
                OnFailure::Stop | OnFailure::Ask => self.raise(step, id, failure.clone()).await,
            };
            if decision == Decision::Skip {
                scope.skipped_after.get_or_init(|| failure);
                return Ok(Value::Null);
            }
        }
    }

    async fn attempt(&self, step: &Step, scope: Scope) -> Outcome {
        let result = match &step.body {
            Body::Call { action, arguments } => self.call(step, action, arguments, &scope).await?,
            Body::Block(steps) => {
                self.evaluator.charge_block(steps)?;
                self.block(steps, scope.clone()).await?
            }
            Body::Argument => self
                .arguments
                .get(&step.name)
                .cloned()
                .unwrap_or(Value::Unknown),
            Body::Value(expression) => {
                self.read(|| {
                    self.evaluator
                        .bounded(self.evaluator.evaluate(expression, &scope)?)
                })
                .await?
            }
        };

        let check = match &step.check {
            Some(check) if result != Value::Null => check,
            _ => return Ok(result),
        };
        self.read(|| {
            match self
                .evaluator
                .condition(check, &scope.enter("", [("result", result.clone())]))?
            {
                Some(false) => Err(ValueError::CheckFailed {
                    excerpt: self.evaluator.excerpt(&result),
                }),
                _ => Ok(result.clone()),
            }
        })
        .await
    }

    /// Runs `evaluate`, and retries it until all files can be read. A read error must not fail the
    /// step: a replay would not hit the same error, so its calls would get different ids and be
    /// made again.
    async fn read(&self, evaluate: impl Fn() -> Evaluated) -> Outcome {
        loop {
            let outcome = evaluate();
            let Err(ValueError::Unreadable(failure)) = outcome else {
                return Ok(outcome?);
            };
            let (sender, again) = oneshot::channel();
            self.state().unreadable.push((failure, sender));
            again.await.unwrap_or_default();
        }
    }

    async fn call(
        &self,
        step: &Step,
        action: &Arc<Action>,
        given: &BTreeMap<String, Expression>,
        scope: &Scope,
    ) -> Outcome {
        let mut arguments = Fields::new();
        for parameter in &action.parameters {
            let Some(expression) = given.get(&parameter.name) else {
                continue;
            };
            let argument = self
                .read(|| self.evaluator.argument(expression, &parameter.kind, scope))
                .await;
            match argument
                .map_err(|failure| failure.context(format_args!("argument `{}`", parameter.name)))?
            {
                // Running a program on an empty input would hide that its input was skipped.
                Value::Null if parameter.is_required || parameter.name == "stdin" => {
                    return Ok(Value::Null);
                }
                Value::Null => {}
                value => _ = arguments.insert(parameter.name.clone(), value),
            }
        }

        let Scope {
            id,
            retry,
            is_one_of_many,
            is_checked,
            ..
        } = scope.clone();
        let (sender, outcome) = oneshot::channel();
        {
            let mut state = self.state();
            let step = step.path.clone();
            let action = Arc::clone(action);
            state.calls.insert(id.clone(), sender);
            state.requests.push(Request::Call(Call {
                id,
                step,
                action,
                arguments,
                retry,
                is_one_of_many,
                is_checked,
            }));
        }

        let result = outcome
            .await
            .map_err(|_| Failure::incomplete("the run has ended"))??;
        Ok(self.evaluator.bounded(result)?)
    }

    /// Reports a failed step to the driver, and waits for its decision.
    async fn raise(&self, step: &Step, id: String, failure: Failure) -> Decision {
        let (sender, decision) = oneshot::channel();
        {
            let mut state = self.state();
            let is_question = step.on_failure == OnFailure::Ask;
            state.failures.insert(id.clone(), sender);
            state.requests.push(Request::Failure(FailedStep {
                id,
                step: step.path.clone(),
                failure,
                is_question,
            }));
        }
        self.count(step, |progress| progress.failed += 1);
        let decision = decision.await.unwrap_or(Decision::Skip);
        self.count(step, |progress| progress.failed -= 1);
        decision
    }

    /// Counts visits of steps, and ends the run if they exceed [`VISITS_MAX`].
    async fn visit(&self, count: usize) {
        let visits = {
            let mut state = self.state();
            state.visits = state.visits.saturating_add(count as u32);
            state.visits
        };
        if visits > VISITS_MAX {
            let advice = "use fewer items or rounds, or split the plan";
            let detail =
                format!("the run has reached its steps more than {VISITS_MAX} times; {advice}");
            self.halt(Failure::invalid(detail)).await
        }
    }

    /// Ends the run unless it has room to start `count` more steps or items.
    async fn reserve(&self, count: usize) {
        if let Err(exhausted) = self.evaluator.charge_started(count) {
            self.halt(Failure::from(exhausted)).await
        }
    }

    /// Ends the whole run.
    async fn halt<T>(&self, failure: Failure) -> T {
        self.state().end.get_or_insert(Err(failure));
        pending().await
    }

    /// Records a step's outcome in its progress counters, and passes the outcome on.
    fn conclude(&self, step: &Step, outcome: Outcome) -> Outcome {
        self.count(step, |progress| match outcome {
            Ok(Value::Null) => progress.skipped += 1,
            Ok(_) => progress.done += 1,
            Err(_) => progress.failed += 1,
        });
        outcome
    }

    fn count(&self, step: &Step, change: impl FnOnce(&mut StepProgress)) {
        change(self.state().progress.entry(step.path.clone()).or_default());
    }
}
