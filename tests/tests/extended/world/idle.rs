//! The traffic of idle nodes, as the kernel counts it. Each test prints its rows for
//! docs/reference/measurements.md.

use std::time::Duration;

use mesh30k_tests::internet::Internet;
use mesh30k_tests::wait::{Stopwatch, pause};

use super::{Site, init, launch};

/// A new node synchronises its clock more often for three and a half minutes.
const WARM_UP: Duration = Duration::from_secs(220);
const WINDOW: Duration = Duration::from_secs(90);
const MONTH_SECONDS: f64 = 30.0 * 86_400.0;
const MEMBER_GB_MAX: f64 = 5.0;
const VALIDATOR_GB_MAX: f64 = 10.0;
/// The goals for a private mesh of 64.
const BUSIEST_GB_MAX: f64 = 60.0;
const MEDIAN_GB_MAX: f64 = 10.0;

/// The traffic of the busiest node of each role, and of the median node, in GB a month.
struct Traffic {
    validator_gb: f64,
    other_gb: f64,
    median_gb: f64,
}

fn measure(create: fn(&[Site], &[Site]), validators: usize, others: usize) -> Traffic {
    let root = tempfile::tempdir().unwrap();
    let mut internet = Internet::create();
    let sites: Vec<Site> = (1..=validators + others)
        .map(|number| format!("m{number}").leak())
        .map(|name| Site::new(root.path(), name, internet.machine(None)))
        .collect();
    create(&sites[..validators], &sites[validators..]);
    pause(WARM_UP);

    let before: Vec<_> = sites
        .iter()
        .map(|site| (site.machine.ip_bytes(), Stopwatch::start()))
        .collect();
    pause(WINDOW);

    let mut monthly_gb = Vec::new();
    for (site, (bytes_before, since)) in sites.iter().zip(before) {
        let bytes = site.machine.ip_bytes() - bytes_before;
        let gb = bytes as f64 / since.elapsed().as_secs_f64() * MONTH_SECONDS / 1e9;
        let status = site.api().status().unwrap();
        let role = if status.leader == status.node {
            "leader"
        } else {
            status.role.as_str()
        };
        println!("| {} of {} | {role} | {gb:.1} |", site.name, sites.len());
        monthly_gb.push(gb);
    }

    let mut sorted = monthly_gb.clone();
    sorted.sort_by(f64::total_cmp);
    Traffic {
        median_gb: sorted[sorted.len() / 2],
        validator_gb: monthly_gb[..validators].iter().copied().fold(0.0, f64::max),
        other_gb: monthly_gb[validators..].iter().copied().fold(0.0, f64::max),
    }
}

#[test]
#[ignore = "takes six minutes: make soak"]
fn private_mesh_of_four_is_quiet() {
    let traffic = measure(init, 3, 1);
    assert!(traffic.other_gb <= MEMBER_GB_MAX);
    assert!(traffic.validator_gb <= VALIDATOR_GB_MAX);
}

#[test]
#[ignore = "takes six minutes: make soak"]
fn member_of_eight_is_quiet() {
    assert!(measure(init, 3, 5).other_gb <= MEMBER_GB_MAX);
}

#[test]
#[ignore = "takes ten minutes and the whole machine: make soak"]
fn full_private_mesh_is_quiet() {
    let traffic = measure(init, 3, 61);
    let busiest_gb = traffic.validator_gb.max(traffic.other_gb);
    println!("busiest {busiest_gb:.1}, median {:.1}", traffic.median_gb);
    assert!(busiest_gb <= BUSIEST_GB_MAX);
    assert!(traffic.median_gb <= MEDIAN_GB_MAX);
}

#[test]
#[ignore = "takes eight minutes: make soak"]
fn ordinary_node_of_a_launched_network_is_quiet() {
    assert!(measure(launch, 4, 1).other_gb <= MEMBER_GB_MAX);
}
