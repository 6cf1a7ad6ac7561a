//! The search: a corpus with the most profitable sequence of each niche (MAP-Elites), mutation and
//! shrinking.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::generate::{Generator, scale};
use super::scenario::{COALITION, PARTIES, Step, party};
use super::score::{Books, Objective, Score};
use super::world::World;
use crate::invariants;
use crate::outcome::Outcome;
use crate::state::keyspace;
use crate::types::Uftns;

const MAX_LENGTH: usize = 32;

#[derive(Clone)]
enum Action {
    Send(Arc<Step>),
    /// Let the next scene run.
    Wait,
}

/// A sequence of actions, with the world after them. Sequences share their prefixes, so a mutation
/// executes only the actions from the first one that it changes.
struct Sequence {
    /// The prefix and the last action. `None` for the empty sequence.
    last: Option<(Rc<Self>, Action)>,
    length: usize,
    /// The outcome of the last action, unless it waits.
    outcome: Option<Outcome>,
    /// The types of the records that the last action wrote.
    written: BTreeSet<[u8; 2]>,
    world: Rc<World>,
    score: Score,
}

impl Sequence {
    fn is_rejected(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Rejected { .. }))
    }

    /// Returns whether the last action raised the coalition's gain.
    fn ends_in_profit(&self) -> bool {
        self.last
            .as_ref()
            .is_some_and(|(prefix, _)| self.score.gain > prefix.score.gain)
    }

    /// Iterates over this sequence and its prefixes, each with its last action.
    fn prefixes(&self) -> impl Iterator<Item = (&Self, &Action)> {
        let all = std::iter::successors(Some(self), |sequence| Some(&sequence.last.as_ref()?.0));
        all.filter_map(|sequence| Some((sequence, &sequence.last.as_ref()?.1)))
    }
}

struct Elite {
    sequence: Rc<Sequence>,
    /// The search mutates the elite with the least effort. Each mutation adds `cost` to it, so a
    /// new niche and a cheap one get the most mutations.
    effort: u64,
    cost: u64,
}

/// How often the ledger executed and rejected an operation.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Count {
    pub(super) executed: u64,
    pub(super) rejected: u64,
}

pub(super) struct Search {
    rng: ChaCha8Rng,
    empty: Rc<Sequence>,
    /// The books of the idle world after each scene.
    idle: Vec<Books>,
    corpus: Vec<Elite>,
    niches: BTreeMap<u64, usize>,
    objectives: Vec<Objective>,
    found: Option<(Objective, Rc<Sequence>)>,
    /// The number of sequences tried.
    pub(super) sequences: u64,
    /// The sum of their lengths.
    pub(super) actions: u64,
    pub(super) counts: BTreeMap<String, Count>,
}

impl Search {
    pub(super) fn new(seed: u64, objectives: &[Objective]) -> Self {
        let world = World::new();
        let mut idle = vec![Books::of(&world).unwrap()];
        let mut later = world.clone();
        while later.wait().is_some() {
            idle.push(Books::of(&later).unwrap());
        }

        let world = world.into();
        let written = BTreeSet::new();
        let score = Score::default();
        let empty = Rc::new(Sequence {
            last: None,
            length: 0,
            outcome: None,
            written,
            world,
            score,
        });
        let corpus = vec![Elite {
            sequence: empty.clone(),
            effort: 0,
            cost: 1,
        }];

        let rng = ChaCha8Rng::seed_from_u64(seed);
        let objectives = objectives.to_vec();
        let (niches, counts) = Default::default();
        Self {
            rng,
            empty,
            idle,
            corpus,
            niches,
            objectives,
            found: None,
            sequences: 0,
            actions: 0,
            counts,
        }
    }

    /// Searches until the total reaches `sequences`. Returns the transcript of the first attack
    /// that it finds.
    pub(super) fn run(&mut self, sequences: u64) -> Option<String> {
        while self.sequences < sequences && self.found.is_none() {
            self.try_sequence();
        }
        let (objective, attack) = self.found.take()?;
        Some(transcript(
            objective,
            &self.shrink(attack, &|shorter| shorter.score.meets(objective)),
        ))
    }

    /// Mutates the end of an elite, and appends new actions.
    fn try_sequence(&mut self) {
        let elite = self
            .corpus
            .iter_mut()
            .min_by_key(|elite| elite.effort)
            .unwrap();
        elite.effort += elite.cost;
        let mut sequence = elite.sequence.clone();

        let mut tail = Vec::new();
        while let Some((prefix, action)) = sequence.last.clone()
            && (sequence.is_rejected() || self.rng.random())
        {
            tail.insert(0, action);
            sequence = prefix;
        }

        self.mutate(&sequence.world, &mut tail);
        let appended = self.rng.random_range(usize::from(tail.is_empty())..=2);
        let mut length = None;
        for action in tail.into_iter().map(Some).chain(vec![None; appended]) {
            let action = action.unwrap_or_else(|| self.action(&sequence.world));
            let Some(next) = self.extend(&sequence, action) else {
                continue;
            };
            self.record(&next);
            if next.ends_in_profit() {
                // Unrelated costs earlier in the sequence may hide the profit.
                self.record(&self.shrink(next.clone(), &Sequence::ends_in_profit));
            }
            length = Some(next.length);
            // A rejected step only costs a fee, so the sequence goes on without it.
            sequence = if next.is_rejected() { sequence } else { next };
        }

        self.sequences += u64::from(length.is_some());
        self.actions += length.unwrap_or(0) as u64;
    }

    fn action(&mut self, world: &World) -> Action {
        if self.rng.random_ratio(1, 24) {
            return Action::Wait;
        }
        Action::Send(Generator::new(&mut self.rng, world).step().into())
    }

    /// Deletes the first action, inserts one before it, changes it, or has every member send it.
    /// Alternatively, changes a sender or the scale of the numbers throughout.
    fn mutate(&mut self, world: &World, tail: &mut Vec<Action>) {
        let choice = self.rng.random_range(0..9);
        let is_up = self.rng.random_ratio(3, 4);
        let mut generator = Generator::new(&mut self.rng, world);
        let mut steps = tail.iter_mut().filter_map(|action| match action {
            Action::Send(step) => Some(step),
            Action::Wait => None,
        });
        let Some(first) = steps.next() else { return };

        match choice {
            0 => drop(tail.remove(0)),
            1 => tail.insert(0, self.action(world)),
            2 | 3 => {
                let old = first.sender.name;
                let new = generator.member();
                let own = steps.chain([first]).filter(|step| step.sender.name == old);
                for step in own {
                    Arc::make_mut(step).sender = new;
                }
            }
            4 => {
                for step in steps.chain([first]) {
                    scale(&mut Arc::make_mut(step).op, is_up);
                }
            }
            5 => {
                let echo = |name| {
                    Action::Send(
                        Step {
                            sender: party(name),
                            ..Step::clone(first)
                        }
                        .into(),
                    )
                };
                let echoes = COALITION.map(echo);
                tail.splice(..1, echoes);
            }
            _ => *first = generator.mutate(first).into(),
        }
    }

    /// Executes one more action. Returns `None` if it is malformed, or exceeds a limit of the
    /// sequence or the script.
    fn extend(&self, prefix: &Rc<Sequence>, action: Action) -> Option<Rc<Sequence>> {
        let length = Some(prefix.length + 1).filter(|length| *length <= MAX_LENGTH)?;
        let last = Some((prefix.clone(), action.clone()));
        let world = prefix.world.clone();
        let mut next = Sequence {
            last,
            length,
            outcome: None,
            written: BTreeSet::new(),
            world,
            score: prefix.score,
        };

        match &action {
            // Allow only one burst of copies per sequence. One is enough to fill a lane of the due
            // queue; more would delay it only in proportion to their fees, and are slow to run.
            Action::Send(step)
                if step.copies > 1
                    && next
                        .world
                        .history
                        .iter()
                        .any(|(earlier, _)| earlier.copies > 1) =>
            {
                return None;
            }
            Action::Wait => drop(Rc::make_mut(&mut next.world).wait()?),
            Action::Send(step) => match next.world.attempt(step)? {
                Ok(attempt) => {
                    let applied = &attempt.applied;
                    let has_type =
                        |key: &[u8]| ![keyspace::ACCOUNTS, keyspace::ESCROWS].contains(&key[0]);
                    next.written = applied
                        .changes
                        .keys()
                        .filter(|key| has_type(key))
                        .map(|key| [key[0], key[1]])
                        .collect();
                    next.outcome = applied.outcomes.first().cloned();
                    Rc::make_mut(&mut next.world).act(step, attempt);
                }
                Err(rejection) => {
                    next.outcome = Some(Outcome::Rejected {
                        fee: Uftns::ZERO,
                        rejection,
                    })
                }
            },
        }

        if !next.is_rejected() {
            next.score = Books::of(&next.world)
                .unwrap()
                .against(&self.idle[next.world.scenes - 1]);
        }
        Some(next.into())
    }

    /// Checks the objectives, and offers the sequence to each niche that it belongs to.
    fn record(&mut self, sequence: &Rc<Sequence>) {
        if let Some(objective) = self
            .objectives
            .iter()
            .find(|objective| sequence.score.meets(**objective))
        {
            self.found
                .get_or_insert_with(|| (*objective, sequence.clone()));
        }

        let (Some((prefix, Action::Send(step))), Some(outcome)) =
            (&sequence.last, &sequence.outcome)
        else {
            return self.offer(sequence, sequence.world.scenes, 2);
        };

        let count = self.counts.entry(step.kind().into()).or_default();
        if let Some(rejection) = outcome.rejection() {
            count.rejected += 1;
            return self.offer(sequence, (step.kind(), rejection.code()), 32);
        }

        count.executed += 1;
        // Give cheap and costly steps separate niches. Otherwise the elites would trade only dust,
        // because that costs the least.
        let is_dust = prefix.score.gain - sequence.score.gain < 10_000;
        self.offer(sequence, (step.kind(), &sequence.written, is_dust), 2);
        self.offer(sequence, (step.kind(), step.sender.name), 32);
        self.offer(sequence, (step.kind(), sequence.world.scenes), 64);

        if let Some(kind) = sequence.world.trade_kind() {
            self.offer(sequence, kind, 1);
        }
        for (index, level) in sequence.score.progress().into_iter().enumerate() {
            if level > 0 {
                self.offer(sequence, (index, level.ilog2() / 3), 1);
            }
        }
    }

    /// Keeps the sequence if its niche is new, or if it is as profitable as the elite there. It
    /// sometimes replaces a better one, so that the corpus drifts towards long sequences.
    fn offer(&mut self, sequence: &Rc<Sequence>, niche: impl std::hash::Hash, cost: u64) {
        let niche = BuildHasherDefault::<DefaultHasher>::default().hash_one(niche);
        let index = *self.niches.entry(niche).or_insert(self.corpus.len());
        match self.corpus.get_mut(index) {
            None => self.corpus.push(Elite {
                sequence: sequence.clone(),
                effort: 0,
                cost,
            }),
            Some(elite)
                if sequence.score.gain >= elite.sequence.score.gain
                    || self.rng.random_ratio(1, 64) =>
            {
                elite.sequence = sequence.clone();
            }
            Some(_) => return,
        }

        // The executor checks each block's changes. This checks the whole state.
        invariants::check(&sequence.world.state).unwrap();
    }

    /// Deletes actions for as long as the sequence `works`.
    fn shrink(&self, attack: Rc<Sequence>, works: &dyn Fn(&Sequence) -> bool) -> Rc<Sequence> {
        let actions: Vec<_> = attack.prefixes().map(|(_, action)| action).collect();
        let without = |deleted: usize| {
            let mut rest = actions
                .iter()
                .enumerate()
                .rev()
                .filter(|(index, _)| *index != deleted);
            rest.try_fold(self.empty.clone(), |sequence, (_, action)| {
                self.extend(&sequence, (*action).clone())
            })
        };

        let shorter = (0..actions.len())
            .filter_map(without)
            .find(|shorter| works(shorter));
        match shorter {
            Some(shorter) => self.shrink(shorter, works),
            None => attack.clone(),
        }
    }
}

fn transcript(objective: Objective, attack: &Sequence) -> String {
    let line = |(sequence, action): (&Sequence, &Action)| match (action, &sequence.outcome) {
        (Action::Send(step), Some(outcome)) => {
            let Step {
                name,
                sender,
                op,
                copies,
                is_truthful,
                ..
            } = &**step;
            let lie = if step.kind() == "escrow_release" && !is_truthful {
                ", lying about the output if it can"
            } else {
                ""
            };
            format!(
                "  {name} = {} sends {copies} x {op}{lie}\n    => {outcome}\n",
                sender.name
            )
        }
        _ => format!("  wait until {}\n", sequence.world.tip.time),
    };

    let lines = attack
        .prefixes()
        .map(line)
        .fold(String::new(), |later, line| line + &later);
    let text = format!("{objective:?}, with {:?}:\n{lines}", attack.score);
    PARTIES.iter().fold(text, |text, party| {
        text.replace(&party.account.to_string(), party.name)
    })
}
