//! The first answer of docs/guides/ask.md, from an empty home directory and on a pseudo-terminal.

use std::fs;

use mesh30k_tests::cli::{CommandOutput, Shell, unwrapped};
use mesh30k_tests::guide::{Commands, section};
use mesh30k_tests::member::Member;
use mesh30k_tests::stand_in::StandIn;

use super::hub::Hub;

const PAGE: &str = include_str!("../../../../docs/guides/ask.md");

/// Runs a command on a pseudo-terminal, on which the answers are typed ahead. Its stdout goes to
/// the file `answer`.
const TERMINAL: &str = r#"import os, pty, sys
pid, terminal = pty.fork()
if pid == 0:
    os.execvp("sh", ["sh", "-c", f"exec {sys.argv[2]} >answer"])
os.write(terminal, "".join(f"{letter}\n" for letter in sys.argv[1]).encode())
try:
    while data := os.read(terminal, 4096):
        os.write(1, data)
except OSError:
    pass
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"#;

/// A machine whose background node stops with the test.
struct Machine(Member);

impl Machine {
    fn new(variables: &[(&str, &str)]) -> Self {
        let mut member = Member::new("ana");
        let home = member.shell.home().to_owned();
        fs::write(home.join("terminal.py"), TERMINAL).unwrap();
        let api = format!("127.0.0.1:{}", member.api_port);
        let p2p = format!("/ip4/127.0.0.1/tcp/{}", member.p2p_port);
        member.shell = member
            .shell
            .with("MESH30K_API_LISTEN", &api)
            .with("MESH30K_P2P_LISTEN", &p2p)
            .with("XDG_CACHE_HOME", home.join("cache").to_str().unwrap());
        for (name, value) in variables {
            member.shell = member.shell.with(name, value);
        }
        Self(member)
    }

    /// Runs `command` in a terminal. Each letter of `answers` answers one question. Returns what
    /// the terminal showed as `stderr`.
    fn in_terminal(&self, command: &str, answers: &str) -> CommandOutput {
        let shell = &self.0.shell;
        let script = format!("exec python3 terminal.py '{answers}' '{command}'");
        let output = shell.paste("terminal", &script).ended();
        CommandOutput {
            code: output.code,
            stdout: fs::read_to_string(shell.home().join("answer")).unwrap(),
            stderr: unwrapped(&output.stdout),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.0.shell.run(&["node", "stop"]);
    }
}

#[test]
fn one_command_starts_a_node_downloads_a_model_and_answers() {
    let site = tempfile::tempdir().unwrap();
    let hub = Hub::start(&Shell::new(site.path()));
    let url = hub.url();
    let release = format!("{url}/release");
    let machine = Machine::new(&[
        ("HF_ENDPOINT", url.as_str()),
        ("HF_TOKEN", "secret"),
        ("MESH30K_LLAMA_RELEASE_URL", release.as_str()),
        ("OLLAMA_HOST", "127.0.0.1:1"),
        // This hides any llama.cpp that the developer has installed for their user.
        ("PATH", "/usr/bin:/bin"),
    ]);
    let shell = &machine.0.shell;
    let ask = Commands::of(section(PAGE, "Get a first answer")).script();

    // Without a terminal, nothing is created.
    let refused = shell.run(&["ask", "Hello"]);
    assert!(
        refused.code == Some(3) && refused.stderr.contains("mesh30k init home --background"),
        "{refused:?}"
    );
    assert!(!shell.home().join("data").join("mesh30k/home").exists());

    // Nothing is downloaded without consent.
    let declined = machine.in_terminal(&ask, "yn");
    for refused in [declined, shell.run(&["ask", "Hello"])] {
        assert!(
            refused.code == Some(4) && refused.stderr.contains("run `mesh30k model serve hf:"),
            "{refused:?}"
        );
    }
    assert_eq!(hub.downloads(), 0);

    // The second time, the node is stopped, and has its model.
    for _ in 0..2 {
        let answer = machine.in_terminal(&ask, "y");
        assert_eq!(answer.stdout.trim(), "Tiny-Q4_K_M", "{answer:?}");
        assert_eq!(hub.downloads(), 2);
        assert!(shell.run_ok("node stop").contains("has stopped"));
    }
    let previous_log = machine.in_terminal("find ~ -name node.log.1", "");
    assert!(
        previous_log.stdout.contains("node.log.1"),
        "{previous_log:?}"
    );
}

#[test]
fn init_offers_the_background_and_ask_offers_ollama() {
    let site = tempfile::tempdir().unwrap();
    let ollama = StandIn::start(
        &Shell::new(site.path()),
        "--ollama --model tiny:1b --always '#name'",
    );
    let machine = Machine::new(&[("OLLAMA_HOST", ollama.url.as_str())]);

    // The node must outlive this terminal.
    let started = machine.in_terminal("mesh30k init lab", "ny");
    assert!(
        started.code == Some(0) && started.stdout.contains("mesh30k node stop"),
        "{started:?}"
    );

    let answer = machine.in_terminal("mesh30k ask Hello", "y");
    assert_eq!(answer.stdout.trim(), "tiny:1b", "{answer:?}");
}
