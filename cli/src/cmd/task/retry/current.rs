//! `task retry --current`: builds a task's code again, from the files as they are now.
//!
//! It parses the recorded `mesh30k run` command in the recorded directory, so the same rules decide
//! what leaves this machine. It does that only for a command that this user has typed.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use mesh30k_api::tasks::{
    NewCode, NewInputs, Origin, PartRow, PartSpec, PartStatus, Program, RetryRequest, TaskStatus,
};
use mesh30k_client::ApiClient;
use mesh30k_terminal::count;

use crate::cmd::task::input::Renewal;
use crate::cmd::task::record::revision::fetch_one;
use crate::cmd::task::report::part_label;
use crate::cmd::task::request::{Code, Request, Unsent};
use crate::output::note;
use crate::sending::locate;
use crate::session::Session;
use crate::{Command, help};

const NEW_TASK: &str = "start a new task with `mesh30k run`";

/// The options that select new code, and add to the task's decisions about files and variables.
#[derive(Args)]
pub(super) struct Current {
    /// Send the files and packages as they are now, instead of those that the task has.
    ///
    /// This repeats the task's `mesh30k run` command in its directory, only for the parts that run
    /// again. Later retries keep this code. `task show` says which parts came from which.
    #[arg(long)]
    current: bool,
    /// With --current, also send this file or directory; can be repeated.
    #[arg(
        long,
        value_name = "PATH",
        requires = "current",
        help_heading = "Input"
    )]
    send: Vec<PathBuf>,
    /// With --current, keep this file or directory on your machine; can be repeated.
    #[arg(
        long,
        value_name = "PATH",
        requires = "current",
        help_heading = "Input"
    )]
    leave_out: Vec<PathBuf>,
    /// With --current, also give every part this local directory or file; can be repeated.
    #[arg(
        long,
        value_name = "PATH[:DEST]",
        requires = "current",
        help_heading = "Input"
    )]
    mount: Vec<String>,
    /// With --current, decide about all files that git does not track.
    #[arg(long, value_name = "DECISION", value_parser = ["send", "leave-out"])]
    #[arg(requires = "current", help_heading = "Input")]
    untracked: Option<String>,
    /// With --current, set this variable, or pass it on as a secret; can be repeated.
    #[arg(
        long,
        value_name = "NAME[=VALUE]",
        requires = "current",
        help_heading = "Input"
    )]
    env: Vec<String>,
    /// With --current, keep this variable of your shell from the job; can be repeated.
    #[arg(
        long,
        value_name = "NAME",
        requires = "current",
        help_heading = "Input"
    )]
    no_env: Vec<String>,
}

impl Current {
    pub(super) const fn is_wanted(&self) -> bool {
        self.current
    }

    /// Stores the new code in the node, and adds it to `request`. Returns what the job does not
    /// get.
    pub(super) fn add_to(
        &self,
        request: &mut RetryRequest,
        session: &Session,
        client: &ApiClient,
        task: &TaskStatus,
    ) -> Result<Unsent> {
        let id = task.id.short();
        ensure!(
            task.state.has_ended(),
            "task {id} is still {}; wait for it, or run `mesh30k task cancel {id}`",
            task.state
        );
        ensure!(
            task.resources.is_some(),
            "--current works only for a native job; {NEW_TASK}"
        );
        let latest = fetch_one(client, task, None)?.revision;
        let (dir, mut origin) = own_command(client, task, latest.origin)?;

        origin.arguments = self.added_to(origin.arguments, &dir)?;
        // That directory must hold nothing but the results.
        let output_dir = task.output_dir.as_deref().map(Path::new);
        origin.created_dir = origin
            .created_dir
            .filter(|created| output_dir.is_some_and(|dir| holds_only(Path::new(created), dir)));
        let built = in_dir(&dir, || {
            parse(&origin.arguments)?.rebuild(session, client, &task.after, origin)
        })?;
        let Code {
            spec,
            unsent,
            renewal,
        } = built;

        let Program::Native(program) = spec.program else {
            bail!("the command of task {id} is no native job; {NEW_TASK}");
        };
        ensure!(
            program.start_dir == task.start_dir,
            "{} is now in another repository than when task {id} started; {NEW_TASK}",
            dir.display()
        );
        ensure!(
            program.environment.is_some() || latest.environment.is_none(),
            "task {id} has its own packages, but its command finds none now; activate its \
             environment, or {NEW_TASK}"
        );

        let rows = client.task_parts(&task.id)?;
        let parts = match renewal {
            Renewal::Nothing => Vec::new(),
            _ => new_inputs(&rows, spec.parts, renewal, task.group.is_some())?,
        };

        let mut variables = BTreeMap::new();
        request.secrets.add_to(&mut variables);
        variables.retain(|name, _| !program.env.contains_key(name));
        spec.options.secrets.add_to(&mut variables);
        request.secrets = variables.into_iter().collect();
        request.code = Some(Box::new(NewCode {
            args: program.args,
            env: program.env,
            mounts: program.mounts,
            environment: program.environment,
            parts,
            origin: spec.options.origin.map(|origin| *origin),
        }));
        Ok(unsent)
    }

    /// Adds these options to the arguments of a command that runs in `dir`.
    fn added_to(&self, mut arguments: Vec<String>, dir: &Path) -> Result<Vec<String>> {
        let mut added = Vec::new();
        for (option, paths) in [("--send", &self.send), ("--leave-out", &self.leave_out)] {
            for path in paths {
                let absolute =
                    locate(path).with_context(|| format!("{option} {}", path.display()))?;
                let path = absolute.strip_prefix(dir).unwrap_or(&absolute);
                added.push(format!("{option}={}", Path::new(".").join(path).display()));
            }
        }
        ensure!(
            self.mount.is_empty() || env::current_dir()? == dir,
            "--mount is relative to the task's directory; run this command in {}",
            dir.display()
        );
        for (option, values) in [
            ("--mount", self.mount.as_slice()),
            ("--untracked", self.untracked.as_slice()),
            ("--env", self.env.as_slice()),
            ("--no-env", self.no_env.as_slice()),
        ] {
            added.extend(values.iter().map(|value| format!("{option}={value}")));
        }

        let end = arguments.iter().position(|word| word == "--");
        let command = arguments.split_off(end.unwrap_or(arguments.len()));
        if self.untracked.is_some()
            && let Some(at) = arguments
                .iter()
                .position(|it| it.starts_with("--untracked"))
        {
            // The new decision replaces the old one, which is one word or two.
            let words = if arguments[at].contains('=') { 1 } else { 2 };
            arguments.drain(at..arguments.len().min(at + words));
        }
        added.retain(|option| !arguments.contains(option));
        Ok([arguments, added, command].concat())
    }
}

/// Returns the directory and the command of a task, if this user has typed it.
fn own_command(
    client: &ApiClient,
    task: &TaskStatus,
    origin: Option<Origin>,
) -> Result<(PathBuf, Origin)> {
    let id = task.id.short();
    let Some(origin) = origin else {
        bail!("task {id} has no recorded `mesh30k run` command; {NEW_TASK}");
    };

    // Only the submitter gets the directory.
    match &task.work_dir {
        Some(dir) if client.is_command_authentic(task.id, &origin)? => Ok((dir.into(), origin)),
        _ => bail!(
            "you have not submitted task {id} from this machine, so its command must not choose \
             which of your files are sent; remove --current"
        ),
    }
}

/// Returns whether `inner` is the directory `outer`, or all that is below it.
fn holds_only(outer: &Path, inner: &Path) -> bool {
    let parents = inner.ancestors().skip(1);
    inner.starts_with(outer)
        && parents
            .take_while(|dir| dir.starts_with(outer))
            .all(|dir| dir.read_dir().is_ok_and(|entries| entries.count() == 1))
}

fn in_dir<T>(dir: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let before = env::current_dir()?;
    if before == dir {
        return work();
    }

    env::set_current_dir(dir)
        .with_context(|| format!("cannot enter the task's directory {}", dir.display()))?;
    note(format_args!("using the files in {}", dir.display()));
    let result = work();
    env::set_current_dir(before)?;
    result
}

fn parse(arguments: &[String]) -> Result<Request> {
    let words = ["mesh30k"]
        .into_iter()
        .chain(arguments.iter().map(String::as_str));
    let cli = help::parse(&Vec::from_iter(words.map(OsString::from)), "");
    match cli
        .context("cannot repeat the task's command")?
        .command
        .command
    {
        Command::Run(run) => Ok(run.into_request()),
        _ => bail!("the task was not submitted with `mesh30k run`; {NEW_TASK}"),
    }
}

/// Finds the new inputs of the parts that have not succeeded. A part is recognised by its row or
/// its file, and not by its position. In a group, all parts may share one.
fn new_inputs(
    rows: &[PartRow],
    parts: Vec<PartSpec>,
    renewal: Renewal,
    is_group: bool,
) -> Result<Vec<NewInputs>> {
    let shared = parts.first().filter(|_| is_group && parts.len() == 1);
    let mut unmatched = BTreeMap::<_, Vec<_>>::new();
    for part in parts.iter().rev() {
        let key = (
            &part.values,
            &part.args,
            part.values.is_empty().then_some(&part.name),
        );
        unmatched.entry(key).or_default().push(part);
    }

    let mut inputs = Vec::new();
    for row in rows {
        let key = (
            &row.values,
            &row.args,
            row.values.is_empty().then_some(&row.name),
        );
        let found = unmatched.get_mut(&key).and_then(Vec::pop);
        match shared.or(found) {
            _ if row.status == PartStatus::Done => {}
            Some(part) => inputs.push(NewInputs {
                part: row.part,
                stdin: (renewal == Renewal::FilesAndStdin).then_some(part.stdin),
                mounts: part.mounts.clone(),
            }),
            None => bail!(
                "--each no longer has {}, or gives it other arguments, and a retry cannot change \
                 a task's rows; restore it, or {NEW_TASK} for the changed rows",
                part_label(row)
            ),
        }
    }

    let added: usize = unmatched.values().map(Vec::len).sum();
    if added > 0 && shared.is_none() {
        note(format_args!(
            "warning: --each now has {} that the task lacks; for those, {NEW_TASK}",
            count(added, "part")
        ));
    }
    Ok(inputs)
}

#[cfg(test)]
mod tests {
    use mesh30k_types::blob::BlobRef;

    use super::*;

    fn part(name: &str) -> PartSpec {
        PartSpec {
            name: name.to_owned(),
            stdin: BlobRef::of(name.as_bytes()),
            args: Vec::new(),
            mounts: Vec::new(),
            values: Vec::new(),
        }
    }

    #[test]
    fn failed_part_gets_the_inputs_of_its_own_file() {
        let rows = [(0, "b", PartStatus::Done), (1, "c", PartStatus::Failed)];
        let rows = rows.map(|(part, name, status)| PartRow {
            name: name.to_owned(),
            status,
            ..PartRow::queued(part)
        });
        let inputs = |names: &[&str], renewal| {
            new_inputs(
                &rows,
                names.iter().copied().map(part).collect(),
                renewal,
                false,
            )
        };

        let expected = |stdin| NewInputs {
            part: 1,
            stdin,
            mounts: Vec::new(),
        };
        assert_eq!(
            inputs(&["a", "b", "c"], Renewal::FilesAndStdin).unwrap(),
            [expected(Some(BlobRef::of(b"c")))]
        );
        assert_eq!(inputs(&["c"], Renewal::Files).unwrap(), [expected(None)]);
        assert!(inputs(&["b", "d"], Renewal::Files).is_err());
    }
}
