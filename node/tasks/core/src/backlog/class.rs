//! Groups waiting tasks into demands and classes, and ranks the hosts for a class.

use std::collections::BTreeMap;
use std::iter::repeat_n;

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{Hash, NetworkKind, TimeMs};

use crate::dispatch::Coverage;
use crate::record::Submission;
use crate::schedule::recent_failures::RecentFailures;
use crate::schedule::retries::Retries;
use crate::schedule::{Candidate, CandidateId, Scheduler};
use crate::spec::Program;
use crate::users::person::Person;

/// The tasks that can use each other's reservations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Demand {
    pub person: Person,
    /// True if a part needs a slot of an attached agent, and not cores.
    pub is_call: bool,
    /// The hash of the resources and the priority of one part.
    pub needs: Hash,
}

/// The tasks of a demand that can use the same hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Class {
    pub demand: Demand,
    /// The hash of everything else that decides which hosts are suitable.
    pub program: Hash,
    /// False for WASI programs, which fail in the same way everywhere, and for calls that cannot
    /// wait.
    pub has_probation: bool,
}

/// Where the tasks of a class can run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hosts {
    /// All hosts work for free. `ranked` begins with the best host, and `load` is that host's load.
    Free {
        ranked: Vec<CandidateId>,
        load: HostLoad,
        /// The slow copies of an agent, each with how much longer it takes than the best.
        lags_ms: BTreeMap<CandidateId, u64>,
        displaceable: Displaceable,
    },
    /// A host may have to be paid.
    Paid,
    /// No host takes the tasks now. If `is_final` is set, waiting will not help.
    None { is_final: bool },
}

/// The slots that hosts would free by displacing less important jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Displaceable {
    /// The host of each slot, best first.
    pub slots: Vec<CandidateId>,
    /// True if all hosts have answered, and none has a free slot.
    pub is_pool_full: bool,
}

/// How busy a host was when it was surveyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostLoad {
    /// All slots were free.
    Idle,
    /// A slot seemed free, but the host may hold it for a large job that waits.
    HasRoom,
    Full,
}

impl HostLoad {
    fn of(scheduler: &Scheduler, on: CandidateId) -> Self {
        let candidate = scheduler.candidates().iter().find(|it| it.id == on);
        match candidate {
            _ if scheduler.free_slots(on) == 0 => Self::Full,
            Some(Candidate { queued: 0, .. }) => Self::Idle,
            _ => Self::HasRoom,
        }
    }
}

impl Class {
    /// Returns the class of a task. Arguments and inputs do not matter.
    pub fn of(submission: &Submission) -> Self {
        let options = &submission.spec.options;
        let (needs, program) = match &submission.spec.program {
            Program::Wasm(wasm) => (
                encode(&("wasm", wasm.limits.memory_bytes, wasm.limits.output_bytes)),
                encode(&wasm.module),
            ),
            Program::Native(native) => {
                let wanted = native.resources;
                let needs = (
                    "native",
                    wanted.cpus,
                    wanted.memory_bytes,
                    wanted.gpus,
                    wanted.gpu_memory_bytes,
                );
                (encode(&needs), encode(&native.requirements()))
            }
            Program::Agent(_) => {
                let query = submission
                    .agents
                    .map(|agents| (agents.name, agents.owner, agents.listed_hosts()));
                // A call with a deadline has its own reservation, so that it does not wait for a
                // whole batch.
                let has_deadline = options.timeout_ms.is_some();
                (
                    encode(&("agent", query, submission.program().0, has_deadline)),
                    Vec::new(),
                )
            }
        };

        let purpose = encode(&options.purpose.unwrap_or_default());
        let is_batch = submission.spec.is_batch();
        let hosts = (&options.hosts, &options.excluded_hosts);
        let placement = encode(&(
            hosts,
            options.prefer as u8,
            options.fail_if_frozen,
            is_batch,
        ));
        let payment = encode(&(submission.rate_max, submission.submitter.payer().is_token()));

        let needs = Hash::derive("mesh30k backlog demand v1", &[&needs, &purpose]);
        let program = Hash::derive(
            "mesh30k backlog class v1",
            &[&program, &placement, &payment],
        );

        let has_probation =
            submission.spec.is_patient() && !matches!(submission.spec.program, Program::Wasm(_));
        Self {
            demand: Demand {
                person: submission.person(),
                is_call: submission.agents.is_some(),
                needs,
            },
            program,
            has_probation,
        }
    }
}

impl Hosts {
    /// Ranks a survey's candidates as the task's scheduler would for its first part.
    pub fn rank(
        submission: &Submission,
        (candidates, coverage): (Vec<Candidate>, &Coverage),
        kind: NetworkKind,
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Self {
        if !candidates
            .iter()
            .all(|candidate| submission.is_free_on(candidate, kind))
        {
            return Self::Paid;
        }

        let mut scheduler = Scheduler::new(submission.spec.options.prefer);
        scheduler.set_candidates(candidates);
        let input_bytes = submission
            .spec
            .parts
            .first()
            .map_or(0, |part| part.stdin.size);
        let Some(best) =
            Retries::default().choose(&scheduler, recent, 0, (input_bytes, 0), |_| true, now)
        else {
            let is_final = match coverage.freeze {
                Some(_) => submission.spec.options.fail_if_frozen,
                None => coverage.is_forbidden && !coverage.has_absent_host,
            };
            return Self::None { is_final };
        };

        let ready = scheduler.ready(now);
        let lags_ms = scheduler.lags_ms(&best, input_bytes, now);

        // A call by name goes to another member's agent only while this node's own has no room, or
        // is slow.
        let is_named_call =
            !submission.spec.is_batch() && submission.agents.is_some_and(|it| it.name.is_some());
        let idle_own = ready
            .iter()
            .copied()
            .find(|on| on.host == submission.requester && scheduler.free_slots(*on) > 0);
        let best = match idle_own {
            Some(own) if is_named_call && !lags_ms.contains_key(&own) => own,
            _ => best.candidate.id,
        };
        let others = ready.into_iter().filter(|on| *on != best);
        let ranked: Vec<_> = [best].into_iter().chain(others).collect();

        let slots = ranked
            .iter()
            .flat_map(|on| repeat_n(*on, scheduler.displaceable(*on) as usize));
        let displaceable = Displaceable {
            slots: slots.collect(),
            is_pool_full: !coverage.is_partial
                && ranked.iter().all(|on| scheduler.free_slots(*on) == 0),
        };
        Self::Free {
            ranked,
            load: HostLoad::of(&scheduler, best),
            lags_ms,
            displaceable,
        }
    }
}
