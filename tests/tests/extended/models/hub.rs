//! Runs `hub.py`, the stand-in for Hugging Face and llama.cpp.

use std::path::PathBuf;
use std::{env, fs};

use mesh30k_tests::cli::{Background, CommandOutput, Shell, unwrapped};
use serde_json::Value;

/// A running stand-in. Dropping it kills the process.
pub(crate) struct Hub {
    /// It has `llama-server`.
    folder: PathBuf,
    process: Background,
}

impl Hub {
    pub(crate) fn start(shell: &Shell) -> Self {
        let folder = shell.home().join("llama/bin");
        fs::create_dir_all(&folder).unwrap();
        fs::write(shell.home().join("hub.py"), include_str!("hub.py")).unwrap();
        fs::write(
            folder.join("stand_in.py"),
            include_str!("../../../src/stand_in.py"),
        )
        .unwrap();
        let process = shell.paste("hub", "exec python3 hub.py");
        process.wait_for("listens");
        Self { folder, process }
    }

    pub(crate) fn url(&self) -> String {
        self.process.said().split(' ').next().unwrap().to_owned()
    }

    /// Starts `mesh30k model ARGUMENTS` with the stand-ins. Its output files are named after the
    /// subcommand.
    pub(crate) fn model(&self, shell: &Shell, arguments: &str) -> Background {
        let folder = self.folder.display();
        let url = self.url();
        let path = env::var("PATH").unwrap();
        // A confined server can write only where its arguments say.
        fs::create_dir_all(shell.home().join("llama-state")).unwrap();
        let state = match (arguments.starts_with("serve"), arguments.contains(" -- ")) {
            (false, _) => "",
            (true, false) => "-- --slot-save-path llama-state",
            (true, true) => "--slot-save-path llama-state",
        };
        let script = format!(
            "program=$(command -v mesh30k)\n\
             export PATH='{folder}:{path}' HF_ENDPOINT={url} HF_TOKEN=secret\n\
             unset XDG_CACHE_HOME\n\
             exec $program model {arguments} {state}"
        );
        shell.paste(arguments.split(' ').next().unwrap(), &script)
    }

    /// Waits until a download from `lab/stalled` has received half of its file.
    pub(crate) fn wait_for_stall(&self) {
        self.process.wait_for("no more data");
    }

    pub(crate) fn downloads(&self) -> usize {
        self.process.said().matches("download ").count()
    }
}

#[track_caller]
pub(crate) fn ends(command: Background, code: i32, words: &str) -> CommandOutput {
    let output = command.ended();
    let said = unwrapped(&format!("{}\n{}", output.stdout, output.stderr));
    assert!(
        output.code == Some(code) && said.contains(words),
        "expected {code} and `{words}`: {output:?}"
    );
    output
}

/// Posts a chat request with a new spending token. Returns the response's head and body.
pub(crate) fn chat(shell: &Shell, api: &str, body: &Value) -> String {
    fs::write(shell.home().join("body.json"), body.to_string()).unwrap();
    let script = format!(
        "[ -f token ] || mesh30k node token add test --spend 5 > token\n\
         curl -si --noproxy '*' {api}/openai/v1/chat/completions -H \"Authorization: Bearer $(cat \
         token)\" -H 'Content-Type: application/json' -d @body.json"
    );
    ends(shell.paste("chat", &script), 0, "HTTP/1.1").stdout
}
