//! Programs that log each call with the machine's real clock, and the comparison of event reports
//! with that log.

use std::fs;
use std::path::PathBuf;

use mesh30k_api::events::{EventAgentRow, EventReport};
use mesh30k_arrival_core::event::MissReason;
use mesh30k_tests::cli::{Background, CommandOutput, Shell};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::Value;
use tempfile::TempDir;

use super::CLOCK_ERROR_US;

/// Takes the same arguments as witness.py, and writes the same lines. It reads the clock without
/// libfaketime.
const PLAIN_PROGRAM: &str = r#"echo "${MESH30K_EVENT_ID:-job} $2 act $(env -u LD_PRELOAD date +%s%6N) $(od -An -tx1 | tr -d ' \n')" >>"$1""#;

/// One line of the log.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) event: String,
    pub(super) name: String,
    pub(super) time_us: i64,
    pub(super) payload_hex: String,
}

/// What an event command prints with `--json`.
#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) code: Option<i32>,
    pub(super) counts: EventReport,
    rows: Vec<EventAgentRow>,
}

impl Report {
    #[track_caller]
    pub(super) fn row(&self, name: &str) -> &EventAgentRow {
        self.rows
            .iter()
            .find(|row| is_named(row, name))
            .unwrap_or_else(|| panic!("no {name} in {self:?}"))
    }

    #[track_caller]
    pub(super) fn reason(&self, name: &str) -> Option<MissReason> {
        self.row(name).miss.as_ref().map(|miss| miss.reason)
    }
}

/// The log of all programs in a mesh. Their names must be unique.
pub(super) struct Witness {
    dir: TempDir,
    reports: Vec<Report>,
}

impl Witness {
    pub(super) fn new(shell: &Shell) -> Self {
        let witness = Self {
            dir: tempfile::tempdir().unwrap(),
            reports: Vec::new(),
        };
        fs::write(witness.file("mesh30k.py"), shell.run_ok("agent sdk")).unwrap();
        fs::write(witness.file("witness.py"), include_str!("witness.py")).unwrap();
        fs::write(witness.file("log"), "").unwrap();
        witness
    }

    /// Serves subscribers from one Python process, at the node with the address `api`.
    pub(super) fn attach_sdk(&self, api: &str, names: &[&str]) -> Background {
        self.attach(
            api,
            names[0],
            &format!("python3 witness.py log {}", names.join(" ")),
        )
    }

    /// Attaches a shell script that logs its call and then runs `ending`.
    pub(super) fn attach_plain(
        &self,
        api: &str,
        name: &str,
        flags: &str,
        ending: &str,
    ) -> Background {
        let allow = if flags.contains("--allow") {
            ""
        } else {
            "--allow anyone"
        };
        self.attach(
            api,
            name,
            &format!(
                "mesh30k agent attach {name} {allow} {flags} -- {}",
                self.script(name, ending)
            ),
        )
    }

    /// Writes the script of a plain program, and returns the command that runs it.
    pub(super) fn script(&self, name: &str, ending: &str) -> String {
        let script = self.file(&format!("{name}.sh"));
        fs::write(&script, format!("{PLAIN_PROGRAM}\n{ending}\n")).unwrap();
        format!(
            "sh {} {} {name}",
            script.display(),
            self.file("log").display()
        )
    }

    fn attach(&self, api: &str, name: &str, command: &str) -> Background {
        Shell::new(self.dir.path())
            .with("MESH30K_API", api)
            .paste(name, &format!("exec {command}"))
    }

    /// Returns the calls so far of one step: `prepare`, `ready` or `act`.
    pub(super) fn calls(&self, step: &str) -> Vec<Call> {
        let parse = |line: &str| {
            let fields: Vec<_> = line.strip_suffix('\n')?.split(' ').collect();
            (fields[2] == step).then(|| Call {
                event: fields[0].to_owned(),
                name: fields[1].to_owned(),
                time_us: fields[3].parse().unwrap(),
                payload_hex: fields[4].to_owned(),
            })
        };
        fs::read_to_string(self.file("log"))
            .unwrap()
            .split_inclusive('\n')
            .filter_map(parse)
            .collect()
    }

    /// Waits until each of `names` has logged `step` in `event`.
    #[track_caller]
    pub(super) fn wait_for(&self, event: &str, step: &str, names: &[&str]) {
        wait_until(
            &format!("{names:?} {step} in event {event}"),
            OUTCOME_TIMEOUT,
            || {
                let calls = self.calls(step);
                let has_logged = |name: &&str| {
                    calls
                        .iter()
                        .any(|call| call.event == event && call.name == *name)
                };
                if names.iter().all(has_logged) {
                    Ok(())
                } else {
                    Err(format!("{calls:?}"))
                }
            },
        );
    }

    /// Parses a report and compares it with the log. Compares the earlier reports again, because a
    /// program that they excuse may have acted since.
    #[track_caller]
    pub(super) fn check(&mut self, output: &CommandOutput) -> Report {
        let json: Value = serde_json::from_str(&output.stdout)
            .unwrap_or_else(|error| panic!("{error}: {output:?}"));
        let rows = serde_json::from_value(json["agents"].clone()).unwrap();
        let report = Report {
            code: output.code,
            counts: serde_json::from_value(json).unwrap(),
            rows,
        };
        self.reports.push(report.clone());
        for report in &self.reports {
            self.compare(report);
        }
        report
    }

    fn compare(&self, report: &Report) {
        let Report { counts, rows, .. } = report;
        let count =
            |holds: fn(&EventAgentRow) -> bool| rows.iter().filter(|row| holds(row)).count() as u64;
        let counted = [
            rows.len() as u64,
            count(EventAgentRow::has_acted),
            count(EventAgentRow::is_on_time),
        ];
        assert_eq!(
            [counts.selected, counts.acted, counts.on_time],
            counted,
            "{report:?}"
        );

        let event = counts.event.to_string();
        let actions: Vec<_> = self
            .calls("act")
            .into_iter()
            .filter(|call| call.event == event)
            .collect();
        let handlers = self.calls("prepare");
        for action in &actions {
            // The SDK reads the clock before the action. A plain program may log before its
            // supervisor sees it start.
            let uses_sdk = handlers.iter().any(|handler| handler.name == action.name);
            let error_us = report
                .row(&action.name)
                .start_error_us
                .filter(|_| uses_sdk)
                .unwrap_or(0)
                .max(0);
            assert!(
                action.time_us >= counts.at_us + error_us - CLOCK_ERROR_US,
                "{action:?} is early: {report:?}"
            );
        }
        for row in rows.iter().filter(|row| row.name.is_some()) {
            let allowed = match &row.miss {
                _ if row.has_acted() => 1..=1,
                Some(miss) if miss.reason == MissReason::NoAnswer => 0..=1,
                Some(_) => 0..=0,
                None => panic!("{row:?} has neither a start nor a reason"),
            };
            let logged = actions
                .iter()
                .filter(|action| is_named(row, &action.name))
                .count();
            assert!(
                allowed.contains(&logged),
                "{row:?} logged {logged} actions in event {event}"
            );
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

fn is_named(row: &EventAgentRow, name: &str) -> bool {
    row.name.is_some_and(|own| own.as_str() == name)
}

/// Waits until the programs have attached, and an event from `sender` would select `subscribers` of
/// them.
#[track_caller]
pub(super) fn wait_attached(sender: &Shell, programs: &[Background], subscribers: u64) {
    for program in programs {
        program.wait_for("ready until Ctrl-C");
    }
    wait_until(
        &format!("{subscribers} subscribers"),
        OUTCOME_TIMEOUT,
        || {
            let output = sender.run(&["event", "cascade", "--dry-run", "--json"]);
            let is_complete = serde_json::from_str(&output.stdout)
                .is_ok_and(|plan: Value| plan["programs"] == subscribers);
            if is_complete {
                Ok(())
            } else {
                Err(format!("{output:?}"))
            }
        },
    );
}

/// Starts `event broadcast` with the message `ff 00 0a`, which is not text. Even a degraded mesh
/// accepts its priority.
pub(super) fn broadcast(sender: &Shell, options: &str) -> Background {
    fs::write(sender.home().join("message"), b"\xff\0\n").unwrap();
    sender.paste(
        "broadcast",
        &format!("exec mesh30k event broadcast - {options} --priority 3 --json <message"),
    )
}

/// Waits until a broadcast has announced its event, and returns the event's id.
#[track_caller]
pub(super) fn event_id(command: &Background) -> String {
    wait_until("the event is sent", OUTCOME_TIMEOUT, || {
        let said = command.said();
        let id = said
            .lines()
            .find_map(|line| Some(line.strip_prefix("event ")?.split_once(':')?.0.to_owned()));
        id.ok_or(said)
    })
}
