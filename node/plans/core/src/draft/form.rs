//! The kinds of steps that a model may write. The JSON Schema, the prompt and the validation are
//! all derived from one [`Form`] per kind.

use serde_json::{Map, Value as Json, json};

use super::error::StepError;
use super::{Brief, STEPS_MAX};
use crate::action::Action;
use crate::types::Type;

/// Maximum number of tools, and of models, that the model can choose from, so that the prompt stays
/// small.
const OFFERS_MAX: usize = 24;
/// Maximum length of a list in a reply.
const ITEMS_MAX: usize = 16;
/// Maximum length of a text in a reply, except for a script. Without it, a small model can repeat
/// itself forever.
const TEXT_CHARS_MAX: usize = 400;

/// One kind of step: `{"NAME": {FIELD: VALUE, ..}}`.
#[derive(Clone, Debug)]
pub(super) struct Form {
    pub(super) name: String,
    pub(super) summary: String,
    pub(super) fields: Vec<Field>,
}

#[derive(Clone, Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) kind: Type,
    pub(super) is_required: bool,
}

impl Form {
    /// Returns the forms of a step that can use the results of the steps `earlier`. Two forms can
    /// have the same name.
    pub(super) fn all(brief: &Brief, earlier: &[String]) -> Vec<Self> {
        let from = Type::Choice(
            brief
                .data()
                .map(|file| file.path.clone())
                .chain(earlier.iter().cloned())
                .collect(),
        );

        // Each group of forms is offered only if the policy allows all actions that it needs.
        let groups = [
            (&["wasm.run"][..], Self::programs(brief, &from)),
            (
                &["wasm.run", "file.split", "file.join"],
                Self::colstats(brief),
            ),
            (&["native.run"], {
                let summary = "runs an installed program without the network; args can name the \
                    files, and output is the one that it creates";
                let fields = [
                    ("args", list(&Type::Text)),
                    ("command", Type::Text),
                    ("from?", from.clone()),
                    ("output?", Type::Text),
                ];
                vec![Self::new("native.run", summary, fields)]
            }),
            (&["model.ask"], Self::models(brief, &from)),
            (&["agent.ask"], Self::agents(brief, &from)),
            (
                &["file.join"],
                vec![Self::new(
                    "join",
                    "puts texts one after the other",
                    [("from", list(&from))],
                )],
            ),
            (&["human.confirm"], {
                let summary = "shows a text to the user; later steps run only if the user says yes";
                vec![Self::new(
                    "confirm",
                    summary,
                    [("from", from.clone()), ("question", Type::Text)],
                )]
            }),
            (
                &["file.write"],
                vec![Self::new(
                    "save",
                    "writes a file",
                    [("from", from.clone()), ("path", Type::Text)],
                )],
            ),
        ];

        let own = groups
            .into_iter()
            .filter(|(needs, _)| needs.iter().all(|name| is_allowed(brief, name)))
            .flat_map(|(_, forms)| forms);
        let actions = Self::actions(brief)
            .into_iter()
            .filter(|action| is_allowed(brief, &action.name));
        let mut forms: Vec<_> = own.chain(actions.map(Self::of_action)).collect();

        forms.retain(|form| {
            form.fields
                .iter()
                .all(|field| !field.is_required || is_possible(&field.kind))
        });
        for form in &mut forms {
            form.fields.retain(|field| is_possible(&field.kind));
        }
        forms
    }

    /// Returns the schema of a whole reply.
    pub(super) fn reply_schema(brief: &Brief) -> Json {
        let mut definitions = Vec::new();
        let mut steps = Map::new();
        let mut earlier = Vec::new();
        for number in 1..=STEPS_MAX {
            // Most forms are the same in every step, so each is defined once.
            let define = |form: &Self| {
                let schema = object(
                    [(form.name.clone(), form.schema())].into_iter().collect(),
                    vec![&form.name],
                );
                let index = definitions
                    .iter()
                    .position(|known| *known == schema)
                    .unwrap_or(definitions.len());
                if index == definitions.len() {
                    definitions.push(schema);
                }
                json!({ "$ref": format!("#/$defs/f{index}") })
            };
            let choices: Vec<_> = Self::all(brief, &earlier).iter().map(define).collect();
            if choices.is_empty() {
                break;
            }

            earlier.push(format!("step{number}"));
            steps.insert(format!("step{number}"), json!({ "anyOf": choices }));
        }

        let text = |name: &str| {
            object(
                [(name.to_owned(), schema(&Type::Text))]
                    .into_iter()
                    .collect(),
                vec![name],
            )
        };
        let plan = (!steps.is_empty()).then(|| object(steps, vec!["step1"]));
        let replies: Vec<_> = plan
            .into_iter()
            .chain([text("question"), text("impossible")])
            .collect();

        let definitions: Map<_, _> = definitions
            .into_iter()
            .enumerate()
            .map(|(at, it)| (format!("f{at}"), it))
            .collect();
        json!({ "anyOf": replies, "$defs": definitions })
    }

    /// Checks the names of the fields, and the choices. The plan's checker checks all other types.
    pub(super) fn validate(&self, given: &Map<String, Json>) -> Result<(), StepError> {
        if let Some(name) = given
            .keys()
            .find(|name| self.fields.iter().all(|field| field.name != **name))
        {
            return Err(StepError::UnknownField {
                form: self.name.clone(),
                field: name.clone(),
            });
        }

        for Field {
            name,
            kind,
            is_required,
        } in &self.fields
        {
            match given.get(name) {
                None if *is_required => {
                    return Err(StepError::MissingField {
                        form: self.name.clone(),
                        field: name.clone(),
                    });
                }
                Some(value) if !fits(value, kind) => {
                    return Err(StepError::WrongType {
                        field: name.clone(),
                        found: value.to_string(),
                        expected: kind.clone(),
                    });
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Creates a form. A field whose name ends with `?` is optional.
    fn new<const N: usize>(name: &str, summary: &str, fields: [(&str, Type); N]) -> Self {
        let field = |(name, kind): (&str, Type)| Field {
            name: name.trim_end_matches('?').to_owned(),
            kind,
            is_required: !name.ends_with('?'),
        };
        Self {
            name: name.to_owned(),
            summary: summary.to_owned(),
            fields: fields.map(field).into(),
        }
    }

    fn programs(brief: &Brief, from: &Type) -> Vec<Self> {
        let sqlite = brief.interpreter("sqlite");
        let python = brief.interpreter("python");
        // Make the input required if there is one, because small models tend to omit optional
        // fields.
        let stdin = (
            if is_possible(from) { "from" } else { "from?" },
            from.clone(),
        );

        let others = brief
            .files
            .iter()
            .filter(|it| it.is_program() && ![sqlite, python].contains(&Some(it)));
        let program = Type::Choice(others.map(|file| file.path.clone()).collect());
        let run = [
            ("args", list(&Type::Text)),
            stdin.clone(),
            ("program", program),
        ];

        let sql = Self::new(
            "sql",
            "runs one SQLite query; each CSV file is a table",
            [("query", Type::Text)],
        );
        let summary =
            "runs a script that reads sys.stdin and prints; it has no network and no packages";
        let script = Self::new("python", summary, [stdin, ("script", Type::Text)]);
        let upper = Self::new(
            "upper",
            "converts a text to upper case, with builtin:toolbox",
            [("from", from.clone())],
        );

        let has_tables = brief.data().any(|file| !file.columns.is_empty());
        let mut forms = vec![upper, Self::new("run", "runs a .wasm program", run)];
        if sqlite.is_some() && has_tables {
            forms.push(sql);
        }
        if python.is_some() {
            forms.push(script);
        }
        forms
    }

    /// Returns one form for each CSV file, so that the columns belong to the file.
    fn colstats(brief: &Brief) -> Vec<Self> {
        let summary =
            "gives the row count and the sum or mean of a column for each group of a CSV file";
        let forms = brief.data().map(|file| {
            let columns = Type::Choice(
                file.columns
                    .iter()
                    .map(|column| column.name.clone())
                    .collect(),
            );
            let from = Type::Choice(vec![file.path.clone()]);
            let statistic = Type::Choice(vec!["sum".to_owned(), "mean".to_owned()]);
            let fields = [
                ("from", from),
                ("group_by", columns.clone()),
                ("of", columns),
                ("statistic", statistic),
            ];
            Self::new("colstats", summary, fields)
        });
        forms.collect()
    }

    fn models(brief: &Brief, from: &Type) -> Vec<Self> {
        let names = brief.relevant(
            brief.catalog.models.clone().unwrap_or_default(),
            OFFERS_MAX,
            String::clone,
        );
        let model = ("model?", Type::Choice(names));
        let prompt = ("prompt", Type::Text);
        let summary =
            "asks a language model, for example to summarise, translate, classify or write";
        let fields = [
            ("from", from.clone()),
            ("per", per()),
            prompt.clone(),
            model.clone(),
        ];
        vec![
            Self::new("model", summary, fields),
            Self::new("model", summary, [prompt, model]),
        ]
    }

    fn agents(brief: &Brief, from: &Type) -> Vec<Self> {
        let agent = ("agent", Type::Choice(brief.agents()));
        let summary = "sends a text to a named agent";
        let fields = [agent.clone(), ("from", from.clone()), ("per", per())];
        vec![
            Self::new("agent", summary, fields),
            Self::new("agent", summary, [agent, ("text", Type::Text)]),
        ]
    }

    /// Returns the actions that the model calls by their own names.
    fn actions(brief: &Brief) -> Vec<&Action> {
        let is_named = |word: &str| brief.request.to_lowercase().contains(word);
        let is_plain = |action: &&Action| match action.name.as_str() {
            "council.ask" => is_named("council"),
            "event.start" => is_named("event"),
            name => name == "human.ask",
        };

        let actions = || brief.catalog.actions.iter();
        let tools = actions()
            .filter(|action| action.tool.is_some() && brief.catalog.denial(action).is_none());
        let tools = brief.relevant(tools.collect(), OFFERS_MAX, |tool| {
            format!("{} {}", tool.name, tool.summary)
        });
        actions().filter(is_plain).chain(tools).collect()
    }

    fn of_action(action: &Action) -> Self {
        let parameters = action
            .parameters
            .iter()
            .filter(|it| it.is_required || action.tool.is_some());
        let fields = parameters.map(|it| Field {
            name: it.name.clone(),
            kind: it.kind.clone(),
            is_required: it.is_required,
        });
        Self {
            name: action.name.clone(),
            summary: format!("{:.80}", action.summary),
            fields: fields.collect(),
        }
    }

    fn schema(&self) -> Json {
        let property = |field: &Field| match (self.name.as_str(), field.name.as_str()) {
            ("python", "script") | ("sql", "query") => json!({ "type": "string" }),
            _ => schema(&field.kind),
        };
        let required = self
            .fields
            .iter()
            .filter(|field| field.is_required)
            .map(|field| field.name.as_str());

        object(
            self.fields
                .iter()
                .map(|field| (field.name.clone(), property(field)))
                .collect(),
            required.collect(),
        )
    }
}

/// Returns whether the action exists, and the owner's policy allows it.
fn is_allowed(brief: &Brief, action: &str) -> bool {
    let catalog = &brief.catalog;
    catalog
        .action(action)
        .is_some_and(|it| catalog.denial(it).is_none())
}

fn list(item: &Type) -> Type {
    Type::List(Box::new(item.clone()))
}

fn per() -> Type {
    Type::Choice(vec!["all".to_owned(), "line".to_owned()])
}

/// Returns false for a choice without options, or a list of such choices. The catalog bounds the
/// depth of the recursion.
fn is_possible(kind: &Type) -> bool {
    match kind {
        Type::Choice(choices) => !choices.is_empty(),
        Type::List(item) => is_possible(item),
        _ => true,
    }
}

fn fits(value: &Json, kind: &Type) -> bool {
    match kind {
        Type::Text => value.is_string(),
        Type::Choice(choices) => choices.iter().any(|choice| value == choice.as_str()),
        Type::List(kind) => value
            .as_array()
            .is_some_and(|items| items.iter().all(|item| fits(item, kind))),
        _ => true,
    }
}

fn schema(kind: &Type) -> Json {
    match kind {
        Type::Bool => json!({ "type": "boolean" }),
        Type::Number => json!({ "type": "number" }),
        Type::Integer { .. } | Type::Size | Type::Duration => json!({ "type": "integer" }),
        Type::Text => json!({ "type": "string", "maxLength": TEXT_CHARS_MAX }),
        Type::Choice(choices) => json!({ "enum": choices }),
        Type::List(item) => {
            json!({ "type": "array", "items": schema(item), "maxItems": ITEMS_MAX })
        }
        Type::Map(_) | Type::Record(_) => json!({ "type": "object" }),
        Type::Any | Type::Directory => {
            json!({ "type": ["string", "number", "boolean", "array", "object"] })
        }
    }
}

/// Returns the schema of an object. llama.cpp generates the required properties first, in the map's
/// alphabetical order, and then the others.
fn object(properties: Map<String, Json>, required: Vec<&str>) -> Json {
    json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": false })
}
