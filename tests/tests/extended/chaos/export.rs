//! Ledger export and import: a new node starts from the state of a lost node.

use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_testnet::process::NodeProcess;
use mesh30k_tests::chain::block_id;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::program::program;
use mesh30k_tests::wait::wait_until;

/// The observer that the test removes permanently. Nodes 1 to 4 are the genesis validators.
const GONE: u32 = 5;

#[test]
fn new_node_starts_from_exported_state() {
    let mut mesh = TestMesh::start(5, 4, 8);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    mesh.pay(1);
    mesh.wait_caught_up(GONE, 1);
    mesh.kill(GONE);

    let old = mesh.node(GONE).config.clone();
    let new = another(&mesh, home.path());
    let said = ok(
        &shell,
        &[
            "node",
            "export",
            "--out",
            "ledger.jsonl",
            "--config",
            text(&old),
        ],
    );
    assert!(
        said.contains("the state after block ") && said.contains("written to ledger.jsonl"),
        "{said}"
    );
    refused(&shell, home.path(), &new);
    ok(
        &shell,
        &["node", "import", "ledger.jsonl", "--config", text(&new)],
    );
    let said = ok(
        &shell,
        &[
            "node",
            "export",
            "--journal",
            "--out",
            "ledger.journal",
            "--config",
            text(&old),
        ],
    );
    assert!(said.contains("transfers up to block "), "{said}");
    assert!(
        fs::read_to_string(home.path().join("ledger.journal"))
            .unwrap()
            .contains("assets:")
    );

    let arguments = ["node", "run", "--config", text(&new)].map(str::to_owned);
    let _node = NodeProcess::start(
        "the new node",
        &program(),
        &arguments,
        &home.path().join("new.log"),
    )
    .unwrap();
    wait_until("the new node answers", RETURN_MAX, || {
        mesh.api(GONE)
            .status()
            .map(|_| ())
            .map_err(|error| error.to_string())
    });
    mesh.pay(1);
    let newest = mesh.status(1).unwrap().final_height;
    // Compare only the id, because nodes may hold different quorums of votes for the same block.
    let block = |number| block_id(&mesh.api(number), newest);
    let wanted = block(1).unwrap();
    wait_until("the new node follows", RETURN_MAX, || match block(GONE) {
        Ok(found) if found == wanted => Ok(()),
        Ok(found) => Err(found.to_string()),
        Err(error) => Err(error.to_string()),
    });
}

/// Checks that a modified file and a truncated file are rejected and leave the node unchanged.
fn refused(shell: &Shell, home: &Path, new: &Path) {
    let whole = fs::read_to_string(home.join("ledger.jsonl")).unwrap();
    let cut = whole.trim_end();
    let changed = whole.replacen("\"time\":", "\"time\":1", 1);
    for (file, why) in [
        (cut, "the file is truncated"),
        (changed.as_str(), "is not certified"),
    ] {
        fs::write(home.join("other.jsonl"), file).unwrap();
        let answer = shell.run(&["node", "import", "other.jsonl", "--config", text(new)]);
        assert!(
            answer.code != Some(0) && answer.stderr.contains(why),
            "{answer:?}"
        );
        let none = shell.run(&[
            "node",
            "export",
            "--out",
            "none.jsonl",
            "--config",
            text(new),
        ]);
        assert!(
            none.code != Some(0) && none.stderr.contains("no block is final on this node yet"),
            "{none:?}"
        );
    }
}

/// Writes the configuration of a replacement for the lost node, with its own data directory and
/// keys.
fn another(mesh: &TestMesh, home: &Path) -> PathBuf {
    let gone = mesh.node(GONE);
    let config = fs::read_to_string(&gone.config).unwrap();
    let other = config.replace(text(&gone.data_dir), text(&home.join("data")));
    assert_ne!(other, config);
    let path = home.join("new.toml");
    fs::write(&path, other).unwrap();
    path
}

#[track_caller]
fn ok(shell: &Shell, arguments: &[&str]) -> String {
    let answer = shell.run(arguments);
    assert_eq!(answer.code, Some(0), "{arguments:?}: {answer:?}");
    answer.stdout
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}
