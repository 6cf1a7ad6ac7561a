//! Repeated checks: the node runs `mesh30k model check SET` for each file
//! `checks/SET/schedule.json` in its data directory.
//!
//! No API route writes these files, because a set can name a grading command, and a token must not
//! allow running commands. One check runs at a time.
//!
//! If councils often outvote a server, the checks of its model start early. Without such a check,
//! the node only reports the server to the conflict log.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use mesh30k_agents::own_command::{own_command, wait_for_exit};
use mesh30k_ledger::types::TimeMs;
use mesh30k_membership_core::conflict::{Observation, Suspicion};
use mesh30k_models_core::council::Outlier;
use mesh30k_platform::files::if_present;
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_tasks::{Services, blocking, now};
use mesh30k_types::agent_name::AgentName;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::Scores;
use super::outvoted::Alarm;

/// The directory with one folder for each saved set, in the node's data directory.
pub const CHECKS_DIR: &str = "checks";
/// The file with a set's [`Schedule`], in its folder.
pub const SCHEDULE_FILE: &str = "schedule.json";

/// The loop polls, because a timer would not notice a new file or a change of the wall clock.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long after the node's start an overdue check waits for the hosts of the models.
const GRACE_MS: u64 = 120_000;
/// Minimum time between two early runs of one check. It bounds what strangers' servers can make the
/// node pay.
const EARLY_GAP_MS: u64 = 3_600_000;

/// When and how the node repeats a check.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Schedule {
    /// The time from the end of one run to the start of the next.
    pub every_ms: u64,
    /// The options of `mesh30k model check`.
    pub options: Vec<String>,
}

type Schedules = BTreeMap<AgentName, Result<Schedule, FileError>>;

struct Scheduler {
    scores: Scores,
    services: Arc<Services>,
    folder: PathBuf,
    api: SocketAddr,
    started: TimeMs,
    /// When the last run of each scheduled set has ended.
    ended: BTreeMap<AgentName, TimeMs>,
    /// The sets that must run early.
    hurried: BTreeSet<AgentName>,
    /// The earliest time of each set's next early run.
    may_hurry: BTreeMap<AgentName, TimeMs>,
}

/// Repeats the scheduled checks in `data_dir` until `stop` is cancelled. `api` is the node's own.
pub fn start(
    scores: Scores,
    services: Arc<Services>,
    data_dir: &Path,
    api: SocketAddr,
    stop: &CancellationToken,
) {
    let scheduler = Scheduler {
        scores,
        services,
        folder: data_dir.join(CHECKS_DIR),
        api,
        started: now(),
        ended: BTreeMap::new(),
        hurried: BTreeSet::new(),
        may_hurry: BTreeMap::new(),
    };
    spawn_restarted(
        "model-checks",
        (scheduler, stop.clone()),
        |(scheduler, stop)| {
            Box::pin(async move {
                stop.run_until_cancelled(scheduler.run()).await;
            })
        },
    );
}

impl Schedule {
    /// Returns the time of the next run, on a node that has started at `started`.
    pub(super) fn due(&self, last_ended: TimeMs, started: TimeMs) -> TimeMs {
        let ready = started.plus_ms(self.every_ms.min(GRACE_MS));
        last_ended.plus_ms(self.every_ms).max(ready)
    }
}

impl Scheduler {
    async fn run(&mut self) {
        loop {
            shared_tick::sleep(POLL_INTERVAL).await;
            let folder = self.folder.clone();
            match blocking(move || read_schedules(&folder)).await {
                Ok(schedules) => self.run_most_overdue(schedules).await,
                Err(error) => {
                    tracing::warn!(rate_limited = true, %error, "cannot read the repeated checks");
                }
            }
        }
    }

    async fn run_most_overdue(&mut self, schedules: Schedules) {
        self.ended.retain(|set, _| schedules.contains_key(set));
        self.scores
            .0
            .failed_checks
            .lock()
            .retain(|set, _| schedules.contains_key(set));

        for alarm in self.scores.take_alarms() {
            self.on_outvoted(&alarm, &schedules);
        }
        self.hurried.retain(|set| schedules.contains_key(set));

        let mut upcoming = Vec::new();
        for (set, schedule) in schedules {
            match schedule {
                Ok(schedule) => {
                    let mut due = schedule.due(self.last_ended(set), self.started);
                    if self.hurried.contains(&set) {
                        due = due.min(self.may_hurry.get(&set).copied().unwrap_or_default());
                    }
                    upcoming.push((due, set, schedule));
                }
                Err(error) => self.set_failure(set, Some(error.to_string())),
            }
        }
        upcoming.retain(|(due, ..)| *due <= now());
        let Some((_, set, schedule)) = upcoming.into_iter().min_by_key(|(due, ..)| *due) else {
            return;
        };

        let is_early = self.hurried.remove(&set);
        if is_early {
            self.may_hurry.insert(set, now().plus_ms(EARLY_GAP_MS));
        }
        tracing::debug!(%set, is_early, "starting a repeated check");
        let failure = match Box::pin(self.check(set, &schedule)).await {
            Ok(failure) => failure,
            Err(error) => Some(format!("its process failed: {error}")),
        };
        self.set_failure(set, failure);
        self.ended.insert(set, now());
    }

    /// Hurries the repeated checks of a server's model, or else logs the server.
    fn on_outvoted(&mut self, alarm: &Alarm, schedules: &Schedules) {
        let view = self.scores.view();
        let scores = view.book.own.iter().map(|row| &row.score);
        let sets: BTreeSet<AgentName> = scores
            .filter(|score| alarm.is_about(&score.model))
            .map(|score| score.set)
            .filter(|set| matches!(schedules.get(set), Some(Ok(_))))
            .collect();

        let Outlier { agent, lost, votes } = alarm.outlier;
        tracing::debug!(%agent, lost, votes, checks = sets.len(), "acting on an outvoted server");
        if sets.is_empty() {
            let observation = Observation::Outvoted { lost, votes };
            self.services
                .arrival
                .suspect(Suspicion::new(agent, observation));
        }

        // A check asks councils too. One that has ended since the alarm need not run again.
        for set in sets {
            if self.last_ended(set) < alarm.at {
                self.hurried.insert(set);
            }
        }
    }

    /// Returns when the set's last scheduled run ended. Before the first run, it remembers the time
    /// of the set's latest score, so that neither a restart nor a later manual check shifts the
    /// schedule.
    fn last_ended(&mut self, set: AgentName) -> TimeMs {
        let view = self.scores.view();
        let latest = view.book.own.iter().rfind(|row| row.score.set == set);
        let checked = latest.map_or(TimeMs(0), |row| row.checked);
        *self.ended.entry(set).or_insert(checked)
    }

    /// Runs one check, and returns its error message if it has one.
    async fn check(&self, set: AgentName, schedule: &Schedule) -> io::Result<Option<String>> {
        let mut command = own_command(self.api)?;
        command
            .args(["model", "check", set.as_str()])
            .args(&schedule.options)
            // The command tries its argument as a file of questions first. In this folder, the
            // set's name is a directory, so it cannot be mistaken for one.
            .current_dir(&self.folder)
            .stdin(Stdio::null())
            .kill_on_drop(true);

        let mut child = command.spawn()?;
        let (status, message) = wait_for_exit(&mut child).await?;
        if status.success() {
            return Ok(None);
        }
        let reason = message.unwrap_or_else(|| format!("its process ended ({status})"));
        Ok(Some(reason))
    }

    fn set_failure(&self, set: AgentName, failure: Option<String>) {
        let mut failed_checks = self.scores.0.failed_checks.lock();
        match failure {
            Some(reason) => failed_checks.insert(set, reason),
            None => failed_checks.remove(&set),
        };
    }
}

fn read_schedules(folder: &Path) -> io::Result<Schedules> {
    let mut schedules = Schedules::new();
    for entry in if_present(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        let Ok(set) = entry.file_name().to_string_lossy().parse::<AgentName>() else {
            continue;
        };
        if entry.path().is_dir()
            && let Some(schedule) =
                private_file::load::<Option<Schedule>>(&entry.path().join(SCHEDULE_FILE))
                    .transpose()
        {
            schedules.insert(set, schedule);
        }
    }
    Ok(schedules)
}
