//! Plans call the tools of real MCP servers, and an assistant proposes plans.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::{env, fs, thread};

use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::guide::{block, section};
use mesh30k_tests::internet::{Internet, Machine};
use mesh30k_tests::tools::installed;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

const PAGE: &str = include_str!("../../../../docs/guides/plans.md");
const FORM: &str =
    r#"<form method="post" action="/signup"><input name="email"><button>Sign up</button></form>"#;
/// Runs `current_server.py` without `initialize`. The SDK keeps to the protocol version of its
/// first request, so it gets one of version 2026-07-28, whose answer is dropped.
const CURRENT_SERVER: &str = r#"
meta='"io.modelcontextprotocol/protocolVersion":"2026-07-28","io.modelcontextprotocol/clientCapabilities":{}'
first='{"jsonrpc":"2.0","id":"first","method":"server/discover","params":{"_meta":{'$meta'}}}'
{ echo "$first"; cat; } | "$1" current_server.py | grep --line-buffered -v '"first"'
"#;

#[test]
#[ignore = "checks our assumptions about the MCP SDK: make soak"]
fn sdk_server_without_initialize_attaches_and_announces_a_tool() {
    let python = installed("clients").join("python/bin/python");
    let mut internet = Internet::create();
    let [site]: [Machine; 1] = internet.lan();
    site.enter();
    let home = tempfile::tempdir().unwrap();
    let server = include_str!("current_server.py");
    fs::write(home.path().join("current_server.py"), server).unwrap();
    fs::write(home.path().join("server.sh"), CURRENT_SERVER).unwrap();
    let (shell, _node) = init(home.path());
    let attach = format!(
        "exec mesh30k agent attach --mcp -- sh server.sh '{}'",
        python.display()
    );
    let agent = shell.paste("attach", &attach);
    agent.wait_for("is ready");

    let call = |tool: &str| {
        let input = format!(r#"{{"tool": "{tool}", "arguments": {{}}}}"#);
        shell.script_ok(&format!("mesh30k run current --text '{input}'"))
    };
    assert_eq!(call("learn").trim(), "speaks 2026-07-28");
    shell.wait_for_output("plan actions", "current.greet");
    assert_eq!(call("greet").trim(), "good morning");
}

#[test]
fn tools_run_only_as_approved_and_never_twice() {
    let installed = installed("clients");
    let home = tempfile::tempdir().unwrap();
    fs::write(
        home.path().join("notes_server.py"),
        include_str!("notes_server.py"),
    )
    .unwrap();
    fs::write(home.path().join("tools.py"), include_str!("tools.py")).unwrap();
    let (shell, _node) = init(home.path());
    let path = format!(
        "{}/python/bin:{}",
        installed.display(),
        env::var("PATH").unwrap()
    );
    shell.with("PATH", &path).script_ok("exec python3 tools.py");
}

#[test]
fn plan_drives_a_browser_and_its_simulation_makes_no_request() {
    let installed = installed("browser");
    let home = tempfile::tempdir().unwrap();
    let (address, requests) = witness();
    let (shell, _node) = init(home.path());
    // Only the server runs in this directory, so its processes can be found.
    let directory = home.path().canonicalize().unwrap().join("browser");
    let server = installed.join("node_modules/.bin/playwright-mcp");
    let guide = section(PAGE, "Use MCP tools in plans");
    let attach =
        block(guide, "--mcp").replace("npx -y @playwright/mcp@0.0.86", server.to_str().unwrap());
    let chromium =
        "$(command -v chromium || command -v chromium-browser || command -v google-chrome)";
    let said = shell.script_ok(&format!(
        "mkdir browser; cd browser; {attach} --no-sandbox --executable-path {chromium}"
    ));
    for line in block(guide, "read-only\n")
        .lines()
        .filter(|line| line.contains("action"))
    {
        assert!(said.contains(line), "`{line}` is not in: {said}");
    }

    fs::write(
        home.path().join("signup.plan"),
        block(guide, "plan(name").replace("localhost:8000", &address),
    )
    .unwrap();
    let simulation = shell.run_ok("plan simulate signup.plan");
    assert!(
        simulation.contains("ada@example.org") && simulation.contains("browser.click"),
        "{simulation}"
    );
    assert_ne!(
        shell.run(&["plan", "run", "signup.plan"]).code,
        Some(0),
        "it ran without an approval"
    );
    assert_eq!(Vec::from_iter(requests.try_iter()), [""; 0]);

    assert!(
        shell
            .run_ok("plan run signup.plan --yes")
            .contains("Thank you")
    );
    let seen = Vec::from_iter(
        requests
            .try_iter()
            .filter(|request| !request.contains("favicon")),
    );
    assert_eq!(seen, ["GET / ", "POST /signup email=ada%40example.org"]);

    let processes = || {
        let all = fs::read_dir("/proc").unwrap().flatten();
        all.filter(|it| fs::read_link(it.path().join("cwd")).is_ok_and(|cwd| cwd == directory))
            .count()
    };
    assert!(
        processes() > 3,
        "the agent, its reaper, the server and the browser run"
    );
    shell.run_ok("agent detach browser");
    wait_until(
        "the browser has stopped",
        OUTCOME_TIMEOUT,
        || match processes() {
            0 => Ok(()),
            left => Err(format!("{left} processes are left")),
        },
    );
}

/// Starts a private mesh of one node.
pub(super) fn init(home: &Path) -> (Shell, Background) {
    let api = format!("127.0.0.1:{}", Ports::default().free().unwrap());
    let node = Shell::new(home).start(&[
        "init",
        "lab",
        "--listen",
        "/ip4/127.0.0.1/tcp/0",
        "--api-listen",
        &api,
    ]);
    node.wait_for("Ctrl-C stops the node");
    (
        Shell::new(home)
            .with("MESH30K_API", &format!("http://{api}"))
            .with("no_proxy", "127.0.0.1"),
        node,
    )
}

/// Serves a form. Returns its address, and each request as `METHOD PATH BODY` before it is
/// answered.
fn witness() -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (sender, requests) = sync_channel(100);
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let sender = sender.clone();
            // A browser also opens connections that it never uses.
            thread::spawn(move || answer(&stream, &sender));
        }
    });
    (address, requests)
}

fn answer(mut stream: &TcpStream, requests: &SyncSender<String>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let mut body = String::new();
    let head = Vec::from_iter(
        reader
            .by_ref()
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty()),
    );
    let bytes = head
        .iter()
        .find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    reader
        .take(bytes.unwrap_or(0))
        .read_to_string(&mut body)
        .ok()?;
    requests
        .send(format!("{} {body}", head.first()?.rsplit_once(' ')?.0))
        .ok()?;
    let page = if body.is_empty() {
        FORM
    } else {
        "<h1>Thank you</h1>"
    };
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nConnection: close\r\n\r\n{page}"
    )
    .ok()
}
