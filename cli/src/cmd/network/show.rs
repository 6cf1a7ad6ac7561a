//! Prints a network file in human-readable form.

use std::fmt::Display;
use std::path::Path;

use mesh30k_home::config::NetworkFile;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_terminal::{count, or_dash};
use mesh30k_text::CommandLine;
use serde_json::json;

use super::power;
use crate::output::percent;
use crate::parameter_values;
use crate::render::Output;
use crate::units::ftns;

/// Returns a summary of the file and the next step to take.
pub(super) fn progress(file: &NetworkFile, path: &Path) -> Output {
    let mut out = Output::new(&summary(file));
    heading(&mut out, file);
    let sign = CommandLine::new("mesh30k network sign").path(path);
    let path = path.display();
    let next = match power::check(file.description()) {
        Err(lack) => format!("Not complete: {lack}."),
        Ok(()) if file.verify_signatures().is_ok() => format!("{path} is ready to be published."),
        Ok(()) => format!("Next, an operator runs: {sign} --key NAME"),
    };
    out.line("");
    out.lines(mesh30k_terminal::wrap(&next, "", 80));
    out
}

/// Returns everything that an operator should review before signing.
pub(super) fn whole(file: &NetworkFile) -> Output {
    let mut out = Output::new(&summary(file));
    let network = file.description();
    let genesis = file.genesis();

    heading(&mut out, file);
    field(&mut out, "protocol", network.protocol);
    field(&mut out, "starts", network.starts);
    field(&mut out, "ends", or_dash(network.ends));
    field(&mut out, "successor", or_dash(network.successor.as_ref()));
    field(
        &mut out,
        "treasury",
        format!("{} FTNS", ftns(genesis.pools.treasury.0)),
    );
    for key in &file.operators().keys {
        field(&mut out, "operator", name(file, key));
    }
    for (name, url) in &network.pages {
        field(&mut out, "page", format!("{name}: {url}"));
    }

    out.line("");
    let founders = power::by_founder(network).into_iter().map(|(name, power)| {
        let [keys, seats, guardians] =
            [power.operator_keys, power.seats, power.guardians].map(|n| n.to_string());
        vec![
            name.to_owned(),
            keys,
            seats,
            guardians,
            percent(power.votes_ppm),
        ]
    });
    out.table(
        &[
            "founder",
            "operator keys",
            "validators",
            "guardians",
            "votes",
        ],
        &[1, 2, 3, 4],
        founders.collect(),
    );

    out.line("");
    let nodes = network.bootstrap.iter();
    let addresses = nodes.flat_map(|node| {
        node.addresses.iter().map(|address| {
            let dialled = address.split("/p2p/").next().unwrap_or_default();
            vec![node.name.clone(), dialled.to_owned()]
        })
    });
    let contacts = file.contacts().iter().map(|address| {
        let dialled = address.split("/p2p/").next().unwrap_or_default();
        vec!["(contact)".to_owned(), dialled.to_owned()]
    });
    let rows = addresses.chain(contacts).collect();
    out.table(&["bootstrap", "address"], &[], rows);

    out.line("");
    let parameters = genesis
        .parameters
        .all()
        .map(|(name, value)| vec![name.to_string(), name.format_value(value)]);
    out.table(&["parameter", "value"], &[1], parameters.collect());

    out.line("");
    out.table(
        &["fixed limit", "value"],
        &[1],
        parameter_values::limits(&genesis.constitution),
    );
    out
}

fn heading(out: &mut Output, file: &NetworkFile) {
    let network = file.description();
    let genesis = file.genesis();
    let signers = signers(file);

    out.line(format!("{}, edition {}", genesis.chain, network.edition));
    field(out, "fingerprint", file.fingerprint());
    let operators = count(genesis.operators.keys.len(), "operator");
    let validators = count(genesis.validators.len(), "validator");
    field(out, "founders", format!("{operators}, {validators}"));
    if file.is_run_by_one_party() {
        field(out, "control", "run by one party");
    }
    field(
        out,
        "checkpoint",
        or_dash(
            network
                .checkpoint
                .map(|at| format!("block {} ({})", at.height, at.block.short())),
        ),
    );
    field(out, "expires", or_dash(network.expiry()));

    let names = if signers.is_empty() {
        "none".to_owned()
    } else {
        signers.join(", ")
    };
    field(
        out,
        "signed by",
        format!("{names} ({} needed)", file.operators().threshold),
    );
}

fn field(out: &mut Output, name: &str, value: impl Display) {
    out.line(format!("  {name:<12} {value}"));
}

/// Returns a founder's name, or else the key.
fn name(file: &NetworkFile, key: &PublicKey) -> String {
    file.description()
        .founders
        .get(key)
        .cloned()
        .unwrap_or_else(|| key.to_string())
}

fn signers(file: &NetworkFile) -> Vec<String> {
    let mut names: Vec<String> = file.signers().iter().map(|key| name(file, key)).collect();
    names.sort();
    names
}

fn summary(file: &NetworkFile) -> serde_json::Value {
    json!({
        "fingerprint": file.fingerprint(),
        "signed_by": signers(file),
        "run_by_one_party": file.is_run_by_one_party(),
        "network": file.description(),
    })
}
