//! `bench green`: the emissions of the same work with `--prefer green`, and spread evenly over four
//! countries.

use anyhow::Result;
use mesh30k_api::tasks::{Prefer, TaskSpec};
use mesh30k_sandbox::programs::TOOLBOX;

use super::report::TaskReport;
use super::testbed::{Testbed, VERIFY_MODES};
use crate::tools::now;

/// The work of one part: 500 million fuel.
const WORK: [&str; 2] = ["spin", "500"];

pub(super) fn run(bed: &Testbed, parts_per_host: u32) -> Result<TaskReport> {
    let mut report = TaskReport::new("at most 0.70 times the emissions of even placement");
    for node in bed.layout.nodes.iter().skip(1) {
        let mg_per_kwh = bed
            .layout
            .genesis
            .regions
            .intensities_mg_per_kwh
            .get(&node.region)
            .copied()
            .unwrap_or(0);
        report.add(
            format!("grid of {} ({})", node.name, node.region),
            mg_per_kwh as f64 / 1e3,
            "g/kWh",
        );
    }

    bed.warm_up(TOOLBOX, &["true"], b"")?;
    for (verify, name) in VERIFY_MODES {
        let even = bed
            .hosts
            .iter()
            .map(|host| bed.toolbox(&WORK, parts_per_host, &[*host], verify));
        let even = measure(bed, &even.collect::<Result<Vec<_>>>()?)?;
        let mut green = bed.toolbox(
            &WORK,
            parts_per_host * u32::try_from(bed.hosts.len())?,
            &bed.hosts,
            verify,
        )?;
        green.options.prefer = Prefer::Green;
        let green = measure(bed, &[green])?;

        for (placement, run, baseline) in [
            ("even placement", even, None),
            ("--prefer green", green, Some(even)),
        ] {
            let name = format!("{placement}, --verify {name}");
            report.compare(
                name,
                run.carbon_mg,
                "mg CO2e",
                baseline.map(|even| even.carbon_mg),
            );
            report.compare(
                "  mean intensity",
                run.g_per_kwh,
                "g/kWh",
                baseline.map(|even| even.g_per_kwh),
            );
            report.compare(
                "  time",
                run.seconds,
                "s",
                baseline.map(|even| even.seconds),
            );
        }
    }
    Ok(report)
}

/// The estimated totals of one placement, from the bills of its tasks.
#[derive(Clone, Copy)]
struct Emissions {
    /// Emissions of all runs, including the requester's verification runs.
    carbon_mg: f64,
    /// Emissions per energy of the runs that gave results. Placement decides only where those run.
    g_per_kwh: f64,
    seconds: f64,
}

fn measure(bed: &Testbed, specs: &[TaskSpec]) -> Result<Emissions> {
    let started = now();
    let tasks = bed.finish(specs)?;
    let carbon_ug = tasks.iter().map(|task| task.bill.carbon_ug).sum::<u64>() as f64;
    let results_ug = tasks
        .iter()
        .map(|task| task.bill.carbon_ug - task.bill.extra_carbon_ug)
        .sum::<u64>() as f64;
    let results_mj: u64 = tasks
        .iter()
        .map(|task| task.bill.energy_mj - task.bill.extra_energy_mj)
        .sum();

    // One kWh is 3.6e9 mJ.
    let g_per_kwh = results_ug / 1e6 / (results_mj.max(1) as f64 / 3.6e9);
    Ok(Emissions {
        carbon_mg: carbon_ug / 1e3,
        g_per_kwh,
        seconds: started.elapsed().as_secs_f64(),
    })
}
