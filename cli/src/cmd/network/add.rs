//! `mesh30k network add NAME URL` and `mesh30k network remove`: networks without a node.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use mesh30k_home::config::NetworkFile;
use mesh30k_home::config::datadir::NETWORK_FILE;
use mesh30k_ledger::types::{ChainId, Height, TimeMs};
use mesh30k_publisher::mirrors;
use serde::Serialize;
use url::Url;

use crate::added_network::AddedNetwork;
use crate::exit::{RefusedError, UsageError};
use crate::network_source::Source;
use crate::render::Output;
use crate::session::{Session, explain_assurance};

#[derive(Serialize)]
struct Added {
    network: ChainId,
    chain: ChainId,
    fingerprint: String,
    gateways: Vec<String>,
    height: Height,
}

/// Adds the network at `url`, or adds a gateway to a known network. Saves nothing unless a gateway
/// proves a block of it.
pub(super) fn add(session: &Session, name: &str, url: &str, now: TimeMs) -> Result<Output> {
    let name = parse_name(name)?;
    let known = match AddedNetwork::names()?.contains(&name) {
        true => Some(AddedNetwork::load(name)?),
        false => None,
    };

    let (source, gateway) = source_of(url)?;
    ensure!(
        known.is_some() || !source.is_unprotected(),
        RefusedError(format!(
            "{url} has neither TLS nor a fingerprint, so anyone on the way could replace the \
             network; use the whole URL that its operators publish, which ends in #FINGERPRINT"
        ))
    );
    let file = source.read()?;
    ensure!(
        !file.genesis().kind().is_membership_closed(),
        RefusedError("a private mesh has no gateway; join it with an invitation".to_owned())
    );
    file.verify(now)?;

    let is_new = known.is_none();
    let mut network = match known {
        Some(known) => with_edition(known, file.clone())?,
        None => AddedNetwork::new(name, file.clone())?,
    };
    network.gateways.add(&gateway);
    if mirrors::is_mirrored(&file) {
        network.gateways.set_validators(file.contacts());
    }

    // An interrupted command may have left what it had verified of another network.
    if is_new {
        AddedNetwork::remove(name)?;
    }
    fs::create_dir_all(&network.dir)
        .with_context(|| format!("cannot create {}", network.dir.display()))?;
    let client = network.client()?;
    let head = client
        .head()
        .with_context(|| format!("cannot add {name}"))?;
    network.save()?;

    let added = Added {
        network: name,
        chain: head.context.chain,
        fingerprint: network.file.fingerprint(),
        gateways: network.gateways.urls(),
        height: head.height,
    };
    let mut out = report(session, &added)?;
    for note in client.assurance().iter().flat_map(explain_assurance) {
        out.note(note);
    }
    Ok(out)
}

fn report(session: &Session, added: &Added) -> Result<Output> {
    let name = added.network;
    let mut out = Output::new(added);
    out.line(format!(
        "added {name}: chain {}, block {}",
        added.chain, added.height
    ));
    out.line(format!("  fingerprint  {}", added.fingerprint));
    out.line(format!("  gateways     {}", added.gateways.join(", ")));
    if session.keystore()?.list()?.is_empty() {
        out.hint("You have no key yet. Create one with: mesh30k wallet key add me");
    }
    out.hint(format_args!(
        "See your balance with: mesh30k --network {name} wallet balance"
    ));
    Ok(out)
}

/// Forgets a network, with what was verified of it. The keys and the record of transactions stay.
pub(super) fn remove(name: &str) -> Result<Output> {
    let name = parse_name(name)?;
    ensure!(
        AddedNetwork::names()?.contains(&name),
        UsageError(format!(
            "you have added no network named {name}; see `mesh30k network list`"
        ))
    );
    AddedNetwork::remove(name)?;
    let out = Output::new(&serde_json::json!({ "removed": name }));
    Ok(out.with_line(format_args!(
        "removed {name}; your keys and their funds are unchanged"
    )))
}

fn parse_name(name: &str) -> Result<ChainId, UsageError> {
    ChainId::new(name)
        .map_err(|error| UsageError(format!("`{name}` cannot name a network: {error}")))
}

/// Returns the source of the network file, and the gateway beside it. A URL that ends in a slash is
/// that of the gateway.
fn source_of(url: &str) -> Result<(Source, String)> {
    let mut source = Source::named(Some(url))?;
    let Source::Url { address, .. } = &mut source else {
        return Err(UsageError(format!("`{url}` is not an HTTP or HTTPS URL")).into());
    };
    if address.path().ends_with('/') {
        *address = address.join(NETWORK_FILE)?;
    }
    let gateway: Url = address.join(".")?;
    Ok((source, gateway.as_str().trim_end_matches('/').to_owned()))
}

/// Keeps the newer of two editions of a known network. A name stands for one network.
fn with_edition(mut known: AddedNetwork, file: NetworkFile) -> Result<AddedNetwork> {
    let name = known.name;
    ensure!(
        file.genesis() == known.file.genesis(),
        RefusedError(format!(
            "{name} already names the network with the fingerprint {}, and this one has {}; \
             choose another name, or run `mesh30k network remove {name}`",
            known.file.fingerprint(),
            file.fingerprint()
        ))
    );
    if file.check_successor_of(&known.file).is_ok() {
        known.file = file;
    }
    Ok(known)
}
