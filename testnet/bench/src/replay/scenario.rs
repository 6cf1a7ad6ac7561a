//! Runs one scenario. In each hour, the oracles report, tasks start minute by minute, and the
//! hour's work is paid.

use anyhow::Result;
use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReport};
use mesh30k_ledger::features::pricing::ChargeTerms;
use mesh30k_ledger::genesis::GenesisPools;
use mesh30k_ledger::operation::{
    Effect, EscrowOpen, EscrowRelease, Operation, PartReleased, ReportIntensity,
};
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::types::{
    AgentId, Capabilities, EscrowId, Hash, NodeId, Purpose, TimeMs, Uftns,
};
use mesh30k_ledger::{invariants, query};
use mesh30k_tasks_core::deferral::{Grid, Terms, decide, latest_start};
use mesh30k_tasks_core::order::{job_price, rate_under_load, reference_rate};
use mesh30k_tasks_core::schedule::{Candidate, CandidateId, Scheduler};
use mesh30k_tasks_core::spec::Prefer;

use super::audit::{Audit, Payment};
use super::chain::{BALANCE, Chain, Participants};
use super::data::{DAY_MS, HOUR_MS, MINUTE_MS, Month, REQUESTERS, Task};
use super::{ScenarioResult, Totals};

/// A task's deadline is its submission time plus its run time plus this slack.
const SLACK_MS: u64 = 12 * HOUR_MS;
/// Fuel that a core uses per millisecond. The ledger's energy estimate assumes the same speed.
const FUEL_PER_CORE_MS: u64 = 3_333_333;
/// The default price of an attached language model: 0.01 FTNS per 1,000 tokens.
const UFTNS_PER_TOKEN: u64 = 10;

/// A task that has started and has unpaid parts. It has one part for each clock hour in which it
/// runs.
struct Run {
    task: Task,
    host: usize,
    start: TimeMs,
    rate: Uftns,
    escrow: EscrowId,
    has_access: bool,
    reserve: Uftns,
}

struct Replay<'a> {
    month: &'a Month,
    participants: Participants,
    chain: Chain,
    parameters: Parameters,
    regions: Regions,
    scheduler: Scheduler,
    prefer: Prefer,
    may_defer: bool,
    /// What the ledger knows about each host's grid in the current hour.
    grids: Vec<Grid>,
    runs: Vec<Run>,
    waited_ms: u64,
    audit: Audit,
    result: ScenarioResult,
}

/// Replays the month until the last task has been paid.
pub(super) fn run(
    month: &Month,
    pools: GenesisPools,
    (name, prefer, may_defer): (&'static str, Prefer, bool),
) -> Result<ScenarioResult> {
    // Start a day early, so that the ledger has a history for the first forecast.
    let mut hour = TimeMs(month.starts.0.saturating_sub(DAY_MS));
    let participants = Participants::new(month.grids.iter().map(|(zone, _)| *zone));
    let chain = Chain::new(&participants, hour, pools)?;

    let funds = [pools.carbon_pool.0, pools.treasury.0];
    let income_uftns = month.grids.iter().map(|(zone, _)| (*zone, 0)).collect();
    let totals = Totals {
        funds_uftns: funds,
        ..Totals::default()
    };
    let mut replay = Replay {
        month,
        participants,
        parameters: query::parameters(&chain.state)?,
        regions: query::regions(&chain.state)?,
        chain,
        scheduler: Scheduler::new(prefer),
        prefer,
        may_defer,
        grids: Vec::new(),
        runs: Vec::new(),
        waited_ms: 0,
        audit: Audit {
            funds: funds.map(u128::from),
            ..Audit::default()
        },
        result: ScenarioResult {
            name,
            totals,
            income_uftns,
            funds_min_uftns: funds,
            ..ScenarioResult::default()
        },
    };

    let mut arrivals = month.tasks.iter().peekable();
    // The tasks that have not started, each with the time of its next attempt.
    let mut waiting: Vec<(Task, TimeMs)> = Vec::new();
    while hour <= month.starts.plus_ms(month.days * DAY_MS)
        || !waiting.is_empty()
        || !replay.runs.is_empty()
    {
        if hour >= month.starts && hour.0.is_multiple_of(DAY_MS) {
            replay.result.daily.push(replay.result.totals);
        }

        replay.report_intensities(hour)?;
        for now in (0..60).map(|minute| hour.plus_ms(minute * MINUTE_MS)) {
            while let Some(task) = arrivals.next_if(|task| task.submitted <= now) {
                waiting.push((*task, now));
            }
            for (task, at) in std::mem::take(&mut waiting) {
                let retry = if at <= now {
                    replay.try_start(task, now)?
                } else {
                    Some(at)
                };
                waiting.extend(retry.map(|at| (task, at)));
            }
        }

        replay.pay(hour)?;
        hour = hour.plus_ms(HOUR_MS);
    }
    replay.finish()
}

/// Returns the fuel, the tokens and the price of `ms` of a task's run time.
fn work(task: &Task, rate: Uftns, ms: u64) -> (u64, u64, Uftns) {
    if task.tokens > 0 {
        let tokens = task.tokens.saturating_mul(ms) / task.run_ms;
        return (0, tokens, Uftns(tokens * UFTNS_PER_TOKEN));
    }
    let fuel = u64::from(task.cores) * ms * FUEL_PER_CORE_MS;
    (fuel, 0, job_price(rate, fuel))
}

impl Run {
    const fn end(&self) -> TimeMs {
        self.start.plus_ms(self.task.run_ms)
    }
}

impl Replay<'_> {
    /// Lets the oracles report the zones that have data for this hour, and reads the intensities
    /// back from the ledger.
    fn report_intensities(&mut self, hour: TimeMs) -> Result<()> {
        for (zone, hours) in &self.month.grids {
            let Some(grams) = hours.get(&hour) else {
                continue;
            };
            let report = ReportIntensity {
                zone: *zone,
                mg_per_kwh: (grams * 1_000.0).round() as u64,
            };
            for oracle in &self.participants.oracles {
                self.chain
                    .submit(oracle, Operation::ReportIntensity(report))?;
            }
        }
        self.commit(hour)?;

        let grid = |zone| -> Result<Grid> {
            let record = query::reported_intensity(&self.chain.state, zone)?;
            let record = record
                .filter(|record| record.fresh_mg_per_kwh(hour).is_some())
                .unwrap_or_default();
            let mg_per_kwh = query::intensity(&self.chain.state, zone)?.mg_per_kwh;
            Ok(Grid {
                mg_per_kwh,
                history: record.history,
                ..Grid::default()
            })
        };
        self.grids = self
            .month
            .grids
            .iter()
            .map(|(zone, _)| grid(*zone))
            .collect::<Result<_>>()?;
        Ok(())
    }

    /// Starts a task if a host has enough free cores and waiting is not worthwhile. Returns when to
    /// try again, if at all.
    fn try_start(&mut self, task: Task, now: TimeMs) -> Result<Option<TimeMs>> {
        if now.since_ms(task.submitted) > SLACK_MS {
            self.result.missed_deadlines += 1;
            return Ok(None);
        }

        let candidates = (0..self.grids.len()).map(|host| self.candidate(host, now));
        self.scheduler.set_candidates(
            candidates
                .filter(|host| host.queued + task.cores <= host.slots)
                .collect(),
        );
        let Some(placement) = self.scheduler.choose(0, 0, |_| true, now) else {
            return Ok(Some(now));
        };

        let host = usize::try_from(placement.candidate.id.host.0 - 1)?;
        let latest = latest_start(task.submitted, task.run_ms + SLACK_MS, Some(task.run_ms));
        let terms = Terms {
            latest_start: latest,
            timeout_ms: Some(task.run_ms),
            has_waited: now > task.submitted,
        };
        // A node compares the grids of all hosts. Without green placement, only the chosen host's
        // grid matters.
        let grids = if self.prefer == Prefer::Green {
            self.grids.as_slice()
        } else {
            &self.grids[host..=host]
        };

        // Language model requests are interactive, so they are never deferred.
        if self.may_defer && task.tokens == 0 && decide(now, terms, grids).is_some() {
            return Ok(Some(TimeMs((now.0 + 1).next_multiple_of(HOUR_MS))));
        }
        self.start(task, host, placement.candidate.rate, now)
            .map(|()| None)
    }

    /// Returns a host's current quote and load.
    fn candidate(&self, host: usize, now: TimeMs) -> Candidate {
        let running = self
            .runs
            .iter()
            .filter(|run| run.host == host && run.end() > now);
        let queued = running.map(|run| run.task.cores).sum();
        let slots = self.month.cores_per_host;
        Candidate {
            id: CandidateId {
                host: NodeId(host as u64 + 1),
                agent: None,
            },
            is_local: false,
            is_attested: true,
            is_established: true,
            rate: rate_under_load(
                reference_rate(self.parameters.get(Parameter::TaskUnitPrice)),
                queued,
                slots,
            ),
            mg_per_kwh: self.grids[host].mg_per_kwh,
            slots,
            queued,
            fetch_bytes: 0,
            compile_bytes: 0,
            has_project: false,
            displaceable: 0,
            latency_ms: 0,
            wait_ms: 0,
            work: None,
        }
    }

    /// Opens a task's escrow with the smallest reserve that the ledger accepts.
    fn start(&mut self, task: Task, host: usize, rate: Uftns, start: TimeMs) -> Result<()> {
        let end = start.plus_ms(task.run_ms);
        let (.., amount_per_part) = work(&task, rate, task.run_ms.min(HOUR_MS));
        let has_access = self
            .regions
            .has_access(REQUESTERS[task.requester].parse().ok());
        let reserve = ChargeTerms::now(&self.parameters, has_access, 0)
            .reserve(amount_per_part)
            .total();

        let open = EscrowOpen {
            task: task.id,
            module: Hash::ZERO,
            capability: Capabilities::COMPUTE,
            parts: u32::try_from(end.0.div_ceil(HOUR_MS) - start.0 / HOUR_MS)?,
            amount_per_part,
            reserve_per_part: reserve,
            release_deadline: end.plus_ms(2 * HOUR_MS),
            mandate: None,
            listing: None,
            purpose: Purpose::GeneralResearch,
        };
        let escrow = self.chain.submit(
            &self.participants.requesters[task.requester],
            Operation::EscrowOpen(open),
        )?;

        self.audit.on_start(&task, start, &self.month.grids[host].1);
        self.waited_ms += start.since_ms(task.submitted);
        self.result.max_wait_ms = self.result.max_wait_ms.max(start.since_ms(task.submitted));
        self.runs.push(Run {
            task,
            host,
            start,
            rate,
            escrow,
            has_access,
            reserve,
        });
        Ok(())
    }

    /// Pays for the work of this hour in its last second.
    fn pay(&mut self, hour: TimeMs) -> Result<()> {
        let next = hour.plus_ms(HOUR_MS);
        let now = hour.plus_ms(HOUR_MS - 1_000);
        let mut payments = Vec::new();

        for run in &self.runs {
            let ms = run.end().min(next).since_ms(run.start.max(hour));
            let (fuel, tokens, price) = work(&run.task, run.rate, ms);
            let report = TaskReport {
                task: run.task.id,
                part: u32::try_from(hour.0 / HOUR_MS - run.start.0 / HOUR_MS)?,
                module: Hash::ZERO,
                input: Hash::ZERO,
                output: Hash::ZERO,
                runs: 1,
                exit_code: 0,
                fuel,
                tokens,
                price,
                wall_us: ms * 1_000,
                peak_memory_bytes: 0,
                energy_mj: 0,
                energy_method: EnergyMethod::ClassDefault,
                intensity_mg_per_kwh: None,
                model: None,
                host: NodeId(run.host as u64 + 1),
                agent: AgentId(run.host as u64 + 1),
            };

            let who = &self.participants.requesters[run.task.requester];
            let (host, _) = &self.participants.hosts[run.host];
            let receipt = report.sign(&self.chain.context, &host.key, &host.key);
            self.chain.submit(
                who,
                Operation::EscrowRelease(EscrowRelease {
                    escrow: run.escrow,
                    receipt,
                    deficit_ug: 0,
                    extra_ug: 0,
                }),
            )?;

            let Run {
                has_access,
                reserve,
                ..
            } = *run;
            payments.push((
                run.host,
                Payment {
                    requester: who.id,
                    host: host.id,
                    has_access,
                    price,
                    reserve,
                },
            ));
        }

        self.runs.retain(|run| run.end() > next);
        for ((host, payment), released) in payments.into_iter().zip(self.commit(now)?) {
            self.audit.on_payment(&payment, &released);
            let PartReleased {
                price, footprint, ..
            } = released;

            let result = &mut self.result;
            *result
                .income_uftns
                .entry(footprint.location.zone)
                .or_default() += price.base.0;
            result.totals.income_uftns += price.base.0;
            result.totals.carbon_ug += footprint.carbon_ug;
            result.unreported_ug += if self.month.grids[host].1.contains_key(&hour) {
                0
            } else {
                footprint.carbon_ug
            };
            result.avoided_ug +=
                i64::try_from(footprint.baseline_ug)? - i64::try_from(footprint.carbon_ug)?;
            result.uncovered_uftns += price.uncovered.0;
        }

        let totals = query::totals(&self.chain.state)?;
        let funds = [totals.carbon_pool.0, totals.treasury.0];
        self.audit
            .compare("funds", self.audit.funds, funds.map(u128::from));
        self.result.totals.funds_uftns = funds;
        for (min, balance) in self.result.funds_min_uftns.iter_mut().zip(funds) {
            *min = balance.min(*min);
        }
        Ok(())
    }

    /// Executes the waiting transactions, and returns the parts that they paid.
    fn commit(&mut self, time: TimeMs) -> Result<Vec<PartReleased>> {
        let mut parts = Vec::new();
        for (sender, fee, effect) in self.chain.commit(time)? {
            self.audit.add(sender, -i128::from(fee.0));
            self.result.transactions += 1;
            if let Effect::PartReleased(released) = effect {
                parts.push(released);
            }
        }
        Ok(parts)
    }

    /// Checks the invariants, and compares the auditor's books with the final state.
    fn finish(self) -> Result<ScenarioResult> {
        let Self {
            month,
            chain: Chain { state, .. },
            waited_ms,
            mut audit,
            result,
            ..
        } = self;
        invariants::check(&state)?;

        for (id, change) in std::mem::take(&mut audit.changes) {
            let balance = query::account(&state, &id)?.map_or(0, |account| account.balance.0);
            audit.compare(
                &format!("balance of {id}"),
                i128::from(BALANCE.0) + change,
                balance.into(),
            );
        }
        audit.compare_emissions(result.totals.carbon_ug - result.unreported_ug);

        Ok(ScenarioResult {
            audited_ug: audit.carbon_ug as u64,
            credits_ug: query::credit_totals(&state)?.issued_ug,
            mean_wait_ms: waited_ms
                .checked_div(month.tasks.len() as u64 - result.missed_deadlines)
                .unwrap_or(0),
            state_root: Some(query::tip(&state)?.state_root),
            mismatches: audit.mismatches,
            ..result
        })
    }
}
