//! Members that run native jobs, and the scripts and files of their users.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::cli::{Background, CommandOutput, unwrapped};
use crate::member::Member;

/// Three members. Ben and Cleo run every member's native jobs, and Ana runs only her own.
pub struct Lab {
    pub members: [Member; 3],
    /// Has a directory of programs for each member.
    tools: TempDir,
}

impl Lab {
    pub fn start() -> Self {
        let tools = tempfile::tempdir().unwrap();
        let flags = |name: &str, consent: &str| {
            let dir = tools.path().join(name);
            fs::create_dir(&dir).unwrap();
            format!(
                "--native-jobs {consent} --set native.paths={}",
                dir.display()
            )
        };
        let ana = started("ana", "init", &format!("lab {}", flags("ana", "none")));
        let [ben, cleo] = ["ben", "cleo"].map(|name| joined(&ana, name, &flags(name, "all")));
        let lab = Self {
            members: [ana, ben, cleo],
            tools,
        };
        for member in &lab.members {
            member.wait_validators(3);
        }
        lab
    }

    pub const fn ana(&self) -> &Member {
        &self.members[0]
    }

    /// Installs a shell script as a command that only this member's jobs find.
    pub fn install(&self, member: &str, command: &str, script: &str) {
        let path = self.tools.path().join(member).join(command);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }
}

/// Returns a machine that offers its cores although the other members and tests keep them busy.
pub fn machine(name: &'static str) -> Member {
    let mut member = Member::new(name);
    member.shell = member
        .shell
        .with("MESH30K_RESOURCES_BACK_OFF_WHEN_BUSY", "false");
    member
}

pub fn started(name: &'static str, command: &str, arguments: &str) -> Member {
    let mut member = machine(name);
    member.start(command, arguments);
    member.wait_ready();
    member
}

pub fn joined(founder: &Member, name: &'static str, flags: &str) -> Member {
    started(name, "join", &format!("{} {flags}", founder.invite("")))
}

/// Starts the members Ana and Ben, who are 150 ms apart.
pub fn distant_pair() -> [Member; 2] {
    let [mut ana, mut ben] = ["ana", "ben"].map(|name| machine(name).distant());
    ana.start("init", "lab");
    ana.wait_ready();
    ben.start("join", &ana.invite(""));
    ben.wait_ready();
    [ana, ben]
}

/// Starts a shell script in the user's working directory. Its output files are named after `name`.
pub fn start(user: &Member, name: &str, script: &str) -> Background {
    user.shell
        .paste(name, &format!("mkdir -p project; cd project\n{script}"))
}

/// Runs a script, and asserts its exit code and that its stderr has all of `words`.
#[track_caller]
pub fn exits(user: &Member, code: i32, script: &str, words: &[&str]) -> CommandOutput {
    let output = start(user, "script", script).ended();
    let stderr = unwrapped(&output.stderr);
    let missing: Vec<_> = words
        .iter()
        .filter(|words| !stderr.contains(**words))
        .collect();
    assert!(
        output.code == Some(code) && missing.is_empty(),
        "{script}: no {code} with {missing:?} in {output:?}"
    );
    output
}

/// Runs a script that must succeed, and returns its stdout on one line.
#[track_caller]
pub fn ok(user: &Member, script: &str) -> String {
    unwrapped(&exits(user, 0, script, &[]).stdout)
}

pub fn path(user: &Member, name: &str) -> PathBuf {
    user.shell.home().join("project").join(name)
}

pub fn write(user: &Member, name: &str, content: impl AsRef<[u8]>) {
    fs::create_dir_all(path(user, name).parent().unwrap()).unwrap();
    fs::write(path(user, name), content).unwrap();
}

#[track_caller]
pub fn read(user: &Member, name: &str) -> String {
    fs::read_to_string(path(user, name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Returns the numbers from 1 to `last`, on one line.
pub fn numbers(last: u32) -> String {
    (1..=last)
        .map(|number| number.to_string())
        .collect::<Vec<_>>()
        .join(" ")
}
