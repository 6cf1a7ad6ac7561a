//! A program in Rust that serves many subscribers through the public API. It has one long poll, and
//! one timer and one report for each notice.
//!
//! A subscriber's action reads the clock and logs it. The program obeys every `go` that it reads, so
//! the log would show a node that repeats one.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::agents::GroupDeclaration;
use mesh30k_api::routes;
use mesh30k_api::subscribers::{
    Notice, NoticeKind, NoticesRequest, Report, ReportState, ReportsRequest,
};
use mesh30k_api::wait::Wait;
use mesh30k_arrival_core::event::EventId;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::AgentId;
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::priority::minimise_timer_slack;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// What the program prints once its subscribers are attached. The Python SDK prints the same.
pub(super) const ATTACHED: &str = "until Ctrl-C";
const POLL: Wait = Wait { wait_ms: 25_000 };
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const LEASE_MS: u64 = 15_000;
/// Reports wait this long after T, which leaves the cores to the actions of other programs.
const QUIET_AFTER_US: i64 = 20_000;
/// The number of events whose preparations are kept.
const EVENTS_MAX: usize = 16;

/// The configuration of one program.
#[derive(Serialize, Deserialize)]
pub(super) struct GroupConfig {
    /// The URL of its node.
    pub(super) api: String,
    pub(super) subscribers: usize,
    /// Each line has the event, the agent, and the times of the action, of the preparation and of
    /// the timer.
    pub(super) log: PathBuf,
}

struct Group {
    /// A client with the group's token.
    client: ApiClient,
    session: String,
    log: File,
    /// When each subscriber prepared. A cancellation removes the entry.
    prepared_us: Mutex<BTreeMap<EventId, BTreeMap<AgentId, i64>>>,
}

/// What one subscriber did at T.
enum Outcome {
    Acted { acted_us: i64, prepared_us: i64 },
    Missed(ReportState),
}

/// Attaches the subscribers, and serves them until a request fails.
pub(super) fn serve(config: &GroupConfig) -> Result<()> {
    let group = Group::attach(config)?;
    writeln!(std::io::stdout(), "attached {ATTACHED}")?;

    let mut request = NoticesRequest {
        session: group.session.clone(),
        after: 0,
    };
    thread::scope(|scope| {
        loop {
            let poll = routes::NEXT_NOTICES.query(&POLL).with(&request);
            let mut notices = group.client.call(poll)?.notices;
            if let Some(last) = notices.last() {
                request.after = last.seq;
            }

            // Cancellations come first, because a go that is read after T acts at once.
            notices.sort_by_key(|notice| matches!(notice.kind, NoticeKind::Go { .. }));
            for notice in notices {
                match notice.kind {
                    NoticeKind::Prepare { .. } => group.prepare(&notice)?,
                    NoticeKind::Cancel => group.cancel(&notice),
                    NoticeKind::Go {
                        at_us,
                        not_after_us,
                    } => {
                        let group = &group;
                        scope.spawn(move || {
                            let outcomes = group.act(&notice, at_us, not_after_us);
                            if let Err(error) = group.finish(&notice, at_us, &outcomes) {
                                eprintln!("event {}: {error:#}", notice.event);
                            }
                        });
                    }
                }
            }
        }
    })
}

impl Group {
    fn attach(config: &GroupConfig) -> Result<Self> {
        let declare = |number| {
            serde_json::from_value(json!({
                "name": format!("agent-{number}"), "skill": "run", "slots": 0, "price_uftns": 0,
                "energy": "grid", "lease_ms": LEASE_MS, "on_event": true, "allow": ["anyone"],
            }))
        };
        let declared = GroupDeclaration {
            agents: (0..config.subscribers)
                .map(declare)
                .collect::<Result<_, _>>()?,
        };

        let owner = ApiClient::new(&config.api).as_owner()?;
        let attached = owner.call_without_timeout(routes::ATTACH_GROUP.with(&declared))?;
        let log = File::options().create(true).append(true).open(&config.log);
        Ok(Self {
            client: ApiClient::with_timeout(&config.api, REQUEST_TIMEOUT)
                .with_token(&attached.token),
            session: std::process::id().to_string(),
            log: log.with_context(|| format!("cannot open {}", config.log.display()))?,
            prepared_us: Mutex::default(),
        })
    }

    fn prepare(&self, notice: &Notice) -> Result<()> {
        let mut events = self.prepared_us.lock();
        if events.len() >= EVENTS_MAX {
            events.pop_first();
        }
        let prepared = notice.agents.iter().map(|agent| (*agent, wall_us()));
        events.entry(notice.event).or_default().extend(prepared);
        drop(events);

        let ready = |agent: &AgentId| report(notice.event, *agent, ReportState::Ready, None);
        self.send(notice.agents.iter().map(ready).collect())
    }

    fn cancel(&self, notice: &Notice) {
        if let Some(prepared) = self.prepared_us.lock().get_mut(&notice.event) {
            for agent in &notice.agents {
                prepared.remove(agent);
            }
        }
    }

    /// Waits for T, and runs the actions. Returns their outcomes in the order of the notice.
    fn act(&self, notice: &Notice, at_us: i64, not_after_us: i64) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(notice.agents.len());
        minimise_timer_slack();
        sleep_until(at_us);

        let events = self.prepared_us.lock();
        let prepared = events.get(&notice.event);
        for agent in &notice.agents {
            let now_us = wall_us();
            outcomes.push(match prepared.and_then(|prepared| prepared.get(agent)) {
                None => Outcome::Missed(ReportState::Cancelled),
                Some(_) if now_us > not_after_us => Outcome::Missed(ReportState::WokeLate),
                Some(&prepared_us) => Outcome::Acted {
                    acted_us: now_us,
                    prepared_us,
                },
            });
        }
        outcomes
    }

    /// Logs the actions, and then reports them. So the log is complete when the event is.
    fn finish(&self, notice: &Notice, at_us: i64, outcomes: &[Outcome]) -> Result<()> {
        sleep_until(at_us.saturating_add(QUIET_AFTER_US));

        let event = notice.event.to_string();
        let mut lines = String::new();
        let mut reports = Vec::with_capacity(outcomes.len());
        for (&agent, outcome) in notice.agents.iter().zip(outcomes) {
            reports.push(match *outcome {
                Outcome::Missed(state) => report(notice.event, agent, state, None),
                Outcome::Acted {
                    acted_us,
                    prepared_us,
                } => {
                    writeln!(lines, "{event} {agent} {acted_us} {prepared_us} {at_us}")?;
                    report(notice.event, agent, ReportState::Done, Some(acted_us))
                }
            });
        }

        // One write keeps the lines of several processes apart.
        (&self.log).write_all(lines.as_bytes())?;
        self.send(reports)
    }

    fn send(&self, reports: Vec<Report>) -> Result<()> {
        let request = ReportsRequest {
            session: self.session.clone(),
            reports,
        };
        self.client.call(routes::REPORT_EVENTS.with(&request))?;
        Ok(())
    }
}

const fn report(
    event: EventId,
    agent: AgentId,
    state: ReportState,
    started_us: Option<i64>,
) -> Report {
    Report {
        event,
        agent,
        state,
        started_us,
        text: None,
    }
}

fn sleep_until(at_us: i64) {
    while let left_us @ 1.. = at_us.saturating_sub(wall_us()) {
        thread::sleep(Duration::from_micros(left_us.cast_unsigned()));
    }
}
