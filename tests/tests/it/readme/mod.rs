//! Runs the commands of the README, the tutorial and the first guides, which it reads from the
//! pages.
//!
//! A test either runs all commands of its section as a script, or takes them one by one and checks
//! that none is left. `coverage` finds commands outside those sections.

mod coverage;
mod tutorial;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use mesh30k_tests::cli::Shell;
use mesh30k_tests::guide::{self, Commands};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::machine;
use mesh30k_tests::program::program;
use mesh30k_tests::readme::section;

const TUTORIAL: &str = include_str!("../../../../docs/tutorial/first-five-minutes.md");
const ASK_GUIDE: &str = include_str!("../../../../docs/guides/ask.md");
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

const INSTALL: &str = "Install, run and test";
const CONNECT: &str = "Run a node";

/// The command that `make up` runs after its build.
const DEMO: &str = "mesh30k testnet up";
/// The commands that no test runs: one builds everything again, and the other runs the tests.
const NOT_RUN: [&str; 2] = ["cargo install --locked --git URL mesh30k", "make test"];

fn write_script(path: &Path, line: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, format!("#!/bin/sh\n{line}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// A wrapper around the binary under test stands in for the optimised build, which takes too long.
#[test]
fn install_puts_the_binary_into_cargos_directory() {
    let root = tempfile::tempdir().unwrap();
    let target = root.path().join("target");
    write_script(
        &target.join("release/mesh30k"),
        &format!("exec '{}' \"$@\"", program().display()),
    );
    let mut commands = Commands::of(section(INSTALL));
    let install = commands.take("make install");
    assert_eq!(
        commands.take("make up"),
        Commands::of(TUTORIAL).take("make up")
    );
    for command in NOT_RUN {
        assert_eq!(commands.take(command), command);
    }
    commands.finish();

    let output = Command::new("sh")
        .args(["-ec", install])
        .current_dir(REPOSITORY)
        .env(
            "MAKEFLAGS",
            format!("CARGO_STATIC=true TARGET={}", target.display()),
        )
        .env("CARGO_HOME", root.path())
        .env_remove("BINDIR")
        .env_remove("STAGE_TIMES")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(
        Command::new(root.path().join("bin/mesh30k"))
            .arg("--version")
            .output()
            .unwrap()
            .status
            .success()
    );

    // The tutorial offers `DEMO` in place of `make up`, which its test runs.
    let recipe = Command::new("make")
        .args(["--dry-run", "up", "ARGS="])
        .current_dir(REPOSITORY)
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&recipe.stdout)
            .lines()
            .any(|line| line.trim_end().ends_with(DEMO)),
        "{recipe:?}"
    );
}

/// Starts `init` or `join`, with the consent that a person gives at the prompt. Jobs prefer the
/// programs in `tools`.
fn start_node(name: &'static str, command: &str, tools: &Path) -> Member {
    let (verb, argument) = command
        .strip_prefix("mesh30k ")
        .unwrap()
        .split_once(' ')
        .unwrap();
    let tools = tools.display();
    let mut member = machine(name).distant();
    member.shell = member.shell.with(
        "PATH",
        &format!("{tools}:{}", std::env::var("PATH").unwrap()),
    );
    member.start(
        verb,
        &format!("{argument} --native-jobs all --set native.paths={tools}"),
    );
    member.wait_ready();
    member
}

/// Asks the guide's question. Programs stand in for the models, as in the tutorial.
fn ask_several_models(shell: &Shell) {
    for model in ["terse", "wordy", "large"] {
        shell.script_ok(&format!(
            "mesh30k agent attach {model} --skill infer --save --no-trial -- echo 11:15"
        ));
    }
    let ask = Commands::of(ASK_GUIDE).take("A train leaves");
    assert_eq!(shell.script_ok(ask).trim(), "11:15");
}

/// A script stands in for ffmpeg. `native::real_programs` runs the real one.
#[test]
fn two_machines_connect_and_run_the_first_jobs() {
    let tools = tempfile::tempdir().unwrap();
    write_script(
        &tools.path().join("ffmpeg"),
        r#"[ "$1" = -i ] && cp "$2" "$3""#,
    );
    let mut commands = Commands::of(section(CONNECT));
    let ana = start_node("ana", commands.take("init"), tools.path());
    let token = ana.shell.script_ok(commands.take("invite"));
    let mut ben = start_node(
        "ben",
        &commands.take("join").replace("TOKEN", token.trim()),
        tools.path(),
    );
    let run = commands.take("run --remote");
    let stop = commands.take("node stop");
    commands.finish();

    let said = ana.shell.script_ok(&format!("{run} 2>&1"));
    assert!(said.contains("HELLO") && said.contains("on ben"), "{said}");

    let home = ana.shell.home();
    fs::create_dir(home.join("videos")).unwrap();
    fs::write(home.join("videos/first clip.mov"), "frames").unwrap();
    fs::create_dir(home.join("my-project")).unwrap();
    fs::write(
        home.join("my-project/train.py"),
        "import os, sys; os.mkdir('results'); open('results/rate', 'w').write(sys.argv[2])",
    )
    .unwrap();
    let said = guide::run_in(&ana.shell, "docs/guides/private-mesh.md#Use it");
    for words in ["on ben", "2 machines", "/#token="] {
        assert!(said.contains(words), "`{words}` is not in: {said}");
    }
    assert_eq!(
        fs::read_to_string(home.join("converted/first clip.mp4")).unwrap(),
        "frames"
    );
    let results = fs::read_dir(home.join("data/mesh30k-results")).unwrap();
    let results = results.last().unwrap().unwrap().path();
    assert!(said.contains(results.to_str().unwrap()), "{said}");
    assert_eq!(
        fs::read_to_string(results.join("results/rate")).unwrap(),
        "0.01"
    );
    assert!(!home.join("my-project/results").exists());

    ask_several_models(&ana.shell);

    ben.shell.script_ok(stop);
    assert_eq!(ben.node.take().unwrap().ended().code, Some(0));

    // The guide says that a plain `mesh30k join` restarts a stopped node.
    ben.resume();
    ben.wait_ready();
}
