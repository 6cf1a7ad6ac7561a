//! Real clients hold sessions with a model on another member. Their only settings come from
//! `mesh30k model env`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::internet::{Internet, Machine};
use mesh30k_tests::member::Member;
use mesh30k_tests::stand_in::wait_for_servers;
use mesh30k_tests::tools::installed;
use mesh30k_tests::wait::wait_until;
use serde_json::{Value, json};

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
const OLLAMA_QUESTION: Exchange = Exchange {
    model: "smollm2:latest",
    ..QUESTION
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
    let (_server, url) = Ollama::start(&lab.host.shell, "cp \"$SCRIPTS/Modelfile\" .");
    let _agent = lab.attach(&OLLAMA_QUESTION, &url);
    lab.complete(
        &OLLAMA_QUESTION,
        &[OPENAI, ANTHROPIC, PAGE, CODEX, OPENCODE],
    );
}

#[test]
#[ignore = "checks our assumptions about llama.cpp: make soak"]
fn llama_cpp_keeps_limits_and_tokenises() {
    let installed = install(&["clients.sh"]);
    let mut internet = Internet::create();
    let [site]: [Machine; 1] = internet.lan();
    site.enter();
    let lab = Lab::start(&installed);
    let server = lab.host.shell.paste("server", LLAMA_SERVER);
    let _agent = lab.attach(&QUESTION, &word_after(&server, "server is listening on "));
    lab.keeps_limits(QUESTION.model, "exceeds the available context");

    let tokenise = |field: &str| {
        lab.post(
            "tokenize",
            &json!({ "model": QUESTION.model, field: "one two" }),
        )
    };
    assert_eq!(
        tokenise("content").unwrap()["tokens"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    let refusal = tokenise("prompt").unwrap_err();
    assert!(refusal.contains("as `content`"), "{refusal}");
}

#[test]
#[ignore = "checks our assumptions about Ollama: make soak"]
fn ollama_keeps_limits() {
    let installed = install(&["clients.sh", "soak-clients.sh"]);
    let mut internet = Internet::create();
    let [site]: [Machine; 1] = internet.lan();
    site.enter();
    let lab = Lab::start(&installed);
    // The model has its own template, and Ollama's default context.
    let modelfile = r"printf 'FROM installed/smollm2.gguf\nPARAMETER num_thread 1\n' >Modelfile";
    let (_server, url) = Ollama::start(&lab.host.shell, modelfile);
    let _agent = lab.attach(&OLLAMA_QUESTION, &url);
    lab.keeps_limits(OLLAMA_QUESTION.model, "the prompt is too long");
}

/// Stops Ollama with SIGINT when it is dropped. After SIGKILL, its runner process would remain.
struct Ollama(Option<Background>);

impl Ollama {
    /// Starts the server, and creates `smollm2` from the Modelfile that `script` writes. Also
    /// returns the server's URL.
    fn start(shell: &Shell, script: &str) -> (Self, String) {
        let server = Self(Some(
            shell.paste("server", "OLLAMA_HOST=127.0.0.1:0 exec ollama serve"),
        ));
        let address = word_after(server.0.as_ref().unwrap(), "Listening on ");
        let create = format!("{script}\nOLLAMA_HOST={address} exec ollama create smollm2");
        let created = shell.paste("create", &create).ended();
        assert_eq!(created.code, Some(0), "{created:?}");
        (server, format!("http://{address}"))
    }
}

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

    /// Returns the body of the answer, or of the refusal.
    fn post(&self, path: &str, request: &Value) -> Result<Value, String> {
        let shell = &self.user.shell;
        fs::write(shell.home().join("request.json"), request.to_string()).unwrap();
        let curl = format!(
            "curl --silent --fail-with-body --noproxy '*' --json @request.json \
             --oauth2-bearer \"$(mesh30k node token owner)\" {}/openai/{path}",
            self.user.api().base()
        );
        let answer = shell.paste("post", &curl).ended_within(SESSION_MAX);
        match answer.code {
            Some(0) => Ok(serde_json::from_str(&answer.stdout).unwrap()),
            _ => Err(answer.stdout),
        }
    }

    /// Checks that each kind of token limit ends an answer, and that a prompt which exceeds the
    /// context is refused with the words `too_long`.
    fn keeps_limits(&self, model: &str, too_long: &str) {
        let chat = |prompt: &str, limit: &str| {
            let messages = json!([{ "role": "user", "content": prompt }]);
            let request =
                json!({ "model": model, "messages": messages, "temperature": 0, limit: 5 });
            self.post("v1/chat/completions", &request)
        };

        for limit in ["max_tokens", "max_completion_tokens"] {
            let answer = chat("Tell me a long story", limit).unwrap();
            assert_eq!(answer["usage"]["completion_tokens"], 5, "{limit}: {answer}");
            assert_eq!(answer["choices"][0]["finish_reason"], "length", "{limit}");
        }

        let refusal = chat(&"word ".repeat(10_000), "max_tokens").unwrap_err();
        assert!(refusal.contains(too_long), "{refusal}");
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

fn install_everything() -> PathBuf {
    install(&["clients.sh", "browser.sh", "soak-clients.sh"])
}

/// Runs these scripts in `.tools`, and returns the directory of `.tools/clients.sh`.
fn install(scripts: &[&str]) -> PathBuf {
    for name in scripts {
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
