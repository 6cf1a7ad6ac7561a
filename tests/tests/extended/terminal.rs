//! `status --watch` and tables in a real terminal, using tmux.

use std::path::PathBuf;
use std::process::Command;

use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::program::program;
use mesh30k_tests::wait::wait_until;

#[test]
fn watch_and_tables_work_in_a_terminal() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(2, 1, 24);
    let tmux = Tmux::start(home.path().join("tmux"), &mesh.node(1).api_url());
    let shell = Shell::of(home.path(), &mesh);
    shell.wait_for_output("doctor not-ready", "This node is ready.");
    shell.wait_for_output("doctor no-work", "as active");
    shell.run_ok("freeze --reason drill --duration 10m");
    tmux.press(&[
        r#"before=$(stty -g); "$M" status --watch; echo "code $?"; [ $(stty -g) = $before ] && echo sa""ne"#,
        "Enter",
    ]);
    tmux.shows("24 frozen");
    tmux.press(&["3"]);
    tmux.shows("cluster 0-0");
    tmux.run(&["resize-window", "-x", "30"]);
    tmux.shows("too small");
    tmux.run(&["resize-window", "-x", "70"]);
    mesh.kill(1);
    tmux.shows("No answer");
    mesh.restart(1);
    tmux.shows("node 1 of ");
    tmux.press(&["C-c"]);
    tmux.shows("code 0\nsane");
    tmux.press(&[r#"until "$M" mesh statistics; do sleep 1; done"#, "Enter"]);
    // The table is too wide, so its remaining columns are printed below it.
    tmux.shows("\n\n scope ");
}

/// An 80x24 tmux terminal running a shell, identified by its socket.
struct Tmux(PathBuf);

impl Tmux {
    fn start(socket: PathBuf, api: &str) -> Self {
        Command::new("tmux")
            .arg("-V")
            .output()
            .expect("this test needs tmux");
        let tmux = Self(socket);
        let program = format!("M={}", program().display());
        let api = format!("MESH30K_API={api}");
        tmux.run(&[
            "-f",
            "/dev/null",
            "new",
            "-d",
            "-x",
            "80",
            "-y",
            "24",
            "env",
            &program,
            &api,
            "sh",
        ]);
        tmux
    }

    fn run(&self, words: &[&str]) -> String {
        let output = Command::new("tmux")
            .arg("-uS")
            .arg(&self.0)
            .args(words)
            .output()
            .unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    fn press(&self, keys: &[&str]) {
        self.run(&[&["send-keys"], keys].concat());
    }

    #[track_caller]
    fn shows(&self, words: &str) {
        wait_until(&format!("`{words}` on the screen"), RETURN_MAX, || {
            let screen = self.run(&["capture-pane", "-p"]);
            if screen.contains(words) {
                Ok(())
            } else {
                Err(screen)
            }
        });
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        self.run(&["kill-server"]);
    }
}
