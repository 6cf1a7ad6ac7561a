//! Random steps, generated from the JSON Schema of [`Operation`].

use std::sync::LazyLock;

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use super::scenario::{COALITION, DAY_MS, HOUR_MS, PARTIES, Party, SCRIPT, Step, party};
use super::world::World;
use crate::execute::MAX_DUE_PER_BLOCK;
use crate::operation::Operation;
use crate::query;

static SCHEMA: LazyLock<Value> = LazyLock::new(|| schemars::schema_for!(Operation).to_value());

/// The name and the schema of each operation, in the order of the operation table.
static TABLE: LazyLock<Vec<(&str, &Value)>> = LazyLock::new(|| {
    let schemas = SCHEMA["oneOf"].as_array().unwrap();
    schemas
        .iter()
        .map(|schema| (schema["required"][0].as_str().unwrap(), schema))
        .collect()
});

/// Returns the name and the schema of each operation in the table.
pub(super) fn table() -> impl Iterator<Item = (&'static str, &'static Value)> {
    TABLE.iter().copied()
}

/// Draws steps that are likely to be valid in `world`.
pub(super) struct Generator<'a> {
    rng: &'a mut ChaCha8Rng,
    world: &'a World,
    /// The earlier step that the new one builds on. It is usually the last step, and otherwise any
    /// step that has been executed or is in the mempool.
    related: &'a Step,
}

impl<'a> Generator<'a> {
    pub(super) fn new(rng: &'a mut ChaCha8Rng, world: &'a World) -> Self {
        let last = &world.history[world.history.len() - 1].0;
        let is_last = !last.sender.is_honest && rng.random_ratio(5, 8);
        let related = if is_last {
            last
        } else {
            random_visible_step(rng, world)
        };
        Self {
            rng,
            world,
            related,
        }
    }

    /// Returns a variation of the related step, an operation that is near it in the table, or any
    /// operation.
    pub(super) fn step(&mut self) -> Step {
        let op = match self.rng.random_range(0..8) {
            0 => self.related.op.clone(),
            1 => self.mutate(self.related).op,
            2..6 => {
                // The table is ordered by feature, so the next operations often act on the same
                // records.
                let next = table()
                    .skip_while(|(kind, _)| *kind != self.related.kind())
                    .skip(1)
                    .take(3)
                    .choose(self.rng);
                self.value(next.map_or(&SCHEMA, |(_, schema)| schema))
            }
            _ => self.value(&SCHEMA),
        };

        let is_same_sender = !self.related.sender.is_honest && self.rng.random();
        let sender = if is_same_sender {
            self.related.sender
        } else {
            self.member()
        };
        let copies = if self.rng.random_ratio(1, 2_000) {
            5 * MAX_DUE_PER_BLOCK as u64 / 4
        } else {
            1
        };

        let name = format!("${:06x}", self.rng.random_range(0..1 << 24));
        Step {
            name,
            sender,
            op,
            copies,
            is_fitted: self.rng.random_ratio(7, 8),
            is_truthful: self.rng.random(),
        }
    }

    /// Returns the step with other references, or with new values for some of its fields.
    pub(super) fn mutate(&mut self, step: &Step) -> Step {
        if self.rng.random_ratio(1, 3) {
            let mut retargeted = step.clone();
            self.retarget(&mut retargeted.op);
            if retargeted.op != step.op {
                return retargeted;
            }
        }

        let (_, schema) = table().find(|(kind, _)| *kind == step.kind()).unwrap();
        let donor = self.value(schema);
        let mut step = step.clone();
        let rate = *[2, 4, 8].choose(self.rng).unwrap();
        self.cross(&mut step.op, donor, rate);
        step.is_truthful ^= self.rng.random_ratio(1, rate);
        step
    }

    pub(super) fn member(&mut self) -> &'static Party {
        party(COALITION.choose(self.rng).unwrap())
    }

    /// Replaces about one in `rate` of the fields with those of `donor`.
    fn cross(&mut self, value: &mut Value, donor: Value, rate: u32) {
        match (value, donor) {
            (Value::Object(fields), Value::Object(donors)) if fields.keys().eq(donors.keys()) => {
                for (field, (_, donor)) in fields.values_mut().zip(donors) {
                    self.cross(field, donor, rate);
                }
            }
            (value, donor) if self.rng.random_ratio(1, rate) => *value = donor,
            _ => {}
        }
    }

    /// Points each reference to an executed step at a random step of the same operation, for
    /// example at another listing. A freshly generated id rarely names a record of the right type.
    fn retarget(&mut self, value: &mut Value) {
        let steps = self.world.history.iter().map(|(step, _)| step);
        let named = steps.filter(|step| !step.name.is_empty());
        if let Some(target) = named.clone().find(|step| *value == step.name) {
            let similar = named.filter(|step| step.kind() == target.kind());
            *value = json!(similar.choose(self.rng).unwrap().name);
        }

        for (_, field) in value.as_object_mut().into_iter().flatten() {
            self.retarget(field);
        }
    }

    /// Returns the related step, or sometimes another that the coalition has seen.
    fn source(&mut self) -> &'a Step {
        if self.rng.random_ratio(3, 4) {
            self.related
        } else {
            random_visible_step(self.rng, self.world)
        }
    }

    fn value(&mut self, schema: &Value) -> Value {
        if let Some(name) = schema["$ref"]
            .as_str()
            .and_then(|path| path.strip_prefix("#/$defs/"))
        {
            return self
                .of_type(name)
                .unwrap_or_else(|| self.value(&SCHEMA["$defs"][name]));
        }

        // An optional value is usually absent.
        let variants = schema
            .get("oneOf")
            .or_else(|| schema.get("anyOf"))
            .and_then(Value::as_array);
        let is_optional = schema["type"][1] == "null"
            || variants.is_some_and(|all| all[all.len() - 1]["type"] == "null");
        if is_optional && self.rng.random() {
            return Value::Null;
        }

        if let Some(variant) = variants.and_then(|variants| variants.choose(self.rng)) {
            return self.value(variant);
        }
        if let Some(text) = schema
            .get("const")
            .or_else(|| schema["enum"].as_array()?.choose(self.rng))
        {
            return text.clone();
        }

        match schema["type"]
            .as_str()
            .or_else(|| schema["type"][0].as_str())
            .unwrap()
        {
            "object" => {
                let fields = schema["properties"].as_object().into_iter().flatten();
                fields
                    .map(|(name, schema)| (name.clone(), self.field(name, schema)))
                    .collect()
            }
            "array" => match schema["prefixItems"].as_array() {
                Some(items) => items.iter().map(|item| self.value(item)).collect(),
                None => (0..self.rng.random_range(0..3))
                    .map(|_| self.value(&schema["items"]))
                    .collect(),
            },
            "integer" if schema["format"] == "uint8" && self.rng.random() => {
                self.rng.random_range(1..=5).into()
            }
            "integer" => {
                let format = schema["format"].as_str().unwrap();
                let bits: u32 = format
                    .trim_start_matches(char::is_alphabetic)
                    .parse()
                    .unwrap_or(32);
                self.number()
                    .min(u64::MAX >> (64 - bits + u32::from(format.starts_with('i'))))
                    .into()
            }
            // This text is valid as a title, a name, an address and hexadecimal bytes.
            "string" => if self.rng.random_ratio(15, 16) {
                "a1"
            } else {
                ""
            }
            .into(),
            "boolean" => self.rng.random::<bool>().into(),
            _ => Value::Null,
        }
    }

    /// Returns a value for a field, sometimes from a field of the same name that the coalition has
    /// seen.
    fn field(&mut self, name: &str, schema: &Value) -> Value {
        let borrow = |op: &Value| find(op.as_object()?.values().next()?, name).cloned();
        if self.rng.random::<bool>()
            && let Some(borrowed) = borrow(&self.source().op)
        {
            return borrowed;
        }
        self.value(schema)
    }

    /// Generates a value for a named type whose schema is too loose to give a plausible one.
    /// Returns `None` for any other type.
    fn of_type(&mut self, name: &str) -> Option<Value> {
        let counters = || query::globals(&self.world.state).unwrap().counters;
        let rng = &mut *self.rng;
        Some(match name {
            "AccountId" if rng.random_ratio(1, 8) => json!(PARTIES.choose(rng)?.name),
            "AccountId" if rng.random() => json!(self.source().sender.name),
            "AccountId" => json!(self.member().name),
            "PublicKey" => json!(self.member().key.public()),
            "Signature" => json!("unsigned"),
            "Hash" => json!(
                Some(self.source().name.as_str())
                    .filter(|name| !name.is_empty())
                    .unwrap_or("$0")
            ),
            "NodeId" => json!(rng.random_range(0..=counters().next_node.0)),
            "AgentId" => json!(rng.random_range(1..=counters().next_agent.0)),
            "SectorId" => json!(rng.random_range(0..=counters().next_sector.0)),
            "ProposalId" => json!(rng.random_range(1..=counters().next_proposal.0)),
            "Capabilities" => {
                json!(if rng.random() {
                    1 << rng.random_range(0..9)
                } else {
                    rng.random_range(0..1_024)
                })
            }
            "Uftns" if rng.random_ratio(3, 4) => {
                json!(10_u64.pow(rng.random_range(0..10)) * rng.random_range(1..10))
            }
            "TimeMs" if rng.random_ratio(7, 8) => {
                json!(
                    self.world.tip.time.0
                        + [2, HOUR_MS, DAY_MS, 3 * DAY_MS, 30 * DAY_MS].choose(rng)?
                )
            }
            "Region" | "Zone" => json!(["DE", "KE", "NO", "PL", "ZZ"].choose(rng)),
            "Scope" => json!(["global", "sector:0", "cluster:0-0", "agent:1"].choose(rng)),
            "ClusterId" => json!("0-0"),
            "PolicyTarget" => json!(["agent:1", "skill:run"].into_iter().choose(rng)),
            _ => return None,
        })
    }

    /// Returns a small number, a number of any magnitude, or a boundary value.
    fn number(&mut self) -> u64 {
        match self.rng.random_range(0..10) {
            0 => 0,
            1 | 2 => 1,
            3 | 4 => self.rng.random_range(2..=5),
            5 => *[u64::MAX, u64::MAX / 2 + 1, u32::MAX.into()]
                .choose(self.rng)
                .unwrap(),
            _ => 10_u64.pow(self.rng.random_range(1..16)),
        }
    }
}

/// Picks a random step that the coalition can see: an executed step, or an honest step that is
/// still in the mempool.
fn random_visible_step<'a>(rng: &mut ChaCha8Rng, world: &'a World) -> &'a Step {
    let pending = SCRIPT
        .get(world.scenes)
        .into_iter()
        .flat_map(|scene| &scene.steps);
    let all: Vec<_> = world
        .history
        .iter()
        .map(|(step, _)| step)
        .chain(pending)
        .collect();
    all[rng.random_range(0..all.len())]
}

/// Multiplies or divides each number by ten, except for the small ones, which are usually ids and
/// counts.
pub(super) fn scale(value: &mut Value, is_up: bool) {
    if let Some(number @ 1_000..) = value.as_u64() {
        *value = if is_up {
            number.saturating_mul(10)
        } else {
            number / 10
        }
        .into();
    }
    for (_, field) in value.as_object_mut().into_iter().flatten() {
        scale(field, is_up);
    }
}

/// Finds a field at any depth.
fn find<'v>(value: &'v Value, name: &str) -> Option<&'v Value> {
    let fields = value.as_object()?;
    fields
        .get(name)
        .or_else(|| fields.values().find_map(|field| find(field, name)))
}
