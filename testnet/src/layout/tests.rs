//! Tests of the files that a testnet layout writes.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;

use mesh30k_home::config::Layers;

use super::*;

fn create(dir: &Path, nodes: usize, validators: usize, agents: u32) -> Layout {
    Layout::create(dir, Size::new(nodes, validators, agents).unwrap()).unwrap()
}

#[test]
fn written_files_load_correctly() {
    let home = tempfile::tempdir().unwrap();
    let layout = create(&home.path().join("net"), 3, 2, 31);
    let genesis: Genesis =
        serde_json::from_slice(&fs::read(layout.genesis_file()).unwrap()).unwrap();
    assert_eq!(genesis.hash(), layout.genesis.hash());
    assert!(genesis.initial_changes().is_ok());
    assert_eq!((genesis.nodes.len(), genesis.validators.0.len()), (2, 2));
    let network = NetworkFile::read(&layout.network_file()).unwrap();
    assert_eq!(network.bootstrap().len(), 3);
    assert_eq!(network.genesis().hash(), genesis.hash());
    network.verify(TimeMs(wall_ms())).unwrap();
    let configs: Vec<_> = layout
        .nodes
        .iter()
        .map(|node| Layers::new().file(&node.config).unwrap().finish().unwrap())
        .collect();
    assert_eq!(
        configs
            .iter()
            .map(|config| config.agents.count)
            .sum::<u32>(),
        31
    );
    assert!(
        configs
            .iter()
            .all(|config| config.harness.enabled && config.network.bootstrap.len() == 2)
    );
}

#[test]
fn genesis_store_id_matches_data_directory() {
    let home = tempfile::tempdir().unwrap();
    let layout = create(home.path(), 2, 1, 2);
    let opened = DataDir::open(&layout.nodes[0].data_dir).unwrap();
    assert_eq!(
        layout.genesis.nodes[0].registration.store_id,
        Hash(opened.store_id())
    );
}

#[test]
fn passphrase_file_unlocks_keys_and_is_private() {
    let home = tempfile::tempdir().unwrap();
    let layout = create(home.path(), 1, 1, 1);
    let operator = layout.unlock(OPERATOR).unwrap().public();
    assert_eq!(layout.genesis.operators.keys, vec![operator]);
    for (name, _) in USERS {
        let key = layout.unlock(name).unwrap().public();
        assert!(
            layout
                .genesis
                .accounts
                .iter()
                .any(|account| account.policy.contains(&key))
        );
    }
    assert_eq!(
        fs::metadata(layout.passphrase_file())
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
}

#[test]
fn every_node_account_is_funded() {
    let home = tempfile::tempdir().unwrap();
    let layout = create(home.path(), 3, 1, 3);
    for node in &layout.nodes {
        let key = node.account_key().unwrap().public();
        let account = layout
            .genesis
            .accounts
            .iter()
            .find(|account| account.policy.contains(&key));
        assert!(
            account.is_some_and(|account| account.balance > crate::bonds::HOST_BOND),
            "{}",
            node.name
        );
    }
}

#[test]
fn node_ports_are_unique() {
    let home = tempfile::tempdir().unwrap();
    let ports = create(home.path(), 6, 3, 6)
        .nodes
        .into_iter()
        .flat_map(|node| [node.api.port(), node.p2p_port]);
    assert_eq!(ports.collect::<BTreeSet<u16>>().len(), 12);
}

#[test]
fn locked_directory_error_names_pid() {
    let home = tempfile::tempdir().unwrap();
    let size = Size::new(1, 1, 1).unwrap();
    let running = create(home.path(), 1, 1, 1);
    let pid = format!("pid {}", std::process::id());
    for refusal in [
        Layout::create(home.path(), size).unwrap_err(),
        Layout::resume(home.path()).unwrap_err(),
    ] {
        assert!(refusal.to_string().contains(&pid), "{refusal}");
    }
    drop(running);
    assert!(
        Layout::create(home.path(), size)
            .unwrap_err()
            .to_string()
            .contains("not empty")
    );
}

#[test]
fn stopped_testnet_resumes_unchanged() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("net");
    assert!(Layout::resume(&dir).unwrap().is_none() && !dir.exists());
    let made = create(&dir, 3, 2, 31);
    let genesis = made.genesis.hash();
    let nodes = format!("{:?}", made.nodes);
    drop(made);
    let resumed = Layout::resume(&dir).unwrap().unwrap();
    assert_eq!(
        (resumed.genesis.hash(), format!("{:?}", resumed.nodes)),
        (genesis, nodes)
    );
    assert_eq!(resumed.size, Size::new(3, 2, 31).unwrap());
    assert!(resumed.unlock(OPERATOR).is_ok());
    drop(resumed);
    let moved = home.path().join("moved");
    fs::rename(&dir, &moved).unwrap();
    assert!(
        Layout::resume(&moved)
            .unwrap_err()
            .to_string()
            .contains("move it back")
    );
    // A directory without `layout.json` is incomplete and is not resumed.
    fs::remove_file(layout_file(&moved)).unwrap();
    assert!(Layout::resume(&moved).unwrap().is_none());
}
