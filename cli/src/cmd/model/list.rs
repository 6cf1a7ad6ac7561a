//! `mesh30k model list`: stored files and running servers, by the model's name.

use std::collections::BTreeMap;

use anyhow::Result;
use mesh30k_api::models::ModelRow;
use mesh30k_ledger::types::Uftns;
use serde::Serialize;

use super::stored::StoredModel;
use crate::output::or_dash;
use crate::render::Output;
use crate::session::Session;
use crate::units::{price, size};

/// The files and servers with one name. Nothing proves that a server runs one of these files.
#[derive(Default, Serialize)]
struct Entry {
    name: String,
    files: Vec<StoredModel>,
    servers: Vec<ModelRow>,
}

pub(super) fn run(session: &Session, words: &[String]) -> Result<Output> {
    let node = session.client()?;
    let words = words.join(" ").to_lowercase();
    let mut entries = BTreeMap::<String, Entry>::new();
    for file in StoredModel::search(&node, &words)? {
        entries.entry(file.name.clone()).or_default().files.push(file);
    }
    for server in node.get::<Vec<ModelRow>>("/v1/model-servers")? {
        let name = &server.model.id;
        if entries.contains_key(name) || words.split_whitespace().all(|word| name.to_lowercase().contains(word)) {
            entries.entry(name.clone()).or_default().servers.push(server);
        }
    }
    let entries: Vec<_> = entries.into_iter().map(|(name, entry)| Entry { name, ..entry }).collect();
    let mut out = Output::new(&entries);
    if entries.is_empty() {
        let found = if words.is_empty() { "The mesh has no models" } else { "No model matches" };
        out.hint(format_args!(
            "{found}. Add one with `mesh30k model add`, or attach one with `mesh30k agent attach --model`."
        ));
        return Ok(out);
    }
    let headings = ["name", "servers", "tokens/s", "per 1,000 tokens", "listing", "size", "licence", "source"];
    out.table(&headings, &[1, 2, 5], entries.iter().flat_map(Entry::rows).collect());
    Ok(out)
}

impl Entry {
    /// Returns one row for each distinct file. The first row also describes the servers.
    fn rows(&self) -> Vec<Vec<String>> {
        let speed = range(self.servers.iter().filter_map(|server| server.tokens_per_s), |it| it.to_string());
        let prices = range::<Uftns>(self.servers.iter().map(|server| server.price_uftns), price);
        let mut served = Some([self.servers.len().to_string(), speed, prices]);
        let mut files: Vec<Option<&StoredModel>> = Vec::new();
        for file in &self.files {
            if !files.iter().flatten().any(|other| other.blob == file.blob) {
                files.push(Some(file));
            }
        }
        files.resize(files.len().max(1), None);
        let row = |file: Option<&StoredModel>| {
            let listing = file.map(|file| match file.price_uftns {
                Uftns::ZERO => file.listing.short(),
                price => format!("{} ({price})", file.listing.short()),
            });
            let stored = [
                listing,
                file.map(|file| size(file.size_bytes())),
                file.and_then(|file| file.licence.clone()),
                file.and_then(|file| file.source.clone()),
            ];
            let served = served.take().unwrap_or_default();
            [self.name.clone()].into_iter().chain(served).chain(stored.map(or_dash)).collect()
        };
        files.into_iter().map(row).collect()
    }
}

/// Formats the lowest and the highest of `values`.
fn range<T: Ord>(values: impl Iterator<Item = T> + Clone, format: impl Fn(T) -> String) -> String {
    or_dash(
        values
            .clone()
            .min()
            .zip(values.max())
            .map(|(low, high)| if low == high { format(low) } else { format!("{} to {}", format(low), format(high)) }),
    )
}
