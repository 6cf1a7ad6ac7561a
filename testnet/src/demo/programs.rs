//! The demo step that makes real programs act at the same time, and checks the report against their own
//! logs.
//!
//! Each program is attached with `mesh30k agent attach --on-event`, and needs only `sh` and `date`.
//! The step checks that the report is true, not that the machine is fast. A late start passes, and
//! after a missed event it sends another with more lead time.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, bail};
use mesh30k_api::events::{EventAgentRow, ON_TIME_US, Recipient};
use mesh30k_api::routes;
use mesh30k_arrival_core::event::{Stage, Strategy};
use mesh30k_client::ApiClient;
use mesh30k_client::events::{self, EventRequest, IfTooSoon, When};
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_terminal::{count, millis};
use serde::Serialize;

use super::DemoContext;
use crate::layout::{Layout, NodeLayout};
use crate::process::NodeProcess;

/// Maximum number of programs. Each runs on another node.
const PROGRAMS_MAX: usize = 3;
/// The program. It appends the event's id and the time to the file `$0`.
const SCRIPT: &str = r#"exec date "+$MESH30K_EVENT_ID %s.%N" >> "$0""#;
/// The minimum lead time of each attempt, in microseconds.
const LEADS_US: [i64; 4] = [3_000_000, 5_000_000, 10_000_000, 30_000_000];
/// Timeout for the programs to subscribe, in microseconds, and the polling interval.
const ATTACH_TIMEOUT_US: u64 = 120_000_000;
const ATTACH_PACE: Duration = Duration::from_millis(100);
/// Timeout for the summary, measured from the event's deadline.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(60);

/// The results of the step.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ProgramRun {
    /// For each event that was sent, one entry per program.
    pub events: Vec<Vec<Comparison>>,
}

/// What the report and the log say about one program in one event.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    pub name: String,
    pub reported: EventAgentRow,
    /// For each action in the log, its time minus T in microseconds; null if `date` prints only
    /// whole seconds.
    pub logged_us: Vec<Option<i64>>,
    /// How long before T a logged time may be because of the hosts' clock errors, in microseconds.
    pub tolerance_us: i64,
}

/// A program and the `agent attach` process that runs it.
struct Subscriber {
    runner: NodeProcess,
    /// A client with the owner token of the program's node.
    host: ApiClient,
    action_log: PathBuf,
}

impl ProgramRun {
    /// Returns the checks that failed.
    pub fn failures(&self) -> Vec<String> {
        let faults = self
            .events
            .iter()
            .flatten()
            .filter_map(|program| Some(format!("{} {}", program.name, program.fault()?)));
        let missed = self
            .events
            .last()
            .into_iter()
            .flatten()
            .filter(|program| !program.has_succeeded());
        faults
            .chain(missed.map(|program| {
                format!(
                    "{} did not complete its action: {}",
                    program.name,
                    program.result()
                )
            }))
            .collect()
    }
}

impl Comparison {
    fn has_succeeded(&self) -> bool {
        self.reported.stage == Stage::Finished && self.reported.miss.is_none()
    }

    /// Describes a fault that a slow machine cannot explain.
    fn fault(&self) -> Option<&'static str> {
        let is_ruled_out = self
            .reported
            .miss
            .as_ref()
            .is_some_and(|miss| miss.reason.rules_out_start());
        match self.logged_us[..] {
            [] if self.has_succeeded() => Some("is reported to have acted, but logged nothing"),
            [_] if is_ruled_out => Some("acted, but is reported not to have"),
            [Some(error_us)] if error_us < -self.tolerance_us => Some("acted before T"),
            [] | [_] => None,
            _ => Some("acted more than once"),
        }
    }

    fn result(&self) -> String {
        match &self.reported.miss {
            Some(miss) => miss.to_string(),
            None if self.has_succeeded() => "acted".to_owned(),
            None => "has not finished".to_owned(),
        }
    }

    fn row(&self) -> Vec<String> {
        let time = |error_us: Option<i64>| match error_us {
            Some(us) => format!(
                "T {} {}",
                if us < 0 { '-' } else { '+' },
                millis(us.unsigned_abs())
            ),
            None => "-".to_owned(),
        };
        vec![
            self.name.clone(),
            self.result(),
            time(self.reported.start_error_us),
            self.logged_us.len().to_string(),
            time(self.logged_us.first().copied().flatten()),
        ]
    }
}

impl Subscriber {
    fn start(layout: &Layout, node: &NodeLayout) -> Result<Self> {
        let name = format!("clock-{}", node.number);
        let api = node.api_url();
        let action_log = layout.dir.join(format!("{name}.actions"));
        fs::write(&action_log, "")
            .with_context(|| format!("cannot create {}", action_log.display()))?;
        let path = action_log
            .to_str()
            .context("the testnet's directory is not UTF-8")?;

        let arguments = [
            "--api",
            api.as_str(),
            "agent",
            "attach",
            name.as_str(),
            "--on-event",
            "--allow=anyone",
            "--",
            "sh",
            "-c",
            SCRIPT,
            path,
        ];

        let program = std::env::current_exe().context("cannot locate the current executable")?;
        let output = layout.dir.join(format!("{name}.log"));
        let runner = NodeProcess::start(&name, &program, &arguments.map(str::to_owned), &output)?;
        Ok(Self {
            runner,
            host: ApiClient::new(&api).as_owner()?,
            action_log,
        })
    }
}

/// Attaches the programs, sends events until all of them act in one, and detaches them.
pub fn run(stage: &DemoContext<'_>) -> Result<ProgramRun> {
    let nodes = &stage.layout.nodes;
    let hosts = nodes
        .iter()
        .step_by(nodes.len().div_ceil(PROGRAMS_MAX).max(1));
    let mut subscribers = hosts
        .map(|node| Subscriber::start(stage.layout, node))
        .collect::<Result<Vec<_>>>()?;

    stage.console.text(&format!(
        "`mesh30k agent attach --on-event` subscribes a program on {}. At the chosen instant T, it \
         writes the time to its own log.",
        count(subscribers.len(), "node")
    ));
    let result = send_events(stage, &mut subscribers);

    // SIGTERM detaches an agent, so that the user's own events do not select it.
    thread::scope(|scope| {
        for subscriber in &mut subscribers {
            scope.spawn(move || subscriber.runner.stop());
        }
    });
    result
}

fn send_events(stage: &DemoContext<'_>, subscribers: &mut [Subscriber]) -> Result<ProgramRun> {
    let to = subscribers
        .iter()
        .map(|subscriber| subscriber.runner.name().parse::<Recipient>())
        .collect::<Result<Vec<_>, _>>()?;
    let mut request = EventRequest {
        to,
        ..EventRequest::cascade(Strategy::Hold)
    };
    wait_subscribed(stage, subscribers, &request)?;

    let mut run = ProgramRun::default();
    for lead_us in LEADS_US {
        stage.stop.check()?;
        request.when = When::In {
            us: lead_us,
            if_near: IfTooSoon::Best,
        };
        let comparisons = compare(stage, subscribers, &request)?;

        let headings = [
            "program",
            "report",
            "reported start",
            "log lines",
            "logged time",
        ];
        stage.console.table(
            &headings,
            &[2, 3, 4],
            comparisons.iter().map(Comparison::row).collect(),
        );

        let is_complete = comparisons.iter().all(Comparison::has_succeeded);
        run.events.push(comparisons);
        if is_complete {
            break;
        }
    }

    stage
        .details
        .note("The logged time includes the startup of `sh` and `date`.");
    Ok(run)
}

/// Waits until the operator's node can plan an event for all programs.
fn wait_subscribed(
    stage: &DemoContext<'_>,
    subscribers: &mut [Subscriber],
    request: &EventRequest,
) -> Result<()> {
    let deadline_us = monotonic_us().saturating_add(ATTACH_TIMEOUT_US);
    while let Err(error) = events::plan(stage.operator.client(), request) {
        for Subscriber { runner, .. } in subscribers.iter_mut() {
            if let Some(status) = runner.ended() {
                bail!(
                    "`mesh30k agent attach {}` ended ({status}); see {}",
                    runner.name(),
                    runner.log().display()
                );
            }
        }
        if monotonic_us() > deadline_us {
            return Err(error).context("the programs did not subscribe in time");
        }
        stage.stop.pause(ATTACH_PACE)?;
    }
    Ok(())
}

/// Sends one event, and pairs the rows of its report with the logs.
fn compare(
    stage: &DemoContext<'_>,
    subscribers: &[Subscriber],
    request: &EventRequest,
) -> Result<Vec<Comparison>> {
    let client = stage.operator.client();
    let started = events::start(&stage.operator, request)?;
    let report = events::wait(client, &started, SUMMARY_TIMEOUT)?;
    let rows = events::agents(client, started.id)?.context("the event's report lists no agents")?;
    let tolerance_us = ON_TIME_US + report.clock_bound_us.map_or(0, i64::from);

    let mut comparisons = Vec::new();
    for Subscriber {
        runner,
        host,
        action_log,
    } in subscribers
    {
        let name = runner.name().to_owned();
        let attached = host.call(routes::AGENT.at(&name.parse()?))?;
        let reported = rows.iter().find(|row| row.agent == attached.agent).cloned();
        let reported = reported.with_context(|| format!("the event's report leaves out {name}"))?;

        let log = fs::read_to_string(action_log)
            .with_context(|| format!("cannot read {}", action_log.display()))?;
        // Mesh time is this machine's wall clock.
        let logged_us = logged_errors_us(&log, &started.id.to_string(), started.at_us);
        comparisons.push(Comparison {
            name,
            reported,
            logged_us,
            tolerance_us,
        });
    }
    Ok(comparisons)
}

/// Returns [`Comparison::logged_us`] for one event. An entry is `None` if `date` does not support
/// `%N`, as on BusyBox and older macOS.
fn logged_errors_us(log: &str, event: &str, at_us: i64) -> Vec<Option<i64>> {
    let error_us = |time: &str| {
        let (seconds, fraction) = time.trim().split_once('.')?;
        let logged_us: i64 = format!("{seconds}{}", fraction.get(..6)?).parse().ok()?;
        Some(logged_us.saturating_sub(at_us))
    };
    log.lines()
        .filter_map(|line| line.strip_prefix(event))
        .map(error_us)
        .collect()
}

#[cfg(test)]
mod tests {
    use mesh30k_arrival_core::event::{Miss, MissReason};
    use mesh30k_ledger::types::{AgentId, NodeId};

    use super::*;

    /// Compares a report with a log, for the event `e1` whose T is at 100 s.
    fn comparison(reason: Option<MissReason>, log: &str) -> Comparison {
        let reported = EventAgentRow {
            by_standby: false,
            agent: AgentId(1),
            name: None,
            host: NodeId(1),
            member: None,
            stage: if reason.is_some() {
                Stage::Received
            } else {
                Stage::Finished
            },
            start_error_us: None,
            miss: reason.map(|reason| Miss::new(reason, "")),
        };
        let logged_us = logged_errors_us(log, "e1", 100_000_000);
        Comparison {
            name: "clock".to_owned(),
            reported,
            logged_us,
            tolerance_us: ON_TIME_US,
        }
    }

    #[test]
    fn false_reports_fail_and_slowness_does_not() {
        let cases = [
            (None, "e1 100.900000000", 0),
            (None, "e1 100.N", 0),
            (Some(MissReason::WokeLate), "", 0),
            (Some(MissReason::NoAnswer), "e1 100.001000000", 0),
            (None, "e0 100.001000000", 1),
            (None, "e1 99.700000000", 1),
            (None, "e1 100.001000000\ne1 100.002000000", 1),
            (Some(MissReason::NotReady), "e1 100.001000000", 1),
        ];
        for (reason, log, expected) in cases {
            let events = vec![
                vec![comparison(reason, log)],
                vec![comparison(None, "e1 100.001000000")],
            ];
            assert_eq!(
                ProgramRun { events }.failures().len(),
                expected,
                "{reason:?}, {log}"
            );
        }
    }

    #[test]
    fn program_that_never_acts_fails_step() {
        let events = vec![vec![comparison(Some(MissReason::NotReady), "")]];
        assert_eq!(ProgramRun { events }.failures().len(), 1);
    }
}
