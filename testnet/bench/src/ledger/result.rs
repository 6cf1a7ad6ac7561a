//! Ledger benchmark results as text, JSON and CSV.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use mesh30k_terminal::{grouped, table};
use serde::Serialize;

use super::catch_up::CatchUp;
use super::closed_loop::Load;
use super::cluster::{MEMBERS, NO_ETCD, VALUE_BYTES};
use super::gaps::FailoverTimes;
use super::limit::CpuLimit;
use super::transfers::Transfers;
use super::writes::{VALIDATORS, Writes};
use crate::tools::median;

/// The results of all runs.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LedgerReport {
    /// Signature throughput of this machine.
    pub limit: CpuLimit,
    /// Replicated writes, one entry per run.
    pub writes: Vec<Writes>,
    /// Ledger transfers, one entry per run and validator count.
    pub transfers: Vec<Transfers>,
    /// Failover times after killing the leader.
    pub gaps: FailoverTimes,
    /// Times to catch up with a large state.
    pub catch_up: CatchUp,
}

/// Medians over the runs of one system at one load level.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Medians {
    per_s: f64,
    p50_us: f64,
    p99_us: f64,
}

impl Medians {
    fn of<'a>(loads: impl Iterator<Item = &'a Load> + Clone) -> Self {
        let of = |value: fn(&Load) -> f64| median(loads.clone().map(value).collect());
        Self {
            per_s: of(Load::per_s),
            p50_us: of(|load| load.latency.p50_us),
            p99_us: of(|load| load.latency.p99_us),
        }
    }

    fn cells(self) -> [String; 3] {
        [
            grouped(self.per_s as u64),
            format!("{:.1}", self.p50_us / 1e3),
            format!("{:.1}", self.p99_us / 1e3),
        ]
    }
}

impl LedgerReport {
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.writes.is_empty() {
            lines.extend(self.writes_lines());
        }
        if !self.transfers.is_empty() {
            lines.extend(self.transfers_lines());
        }
        if !self.gaps.ours_us.is_empty() {
            lines.extend(self.gaps_lines());
        }
        if !self.catch_up.joined_us.is_empty() {
            lines.extend(self.catch_up_lines());
        }
        lines
    }

    fn writes_lines(&self) -> Vec<String> {
        let mut lines = vec![format!(
            "durable writes, {MEMBERS} replicas: our log without the ledger vs. etcd, \
             {VALUE_BYTES}-byte values; median of {} runs",
            self.writes.len()
        )];
        lines.extend(self.beside_etcd("our log/s", |run| &run.log));

        let bytes = self.writes.first().map_or(0, |writes| writes.bytes);
        lines.push(format!(
            "the full ledger vs. etcd: {bytes}-byte signed transfers, measured until final"
        ));
        lines.extend(self.beside_etcd("transfers/s", |run| &run.ours));

        lines.push(format!(
            "CPU limit: signing once and verifying on {VALIDATORS} replicas, these {} cores could \
             handle at most {} transfers/s",
            self.limit.cores,
            grouped(self.limit.transfers_per_s(VALIDATORS) as u64)
        ));
        if self.writes.iter().all(|run| run.etcd.is_empty()) {
            lines.push(NO_ETCD.to_owned());
        }
        lines
    }

    /// Builds a table of our results, etcd's results and their ratio, by number of clients.
    fn beside_etcd(&self, heading: &str, ours: fn(&Writes) -> &Vec<Load>) -> Vec<String> {
        let count = self.writes.first().map_or(0, |writes| ours(writes).len());
        let at = |loads: fn(&Writes) -> &Vec<Load>, at: usize| {
            self.writes.iter().filter_map(move |run| loads(run).get(at))
        };

        let rows = (0..count).map(|place| {
            let own = Medians::of(at(ours, place));
            let etcd = Medians::of(at(|run| &run.etcd, place));
            let clients = at(ours, place).next().map_or(0, |load| load.clients);
            let mut row = vec![clients.to_string()];
            row.extend(own.cells());
            row.extend(etcd.cells());
            row.extend([ratio(own.per_s, etcd.per_s), ratio(own.p99_us, etcd.p99_us)]);
            row
        });

        let headings = [
            "clients",
            heading,
            "p50 ms",
            "p99 ms",
            "etcd/s",
            "p50 ms",
            "p99 ms",
            "ours/etcd",
            "p99",
        ];
        table(&headings, &[0, 1, 2, 3, 4, 5, 6, 7, 8], rows.collect())
    }

    fn transfers_lines(&self) -> Vec<String> {
        let limit = &self.limit;
        let mut lines = vec![format!(
            "signed transfers until final, signing included; {} cores verify {} signatures/s, one \
             core signs {}/s",
            limit.cores,
            grouped(limit.verified_per_s as u64),
            grouped(limit.signed_per_s as u64)
        )];

        let mut replicas: Vec<usize> = self.transfers.iter().map(|one| one.replicas).collect();
        replicas.sort_unstable_by(|one, other| other.cmp(one));
        replicas.dedup();
        let rows = replicas
            .iter()
            .map(|replicas| self.transfers_row(*replicas))
            .collect();
        let headings = [
            "replicas",
            "transfers/s",
            "p50 ms",
            "p99 ms",
            "limit/s",
            "CPU us, servers",
            "client",
        ];
        lines.extend(table(&headings, &[0, 1, 2, 3, 4, 5, 6], rows));

        lines.push(
            "at half of the maximum throughput, in small evenly spaced batches; latency from the \
             scheduled send time"
                .to_owned(),
        );
        let half = |replicas: &usize| {
            let runs = self
                .transfers
                .iter()
                .filter(|one| one.replicas == *replicas);
            let mut row = vec![replicas.to_string()];
            row.extend(Medians::of(runs.map(|one| &one.half)).cells());
            row
        };
        let headings = ["replicas", "transfers/s", "p50 ms", "p99 ms"];
        lines.extend(table(
            &headings,
            &[0, 1, 2, 3],
            replicas.iter().map(half).collect(),
        ));
        lines
    }

    fn transfers_row(&self, replicas: usize) -> Vec<String> {
        let runs = self.transfers.iter().filter(|one| one.replicas == replicas);
        let of = |value: fn(&Transfers) -> f64| {
            format!("{:.0}", median(runs.clone().map(value).collect()))
        };
        let mut row = vec![replicas.to_string()];
        row.extend(Medians::of(runs.clone().map(|one| &one.load)).cells());
        row.push(grouped(self.limit.transfers_per_s(replicas) as u64));
        row.extend([of(|one| one.servers_cpu_us), of(|one| one.client_cpu_us)]);
        row
    }

    fn gaps_lines(&self) -> Vec<String> {
        let sides = [
            ("ours, next transfer final", &self.gaps.ours_us),
            ("etcd, next put acknowledged", &self.gaps.etcd_us),
        ];
        let rows = sides
            .into_iter()
            .filter(|(_, gaps)| !gaps.is_empty())
            .map(|(side, gaps)| times_row(side, gaps));
        let mut lines = vec![
            "failover: time from killing the leader (SIGKILL) to the next acknowledged write"
                .to_owned(),
        ];
        lines.extend(table(
            &["system", "kills", "median ms", "worst ms"],
            &[1, 2, 3],
            rows.collect(),
        ));
        lines
    }

    fn catch_up_lines(&self) -> Vec<String> {
        let CatchUp {
            accounts,
            blocks,
            joined_us,
            restarted_us,
            resident_bytes,
        } = &self.catch_up;
        let accounts = grouped(*accounts);
        let blocks = grouped(*blocks);
        let mut lines = vec![format!(
            "catch-up with {accounts} accounts in {blocks} blocks: time from process start until \
             synchronised"
        )];

        let rows = vec![
            times_row("new node without keys or data", joined_us),
            times_row("validator restarted after a kill", restarted_us),
        ];
        lines.extend(table(
            &["case", "runs", "median ms", "worst ms"],
            &[1, 2, 3],
            rows,
        ));

        let most_mib = resident_bytes.iter().max().copied().unwrap_or(0) >> 20;
        lines.push(format!(
            "largest validator memory use after serving the new nodes: {most_mib} MiB"
        ));
        lines
    }

    /// Writes the report to a directory as JSON and CSV.
    pub fn write(&self, out: &Path) -> Result<()> {
        fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
        let put = |name: &str, bytes: Vec<u8>| {
            let path = out.join(name);
            fs::write(&path, bytes).with_context(|| format!("cannot write {}", path.display()))
        };
        put("ledger.json", serde_json::to_vec_pretty(self)?)?;
        put("loads.csv", self.loads_csv()?)?;
        put("gaps.csv", self.gaps_csv()?)
    }

    fn loads_csv(&self) -> Result<Vec<u8>> {
        let mut csv = csv::Writer::from_writer(Vec::new());
        csv.write_record([
            "part", "side", "copies", "run", "clients", "per_s", "p50_us", "p99_us",
        ])?;
        let mut row = |part: &str, side: &str, copies: usize, run: usize, load: &Load| {
            let samples = [load.per_s(), load.latency.p50_us, load.latency.p99_us]
                .map(|value| format!("{value:.0}"));
            let names = [
                part.to_owned(),
                side.to_owned(),
                copies.to_string(),
                run.to_string(),
                load.clients.to_string(),
            ];
            csv.write_record(names.iter().chain(&samples))
        };

        for (run, writes) in (1..).zip(&self.writes) {
            for (side, loads) in [
                ("ours", &writes.ours),
                ("our log", &writes.log),
                ("etcd", &writes.etcd),
            ] {
                for load in loads {
                    row("writes", side, MEMBERS, run, load)?;
                }
            }
        }

        for (run, one) in (1..).zip(&self.transfers) {
            row("transfers", "ours", one.replicas, run, &one.load)?;
            row(
                "transfers at half load",
                "ours",
                one.replicas,
                run,
                &one.half,
            )?;
        }
        Ok(csv.into_inner()?)
    }

    fn gaps_csv(&self) -> Result<Vec<u8>> {
        let mut csv = csv::Writer::from_writer(Vec::new());
        csv.write_record(["side", "kill", "gap_us"])?;
        for (side, gaps) in [("ours", &self.gaps.ours_us), ("etcd", &self.gaps.etcd_us)] {
            for (kill, gap) in (1..).zip(gaps) {
                let kill: usize = kill;
                csv.write_record([side.to_owned(), kill.to_string(), gap.to_string()])?;
            }
        }
        Ok(csv.into_inner()?)
    }
}

/// Builds a table row with a label, the sample count, the median and the maximum.
fn times_row(what: &str, times_us: &[u64]) -> Vec<String> {
    let middle = median(times_us.iter().map(|us| *us as f64).collect()) / 1e3;
    let worst = times_us.iter().max().copied().unwrap_or(0) / 1_000;
    vec![
        what.to_owned(),
        times_us.len().to_string(),
        format!("{middle:.0}"),
        worst.to_string(),
    ]
}

fn ratio(ours: f64, theirs: f64) -> String {
    if theirs > 0.0 {
        format!("{:.2}", ours / theirs)
    } else {
        "-".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::LatencyStats;

    fn load(clients: usize, per_s: u64, p99_us: f64) -> Load {
        let latency = LatencyStats {
            count: per_s,
            p50_us: p99_us / 2.0,
            p99_us,
            max_us: p99_us,
        };
        Load {
            clients,
            writes: per_s * 2,
            duration_us: 2_000_000,
            latency,
        }
    }

    fn example() -> LedgerReport {
        let writes = |ours, etcd| Writes {
            bytes: 400,
            ours: vec![load(64, ours, 9e3)],
            log: vec![load(64, 4 * etcd, 2e3)],
            etcd: vec![load(64, etcd, 8e3)],
        };
        let transfers = |replicas, per_s| Transfers {
            replicas,
            load: load(16, per_s, 5e5),
            half: load(64, per_s / 2, 77_000.0),
            ..Transfers::default()
        };
        LedgerReport {
            limit: CpuLimit {
                cores: 2,
                verified_per_s: 64_000.0,
                signed_per_s: 50_000.0,
            },
            writes: vec![
                writes(9_000, 3_000),
                writes(8_000, 2_500),
                writes(1_000, 5_000),
            ],
            transfers: vec![
                transfers(4, 8_500),
                transfers(3, 11_000),
                transfers(4, 7_500),
                transfers(4, 8_100),
            ],
            gaps: FailoverTimes {
                ours_us: vec![900_000, 1_100_000, 2_000_000],
                etcd_us: vec![1_500_000],
            },
            catch_up: CatchUp {
                accounts: 1_000_000,
                blocks: 2_345,
                joined_us: vec![7_000_000, 8_765_000, 9_000_000],
                restarted_us: vec![654_321],
                resident_bytes: vec![500 << 20, 713 << 20],
            },
        }
    }

    #[test]
    fn reports_median_per_load_level() {
        let lines = example().lines().join("\n");
        for part in [
            "400-byte",
            "8,000",
            "3,000",
            "2.67",
            "12,000",
            "4.00",
            "0.25",
            "8,100",
            "11,000",
            "13,793",
            "17,582",
            "4,050",
            "38.5",
            "1100",
            "1500",
            "1,000,000",
            "2,345",
            "8765",
            "654",
            "713 MiB",
        ] {
            assert!(lines.contains(part), "{part} is missing in\n{lines}");
        }
    }

    #[test]
    fn reports_missing_etcd() {
        let mut report = example();
        for run in &mut report.writes {
            run.etcd.clear();
        }
        let lines = report.lines().join("\n");
        assert!(lines.contains(NO_ETCD), "{lines}");
        assert!(LedgerReport::default().lines().is_empty());
    }

    #[test]
    fn output_files_contain_every_run() {
        let home = tempfile::tempdir().unwrap();
        example().write(home.path()).unwrap();
        let loads = fs::read_to_string(home.path().join("loads.csv")).unwrap();
        assert_eq!(loads.lines().count(), 1 + 9 + 4 + 4);
        assert!(
            loads.contains("writes,etcd,3,2,64,2500,4000,8000"),
            "{loads}"
        );
        assert_eq!(
            fs::read_to_string(home.path().join("gaps.csv"))
                .unwrap()
                .lines()
                .count(),
            1 + 4
        );
        let json: serde_json::Value =
            serde_json::from_slice(&fs::read(home.path().join("ledger.json")).unwrap()).unwrap();
        assert_eq!(json["transfers"][1]["replicas"], 3);
    }
}
