//! Real clients hold sessions with a model on another member. Their only settings come from
//! `mesh30k model env`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::member::Member;
use mesh30k_tests::stand_in::wait_for_servers;
use mesh30k_tests::tools::installed;
use mesh30k_tests::wait::wait_until;

use super::START_MAX;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/extended/clients");
const SESSION_MAX: Duration = Duration::from_secs(180);
const LLAMA_SERVER: &str = "exec llama-server --model installed/smollm2.gguf --alias smollm2 \
    --port 0 --threads 1 --parallel 1 --ctx-size 8192 --n-predict 16 --top-k 1 \
    --chat-template-file \"$SCRIPTS/question.jinja\"";

/// A prompt for a model, and a word that every answer must contain.
struct Exchange {
    model: &'static str,
    prompt: &'static str,
    answer: &'static str,
}

const TOOL_CALL: Exchange = Exchange {
    model: "scripted",
    prompt: "Run the check",
    answer: "tool-ran-42",
};
const QUESTION: Exchange = Exchange {
    model: "smollm2",
    prompt: "What is the capital of France?",
    answer: "Paris",
};

/// A program that takes the prompt as its last argument.
struct Client {
    /// The argument of `model env`.
    settings: &'static str,
    command: &'static str,
    /// The number of sessions that it holds. Each answer begins a new line.
    sessions: usize,
}

const OPENAI: Client = Client {
    settings: "openai",
    command: "python3 \"$SCRIPTS/sdk_session.py\" openai",
    sessions: 2,
};
const ANTHROPIC: Client = Client {
    settings: "claude",
    command: "python3 \"$SCRIPTS/sdk_session.py\" claude",
    sessions: 2,
};
const PAGE: Client = Client {
    settings: "openai",
    command: "XDG_CACHE_HOME=$TOOLS_CACHE node \"$SCRIPTS/page_session.mjs\" \"$ORIGIN\"",
    sessions: 1,
};
const CODEX: Client = Client {
    settings: "codex",
    command: "codex_mesh exec --skip-git-repo-check",
    sessions: 1,
};
const OPENCODE: Client = Client {
    settings: "opencode",
    command: "OPENCODE_DISABLE_MODELS_FETCH=1 opencode run",
    sessions: 1,
};

#[test]
fn page_calls_a_tool_through_another_member() {
    let _browser = installed("browser");
    let lab = Lab::start(&installed("clients"));
    let _agent = lab.attach(&TOOL_CALL, &lab.scripted_url);
    lab.complete(&TOOL_CALL, &[PAGE]);
}

#[test]
fn sdks_call_a_tool_through_another_member() {
    let lab = Lab::start(&installed("clients"));
    let _agent = lab.attach(&TOOL_CALL, &lab.scripted_url);
    lab.complete(&TOOL_CALL, &[OPENAI, ANTHROPIC]);

    let settings = lab.user.shell.run_ok("model env openai");
    let owner = lab.user.shell.run_ok("node token owner");
    assert!(
        settings.contains("m30k_") && !settings.contains(owner.trim()),
        "{settings}"
    );
    let tokens = lab.user.shell.run_ok("node token list");
    assert_eq!(tokens.matches("env-openai").count(), 1, "{tokens}");
}

#[test]
#[ignore = "installs Codex and opencode: make soak"]
fn coding_agents_call_a_tool_through_another_member() {
    let lab = Lab::start(&install_everything());
    let _agent = lab.attach(&TOOL_CALL, &lab.scripted_url);
    lab.complete(&TOOL_CALL, &[CODEX, OPENCODE]);
}

#[test]
#[ignore = "installs Codex and opencode: make soak"]
fn every_client_gets_an_answer_from_llama_cpp() {
    let lab = Lab::start(&install_everything());
    let server = lab.host.shell.paste("server", LLAMA_SERVER);
    let _agent = lab.attach(&QUESTION, &word_after(&server, "server is listening on "));
    lab.complete(&QUESTION, &[OPENAI, ANTHROPIC, PAGE, CODEX, OPENCODE]);
}

#[test]
#[ignore = "installs Codex, opencode and Ollama: make soak"]
fn every_client_gets_an_answer_from_ollama() {
    let lab = Lab::start(&install_everything());
    let shell = &lab.host.shell;
    let server = Ollama(Some(
        shell.paste("server", "OLLAMA_HOST=127.0.0.1:0 exec ollama serve"),
    ));
    let address = word_after(server.0.as_ref().unwrap(), "Listening on ");
    let create =
        format!("cp \"$SCRIPTS/Modelfile\" .\nOLLAMA_HOST={address} exec ollama create smollm2");
    let created = shell.paste("create", &create).ended();
    assert_eq!(created.code, Some(0), "{created:?}");
    let question = Exchange {
        model: "smollm2:latest",
        ..QUESTION
    };
    let _agent = lab.attach(&question, &format!("http://{address}"));
    lab.complete(&question, &[OPENAI, ANTHROPIC, PAGE, CODEX, OPENCODE]);
}

/// Stops Ollama with SIGINT when it is dropped. After SIGKILL, its runner process would remain.
struct Ollama(Option<Background>);

impl Drop for Ollama {
    fn drop(&mut self) {
        if let Some(mut server) = self.0.take()
            && !server.has_ended()
        {
            server.interrupt();
        }
    }
}

/// A private mesh of two members, and the scripted server.
struct Lab {
    /// The member that serves the model.
    host: Member,
    /// The member that the clients call.
    user: Member,
    scripted_url: String,
    _scripted: Background,
}

impl Lab {
    fn start(installed: &Path) -> Self {
        let mut host = Member::init("ana");
        host.shell = with_tools(host.shell, installed);
        let scripted = host
            .shell
            .paste("scripted", "exec python3 \"$SCRIPTS/scripted.py\"");
        scripted.wait_for("listens");
        let scripted_url = scripted.said().split(' ').next().unwrap().to_owned();

        let origin = scripted_url.replace("127.0.0.1", "localhost");
        let mut user = Member::new("ben");
        user.shell = with_tools(user.shell, installed)
            .with("ORIGIN", &origin)
            .with("MESH30K_API_ALLOWED_ORIGINS", &origin);
        user.start("join", &host.invite(""));
        user.wait_ready();
        Self {
            host,
            user,
            scripted_url,
            _scripted: scripted,
        }
    }

    fn attach(&self, Exchange { model, .. }: &Exchange, url: &str) -> Background {
        let command =
            format!("exec mesh30k agent attach --model {model} --server {url} --no-trial");
        let agent = self.host.shell.paste("attach", &command);
        wait_for_servers(&self.user.api().as_owner().unwrap(), model, 1);
        agent
    }

    #[track_caller]
    fn complete(&self, Exchange { prompt, answer, .. }: &Exchange, clients: &[Client]) {
        for Client {
            settings,
            command,
            sessions,
        } in clients
        {
            let script = format!(
                "settings=$(mesh30k model env {settings})\neval \"$settings\"\n{command} '{prompt}'"
            );
            let output = self
                .user
                .shell
                .paste("session", &script)
                .ended_within(SESSION_MAX);
            let answers = output
                .stdout
                .lines()
                .filter(|line| line.contains(answer))
                .count();
            assert!(
                output.code == Some(0) && answers >= *sessions,
                "{command}\n{}\n{}",
                output.stdout,
                output.stderr
            );
        }
    }
}

/// Gives a shell the installed programs. They keep their own files in its home directory.
fn with_tools(shell: Shell, installed: &Path) -> Shell {
    std::os::unix::fs::symlink(installed, shell.home().join("installed")).unwrap();
    let cache = installed.ancestors().nth(2).unwrap().to_str().unwrap();
    let folders = [
        "clients/python/bin",
        "clients/llama/bin",
        "soak-clients/ollama/bin",
        "soak-clients/node_modules/.bin",
    ];
    let path = folders
        .map(|folder| format!("{cache}/mesh30k/{folder}"))
        .join(":");
    let own = shell.home().join("programs").to_str().unwrap().to_owned();
    fs::create_dir(&own).unwrap();
    let directories = [
        "XDG_CACHE_HOME",
        "XDG_CONFIG_HOME",
        "XDG_STATE_HOME",
        "CODEX_HOME",
    ];
    directories
        .into_iter()
        .fold(shell, |shell, name| shell.with(name, &own))
        .with("PATH", &format!("{path}:{}", env::var("PATH").unwrap()))
        .with("SCRIPTS", FOLDER)
        .with("TOOLS_CACHE", cache)
        .with("no_proxy", "127.0.0.1,localhost")
}

/// Installs the programs of all these tests, and returns the directory of `.tools/clients.sh`.
fn install_everything() -> PathBuf {
    for name in ["clients.sh", "browser.sh", "soak-clients.sh"] {
        let script = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../.tools")
            .join(name);
        assert!(
            Command::new(script).status().unwrap().success(),
            ".tools/{name} failed"
        );
    }
    installed("clients")
}

/// Waits until a server prints `words`, and returns the address after them.
fn word_after(server: &Background, words: &str) -> String {
    wait_until("the server listens", START_MAX, || {
        let said = server.said();
        let word = said
            .split_once(words)
            .and_then(|(_, rest)| rest.split_once(char::is_whitespace));
        word.map(|(word, _)| word.to_owned()).ok_or(said)
    })
}
