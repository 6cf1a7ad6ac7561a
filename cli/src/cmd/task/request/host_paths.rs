//! Checks which hosts have the absolute paths in a native command. Many programs treat a missing
//! directory as an empty one, and would succeed with a wrong result.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, bail};
use mesh30k_api::data_sets::{DataSearch, MemberData, SEARCH_PATH_BYTES_MAX, SEARCH_PATHS_MAX};
use mesh30k_api::routes;
use mesh30k_api::tasks::{Program, TaskOptions, TaskSpec};
use mesh30k_client::ApiClient;

use crate::cmd::task::input::tree::outside_problem;
use crate::output::note;

/// These describe the host or hold its commands, so they are expected to differ.
const IGNORED_DIRS: [&str; 6] = ["/bin", "/dev", "/etc", "/proc", "/sys", "/usr/bin"];
/// These programs do not follow a link that is their argument.
const TREE_WALKERS: [&str; 5] = ["cp", "du", "find", "rsync", "tar"];

/// Restricts a task to the members that have the absolute paths in its arguments, or warns if it
/// cannot. Fails if no member has one of the `local` paths, which exist on this machine.
pub(super) fn check(
    client: &ApiClient,
    spec: &mut TaskSpec,
    local: &BTreeSet<String>,
) -> Result<()> {
    let Program::Native(program) = &spec.program else {
        return Ok(());
    };

    let args = || {
        program
            .args
            .iter()
            .chain(spec.parts.iter().flat_map(|part| &part.args))
    };
    let has_word = |wanted: &str| {
        args()
            .flat_map(|arg| words(arg))
            .any(|word| word.trim_start_matches("./") == wanted)
    };

    for link in program
        .data
        .iter()
        .chain(&program.caches)
        .map(|dir| &dir.destination)
    {
        if program
            .checkpoint
            .as_ref()
            .and_then(|policy| policy.path.as_ref())
            .is_some_and(|path| Path::new(path).starts_with(link))
        {
            bail!(
                "--checkpoint lies in {link}, which never leaves its host; save checkpoints in \
                 another directory"
            );
        }

        if let Some(walker) = TREE_WALKERS
            .into_iter()
            .find(|walker| has_word(walker) && has_word(link))
        {
            note(format_args!(
                "warning: {link} is a link, which {walker} may not follow; write {link}/. instead"
            ));
        }
    }

    // An image is the same on every host, and hides the host's paths.
    if spec.program.layers().is_some() {
        return Ok(());
    }

    // Hosts check the command themselves.
    let mut paths = absolute_paths(
        args()
            .skip(1)
            .chain(program.env.values())
            .map(String::as_str),
    );
    if let Some(dir) = &program.working_dir {
        paths.retain(|path| !Path::new(path).starts_with(dir));
    }
    if paths.is_empty() {
        return Ok(());
    }

    let search = DataSearch { paths };
    let members = client.call(routes::SEARCH_DATA_SETS.with(&search))?;
    let is_nowhere = |path: &&String| {
        let mut members = members.iter();
        members.all(|member| !member.paths.contains(*path))
    };
    let mut searched = search.paths.iter().filter(|path| local.contains(*path));
    if let Some(path) = searched.find(is_nowhere) {
        bail!("{}", outside_problem(path));
    }
    if let Some(notice) = restrict(&mut spec.options, &search.paths, &members) {
        note(notice);
    }
    Ok(())
}

fn words(arg: &str) -> impl Iterator<Item = &str> {
    arg.split(|letter: char| letter.is_whitespace() || "\"'`=:;&|<>(),".contains(letter))
}

/// Returns what looks like absolute paths, each up to its first wildcard or variable. The shortest
/// come first.
fn absolute_paths<'a>(args: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut paths = BTreeSet::new();
    for word in args.flat_map(|arg| words(arg).chain([arg])) {
        let path = match word.split_once(['*', '?', '[', '{', '$', '%']) {
            Some((start, _)) => start.rsplit_once('/').map_or("", |(dir, _)| dir),
            None => word.trim_end_matches('/'),
        };
        let is_absolute = path
            .strip_prefix('/')
            .is_some_and(|rest| rest.starts_with(char::is_alphanumeric));
        let is_ignored = IGNORED_DIRS
            .iter()
            .any(|dir| Path::new(path).starts_with(dir));
        if is_absolute && path.len() <= SEARCH_PATH_BYTES_MAX && !is_ignored {
            paths.insert((path.len(), path));
        }
    }

    paths
        .into_iter()
        .take(SEARCH_PATHS_MAX)
        .map(|(_, path)| path.to_owned())
        .collect()
}

/// Restricts `options.hosts` to the members that have all the paths, if possible. Returns a notice
/// for the user if the hosts differ. A word that exists as a path on no member is treated as plain
/// text.
fn restrict(options: &mut TaskOptions, paths: &[String], members: &[MemberData]) -> Option<String> {
    let names = |members: &[&MemberData]| {
        members
            .iter()
            .map(|it| it.name.as_str())
            .collect::<Vec<_>>()
            .join(", ")
    };

    let real: BTreeSet<String> = members
        .iter()
        .flat_map(|member| member.paths.iter().cloned())
        .collect();
    let allowed = members.iter().filter(|member| options.allows(member.node));
    let (holders, others): (Vec<_>, Vec<_>) =
        allowed.partition(|member| member.has_answered && member.paths == real);
    let lacked = others
        .iter()
        .filter(|it| it.has_answered)
        .find_map(|member| real.difference(&member.paths).next());

    match lacked {
        _ if others.is_empty() => None,
        Some(path) if holders.is_empty() || options.all => {
            let lacking: Vec<_> = others
                .into_iter()
                .filter(|it| it.has_answered && !it.paths.contains(path))
                .collect();
            Some(format!(
                "warning: jobs do not find {path} on {}, but the task may run there",
                names(&lacking)
            ))
        }
        Some(path) => {
            options.hosts = holders.iter().map(|member| member.node).collect();
            Some(format!(
                "the task runs only on {}, because jobs do not find {path} on every member",
                names(&holders)
            ))
        }
        None => {
            // Every job has a /tmp of its own.
            let path = real.first().or_else(|| {
                paths
                    .iter()
                    .find(|path| !Path::new(path).starts_with("/tmp"))
            })?;
            Some(format!(
                "warning: {} did not answer, so the task may run on a host without {path}; if it \
                 reads that path, use --data or --host",
                names(&others)
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NodeId;

    use super::*;

    #[test]
    fn paths_are_found_in_options_and_in_code() {
        let args = [
            "--in=/a/",
            "cat /b/*.fa 2>/dev/null",
            "open(f'/c/x{i}')",
            "/d e",
            "https://f/g",
            "h/i",
            "1 / 2",
        ];
        assert_eq!(
            absolute_paths(args.into_iter()),
            ["/a", "/b", "/c", "/d", "/d e"]
        );
    }

    #[test]
    fn task_avoids_members_without_its_path_or_warns() {
        let paths = ["/data".to_owned()];
        let outcome = |answers: [Option<bool>; 2], all: bool| {
            let member = |(node, answer): (u64, Option<bool>)| MemberData {
                node: NodeId(node),
                name: String::new(),
                has_answered: answer.is_some(),
                data_sets: Vec::new(),
                paths: paths
                    .iter()
                    .filter(|_| answer == Some(true))
                    .cloned()
                    .collect(),
            };
            let mut options = TaskOptions {
                all,
                ..TaskOptions::default()
            };
            let notice = restrict(
                &mut options,
                &paths,
                &Vec::from_iter((0..).zip(answers).map(member)),
            );
            (
                options.hosts,
                notice.is_some_and(|notice| notice.starts_with("warning")),
            )
        };
        assert_eq!(
            outcome([Some(false), Some(true)], false),
            (vec![NodeId(1)], false)
        );
        assert_eq!(outcome([Some(false), Some(true)], true), (vec![], true));
        for answer in [Some(false), Some(true)] {
            assert_eq!(outcome([answer, answer], false), (vec![], false));
            assert_eq!(outcome([answer, None], false), (vec![], true));
        }
    }
}
