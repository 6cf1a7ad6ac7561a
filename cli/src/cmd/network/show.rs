//! Prints a network file in human-readable form.

use std::fmt::Display;
use std::path::Path;

use anyhow::Result;
use mesh30k_config::NetworkFile;
use serde_json::json;

use super::power;
use crate::output::{json, line, or_dash, percent, table};
use crate::parameter_values;
use crate::session::Session;
use crate::units::ftns;

/// Prints a summary of the file and the next step to take.
pub(super) fn progress(session: &Session, file: &NetworkFile, path: &Path) -> Result<()> {
    if session.wants_json() {
        return as_json(file);
    }
    heading(file);
    let path = path.display();
    let next = match power::check(file.description()) {
        Err(lack) => format!("Not complete: {lack}."),
        Ok(()) if file.verify_signatures().is_ok() => format!("{path} is ready to be published."),
        Ok(()) => format!("Next, an operator runs: mesh30k network sign {path} --key NAME"),
    };
    line("");
    mesh30k_terminal::wrap(&next, "", 80).iter().for_each(line);
    Ok(())
}

/// Prints everything that an operator should review before signing.
pub(super) fn whole(session: &Session, file: &NetworkFile) -> Result<()> {
    if session.wants_json() {
        return as_json(file);
    }
    let network = file.description();
    let genesis = file.genesis();
    heading(file);
    field("protocol", network.protocol);
    field("starts", network.starts);
    field("ends", or_dash(network.ends));
    field("successor", or_dash(network.successor.as_ref()));
    field("treasury", format!("{} FTNS", ftns(genesis.pools.treasury.0)));
    network.pages.iter().for_each(|(name, url)| field("page", format!("{name}: {url}")));
    line("");
    let founders = power::by_founder(network).into_iter().map(|(name, power)| {
        let [keys, seats, guardians] = [power.operator_keys, power.seats, power.guardians].map(|n| n.to_string());
        vec![name.to_owned(), keys, seats, guardians, percent(power.votes_ppm)]
    });
    table(&["founder", "operator keys", "validators", "guardians", "votes"], &[1, 2, 3, 4], founders.collect());
    line("");
    let dialled = |address: &String| address.split("/p2p/").next().unwrap_or_default().to_owned();
    let nodes = network.bootstrap.iter();
    let addresses = nodes.flat_map(|node| node.addresses.iter().map(|one| vec![node.name.clone(), dialled(one)]));
    table(&["bootstrap", "address"], &[], addresses.collect());
    line("");
    let parameters = genesis.parameters.0.iter().map(|(name, value)| vec![name.to_string(), name.format_value(*value)]);
    table(&["parameter", "value"], &[1], parameters.collect());
    line("");
    table(&["fixed limit", "value"], &[1], parameter_values::limits(&genesis.constitution));
    Ok(())
}

fn heading(file: &NetworkFile) {
    let network = file.description();
    let genesis = file.genesis();
    let signers = signers(file);
    line(format!("{}, edition {}", genesis.chain, network.edition));
    field("fingerprint", file.fingerprint());
    field("founders", format!("{} operators, {} validators", genesis.operators.keys.len(), genesis.validators.len()));
    field("checkpoint", or_dash(network.checkpoint.map(|at| format!("block {} ({})", at.height, at.block.short()))));
    field("expires", or_dash(network.expires));
    let names = if signers.is_empty() { "none".to_owned() } else { signers.join(", ") };
    field("signed by", format!("{names} ({} needed)", genesis.operators.threshold));
}

fn field(name: &str, value: impl Display) {
    line(format!("  {name:<12} {value}"));
}

fn signers(file: &NetworkFile) -> Vec<String> {
    let founders = &file.description().founders;
    let mut names: Vec<String> =
        file.signers().iter().map(|key| founders.get(key).cloned().unwrap_or_else(|| key.to_string())).collect();
    names.sort();
    names
}

fn as_json(file: &NetworkFile) -> Result<()> {
    json(&json!({"fingerprint": file.fingerprint(), "signed_by": signers(file), "network": file.description()}))
}
