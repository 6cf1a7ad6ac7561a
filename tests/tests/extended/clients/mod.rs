//! The official MCP and OpenAI clients buy inference from a real model on another node, using the
//! documented commands.

mod mcp;
mod sessions;

use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs};

use mesh30k_api::mesh::FoundRow;
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::tools::installed;
use mesh30k_tests::wait::wait_until;

const START_MAX: Duration = Duration::from_secs(60);
const DIFFERENTIAL_MAX: Duration = Duration::from_secs(300);
/// Command that runs the model on one core. The small context window truncates long replies. Larger
/// batches would use BLAS, which is slower for such a small model. A request with two choices needs
/// two slots.
const MODEL_SERVER: &str = "exec llama-server --model installed/smollm2.gguf --alias smollm2 \
    --port 0 --threads 1 --parallel 2 --ctx-size 512 --ubatch-size 16 --temp 0 --embeddings \
    --pooling last --chat-template-file template.jinja";

#[test]
fn official_clients_buy_inference_as_documented() {
    let installed = installed("clients");
    let setup = Setup {
        mesh: TestMesh::start(2, 1, 4),
        home: tempfile::tempdir().unwrap(),
        installed,
    };
    let (_agents, server_url) = setup.attach();

    let requests = mesh30k_tests::guide::section(
        include_str!("../../../../docs/guides/openai.md"),
        "Send a request",
    );
    let said = setup.follow("openai", requests);
    for wanted in [
        " smollm2\n",
        "Paris",
        "tokens for",
        "Rome",
        "looking up Paris",
        "answer: ",
    ] {
        assert!(said.contains(wanted), "`{wanted}` is not in: {said}");
    }
    let said = setup.follow("mcp", include_str!("../../../../docs/guides/mcp.md"));
    for wanted in [
        "Paris",
        r#""payment":"#,
        r#""name":"smollm2""#,
        r#""limit_uftns":5000000"#,
    ] {
        assert!(said.contains(wanted), "`{wanted}` is not in: {said}");
    }
    let shell = setup.shell("promises", 1);
    fs::write(
        shell.home().join("promises.py"),
        include_str!("promises.py"),
    )
    .unwrap();
    shell.script_ok("exec python3 promises.py");
    setup.check_gateway(&server_url);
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
        let installed = self.installed.display();
        let path = env::var("PATH").unwrap();
        Shell::of(&home, &self.mesh)
            .with(
                "PATH",
                &format!("{installed}/python/bin:{installed}/llama/bin:{path}"),
            )
            .with("MESH30K_API", &self.mesh.node(node).api_url())
            .with("no_proxy", "127.0.0.1")
    }

    /// Attaches the model and the program `echo` to node 2, and the same program as `local` to
    /// node 1. The program echoes any input except "fail". Also returns the URL of the model
    /// server.
    fn attach(&self) -> ([Background; 4], String) {
        let shell = self.shell("server", 2);
        fs::write(
            shell.home().join("template.jinja"),
            include_str!("template.jinja"),
        )
        .unwrap();
        let server = shell.paste("job", MODEL_SERVER);
        let [echo, local] = [("echo", 2), ("local", 1)].map(|(name, node)| {
            self.shell(name, node).paste(
                "job",
                &format!(
                    "exec mesh30k agent attach {name} --allow anyone --no-trial -- grep -vx fail"
                ),
            )
        });
        let url = wait_until("the model is loaded", START_MAX, || {
            let said = server.said();
            let url = said
                .split_once("server is listening on ")
                .and_then(|(_, rest)| rest.split_once('\n'));
            url.map(|(url, _)| url.to_owned()).ok_or(said)
        });
        let attach = format!("exec mesh30k agent attach --model smollm2 --server {url} --no-trial");
        let model = self.shell("model", 2).paste("job", &attach);
        let attached = || {
            self.mesh
                .api(1)
                .get::<Vec<FoundRow>>("/v1/mesh/find?capability=attached")
        };
        wait_until(
            "node 1 knows all three agents",
            START_MAX,
            || match attached() {
                Ok(rows) if rows.iter().filter(|row| row.name.is_some()).count() == 3 => Ok(()),
                other => Err(format!(
                    "{other:?}\n{}\n{}\n{}",
                    echo.said(),
                    local.said(),
                    model.said()
                )),
            },
        );
        ([echo, local, model, server], url)
    }

    /// Compares the gateway with the real model server. Meanwhile, checks its own behaviour with a
    /// stand-in and a program.
    fn check_gateway(&self, server_url: &str) {
        let seller = self.shell("seller", 2);
        let shell = self.shell("gateway", 1);
        fs::write(
            shell.home().join("differential.py"),
            include_str!("differential.py"),
        )
        .unwrap();
        fs::write(shell.home().join("gateway.py"), include_str!("gateway.py")).unwrap();
        let differential = shell.paste(
            "differential",
            &format!("exec python3 differential.py {server_url}"),
        );

        let stand_in = StandIn::start(&seller, "--model org/tiny:1b");
        let _model = stand_in.attach(&seller, "--model org/tiny:1b --no-trial");
        let _program = seller.paste(
            "plain",
            "exec mesh30k agent attach plain --skill infer --allow anyone --no-trial -- echo Grüße",
        );
        for model in ["org/tiny:1b", "plain"] {
            wait_for_servers(&self.mesh.api(1), model, 1);
        }
        shell.script_ok(&format!("exec python3 gateway.py {}", stand_in.url));
        let answer = differential.ended_within(DIFFERENTIAL_MAX);
        assert_eq!(answer.code, Some(0), "{}\n{}", answer.stdout, answer.stderr);
    }

    /// Follows a documentation page: saves its example programs, then runs its shell commands. A
    /// program's first line gives its file name.
    fn follow(&self, name: &str, page: &str) -> String {
        let shell = self.shell(name, 1);
        let mut commands = String::new();
        let page = page.replace("http://127.0.0.1:7400", &self.mesh.node(1).api_url());
        for block in page.split("```").skip(1).step_by(2) {
            match block.split_once('\n').unwrap() {
                ("sh", lines) => commands += lines,
                ("json", text) => drop(serde_json::from_str::<serde_json::Value>(text).unwrap()),
                (_, code) => fs::write(
                    shell.home().join(code.split_whitespace().nth(1).unwrap()),
                    code,
                )
                .unwrap(),
            }
        }
        shell.script_ok(&commands)
    }
}
