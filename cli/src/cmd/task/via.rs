//! Finds the node that keeps a task: the user's own, or the member that `run --via` has named.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_api::blobs::BlobRefs;
use mesh30k_api::members::MemberRow;
use mesh30k_api::routes;
use mesh30k_api::tasks::TaskStatus;
use mesh30k_client::via::Via;
use mesh30k_client::{ApiClient, ClientError, in_parallel};
use mesh30k_home::config::running::data_home;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_platform::files::if_present;

use crate::output::note;
use crate::session::Session;

/// Records the tasks that were submitted with `--via`, in `via.d/ACCOUNT/MEMBER/`. `ACCOUNT` is
/// that of the user's own node.
const RECORDS_DIR: &str = "via.d";

/// Returns the member through which to submit a new task, or `None` for the user's own node. A task
/// can wait only for tasks on the same node, so without a `named` member it goes where the tasks of
/// `after` are.
pub(super) fn choose(
    session: &Session,
    named: Option<NodeId>,
    after: &[String],
) -> Result<Option<NodeId>> {
    if after.is_empty() {
        return Ok(named);
    }

    let home = session.home_node()?;
    let own = super::request::payer::node_id(&home)?;
    let mut chosen = named;
    for prefix in after {
        let (client, task) = find(session, prefix)?;
        // Without `--via`, trust only this user's own record of where the task went. A member could
        // claim to have the task in order to receive the new task's inputs.
        let client = if named.is_some() {
            client
        } else {
            client_of(home.clone(), Some(&task.id))?
        };

        let keeper = client.via().map_or(own, |via| via.member);
        let wanted = *chosen.get_or_insert(keeper);
        ensure!(
            keeper == wanted,
            "a task on {} cannot wait for task {prefix:.8}, which {} keeps; submit them with the \
             same --via",
            session.node_label(wanted),
            session.node_label(keeper)
        );
    }

    let chosen = chosen.filter(|member| *member != own);
    if let (None, Some(member)) = (named, chosen) {
        note(format_args!(
            "using --via {}, like the tasks of --after",
            session.node_label(member)
        ));
    }
    Ok(chosen)
}

/// Returns a client that submits through `member`. Fails unless that member accepts this user's
/// tasks.
pub(super) fn connect(session: &Session, member: NodeId) -> Result<ApiClient> {
    let home = session.home_node()?;
    let own = own_member(&home)?.context("--via works only in a private mesh; remove it")?;
    if member == own.node {
        return Ok(home);
    }

    let client = home.through(Via {
        member,
        dir: records_of(&own)?.join(member.0.to_string()),
    });

    // An empty upload changes nothing, and needs the same rights as a task.
    let probe = client.call(routes::PREPARE_UPLOAD.with(&BlobRefs { blobs: Vec::new() }));
    probe.with_context(|| {
        format!(
            "--via {} failed, and nothing was sent",
            session.node_label(member)
        )
    })?;
    Ok(client)
}

/// Returns a client for each member through which this user has submitted tasks.
pub(super) fn members(home: &ApiClient) -> Result<Vec<ApiClient>> {
    // A user who has never used --via needs no request.
    if !data_home().is_ok_and(|dir| dir.join(RECORDS_DIR).exists()) {
        return Ok(Vec::new());
    }
    let Some(own) = own_member(home)? else {
        return Ok(Vec::new());
    };

    let dir = records_of(&own)?;
    let entries =
        if_present(fs::read_dir(&dir)).with_context(|| format!("cannot read {}", dir.display()))?;

    let mut clients = Vec::new();
    for entry in entries.into_iter().flatten() {
        let entry = entry?;
        if let Ok(id) = entry.file_name().to_string_lossy().parse() {
            clients.push(home.through(Via {
                member: NodeId(id),
                dir: entry.path(),
            }));
        }
    }
    Ok(clients)
}

/// Returns the only task whose id starts with `prefix`, and a client for the node that keeps it.
pub(super) fn find(session: &Session, prefix: &str) -> Result<(ApiClient, TaskStatus)> {
    let home = session.home_node()?;
    let members = members(&home)?;
    let mut candidates = with_record(&members, prefix)?;
    candidates.push(home);

    let mut found = Vec::new();
    let mut unknown = None;
    for client in candidates {
        match client.find_task(prefix) {
            Ok(task) => found.push((client, task)),
            Err(ClientError::Refused(problem)) if problem.status == 404 => unknown = Some(problem),
            Err(error) if client.via().is_some() => {
                return Err(error)
                    .with_context(|| format!("task {prefix:.8} was submitted with --via"));
            }
            Err(error) => return Err(error.into()),
        }
    }

    // The task may have been submitted from another home directory.
    if found.is_empty() {
        let answers = in_parallel(&members, |client| {
            client.find_task(prefix).map(|task| (client.clone(), task))
        });
        found.extend(answers.into_iter().flatten());
    }

    ensure!(
        found.len() <= 1,
        "several task ids start with {prefix}; add more digits"
    );
    match (found.pop(), unknown) {
        (Some(found), _) => Ok(found),
        (None, Some(problem)) => Err(ClientError::Refused(problem).into()),
        (None, None) => bail!("there is no task {prefix}"),
    }
}

/// Returns the client to which this user has submitted a task, without asking another member.
pub(super) fn client_of(home: ApiClient, id: Option<&Hash>) -> Result<ApiClient> {
    let Some(id) = id else { return Ok(home) };
    Ok(with_record(&members(&home)?, &id.to_string())?
        .pop()
        .unwrap_or(home))
}

/// Returns the name of the member that keeps a client's tasks, unless the user's own node does.
pub(super) fn name(session: &Session, client: &ApiClient) -> Option<String> {
    client.via().map(|via| session.node_label(via.member))
}

/// Explains why a member did not answer. If it has refused, also says how to stop asking it.
pub(super) fn explain(client: &ApiClient, error: &ClientError) -> String {
    match (client.via(), error) {
        (Some(via), ClientError::Refused(problem)) if problem.status == 422 => {
            format!(
                "{error}. To forget those tasks, delete {}",
                via.dir.display()
            )
        }
        _ => error.to_string(),
    }
}

fn with_record(members: &[ApiClient], prefix: &str) -> Result<Vec<ApiClient>> {
    let mut matching = Vec::new();
    for client in members {
        if let Some(via) = client.via()
            && !via.recorded(prefix)?.is_empty()
        {
            matching.push(client.clone());
        }
    }
    Ok(matching)
}

fn own_member(home: &ApiClient) -> Result<Option<MemberRow>> {
    Ok(home
        .call(routes::MEMBERS)?
        .members
        .into_iter()
        .find(|member| member.is_self))
}

fn records_of(own: &MemberRow) -> Result<PathBuf> {
    Ok(data_home()?.join(RECORDS_DIR).join(own.account.to_string()))
}
