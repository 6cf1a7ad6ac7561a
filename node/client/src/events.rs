//! Client workflow for events: plan, sign, start and wait for the report. Shared by the CLI and the
//! testnet driver.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use mesh30k_api::events::{
    AgentsParams, EventAgentRow, EventAgentsPage, EventReport, PlanAnswer, PlanRequest, Purpose,
    Recipient, ReportParams, StartParams, Until,
};
use mesh30k_api::harness::{ReleaseParams, ReleaseRow};
use mesh30k_api::routes;
use mesh30k_arrival_core::event::{
    ContextRef, DEFAULT_CONFIDENCE_PPM, Event, EventId, EventKind, Reach, SUMMARY_AFTER, Session,
    Strategy,
};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{AgentClass, AgentId, Scope, SectorId, SpanMs};
use mesh30k_tasks_core::spec::minimum::Minimum;
use mesh30k_types::time::MeshTimeUs;

use crate::clock::wall_us;
use crate::ssh_agent::SshAgentError;
use crate::wallet::Wallet;
use crate::{ApiClient, ClientError, in_parallel};

/// Margin added to the earliest feasible T. It allows time to sign and submit the event after
/// planning.
const EVENT_SLACK_US: i64 = 25_000;
/// Limit on the extra margin for programs. A slower plan request has waited for something other than
/// the network.
const PLAN_TRIP_MAX_US: i64 = 400_000;
/// Larger margins for successive retries. The node refuses an event if a slow submission leaves too
/// little time before T.
const RETRY_SLACKS_US: [i64; 2] = [400_000, 1_500_000];
/// HTTP status returned when too little time remains before an event's T.
const STATUS_TOO_SOON: u16 = 409;
/// Maximum duration of one long-poll request. Longer waits use several requests.
const WAIT_STEP: Duration = Duration::from_secs(20);
/// Lead time for an event that stops at the coordinators or cluster leads instead of reaching the
/// agents.
const CONFIRM_AHEAD_US: i64 = 300_000;
/// How long to wait for the summary of a cancelled event.
const CANCEL_WAIT_MS: u64 = 3_000;
/// Delay before polling again after the node returned an incomplete report.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Error returned while planning, starting or waiting for an event.
#[derive(Debug, thiserror::Error)]
pub enum EventsError {
    /// A request to the node failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The key is in ssh-agent, which did not sign.
    #[error(transparent)]
    SshAgent(#[from] SshAgentError),
    /// The requested T is too soon.
    #[error(
        "insufficient lead time: needs {needs_ms} ms, has {has_ms} ms; the earliest feasible T is \
         {earliest}; use --at-best to let the node choose T, or --force to start regardless"
    )]
    TooSoon {
        needs_ms: i64,
        has_ms: i64,
        earliest: MeshTimeUs,
    },
    /// The summary did not arrive before the timeout.
    #[error("event {id} has no summary {} after its deadline; see `mesh30k event show {id}`", SpanMs(*.waited_ms))]
    NoSummary { id: EventId, waited_ms: u64 },
    /// The orchestrating node is unreachable or has restarted.
    #[error(
        "event {id} was started, but its node has stopped or restarted, so the report is lost. \
         Agents may still act at T unless you freeze the mesh. To see what they did, run \
         `mesh30k agent logs NAME` or `mesh30k doctor late {id}` on their machines"
    )]
    Lost { id: EventId, source: ClientError },
    /// The operating system could not supply random bytes for the event id.
    #[error("cannot get random bytes for an event id from the operating system: {0}")]
    NoRandomness(String),
}

/// How to choose an event's target time T.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// The earliest feasible time, by which the requested share of agents can be ready.
    Best,
    /// `us` microseconds from now.
    In { us: i64, if_near: IfTooSoon },
}

/// What to do if the requested T leaves too little lead time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfTooSoon {
    /// Do not start the event.
    Refuse,
    /// Use the earliest feasible T instead.
    Best,
    /// Start the event with the requested T anyway.
    Go,
}

/// Parameters of an event to start.
#[derive(Clone, Debug)]
pub struct EventRequest {
    /// Cascade, broadcast or question.
    pub kind: EventKind,
    /// Delivery strategy.
    pub strategy: Strategy,
    /// The target time T.
    pub when: When,
    /// Share of agents that must be ready at T, in parts per million. `None` uses the node's
    /// default.
    pub confidence_ppm: Option<u32>,
    /// Restricts the event to one sector. `None` selects the whole mesh.
    pub sector: Option<SectorId>,
    /// Restricts the event to these classes. Empty selects all classes except humans, or all
    /// classes if `to` is set.
    pub classes: Vec<AgentClass>,
    /// Restricts the event to agents that have all of these named capabilities.
    pub capabilities: Vec<String>,
    /// Restricts the event to these agents. Empty selects all agents that match the other filters.
    pub to: Vec<Recipient>,
    /// Size of a sample drawn from the matching agents. `None` selects all of them.
    pub sample: Option<u32>,
    /// Payload delivered to the agents. For a question, this is its text.
    pub payload: Vec<u8>,
    /// How many agents must be ready before T.
    pub minimum: Option<Minimum>,
    /// The files that the agents switch to at T.
    pub context: Option<ContextRef>,
    /// Priority, from 0 (background) to 3 (urgent).
    pub priority: u8,
    /// Deadline for the summary, measured from T. The default depends on whether programs take
    /// part.
    pub timeout: Option<Duration>,
    /// The lowest tree level that receives the event: coordinators, cluster leads or agents.
    pub reach: Reach,
    /// Session that authorises the wallet's key. `None` if the key is an operator key.
    pub session: Option<Session>,
}

/// An event that the node has accepted.
#[derive(Clone, Debug)]
pub struct Started {
    pub id: EventId,
    /// The plan from which T was chosen.
    pub plan: PlanAnswer,
    /// T, in microseconds of mesh time.
    pub at_us: i64,
    /// When the summary is due, in microseconds of mesh time.
    pub deadline_us: i64,
}

impl EventRequest {
    /// Creates a cascade to all subscribers except humans at the earliest feasible T.
    pub const fn cascade(strategy: Strategy) -> Self {
        Self {
            kind: EventKind::Cascade,
            strategy,
            when: When::Best,
            confidence_ppm: None,
            sector: None,
            classes: Vec::new(),
            capabilities: Vec::new(),
            to: Vec::new(),
            sample: None,
            payload: Vec::new(),
            minimum: None,
            context: None,
            priority: 1,
            timeout: None,
            reach: Reach::Agents,
            session: None,
        }
    }

    fn request(&self) -> PlanRequest {
        PlanRequest {
            purpose: match (self.kind, self.strategy) {
                (EventKind::Ask, Strategy::AtOnce) => Purpose::QuestionAtOnce,
                (EventKind::Ask, _) => Purpose::Question,
                _ => Purpose::Action,
            },
            confidence_ppm: self.confidence_ppm,
            at_us: None,
            in_us: match self.when {
                When::Best => None,
                When::In { us, .. } => Some(us),
            },
            at_best: matches!(
                self.when,
                When::In {
                    if_near: IfTooSoon::Best,
                    ..
                }
            ),
            sector: self.sector,
            classes: self.classes.clone(),
            capabilities: self.capabilities.clone(),
            to: self.to.clone(),
            minimum: self.minimum,
            context_bytes: self.context.as_ref().map(|context| context.bytes),
            sample: self.sample,
            list_selected: false,
        }
    }

    /// Builds the unsigned event with T set to `at_us`.
    fn event(&self, at_us: i64, plan: &PlanAnswer) -> Result<Event, EventsError> {
        let mut nonce = [0; 32];
        getrandom::fill(&mut nonce)
            .map_err(|error| EventsError::NoRandomness(error.to_string()))?;

        let mut event = self.kind.event(
            self.strategy,
            MeshTimeUs(at_us),
            self.payload.clone(),
            &nonce,
        );
        plan.apply_to(&mut event);

        // With `AtOnce`, agents start working at T, so extend the deadline by their work time. This
        // rarely adds delay, because the summary is sent as soon as the last agent answers.
        let work = Duration::from_micros(plan.needs_us.unsigned_abs());
        let at_once_timeout =
            (self.strategy == Strategy::AtOnce).then(|| SUMMARY_AFTER.saturating_add(work));
        if let Some(timeout) = self.timeout.or(at_once_timeout) {
            event.set_timeout(i64::try_from(timeout.as_micros()).unwrap_or(i64::MAX));
        }

        event.context = self.context;
        event.priority = self.priority;
        event.scope = self.sector.map_or(Scope::Global, Scope::Sector);
        event.reach = self.reach;
        Ok(event)
    }

    /// Chooses T from the plan.
    fn target_us(&self, plan: &PlanAnswer, slack_us: i64) -> Result<i64, EventsError> {
        match self.when {
            // The event does not reach the agents, so they need no time to prepare.
            _ if self.reach != Reach::Agents => Ok(plan.now_us.saturating_add(CONFIRM_AHEAD_US)),
            _ if self.strategy == Strategy::AtOnce => Ok(plan.now_us),
            When::Best => Ok(plan.at_us.saturating_add(slack_us)),
            When::In {
                if_near: IfTooSoon::Best,
                ..
            } => Ok(plan.at_us.max(plan.earliest_us.saturating_add(slack_us))),
            When::In {
                if_near: IfTooSoon::Refuse,
                ..
            } if !plan.feasible => Err(EventsError::TooSoon {
                needs_ms: plan.needs_us.saturating_add(999).div_euclid(1_000),
                has_ms: plan.at_us.saturating_sub(plan.now_us).div_euclid(1_000),
                earliest: MeshTimeUs(plan.earliest_us),
            }),
            When::In { .. } => Ok(plan.at_us),
        }
    }
}

/// Asks the node to plan an event without starting it.
///
/// # Errors
/// Fails if the request fails or the node cannot plan the event.
pub fn plan(client: &ApiClient, order: &EventRequest) -> Result<PlanAnswer, EventsError> {
    Ok(client.call(routes::PLAN_EVENT.with(&order.request()))?)
}

/// Like [`plan`], and lists all selected agents with their classes.
pub(crate) fn plan_with_agents(
    client: &ApiClient,
    order: &EventRequest,
) -> Result<PlanAnswer, EventsError> {
    Ok(client.call(routes::PLAN_EVENT.with(&PlanRequest {
        list_selected: true,
        ..order.request()
    }))?)
}

/// Plans, signs and starts an event. The wallet's key must be an operator key or a session key.
///
/// # Errors
/// Fails if the node refuses the event or the requested T is too soon.
pub fn start(wallet: &Wallet, order: &EventRequest) -> Result<Started, EventsError> {
    let takes_best = matches!(
        order.when,
        When::Best
            | When::In {
                if_near: IfTooSoon::Best,
                ..
            }
    );
    let mut started = start_once(wallet, order, EVENT_SLACK_US);
    for slack_us in RETRY_SLACKS_US {
        match &started {
            Err(EventsError::Client(ClientError::Refused(problem)))
                if takes_best && problem.status == STATUS_TOO_SOON =>
            {
                started = start_once(wallet, order, slack_us);
            }
            _ => break,
        }
    }
    started
}

fn start_once(
    wallet: &Wallet,
    order: &EventRequest,
    slack_us: i64,
) -> Result<Started, EventsError> {
    let asked_us = wall_us();
    let plan = plan(wallet.client(), order)?;

    // The node accepts an event that leaves its programs too little time, so no retry would help.
    // Allow for a distant or busy node, to which the start request takes as long as this one.
    let trip_us = match plan.programs {
        0 => 0,
        _ => wall_us()
            .saturating_sub(asked_us)
            .clamp(0, PLAN_TRIP_MAX_US),
    };
    let at_us = order.target_us(&plan, slack_us.saturating_add(trip_us))?;
    let event = order.event(at_us, &plan)?;
    let deadline_us = event.deadline.0;
    let signed = wallet.event(event, order.session)?;

    let force = matches!(
        order.when,
        When::In {
            if_near: IfTooSoon::Go,
            ..
        }
    ) || order
        .confidence_ppm
        .is_some_and(|ppm| ppm < DEFAULT_CONFIDENCE_PPM);

    let start = routes::START_EVENT.query(&StartParams { force });
    let accepted = wallet.client().call(start.with(&signed))?;
    Ok(Started {
        id: accepted.id,
        plan,
        at_us,
        deadline_us,
    })
}

/// Grants `key` a session that lets it start events. The session expires after `lasts`, and each
/// event's T must fall before then. The wallet's key must be an operator key.
pub fn open_session(
    wallet: &Wallet,
    key: PublicKey,
    lasts: Duration,
) -> Result<Session, SshAgentError> {
    let until = wallet
        .now()
        .plus_ms(u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX));
    let until_us = i64::try_from(until.0.saturating_mul(1_000)).unwrap_or(i64::MAX);
    let operator = wallet.key().public();
    let expires = MeshTimeUs(until_us);
    let signature = wallet
        .key()
        .sign(&Session::signing_hash(
            wallet.context(),
            operator,
            key,
            expires,
        ))?
        .signature;
    Ok(Session {
        operator,
        key,
        expires,
        signature,
    })
}

/// Returns the current report of an event.
///
/// # Errors
/// Fails if the request fails or the node does not know the event.
pub fn show(client: &ApiClient, id: EventId) -> Result<EventReport, EventsError> {
    Ok(client.event(id)?)
}

/// Returns what each agent did in an action, or `None` if the node has kept only the counts.
pub fn agents(client: &ApiClient, id: EventId) -> Result<Option<Vec<EventAgentRow>>, EventsError> {
    let mut rows = Vec::new();
    let mut query = AgentsParams::default();
    loop {
        let page: EventAgentsPage = match client.call(routes::EVENT_AGENTS.at(&id).query(&query)) {
            Err(ClientError::Refused(problem)) if problem.status == 404 => return Ok(None),
            page => page?,
        };
        rows.extend(page.agents);
        let Some(next) = page.next else {
            return Ok(Some(rows));
        };
        query.after = Some(next.0);
    }
}

/// Cancels an event, and waits briefly for the summary that says which agents obeyed.
///
/// # Errors
/// Fails if a request fails or T has passed.
pub fn cancel(client: &ApiClient, id: EventId) -> Result<EventReport, EventsError> {
    client.call(routes::CANCEL_EVENT.at(&id))?;
    let query = ReportParams {
        wait_ms: CANCEL_WAIT_MS,
        ..ReportParams::default()
    };
    Ok(client.call(routes::EVENT.at(&id).query(&query))?)
}

/// Waits for an event's summary, for up to `timeout` after the event's deadline.
///
/// # Errors
/// Fails if the request fails or the timeout expires.
pub fn wait(
    client: &ApiClient,
    started: &Started,
    timeout: Duration,
) -> Result<EventReport, EventsError> {
    wait_until(client, started, Until::Complete, timeout)
}

/// Waits until an event reaches the state `until`, for up to `timeout` after the event's deadline.
///
/// # Errors
/// Same as [`wait`].
pub fn wait_until(
    client: &ApiClient,
    started: &Started,
    until: Until,
    timeout: Duration,
) -> Result<EventReport, EventsError> {
    let timeout_us = i64::try_from(timeout.as_micros()).unwrap_or(i64::MAX);
    let end_us = wall_us()
        .saturating_add(started.deadline_us.saturating_sub(started.plan.now_us))
        .saturating_add(timeout_us);

    loop {
        let left_us = end_us.saturating_sub(wall_us());
        if left_us <= 0 {
            return Err(EventsError::NoSummary {
                id: started.id,
                waited_ms: timeout.as_millis() as u64,
            });
        }

        let step = WAIT_STEP.min(Duration::from_micros(left_us.unsigned_abs()));
        let query = ReportParams {
            wait_ms: step.as_millis() as u64,
            until,
        };
        let poll = routes::EVENT.at(&started.id).query(&query);
        // The node has just accepted the event, so an error here means that the node is gone.
        let report = client.call(poll).map_err(|source| EventsError::Lost {
            id: started.id,
            source,
        })?;

        if until.is_reached(&report) {
            return Ok(report);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Starts an event and waits for its summary.
///
/// # Errors
/// Same as [`start`] and [`wait`].
pub fn run(
    wallet: &Wallet,
    order: &EventRequest,
    timeout: Duration,
) -> Result<(Started, EventReport), EventsError> {
    let started = start(wallet, order)?;
    let report = wait(wallet.client(), &started, timeout)?;
    Ok((started, report))
}

/// Collects the ground-truth release times of an event from the nodes of a local testnet.
///
/// If an agent's work was released twice, keeps the earlier release. Skips unreachable nodes.
/// Returns `None` if no node has the test harness enabled.
pub fn truth(nodes: &[ApiClient], id: EventId) -> Result<Option<Vec<ReleaseRow>>, EventsError> {
    let mut releases_by_agent = None;
    let releases = routes::HARNESS_RELEASES.query(&ReleaseParams { event: id });

    for answer in in_parallel(nodes, |node| node.call(releases.clone())) {
        match answer {
            Ok(rows) => {
                let slots: &mut BTreeMap<AgentId, ReleaseRow> =
                    releases_by_agent.get_or_insert_default();
                for row in rows {
                    if slots
                        .get(&row.agent)
                        .is_none_or(|earlier| row.error_us < earlier.error_us)
                    {
                        slots.insert(row.agent, row);
                    }
                }
            }
            Err(ClientError::Refused(problem)) if problem.status == 404 => {}
            Err(ClientError::Unreachable { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }

    Ok(releases_by_agent.map(|slots| slots.into_values().collect()))
}

#[cfg(test)]
mod tests {
    use mesh30k_arrival_core::event::ClassSet;
    use mesh30k_ledger::types::Capabilities;

    use super::*;

    fn plan(feasible: bool) -> PlanAnswer {
        PlanAnswer {
            now_us: 1_000_000,
            earliest_us: 1_900_000,
            at_us: 1_900_000,
            predicted_hit_ppm: 400_000,
            enrolled: 600,
            feasible,
            needs_us: 900_000,
            curve: Vec::new(),
            selected: Vec::new(),
            agents: Vec::new(),
            programs: 0,
            names: Vec::new(),
            classes: ClassSet::ALL,
            capabilities: Capabilities::ACTUATE,
            prepare_ms: 0,
            orchestrator: None,
            minimum: 0,
        }
    }

    #[test]
    fn insufficient_lead_time_is_refused_unless_overridden() {
        let order = |when| EventRequest {
            when,
            ..EventRequest::cascade(Strategy::Hold)
        };
        let within = |us, if_near| order(When::In { us, if_near });
        // Mimic a real node's plan. It contains the requested T, unless T is too soon and `at_best`
        // is set.
        let near = PlanAnswer {
            at_us: 1_200_000,
            ..plan(false)
        };
        let refused = within(200_000, IfTooSoon::Refuse)
            .target_us(&near, EVENT_SLACK_US)
            .unwrap_err()
            .to_string();
        for part in [
            "needs 900 ms",
            "has 200 ms",
            "1970-01-01 00:00:01.900 UTC",
            "--at-best",
            "--force",
        ] {
            assert!(refused.contains(part), "{part} not in {refused}");
        }
        assert_eq!(
            within(200_000, IfTooSoon::Go)
                .target_us(&near, EVENT_SLACK_US)
                .unwrap(),
            1_200_000
        );
        let best = 1_900_000 + EVENT_SLACK_US;
        assert_eq!(
            within(200_000, IfTooSoon::Best)
                .target_us(&plan(true), EVENT_SLACK_US)
                .unwrap(),
            best
        );
        let far = PlanAnswer {
            at_us: 3_000_000,
            ..plan(true)
        };
        assert_eq!(
            within(2_000_000, IfTooSoon::Refuse)
                .target_us(&far, EVENT_SLACK_US)
                .unwrap(),
            3_000_000
        );
        assert_eq!(
            within(2_000_000, IfTooSoon::Best)
                .target_us(&far, EVENT_SLACK_US)
                .unwrap(),
            3_000_000
        );
        assert_eq!(
            order(When::Best)
                .target_us(&plan(true), EVENT_SLACK_US)
                .unwrap(),
            best
        );
    }

    #[test]
    fn ground_truth_skips_unreachable_nodes() {
        let gone = ApiClient::new("http://127.0.0.1:1");
        assert!(
            truth(&[gone], EventId::new(MeshTimeUs(1), &[0; 32]))
                .unwrap()
                .is_none()
        );
    }
}
