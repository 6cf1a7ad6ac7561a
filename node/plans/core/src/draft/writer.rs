//! Converts the steps of a reply into the text of a plan.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{Hash, visible};
use serde_json::{Map, Value as Json, json};

use super::error::{ReplyError, StepError};
use super::form::Form;
use super::{Brief, GivenFile, STEPS_MAX, sqlite};

/// Writes one plan. Every text from the model becomes a string literal, so a reply cannot add
/// syntax.
pub(super) struct Writer<'a> {
    brief: &'a Brief,
    text: String,
    /// The expression for the result of each earlier step.
    results: BTreeMap<String, String>,
    /// The latest `confirm` step, on which all later steps depend.
    condition: Option<String>,
}

impl<'a> Writer<'a> {
    /// Returns the plan for `{"step1": {FORM: FIELDS}, ..}`, or what is wrong with it. The plan is
    /// not checked yet.
    pub(super) fn plan(
        brief: &'a Brief,
        replaces: Option<Hash>,
        steps: &Map<String, Json>,
    ) -> Result<String, ReplyError> {
        let mut writer = Self {
            brief,
            text: String::new(),
            results: BTreeMap::new(),
            condition: None,
        };

        let mut settings = Vec::new();
        if let Some(budget) = brief.budget {
            let number = budget.to_string();
            let number = number
                .trim_end_matches(" FTNS")
                .trim_end_matches('0')
                .trim_end_matches('.');
            settings.push(format!("budget={number}"));
        }
        settings.extend(replaces.map(|run| format!("replaces=\"{run}\"")));
        if !settings.is_empty() {
            writer.text = format!("plan({});\n", settings.join(", "));
        }

        for (name, step) in steps {
            if !(1..=STEPS_MAX).any(|number| *name == format!("step{number}")) {
                return Err(ReplyError::UnknownKey(name.clone()));
            }
            writer.step(name, step).map_err(|error| ReplyError::Step {
                name: name.clone(),
                error,
            })?;
        }

        if steps.is_empty() {
            Err(ReplyError::NoSteps)
        } else {
            Ok(writer.text)
        }
    }

    fn step(&mut self, name: &str, step: &Json) -> Result<(), StepError> {
        let only = step
            .as_object()
            .filter(|step| step.len() == 1)
            .and_then(|step| step.iter().next());
        let Some((kind, fields @ Json::Object(given))) = only else {
            return Err(StepError::Malformed);
        };

        // Several forms can have this name, and one of them must accept the fields.
        let forms = Form::all(
            self.brief,
            &self.results.keys().cloned().collect::<Vec<_>>(),
        );
        let mut outcomes = forms
            .iter()
            .filter(|form| form.name == *kind)
            .map(|form| form.validate(given));
        let first = outcomes
            .next()
            .ok_or_else(|| StepError::UnknownAction(kind.clone()))?;
        outcomes.fold(first, |best, next| {
            best.or_else(|error| next.map_err(|_| error))
        })?;

        let text = |field: &str| fields[field].as_str().unwrap_or_default();
        let from = if given.contains_key("from") {
            self.source(text("from"))
        } else {
            String::new()
        };
        let stdin = if from.is_empty() {
            String::new()
        } else {
            format!(", stdin={from}")
        };

        let mut result = name.to_owned();
        match kind.as_str() {
            "colstats" => self.colstats(name, &from, ["group_by", "of", "statistic"].map(text)),
            "upper" => self.run(name, "builtin:toolbox", &json!(["upper"]), &stdin),
            "run" => self.run(name, text("program"), &fields["args"], &stdin),
            "python" => self.run(
                name,
                self.interpreter("python"),
                &json!(["-c", text("script")]),
                &stdin,
            ),
            "native.run" => self.native(name, fields, &stdin)?,
            "sql" => self.sql(name, text("query")),
            "model" | "agent" => self.ask(name, fields, &from),
            "join" => {
                let names = fields["from"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Json::as_str);
                let sources: Vec<_> = names.map(|name| self.source(name)).collect();
                self.call(
                    name,
                    "file.join",
                    &format!("from=[{}], end=\"\\n\"", sources.join(", ")),
                );
            }
            "confirm" => {
                self.call(
                    name,
                    "human.confirm",
                    &format!("question={}, show={from}", quote(text("question"))),
                );
                self.condition = Some(name.to_owned());
                result = from;
            }
            "save" => self.call(
                name,
                "file.write",
                &format!("from={from}, path={}", quote(text("path"))),
            ),
            action => {
                let arguments = given
                    .iter()
                    .map(|(name, value)| format!("{name}={}", literal(value, template)));
                // These actions can have effects, so they keep their order.
                let after = self
                    .results
                    .keys()
                    .last()
                    .map(|previous| format!("after={previous}"));
                self.call(
                    name,
                    action,
                    &arguments.chain(after).collect::<Vec<_>>().join(", "),
                );
                result += match action {
                    "council.ask" => ".answer",
                    "event.start" => ".id",
                    _ => "",
                };
            }
        }

        self.results.insert(name.to_owned(), result);
        Ok(())
    }

    fn call(&mut self, name: &str, action: &str, arguments: &str) {
        let when = self
            .condition
            .as_ref()
            .map(|condition| format!(", when={condition}"))
            .unwrap_or_default();
        self.text += &format!("{name} = {action}({arguments}{when});\n");
    }

    fn run(&mut self, name: &str, program: &str, args: &Json, more: &str) {
        self.call(
            name,
            "wasm.run",
            &format!(
                "program={}, args={}{more}",
                quote(program),
                literal(args, quote)
            ),
        );
    }

    /// Runs an installed program. The given files that its arguments name are mounted. If it has an
    /// output file, the program creates that in `out`, and the plan saves it.
    fn native(&mut self, name: &str, fields: &Json, stdin: &str) -> Result<(), StepError> {
        let command = fields["command"].as_str().unwrap_or_default();
        let args = fields["args"].as_array().into_iter().flatten();
        let args: Vec<_> = args.filter_map(Json::as_str).collect();
        let output = fields["output"].as_str().map(without_dot);
        if let Some(path) = output {
            if self.brief.has_file(path) {
                return Err(StepError::GivenOutput(path.to_owned()));
            }
            if !args.iter().any(|word| without_dot(word) == path) {
                return Err(StepError::UnusedOutput(path.to_owned()));
            }
        }

        let mut words = Vec::new();
        let mut mounts = Map::new();
        for word in args {
            let path = without_dot(word);
            if self.brief.has_file(path) {
                mounts.insert(format!("/{path}"), path.into());
            }
            if output == Some(path) {
                words.push(format!("out/{}", path.rsplit('/').next().unwrap_or(path)));
            } else {
                words.push(word.to_owned());
            }
        }

        let mut arguments = format!(
            "command={}, args={}{stdin}",
            quote(command),
            literal(&json!(words), quote)
        );
        if !mounts.is_empty() {
            arguments += &format!(
                ", mount={}",
                literal(&mounts.into(), |path| format!("file({})", quote(path)))
            );
        }
        let Some(path) = output else {
            self.call(name, "native.run", &arguments);
            return Ok(());
        };
        self.call(
            &format!("{name}_files"),
            "native.run",
            &format!("{arguments}, output=\"files\""),
        );
        self.text += &format!("{name} = file.list(from={name}_files)[0].content;\n");
        self.call(
            &format!("{name}_saved"),
            "file.write",
            &format!("from={name}, path={}", quote(path)),
        );
        Ok(())
    }

    fn colstats(&mut self, name: &str, from: &str, [key, value, statistic]: [&str; 3]) {
        self.call(
            &format!("{name}_parts"),
            "file.split",
            &format!("from={from}, format=\"csv\""),
        );
        self.run(
            &format!("{name}_sums"),
            "builtin:colstats",
            &json!([key, value]),
            &format!(", each={name}_parts"),
        );

        self.text += &visible(&format!(
            "# Each line has: {key}, number of rows, {statistic} of {value}"
        ));
        self.text += "\n";

        let option = if statistic == "mean" {
            "--mean"
        } else {
            "--merge"
        };
        self.run(
            name,
            "builtin:colstats",
            &json!([option]),
            &format!(", stdin=file.join(from={name}_sums)"),
        );
    }

    /// Loads the tables that the query names, and runs it.
    fn sql(&mut self, name: &str, query: &str) {
        let mut args = ["-csv", "-header", ":memory:"].map(str::to_owned).to_vec();
        let mut mounts = Map::new();

        let is_used = |file: &&GivenFile| {
            !file.columns.is_empty() && query.to_lowercase().contains(&file.table())
        };
        for file in self.brief.data().filter(is_used) {
            let table = file.table();
            args.extend(sqlite::import(file, &format!("/data/{table}.csv")));
            mounts.insert(format!("/data/{table}.csv"), file.path.as_str().into());
        }

        args.push(query.to_owned());
        let mount = literal(&mounts.into(), |path| format!("file({})", quote(path)));
        self.run(
            name,
            self.interpreter("sqlite"),
            &json!(args),
            &format!(", mount={mount}"),
        );
    }

    /// Asks a model or an agent once, or once for each line.
    fn ask(&mut self, name: &str, fields: &Json, from: &str) {
        let text = |field: &str| fields[field].as_str();
        let input = if text("per") == Some("line") {
            "item"
        } else {
            from
        };

        let (action, arguments) = if let Some(agent) = text("agent") {
            (
                "agent.ask",
                format!(
                    "agent={}, input={}",
                    quote(agent),
                    text("text").map_or(input.to_owned(), template)
                ),
            )
        } else {
            let model = text("model")
                .map(|model| format!("model={}, ", quote(model)))
                .unwrap_or_default();
            let prompt = template(text("prompt").unwrap_or_default());
            let roles = if from.is_empty() {
                format!("prompt={prompt}")
            } else {
                format!("system={prompt}, prompt={input}")
            };
            ("model.ask", model + &roles)
        };

        if input != "item" {
            return self.call(name, action, &arguments);
        }

        // A row of a CSV file means little without the header.
        let is_csv = self
            .brief
            .data()
            .any(|file| Some(&*file.path) == text("from") && !file.columns.is_empty());
        let items = if is_csv {
            format!("file.split(from={from}, format=\"csv\", size=1B)")
        } else {
            format!("lines({from})")
        };

        self.call(
            &format!("{name}_answers"),
            action,
            &format!("{arguments}, each={items}"),
        );
        self.call(
            name,
            "file.join",
            &format!("from={name}_answers, end=\"\\n\""),
        );
    }

    fn source(&self, name: &str) -> String {
        self.results
            .get(name)
            .cloned()
            .unwrap_or_else(|| format!("file({})", quote(name)))
    }

    fn interpreter(&self, name: &str) -> &'a str {
        self.brief.interpreter(name).map_or("", |file| &file.path)
    }
}

fn without_dot(path: &str) -> &str {
    path.trim_start_matches("./")
}

/// Returns a string literal of a plan that stands for exactly `text`.
pub fn quote(text: &str) -> String {
    visible(&Json::from(text).to_string()).replace("${", "\\${")
}

/// Like [`quote`], but `${step1}` stands for the result of that step.
fn template(text: &str) -> String {
    (1..=STEPS_MAX).fold(quote(text), |text, at| {
        text.replace(&format!("\\${{step{at}}}"), &format!("${{step{at}}}"))
    })
}

/// Returns a value as an expression. The JSON parser bounds the depth.
fn literal(value: &Json, text: fn(&str) -> String) -> String {
    match value {
        Json::String(string) => text(string),
        Json::Array(items) => format!(
            "[{}]",
            items
                .iter()
                .map(|it| literal(it, text))
                .collect::<Vec<_>>()
                .join(", ")
        ),
        Json::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(name, field)| format!("{}: {}", quote(name), literal(field, text)));
            format!("{{{}}}", fields.collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}
