//! Damages one file of a stopped node, and then does only what the node tells its owner to do.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::dice::Dice;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, pause};
use rustix::process::Signal;

use super::cluster::Network;
use super::site::{Deadline, Site};

/// Stops the node, and truncates or deletes a file. Returns its path in the data directory, and
/// what happened to it.
pub(super) fn strike(site: &Site, network: Network, dice: &mut Dice) -> (PathBuf, String) {
    // After a kill, no node could tell a truncated journal from one whose last write never
    // happened.
    shut_down(site);
    // Deleting an agent's file is a way to detach it. A public validator that forgets its votes
    // needs an election.
    let spared: &[&str] = if network == Network::Public {
        &["agents", "db", "signlog"]
    } else {
        &["agents"]
    };
    let dir = site.data_dir();
    let path = choose_file(&dir, spared, dice).expect("a file in the data directory");
    let name = path.strip_prefix(&dir).unwrap().to_owned();
    let old_bytes = path.metadata().unwrap().len() as usize;
    let detail = if old_bytes == 0 || dice.below(2) == 0 {
        fs::remove_file(&path).unwrap();
        format!("deleted {}", name.display())
    } else {
        let new_bytes = dice.below(old_bytes);
        File::options()
            .write(true)
            .open(&path)
            .unwrap()
            .set_len(new_bytes as u64)
            .unwrap();
        format!(
            "truncated {} from {old_bytes} to {new_bytes} bytes",
            name.display()
        )
    };
    (name, detail)
}

/// Starts the node, gives it `grace` to notice the damage, and runs at most one command that it
/// names.
pub(super) fn repair(site: &Site, grace: Duration) -> String {
    let deadline = Deadline::after(OUTCOME_TIMEOUT);
    site.restart();
    site.wait_started();
    pause(grace);
    if site.pid().is_some() {
        // `status` also names `recover` during a partition, which is only for members that are lost
        // for good.
        let report = site
            .run("status", deadline)
            .unwrap_or_else(|error| error.to_string());
        if !unwrapped(&report).contains("`mesh30k join`") {
            return "no command was needed".to_owned();
        }
        shut_down(site);
        site.restart();
        return "restarted, as `status` advised".to_owned();
    }
    let log = site.log();
    let Some(command) = named_command(&log) else {
        panic!("node {} names no repair:\n{log}", site.number)
    };
    // Every restart runs `join`.
    if !command.starts_with("join") {
        site.run(&command, deadline)
            .unwrap_or_else(|error| panic!("node {}: `{command}`: {error}", site.number));
    }
    site.restart();
    format!("ran `{command}`")
}

fn shut_down(site: &Site) {
    site.wait_started();
    assert!(site.pid().is_some(), "{:?}", site.crashes());
    site.signal(Signal::INT);
    let exited = Deadline::after(OUTCOME_TIMEOUT).retry(|| {
        ensure!(site.pid().is_none(), "node {} ignores Ctrl-C", site.number);
        Ok(())
    });
    exited.unwrap();
}

/// Chooses one level at a time, so that the many journals and blobs do not crowd out the other
/// files.
fn choose_file(dir: &Path, spared: &[&str], dice: &mut Dice) -> Option<PathBuf> {
    let mut entries: Vec<PathBuf> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    entries.retain(|path| !path.is_symlink() && !spared.iter().any(|name| path.ends_with(name)));
    entries.sort();
    let shuffled = dice.shuffled(&entries);
    let descend = |path: PathBuf| {
        if path.is_dir() {
            choose_file(&path, &[], dice)
        } else {
            Some(path)
        }
    };
    shuffled
        .into_iter()
        .filter_map(descend)
        .find(|path| path.is_file())
}

/// Returns the arguments of the first command in the error with which a node exited.
fn named_command(log: &str) -> Option<String> {
    let text = unwrapped(log);
    let (_, error) = text.rsplit_once("mesh30k: ")?;
    let (_, rest) = error.split_once("`mesh30k ")?;
    rest.split_once('`')
        .map(|(arguments, _)| arguments.to_owned())
}

#[test]
fn only_the_final_error_names_the_repair() {
    let log = "try `mesh30k status`\nmesh30k: a file is damaged";
    assert_eq!(named_command(log), None);
    let advised = format!("{log}; run `mesh30k node\n  recover`, and then `mesh30k join`");
    assert_eq!(named_command(&advised).as_deref(), Some("node recover"));
}
