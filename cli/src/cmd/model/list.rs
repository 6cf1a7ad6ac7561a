//! `mesh30k model list`: which model to use, and each model's servers, scores and files.
//!
//! The dashboard's Models page shows the same list in the same words.

use anyhow::Result;
use mesh30k_api::model_list::{ModelEntry, ModelListParams, ScoreSummary};
use mesh30k_api::models::{ModelRow, ModelState};
use mesh30k_api::routes;
use mesh30k_ledger::types::Uftns;
use mesh30k_models::files::ModelListing;
use mesh30k_terminal::{count, grouped, or_dash, percent};

use super::stored;
use crate::render::Output;
use crate::session::Session;
use crate::units::{price, size};

/// Maximum number of hosts that are named for one state.
const NAMED_HOSTS_MAX: usize = 3;
/// The words that precede the hosts in each state, in the order in which they appear.
const STATES: [(ModelState, &str); 7] = [
    (ModelState::Loaded, "loaded on"),
    (ModelState::Lending, "with parts on"),
    (ModelState::Loading, "loading on"),
    (ModelState::Waiting, "waiting for memory on"),
    (ModelState::Unknown, "available on"),
    (ModelState::Unloaded, "not loaded on"),
    (ModelState::Failing, "failing on"),
];

pub(super) fn run(session: &Session, words: &[String]) -> Result<Output> {
    let node = session.client()?;
    let words = words.join(" ").to_lowercase();
    let list = node.call(routes::MODEL_LIST.query(&ModelListParams {
        words: words.clone(),
    }))?;

    let mut out = Output::new(&list.models);
    if list.omitted_files > 0 {
        out.note(format_args!(
            "The list omits {}; add words to narrow it.",
            count(list.omitted_files, "model file")
        ));
    }

    let status = node.status()?;
    if !status.freezes.is_empty() {
        out.note("A freeze is in force. Frozen models are not listed until the thaw.");
        if list.models.is_empty() {
            return Ok(out);
        }
    }

    if status.kind.is_membership_closed() {
        for ModelListing {
            name, size_bytes, ..
        } in stored::orphans(&node, &words)?
        {
            out.hint(format_args!(
                "{name} is not served, because the member that added it has left. To delete its \
                 files ({}), an operator can run `mesh30k model remove {name}`.",
                size(size_bytes)
            ));
        }
    }

    if list.models.is_empty() && !words.is_empty() {
        out.hint("No model matches. To see all models, run `mesh30k model list`.");
        return Ok(out);
    }
    if list.models.is_empty() {
        out.hint("The mesh has no models.");
        out.hint("If Ollama, llama.cpp or vLLM runs on a machine, attach it there:");
        out.hint("  mesh30k agent attach --model NAME");
        out.hint("Or add a model file, and let each machine that has llama.cpp serve it:");
        out.hint("  mesh30k model add hf:Qwen/Qwen3-8B-GGUF:Q4_K_M --name qwen3-8b");
        out.hint("  mesh30k model serve");
        return Ok(out);
    }

    // Omit the advice for a search, because it would ignore the models that do not match.
    if words.is_empty()
        && let Some(advice) = &list.advice
    {
        out.line(&advice.headline);
        out.lines(&advice.reasons);
        out.line("");
    }

    let headings = [
        "model",
        "kind",
        "state",
        "context",
        "parameters",
        "score",
        "tokens/s",
        "per 1,000 tokens",
    ];
    out.table(
        &headings,
        &[3, 4, 6],
        list.models
            .iter()
            .map(|entry| model_row(session, entry))
            .collect(),
    );
    for entry in &list.models {
        add_warnings(&mut out, session, entry);
    }

    let virtual_scores = list.virtual_scores.iter().filter(|_| words.is_empty());
    let scores = list
        .models
        .iter()
        .flat_map(|entry| &entry.scores)
        .chain(virtual_scores);
    let scores: Vec<Vec<String>> = scores.map(score_row).collect();
    if !scores.is_empty() {
        out.line("");
        out.table(
            &["model", "set", "score", "right", "95 % interval", "note"],
            &[2, 3, 4],
            scores,
        );
    }

    let files: Vec<Vec<String>> = list.models.iter().flat_map(file_rows).collect();
    if !files.is_empty() {
        out.line("");
        out.table(
            &["model", "file size", "listing", "licence", "source"],
            &[1],
            files,
        );
    }
    Ok(out)
}

fn model_row(session: &Session, entry: &ModelEntry) -> Vec<String> {
    let healthy = entry.healthy_servers();
    let file = entry.files.first();
    let kind = entry
        .servers
        .iter()
        .find_map(|server| server.model.kind)
        .or(file.map(|file| file.kind));
    let parameters = entry
        .servers
        .iter()
        .find_map(|server| server.model.parameters);
    let score = entry.scores.iter().find(|score| score.is_current);

    vec![
        entry.address.clone(),
        kind.map_or_else(|| "chat (assumed)".to_owned(), |kind| kind.to_string()),
        state(session, entry),
        range(
            healthy
                .clone()
                .filter_map(|server| server.model.context_tokens),
            |it| grouped(u64::from(it)),
        ),
        or_dash(
            parameters
                .or(file.and_then(|file| file.parameters))
                .map(parameter_count),
        ),
        score.map_or_else(
            || "not measured".to_owned(),
            |score| format!("{} on {}", right_answers(score), score.set),
        ),
        range(
            healthy.clone().filter_map(|server| server.tokens_per_s),
            |it| grouped(u64::from(it)),
        ),
        range::<Uftns>(healthy.map(|server| server.price_uftns), price),
    ]
}

/// Says on which hosts a model is in which state, such as `loaded on ana, failing on ben`.
fn state(session: &Session, entry: &ModelEntry) -> String {
    if entry.servers.is_empty() {
        return "not served".to_owned();
    }
    let mut places = Vec::new();
    for (state, words) in STATES {
        if let Some(hosts) = named_hosts(session, entry, |server| server.model.state == state) {
            places.push(format!("{words} {hosts}"));
        }
    }
    places.join(", ")
}

fn add_warnings(out: &mut Output, session: &Session, entry: &ModelEntry) {
    let model = &entry.address;
    if let Some(hosts) = named_hosts(session, entry, |server| {
        server.model.state == ModelState::Failing
    }) {
        out.line(format!(
            "{model} is failing on {hosts}; for the reason, run `mesh30k agent list` there"
        ));
    }
    if let Some(hosts) = named_hosts(session, entry, |server| {
        server.model.file.is_none() && !entry.files.is_empty()
    }) {
        out.line(format!(
            "{model} also has an attached server on {hosts}, which may run other weights"
        ));
    }
}

fn score_row(score: &ScoreSummary) -> Vec<String> {
    let [low, high] = score.interval.map(|end| end * 100.0);
    vec![
        score.model.clone(),
        score.set.to_string(),
        percent(score.right as u64, score.questions as u64),
        right_answers(score),
        format!("{low:.1} to {high:.1} %"),
        score.caveat.clone().unwrap_or_default(),
    ]
}

fn right_answers(score: &ScoreSummary) -> String {
    format!(
        "{} of {}",
        grouped(score.right as u64),
        grouped(score.questions as u64)
    )
}

fn file_rows(entry: &ModelEntry) -> impl Iterator<Item = Vec<String>> {
    entry.files.iter().map(|file| {
        vec![
            entry.address.clone(),
            size(file.size_bytes),
            file.listing.short(),
            or_dash(file.licence.as_ref()),
            or_dash(file.source.as_ref()),
        ]
    })
}

/// Formats a number of parameters as model names do: `135M` or `8.2B`.
fn parameter_count(parameters: u64) -> String {
    match parameters {
        0..1_000_000 => grouped(parameters),
        1_000_000..1_000_000_000 => format!("{:.0}M", parameters as f64 / 1e6),
        _ => format!("{:.1}B", parameters as f64 / 1e9),
    }
}

/// Names the hosts of the servers that `is_wanted` selects, if there are any.
fn named_hosts(
    session: &Session,
    entry: &ModelEntry,
    is_wanted: impl Fn(&ModelRow) -> bool,
) -> Option<String> {
    let servers: Vec<&ModelRow> = entry
        .servers
        .iter()
        .filter(|server| is_wanted(server))
        .collect();

    // Only the members of a private mesh have names.
    let label = |host| {
        if entry.owner.is_some() {
            format!("node {host}")
        } else {
            session.node_label(host)
        }
    };
    let names = Vec::from_iter(
        servers
            .iter()
            .take(NAMED_HOSTS_MAX)
            .map(|server| label(server.host)),
    );

    match servers.len() - names.len() {
        _ if names.is_empty() => None,
        0 => Some(names.join(", ")),
        more => Some(format!("{} and {more} more", names.join(", "))),
    }
}

/// Formats the lowest and the highest of `values`.
fn range<T: Ord>(values: impl Iterator<Item = T> + Clone, format: impl Fn(T) -> String) -> String {
    or_dash(values.clone().min().zip(values.max()).map(|(low, high)| {
        if low == high {
            format(low)
        } else {
            format!("{} to {}", format(low), format(high))
        }
    }))
}
