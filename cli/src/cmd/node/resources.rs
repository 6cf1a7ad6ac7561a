//! `mesh30k node resources`: what the machine has, what its owner allows, and what the node offers
//! now.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use mesh30k_api::resources::{Accelerator, Battery, OwnerLimits, Readings, Resources};
use mesh30k_api::routes;
use mesh30k_resources::Monitor;
use mesh30k_runtime::clock::monotonic;

use super::layers;
use crate::joined::JoinedNode;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// How long the load is measured if no node is asked.
const LOAD_WINDOW: Duration = Duration::from_millis(300);

/// Asks the running node. Reads this machine directly if none runs, or if `config` is given.
pub(super) fn show(session: &Session, config: Option<&Path>) -> Result<Output> {
    let resources: Resources = if config.is_some() {
        measure(config)?
    } else {
        match session.client() {
            Ok(client) => client.call(routes::RESOURCES)?,
            Err(error) if session.uses_other_node() => return Err(error),
            Err(_) => {
                note("No node is running; this is what a node on this machine would offer.");
                measure(
                    JoinedNode::find()
                        .map(|joined| joined.folder.config_file())
                        .as_deref(),
                )?
            }
        }
    };

    let mut out = Output::new(&resources);
    let Resources {
        readings,
        limits,
        offer,
    } = resources;
    section(&mut out, "This machine", machine(&readings));

    out.line("");
    section(
        &mut out,
        "The owner's limits for other nodes' jobs",
        allowed(&limits),
    );

    out.line("");
    let state = format!("{}: {}", offer.state, offer.reason);
    let slots = offer.slots.to_string();
    section(
        &mut out,
        "Offered now",
        vec![
            ("state", state),
            ("jobs at once", slots),
            ("memory", size(offer.memory_mib)),
        ],
    );
    Ok(out)
}

fn measure(config: Option<&Path>) -> Result<Resources> {
    let monitor = Monitor::new(&layers(config, &[])?.finish()?, monotonic());
    std::thread::sleep(LOAD_WINDOW);
    Ok(monitor.sample(monotonic()))
}

fn machine(readings: &Readings) -> Vec<(&'static str, String)> {
    let or_unknown = |text: Option<String>| text.unwrap_or_else(|| "unknown".to_owned());
    let load = readings
        .load_millicores
        .map(|load| format!("{:.1} cores, by other programs", f64::from(load) / 1e3));
    let battery = readings.battery.map(
        |Battery {
             is_discharging,
             charge_percent,
         }| {
            let charge = charge_percent
                .map(|percent| format!("{percent} %, "))
                .unwrap_or_default();
            format!(
                "{charge}{}",
                if is_discharging {
                    "discharging"
                } else {
                    "plugged in"
                }
            )
        },
    );

    let mut rows = vec![
        (
            "cores",
            format!("{} usable of {}", readings.cores, readings.machine_cores),
        ),
        ("load", or_unknown(load)),
        (
            "memory",
            format!(
                "{}, {} available",
                size(readings.memory_mib),
                size(readings.available_memory_mib)
            ),
        ),
        ("free disk", or_unknown(readings.disk_free_mib.map(size))),
        (
            "temperature",
            or_unknown(
                readings
                    .temperature_c
                    .map(|degrees| format!("{degrees} °C")),
            ),
        ),
        (
            "battery",
            battery.unwrap_or_else(|| "none found".to_owned()),
        ),
    ];

    for Accelerator { name, memory_mib } in &readings.accelerators {
        let text = match memory_mib {
            Some(mib) => format!("{name}, {}", size(*mib)),
            None => name.clone(),
        };
        rows.push(("accelerator", text));
    }
    if readings.accelerators.is_empty() {
        rows.push(("accelerator", "none found".to_owned()));
    }
    rows
}

fn allowed(limits: &OwnerLimits) -> Vec<(&'static str, String)> {
    let hot = format!("at {} °C", limits.temperature_c);
    let switches = [
        (limits.back_off_when_busy, "when busy"),
        (limits.back_off_when_hot, hot.as_str()),
        (limits.back_off_on_battery, "on battery"),
    ];
    let when: Vec<_> = switches
        .into_iter()
        .filter_map(|(is_on, text)| is_on.then_some(text))
        .collect();
    let when = if when.is_empty() {
        "never".to_owned()
    } else {
        when.join(", ")
    };
    vec![
        ("cores", limits.cores.to_string()),
        ("memory", size(limits.memory_mib)),
        ("backs off", when),
    ]
}

fn section(out: &mut Output, title: &str, rows: Vec<(&str, String)>) {
    out.line(title);
    for (name, value) in rows {
        out.line(format!("  {name:<13} {value}"));
    }
}

fn size(mib: u64) -> String {
    if mib < 1_024 {
        format!("{mib} MiB")
    } else {
        format!("{:.1} GiB", mib as f64 / 1_024.0)
    }
}
