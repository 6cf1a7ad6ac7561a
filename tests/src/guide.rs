//! Runs the commands of a documentation page against a test mesh, as a reader would on a local
//! testnet.
//!
//! All blocks that are fenced as `sh` run in order in one `bash -e`, so variables carry over. A
//! block that cannot run in a test is fenced as `bash` instead, and sample output as `text`.
//! Background processes end with the page.
//!
//! The mesh appears as the running local testnet. Commands use node 1, and know the keys `alice`,
//! `bob`, `carol` and `operator`. `$NODE1`, `$NODE2` and so on are the nodes' API addresses. With
//! `--api $NODE2`, the default key is that of node 2. `$NODE2_KEY` is the path of that key. The
//! working directory has `toolbox.wasm` and `colstats.wasm`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use mesh30k_home::config::datadir::keys_of;
use mesh30k_home::config::running::{RunningNode, RunningTestnet};
use mesh30k_home::keys::identity::ACCOUNT_KEY_FILE;
use mesh30k_testnet::layout::NodeLayout;

use crate::cli::Shell;
use crate::mesh::TestMesh;

/// The timeout for a whole page.
const PAGE_MAX: Duration = Duration::from_secs(180);
const PRELUDE: &str = r#"exec 2>&1
trap 'echo "FAILED: $BASH_COMMAND"' ERR
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
"#;

/// Returns the language and the text of each fenced block of a page.
pub fn blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|block| block.split_once('\n'))
}

/// The command lines of a text's `sh` blocks, without comments. A test takes them one by one, or
/// runs [`Self::script`].
#[derive(Debug)]
pub struct Commands<'a>(Vec<&'a str>);

impl<'a> Commands<'a> {
    /// Reads the commands of a page or a [`section`].
    pub fn of(text: &'a str) -> Self {
        let lines = blocks(text)
            .filter(|(language, _)| *language == "sh")
            .flat_map(|(_, block)| block.lines());
        let bare = lines.map(|line| {
            line.split_once(" #")
                .map_or(line, |(command, _)| command)
                .trim()
        });
        Self(bare.filter(|command| !command.is_empty()).collect())
    }

    /// Removes and returns the first command that contains `words`.
    ///
    /// # Panics
    /// Panics if there is none.
    #[must_use]
    #[track_caller]
    pub fn take(&mut self, words: &str) -> &'a str {
        let found = self.0.iter().position(|command| command.contains(words));
        self.0
            .remove(found.unwrap_or_else(|| panic!("the page has no command with `{words}`")))
    }

    /// Returns the remaining commands, one on each line.
    pub fn script(self) -> String {
        self.0.join("\n")
    }

    /// Checks that every command was taken.
    ///
    /// # Panics
    /// Panics if one is left.
    #[track_caller]
    pub fn finish(self) {
        assert!(self.0.is_empty(), "the test does not run {:?}", self.0);
    }
}

/// Returns the text below a second-level heading, up to the next such heading.
///
/// # Panics
/// Panics if the page has no such heading.
#[track_caller]
pub fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let found = page
        .split("\n## ")
        .find_map(|section| section.strip_prefix(heading)?.strip_prefix('\n'));
    found.unwrap_or_else(|| panic!("the page has no section `{heading}`"))
}

/// Returns the text of the first block that contains `words`.
///
/// # Panics
/// Panics if there is none.
#[track_caller]
pub fn block<'a>(page: &'a str, words: &str) -> &'a str {
    let found = blocks(page).find(|(_, text)| text.contains(words));
    found
        .unwrap_or_else(|| panic!("the page has no block with `{words}`"))
        .1
        .trim_end()
}

/// Returns the shell in which [`run`] runs a page.
///
/// # Panics
/// Panics if `home` is not writable.
pub fn shell(home: &Path, mesh: &TestMesh) -> Shell {
    let layout = mesh.layout();
    let node = |node: &NodeLayout| RunningNode {
        name: node.name.clone(),
        pid: 0,
        api: node.api_url(),
    };
    let testnet = RunningTestnet {
        pid: std::process::id(),
        dir: layout.dir.clone(),
        api: mesh.node(1).api_url(),
        keys: layout.keys_dir(),
        passphrase_file: layout.passphrase_file(),
        genesis: layout.genesis_file(),
        nodes: layout.nodes.iter().map(node).collect(),
    };
    let data = home.join("data/mesh30k");
    fs::create_dir_all(&data).expect("a data directory");
    fs::write(
        data.join("testnet.json"),
        serde_json::to_vec(&testnet).expect("JSON"),
    )
    .expect("a discovery file");
    layout
        .nodes
        .iter()
        .fold(Shell::of(home, mesh).with_wasi_programs(), |shell, node| {
            let name = format!("NODE{}", node.number);
            let key = keys_of(&node.data_dir).join(ACCOUNT_KEY_FILE);
            shell
                .with(&name, &node.api_url())
                .with(&format!("{name}_KEY"), &key.to_string_lossy())
        })
}

/// Runs a page, given by its path in the repository, or one [`section`] of it, given as
/// `PATH#HEADING`. Returns the standard output and standard error of its commands.
///
/// # Panics
/// Panics if a command fails, or the page takes more than three minutes.
#[track_caller]
pub fn run(mesh: &TestMesh, page: &str) -> String {
    let home = tempfile::tempdir().expect("a temporary folder");
    run_in(&shell(home.path(), mesh), page)
}

/// Like [`run`], for a test that prepares the [`shell`] or inspects its files afterwards.
///
/// # Panics
/// Same as [`run`].
#[track_caller]
pub fn run_in(shell: &Shell, page: &str) -> String {
    let (path, heading) = page
        .split_once('#')
        .map_or((page, None), |(path, heading)| (path, Some(heading)));
    let whole = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path))
        .expect("the page");
    let text = heading.map_or(whole.as_str(), |heading| section(&whole, heading));
    let script: String = blocks(text)
        .filter(|(language, _)| *language == "sh")
        .map(|(_, lines)| lines)
        .collect();
    assert!(!script.is_empty(), "{page} has no `sh` block");
    fs::write(shell.home().join("guide.sh"), [PRELUDE, &script].concat())
        .expect("the script is written");
    let answer = shell
        .paste("guide", "exec bash -e guide.sh")
        .ended_within(PAGE_MAX);
    assert_eq!(answer.code, Some(0), "{page} failed:\n{}", answer.stdout);
    answer.stdout
}
