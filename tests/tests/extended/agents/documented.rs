//! Runs the code blocks of docs/guides/agents.md, as a reader would paste them.

use std::fs;
use std::time::Duration;

use mesh30k_tests::cli::{MESH_FAILED, Shell};
use mesh30k_tests::wait::wait_until;

use super::python;

const PAGE: &str = include_str!("../../../../docs/guides/agents.md");

/// A fake model server that reports a million tokens for a one-word reply, and fails on request.
const MODEL_SERVER: &str = r#"
import http.server, json, socketserver
class Model(http.server.BaseHTTPRequestHandler):
    def say(self, status, text):
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.send_header("Content-Type", "text/event-stream" if text.startswith("data:") else "application/json")
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(text.encode())
    def do_GET(self):
        self.say(200, json.dumps({"data": [{"id": "qwen3:8b"}]}))
    def do_POST(self):
        asked = self.rfile.read(int(self.headers["Content-Length"]))
        usage = {"prompt_tokens": 9, "completion_tokens": 10**6}
        chunk = json.dumps({"choices": [{"delta": {"content": "Rayleigh"}}], "usage": usage})
        self.say(500 if b"crash" in asked else 200, f"data: {chunk}\n\ndata: [DONE]\n\n")
server = socketserver.TCPServer(("127.0.0.1", 0), Model)
print(f"http://127.0.0.1:{server.server_address[1]} listens", flush=True)
server.serve_forever()
"#;

/// Returns the first code block that contains `words`.
fn block(words: &str) -> &'static str {
    mesh30k_tests::guide::block(PAGE, words)
}

#[track_caller]
fn pasted(shell: &Shell, words: &str, expected: &[&str]) {
    let answer = shell.paste("pasted", block(words)).ended();
    assert!(
        answer.code == Some(0) && expected.iter().all(|it| answer.stdout.contains(it)),
        "{expected:?}: {answer:?}"
    );
}

/// Attaches agents through the shell `here` and sends them tasks through `there`.
pub(super) fn documented_examples_work(here: &Shell, there: &Shell) {
    assert_eq!(
        here.paste("sdk", python::block("agent sdk")).ended().code,
        Some(0)
    );
    for (file, text) in [
        ("poet.py", python::block("# poet.py")),
        ("server.py", MODEL_SERVER),
        ("typed", &"Print it.\n".repeat(9)),
    ] {
        fs::write(here.home().join(file), text).unwrap();
    }
    let server = here.paste("server", "exec python3 server.py");
    server.wait_for("listens");
    let url = server.said().split(' ').next().unwrap().to_owned();
    let public_shout = block("attach shout").replace(" -- ", " --allow anyone -- ");
    let shout = here.paste("shout", &format!("exec {public_shout}"));
    let model = here.paste(
        "model",
        &format!("exec {} --server {url}", block("--model")),
    );
    let person = here.paste("person", &format!("exec {} < typed", block("--person")));
    for (agent, words) in [
        (&shout, "not charged"),
        (&model, "Rayleigh"),
        (&person, "0.5"),
    ] {
        agent.wait_for(words);
        agent.wait_for("is ready");
    }
    wait_until(
        "the other node lists all three",
        Duration::from_secs(30),
        || {
            let found = there.run_ok("mesh find --capability attached --json");
            if ["shout", "qwen3", "anna"]
                .iter()
                .all(|name| found.contains(name))
            {
                Ok(())
            } else {
                Err(found)
            }
        },
    );
    pasted(there, "run shout", &["HELLO, MESH", "shout"]);
    pasted(there, "run infer", &["Rayleigh"]);
    pasted(there, "run review", &["Print it."]);
    let counted = there.run_ok("run qwen3:8b --text why --key alice --json");
    assert!(counted.contains(r#""completion_tokens":16"#), "{counted}");
    let crashed = there.run(&["run", "infer", "--text", "crash", "--key", "alice"]);
    assert!(
        crashed.code == Some(MESH_FAILED) && crashed.stderr.contains("model server failed"),
        "{crashed:?}"
    );
    let second = here.run(&["agent", "attach", "shout", "--", "cat"]);
    assert!(
        second.code == Some(4) && second.stderr.contains("already attached as shout"),
        "{second:?}"
    );
    pasted(
        here,
        "agent list",
        &["anna", "0 failed", "done, 11 bytes", "shout is detached"],
    );
    for answer in [shout.ended(), model.interrupt(), person.interrupt()] {
        assert!(
            answer.code == Some(0) && answer.stdout.contains("is detached"),
            "{answer:?}"
        );
    }
    let poet = here.paste("poet", "exec python3 poet.py");
    poet.wait_for("poet is ready");
    let ode = here.run_ok("run poet --text rain --key alice");
    assert!(
        ode.contains("An ode to rain") && here.run_ok("agent logs poet").contains("thinking"),
        "{ode}"
    );
    let manual = here.paste("manual", python::block("--manual")).ended();
    assert!(
        manual.code == Some(0) && manual.stdout.contains("forty-two"),
        "{manual:?}"
    );
    pasted(
        here,
        "node token add editor",
        &["m30k_", "editor is revoked"],
    );
}
