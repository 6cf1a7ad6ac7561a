//! The official MCP and OpenAI clients buy inference from a real model on another node, using the documented commands.

use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs};

use mesh30k_api::mesh::FoundRow;
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;

const START_MAX: Duration = Duration::from_secs(60);
/// Command that runs the model on one core. The small context window truncates long replies. Larger batches would use
/// BLAS, which is slower for such a small model.
const MODEL_SERVER: &str = "exec llama-server --model installed/smollm2.gguf --alias smollm2 --port 0 --threads 1 \
                            --parallel 1 --ctx-size 256 --ubatch-size 16 --temp 0";

#[test]
fn official_clients_buy_inference_as_documented() {
    let Some(installed) = installed() else {
        eprintln!("NOT TESTED: MCP and /openai/v1; the official clients are not installed (run .tools/clients.sh)");
        return;
    };
    let setup = Setup { mesh: TestMesh::start(2, 1, 4), home: tempfile::tempdir().unwrap(), installed };
    let _agents = setup.attach();

    let said = setup.follow("openai", include_str!("../../../../docs/guides/openai.md"));
    for wanted in ["models: smollm2\n", "Paris", "tokens for", "Rome"] {
        assert!(said.contains(wanted), "`{wanted}` is not in: {said}");
    }
    let said = setup.follow("mcp", include_str!("../../../../docs/guides/mcp.md"));
    for wanted in ["Paris", r#""payment":"#, r#""name":"smollm2""#, r#""limit_uftns":5000000"#] {
        assert!(said.contains(wanted), "`{wanted}` is not in: {said}");
    }
    let shell = setup.shell("promises", 1);
    fs::write(shell.home().join("promises.py"), include_str!("promises.py")).unwrap();
    succeeds(&shell, "exec python3 promises.py");
}

/// Returns the directory installed by `.tools/clients.sh`, if the installation is complete.
fn installed() -> Option<PathBuf> {
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cache")))?;
    Some(cache.join("mesh30k/clients")).filter(|folder| folder.join("complete").is_file())
}

struct Setup {
    mesh: TestMesh,
    home: tempfile::TempDir,
    installed: PathBuf,
}

impl Setup {
    /// Returns a shell with its own directory, connected to `node`.
    fn shell(&self, name: &str, node: u32) -> Shell {
        let home = self.home.path().join(name);
        fs::create_dir(&home).unwrap();
        std::os::unix::fs::symlink(&self.installed, home.join("installed")).unwrap();
        std::os::unix::fs::symlink("installed/node_modules", home.join("node_modules")).unwrap();
        let (installed, path) = (self.installed.display(), env::var("PATH").unwrap());
        Shell::of(&home, &self.mesh)
            .with("PATH", &format!("{installed}/python/bin:{installed}/llama/bin:{path}"))
            .with("MESH30K_API", &self.mesh.node(node).api_url())
            .with("no_proxy", "127.0.0.1")
    }

    /// Attaches the model and the program `echo` to node 2, and the same program as `local` to node 1. The program
    /// echoes any input except "fail".
    fn attach(&self) -> [Background; 4] {
        let server = self.shell("server", 2).paste("job", MODEL_SERVER);
        let [echo, local] = [("echo", 2), ("local", 1)].map(|(name, node)| {
            self.shell(name, node)
                .paste("job", &format!("exec mesh30k agent attach {name} --no-trial -- grep -vx fail"))
        });
        let url = wait_until("the model is loaded", START_MAX, || {
            let said = server.said();
            let url = said.split_once("server is listening on ").and_then(|(_, rest)| rest.split_once('\n'));
            url.map(|(url, _)| url.to_owned()).ok_or(said)
        });
        let attach = format!("exec mesh30k agent attach --model smollm2 --server {url} --no-trial");
        let model = self.shell("model", 2).paste("job", &attach);
        let attached = || self.mesh.api(1).get::<Vec<FoundRow>>("/v1/mesh/find?capability=attached");
        wait_until("node 1 knows all three agents", START_MAX, || match attached() {
            Ok(rows) if rows.iter().filter(|row| row.name.is_some()).count() == 3 => Ok(()),
            other => Err(format!("{other:?}\n{}\n{}\n{}", echo.said(), local.said(), model.said())),
        });
        [echo, local, model, server]
    }

    /// Follows a documentation page: saves its example programs, then runs its shell commands. A program's first line
    /// gives its file name.
    fn follow(&self, name: &str, page: &str) -> String {
        let (shell, mut commands) = (self.shell(name, 1), String::new());
        let page = page.replace("http://127.0.0.1:7400", &self.mesh.node(1).api_url());
        for block in page.split("```").skip(1).step_by(2) {
            match block.split_once('\n').unwrap() {
                ("sh", lines) => commands += lines,
                ("json", text) => drop(serde_json::from_str::<serde_json::Value>(text).unwrap()),
                (_, code) => fs::write(shell.home().join(code.split_whitespace().nth(1).unwrap()), code).unwrap(),
            }
        }
        succeeds(&shell, &commands)
    }
}

fn succeeds(shell: &Shell, commands: &str) -> String {
    let answer = shell.paste("job", commands).ended();
    assert_eq!(answer.code, Some(0), "{commands}\n{}\n{}", answer.stdout, answer.stderr);
    answer.stdout
}
