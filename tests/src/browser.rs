//! Chromium, told by its own debugging protocol over two pipes what to do: nothing has to be installed beside it.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::wait::wait_until;

const NAMES: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];
/// Hands the pipes over under the numbers that the browser expects.
const START: &str = r#"exec "$0" "$@" 3<"$COMMANDS" 4>"$ANSWERS""#;

/// A browser with one page.
pub struct Browser {
    process: Child,
    commands: File,
    answers: BufReader<File>,
    session: Option<Value>,
    asked: u64,
    /// What the page complained about.
    pub complaints: Vec<String>,
    /// Every address it asked for something.
    pub requests: Vec<String>,
    _home: TempDir,
}

impl Browser {
    /// Starts one with an empty page. Where none is installed it says so, and there is nothing to test with.
    ///
    /// # Panics
    /// When it is installed and can't be started.
    #[must_use]
    pub fn start() -> Option<Self> {
        let Some(program) = installed() else {
            eprintln!("NOT TESTED: the page in a browser, for there is no Chromium here (apt-get install chromium)");
            return None;
        };
        let home = tempfile::tempdir().expect("a temporary folder");
        let [commands, answers] = ["commands", "answers"].map(|name| home.path().join(name));
        let made = Command::new("mkfifo").args([&commands, &answers]).status();
        assert!(made.is_ok_and(|status| status.success()), "two pipes");
        let profile = format!("--user-data-dir={}", home.path().join("profile").display());
        let process = Command::new("sh")
            .args(["-c", START])
            .arg(program)
            .args(["--headless", "--disable-gpu", "--remote-debugging-pipe", "--no-first-run", &profile])
            .args(["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"])
            // It has no sandbox for root, and does not start without being told so.
            .args(rustix::process::geteuid().is_root().then_some("--no-sandbox"))
            .env("COMMANDS", &commands)
            .env("ANSWERS", &answers)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("a started browser");
        // In the order in which the shell opens them, for each waits for its other end.
        let commands = File::options().write(true).open(commands).expect("the browser reads");
        let answers = BufReader::new(File::open(answers).expect("the browser answers"));
        let (complaints, requests) = (Vec::new(), Vec::new());
        let mut browser =
            Self { process, commands, answers, session: None, asked: 0, complaints, requests, _home: home };
        let target = browser.ask("Target.createTarget", json!({ "url": "about:blank" }));
        let attached = json!({ "targetId": target["targetId"], "flatten": true });
        browser.session = Some(browser.ask("Target.attachToTarget", attached)["sessionId"].take());
        for domain in ["Runtime", "Network", "Log"] {
            browser.ask(&format!("{domain}.enable"), json!({}));
        }
        Some(browser)
    }

    /// Opens an address.
    pub fn open(&mut self, url: &str) {
        self.ask("Page.navigate", json!({ "url": url }));
    }

    /// What a line of JavaScript gives on the page.
    pub fn evaluate(&mut self, script: &str) -> Value {
        let question = json!({ "expression": script, "returnByValue": true, "awaitPromise": true });
        self.ask("Runtime.evaluate", question)["result"]["value"].take()
    }

    /// The text of the first element that a selector finds, until it is the one wanted.
    ///
    /// # Panics
    /// When that takes too long.
    #[track_caller]
    pub fn wait_for_text(&mut self, selector: &str, within: Duration, is_wanted: impl Fn(&str) -> bool) -> String {
        let script = format!("document.querySelector({selector:?})?.textContent ?? ''");
        wait_until(&format!("the text of {selector}"), within, || {
            let found = self.evaluate(&script).as_str().unwrap_or_default().to_owned();
            if is_wanted(&found) { Ok(found) } else { Err(format!("{found:?}")) }
        })
    }

    /// Presses and releases a key, such as `Tab` or `Enter`.
    pub fn press(&mut self, key: &str) {
        let code = match key {
            "Tab" => 9,
            "Enter" => 13,
            "Escape" => 27,
            _ => 0,
        };
        let text = if key == "Enter" { "\r" } else { "" };
        for kind in ["keyDown", "keyUp"] {
            let event = json!({ "type": kind, "key": key, "code": key, "windowsVirtualKeyCode": code, "text": text });
            self.ask("Input.dispatchKeyEvent", event);
        }
    }

    /// Types a text where the cursor is.
    pub fn write(&mut self, text: &str) {
        self.ask("Input.insertText", json!({ "text": text }));
    }

    fn ask(&mut self, method: &str, parameters: Value) -> Value {
        self.asked += 1;
        let mut question = json!({ "id": self.asked, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            question["sessionId"] = session.clone();
        }
        let sent = self.commands.write_all(format!("{question}\0").as_bytes());
        assert!(sent.is_ok(), "the browser is gone: {sent:?}");
        loop {
            let mut answer = self.read();
            if answer["id"] == self.asked {
                assert!(answer["error"].is_null(), "{method}: {answer}");
                return answer["result"].take();
            }
            self.note(&answer);
        }
    }

    fn read(&mut self) -> Value {
        let mut bytes = Vec::new();
        let read = self.answers.read_until(0, &mut bytes);
        assert!(read.is_ok_and(|read| read > 0), "the browser is gone");
        bytes.pop();
        serde_json::from_slice(&bytes).expect("JSON of the browser")
    }

    fn note(&mut self, event: &Value) {
        let parameters = &event["params"];
        match event["method"].as_str().unwrap_or_default() {
            "Network.requestWillBeSent" => {
                self.requests.extend(parameters["request"]["url"].as_str().map(str::to_owned));
            }
            "Runtime.exceptionThrown" => self.complaints.push(parameters.to_string()),
            "Log.entryAdded" if parameters["entry"]["level"] == "error" => self.complaints.push(parameters.to_string()),
            _ => {}
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn installed() -> Option<PathBuf> {
    let folders: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH")?).collect();
    let paths = NAMES.iter().flat_map(|name| folders.iter().map(move |folder: &PathBuf| folder.join(name)));
    paths.into_iter().find(|path: &PathBuf| Path::is_file(path))
}
