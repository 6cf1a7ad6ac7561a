//! Finds the servers that a check asks.

use anyhow::{Result, ensure};
use mesh30k_api::models::{ModelParams, ModelRow, ModelState};
use mesh30k_api::routes;
use mesh30k_api::scores::ScoreRow;
use mesh30k_ledger::types::NodeId;
use mesh30k_models_core::calls::{agent_name_of, is_virtual};

use crate::cmd::questions::{Pool, RequestArgs};
use crate::exit::{RefusedError, UsageError};
use crate::session::Session;

/// One server of a model, or a virtual model.
pub(super) struct Target {
    /// Its name in the report. It includes the member if the model has several servers.
    pub(super) label: String,
    /// The `model` of the requests and of the score.
    pub(super) model: String,
    pub(super) host: Option<NodeId>,
    /// The server's row in the model list, if it is listed.
    pub(super) server: Option<ModelRow>,
}

impl Target {
    /// Returns a model's server on `host`. Without a host, it picks a trusted server, preferring
    /// one that is healthy and has no better twin, as calls do.
    pub(super) fn of_model(
        session: &Session,
        pool: &Pool,
        model: &str,
        host: Option<NodeId>,
    ) -> Result<Self> {
        let mut servers: Vec<&ModelRow> = pool.servers.iter().collect();
        servers.retain(|server| is_named(session, server, model));
        servers.retain(|server| match host {
            Some(host) => server.host == host,
            None => pool.trusted_name(server).is_some(),
        });

        let quarantined = pool.client.call(routes::QUARANTINED_MODEL_SERVERS)?;
        let rows = pool.client.call(routes::MODEL_SCORES)?;
        let chosen = servers.into_iter().min_by_key(|server| {
            let is_quarantined = quarantined.iter().any(|it| it.agent == server.agent);
            let is_failing = server.model.state == ModelState::Failing;
            (is_quarantined || is_failing, is_beaten(server, &rows))
        });
        Ok(match chosen {
            Some(server) => Self::of_server(server, server.model.id.clone()),
            None => Self::unlisted(model, host),
        })
    }

    fn of_server(server: &ModelRow, label: String) -> Self {
        Self {
            label,
            model: server.model.id.clone(),
            host: Some(server.host),
            server: Some(server.clone()),
        }
    }

    fn unlisted(model: &str, host: Option<NodeId>) -> Self {
        Self {
            label: model.to_owned(),
            model: model.to_owned(),
            host,
            server: None,
        }
    }

    /// Returns the stem for the names of the target's journal and reply files, such as
    /// `qwen3@node4`.
    pub(super) fn file_stem(&self) -> Result<String> {
        let name = agent_name_of(&self.model)?;
        Ok(match self.host {
            Some(host) => format!("{name}@node{host}"),
            None => name.to_string(),
        })
    }
}

/// Like [`Pool::connect`], but also lists the failing and the quarantined servers.
pub(super) fn connect(session: &Session, request: &RequestArgs) -> Result<Pool> {
    let mut pool = Pool::connect(session, request)?;
    let client = &pool.client;
    let mut servers = client.call(routes::MODEL_SERVERS.query(&ModelParams { all: true }))?;
    servers.extend(client.call(routes::QUARANTINED_MODEL_SERVERS)?);

    servers.retain(|server| server.model.may_chat());
    servers.sort_by_cached_key(|server| (server.model.id.clone(), server.host));
    servers.dedup_by_key(|server| server.agent);
    pool.servers = servers;
    Ok(pool)
}

/// Returns the servers for the values of `--model`, grouped by model. Also returns an error for
/// each value that has no server.
pub(super) fn select(
    session: &Session,
    pool: &Pool,
    names: &[String],
) -> Result<(Vec<Vec<Target>>, Vec<anyhow::Error>)> {
    let names: Vec<String> = if names.is_empty() {
        pool.trusted_models()
    } else {
        let resolved = names.iter().map(|name| pool.resolve(name));
        resolved.collect::<Result<_, _>>()?
    };
    ensure!(
        !names.is_empty(),
        UsageError(
            "there is no chat model to check; serve one, or name one with --model NAME@ACCOUNT"
                .into()
        )
    );

    let mut models: Vec<Vec<Target>> = Vec::new();
    let mut failures = Vec::new();
    for name in &names {
        let targets = targets_of(session, pool, name);
        if targets.is_empty() {
            failures.push(anyhow::Error::new(RefusedError(format!(
                "{name} has no score, because none of its servers is available; see \
                 `mesh30k model list`"
            ))));
        }
        for target in targets {
            add(&mut models, target);
        }
    }
    Ok((models, failures))
}

fn targets_of(session: &Session, pool: &Pool, name: &str) -> Vec<Target> {
    if is_virtual(name) {
        return vec![Target::unlisted(name, None)];
    }

    let mut targets = Vec::new();
    for server in &pool.servers {
        if !is_named(session, server, name) {
            continue;
        }
        let has_twin = pool
            .servers
            .iter()
            .any(|other| other.model.id == server.model.id && other.host != server.host);
        let label = if has_twin {
            session.agent_name(server.name, server.owner)
        } else {
            server.model.id.clone()
        };
        targets.push(Target::of_server(server, label));
    }
    targets
}

/// Returns whether `name` matches the server's model ID or agent name. It may end in `@*`, or in
/// `@` and a list of accounts or members.
fn is_named(session: &Session, server: &ModelRow, name: &str) -> bool {
    let owners = [
        "*".to_owned(),
        server.owner.to_string(),
        session.node_label(server.host),
    ];
    [server.model.id.as_str(), server.name.as_str()]
        .into_iter()
        .filter_map(|start| name.strip_prefix(start))
        .any(|rest| match rest.strip_prefix('@') {
            Some(list) => list
                .split(',')
                .any(|word| owners.iter().any(|it| it == word)),
            None => rest.is_empty(),
        })
}

/// Returns whether another server of its model has a significantly better score.
fn is_beaten(server: &ModelRow, rows: &[ScoreRow]) -> bool {
    let mut own = rows.iter().filter(|row| row.score.is_of(server));
    own.any(|own| rows.iter().any(|it| own.score.loses_to_twin(&it.score)))
}

/// Adds a target to the group of its model, unless it is there already.
fn add(models: &mut Vec<Vec<Target>>, target: Target) {
    let group = models
        .iter_mut()
        .find(|group| group.iter().any(|other| other.model == target.model));
    match group {
        Some(group) if group.iter().any(|other| other.host == target.host) => {}
        Some(group) => group.push(target),
        None => models.push(vec![target]),
    }
}
