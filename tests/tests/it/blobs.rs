//! `mesh30k node blob`: storing, sharing and replicating files.

use std::os::unix::fs::{FileExt as _, symlink};
use std::{fs, io};

use mesh30k_api::routes;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_tests::cli::{CommandOutput, Shell, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

/// Runs `mesh30k node blob COMMAND` against one node.
fn blob(shell: &Shell, mesh: &TestMesh, number: u32, command: &str) -> CommandOutput {
    let api = mesh.node(number).api_url();
    shell.run(
        &["--api", api.as_str(), "node", "blob"]
            .into_iter()
            .chain(command.split(' '))
            .collect::<Vec<_>>(),
    )
}

#[track_caller]
fn succeeds(output: CommandOutput) -> String {
    assert_eq!(output.code, Some(0), "{output:?}");
    output.stdout.trim_end().to_owned()
}

#[track_caller]
fn fails(output: &CommandOutput, words: &str) {
    assert!(
        output.code != Some(0) && unwrapped(&output.stderr).contains(words),
        "{output:?}"
    );
}

#[test]
fn directory_reaches_another_node_only_once_it_is_public() {
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start_distant(2, 1, 4);
    let shell = Shell::of(home.path(), &mesh);
    let path = |name: &str| home.path().join(name);
    // This is larger than the API's limit for other request bodies.
    let large: Vec<u8> = (0..1_500_000_u32).flat_map(u32::to_le_bytes).collect();
    fs::create_dir_all(path("site/empty")).unwrap();
    fs::write(path("site/large"), &large).unwrap();
    fs::write(path("site/nothing"), "").unwrap();
    let hash = succeeds(blob(&shell, &mesh, 1, "put site"));
    fails(
        &blob(&shell, &mesh, 2, &format!("get {hash} --out copy")),
        "--public",
    );

    assert_eq!(
        succeeds(blob(
            &shell,
            &mesh,
            1,
            &format!("pin {} --public", &hash[..8])
        )),
        hash
    );
    succeeds(blob(&shell, &mesh, 2, &format!("get {hash} --out copy")));
    assert!(fs::read(path("copy/large")).unwrap() == large && path("copy/empty").is_dir());
    assert_eq!(succeeds(blob(&shell, &mesh, 2, "put copy")), hash);

    symlink("elsewhere", path("link")).unwrap();
    fails(
        &blob(&shell, &mesh, 2, &format!("get {hash} --out link")),
        "already exists",
    );
    fails(
        &blob(&shell, &mesh, 2, &format!("get {hash}")),
        "is a directory",
    );
    assert!(succeeds(blob(&shell, &mesh, 1, "list")).contains("site/"));
    succeeds(blob(&shell, &mesh, 1, &format!("remove {hash}")));
    assert!(!succeeds(blob(&shell, &mesh, 1, "list --all")).contains(&Hash::of(&large).short()));
}

#[test]
fn silent_damage_fails_the_download_and_is_dropped() {
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start(1, 1, 4);
    let shell = Shell::of(home.path(), &mesh);
    let owner = mesh.api(1).as_owner().unwrap();
    let me = mesh.status(1).unwrap().node.unwrap();
    let put_damaged = |byte: u8| {
        let blob = owner.put_blob_bytes(&vec![byte; 1 << 20]).unwrap();
        let name = format!("blobs/{me}/{}-{}", blob.hash, blob.size);
        let path = mesh.node(1).data_dir.join(name);
        // A failing disk does not change the modification time.
        let file = fs::File::options().write(true).open(path).unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(b"!", blob.size - 1).unwrap();
        file.set_modified(modified).unwrap();
        blob
    };

    let damaged = put_damaged(1);
    let get = format!("get {} --out copy", damaged.hash);
    fails(&blob(&shell, &mesh, 1, &get), "damaged");
    assert!(!home.path().join("copy").exists());
    assert_eq!(owner.missing_blobs(vec![damaged]).unwrap(), [damaged]);

    // A client that does not check the hash gets a response that is cut off.
    let request = routes::BLOB_CONTENT.at(&put_damaged(2).hash);
    let mut content = owner.call_stream(request).unwrap().unwrap();
    io::copy(&mut content, &mut io::sink()).unwrap_err();
}

#[test]
fn replica_is_replaced_after_a_kill_and_restores_a_damaged_original() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(4, 1, 8);
    let shell = Shell::of(home.path(), &mesh);
    fs::write(home.path().join("notes"), "rain").unwrap();
    let hash = succeeds(blob(&shell, &mesh, 1, "put notes --copies 2"));
    assert_eq!(hash, Hash::of(b"rain").to_string());
    let owner = mesh.api(1).as_owner().unwrap();
    let replicas_without = |lost: Option<NodeId>| {
        wait_until("two other nodes have a replica", OUTCOME_TIMEOUT, || {
            let nodes = owner
                .blob(&hash)
                .map_err(|error| error.to_string())?
                .replicas;
            let is_repaired = nodes.len() == 2 && nodes.iter().all(|node| Some(*node) != lost);
            if is_repaired {
                Ok(nodes)
            } else {
                Err(format!("{nodes:?}"))
            }
        })
    };
    let lost = replicas_without(None)[0];
    let number = mesh.number_of(lost);
    mesh.kill(number);
    let host = mesh.number_of(replicas_without(Some(lost))[0]);
    assert_eq!(
        succeeds(blob(&shell, &mesh, host, &format!("get {hash}"))),
        "rain"
    );

    let me = mesh.status(1).unwrap().node.unwrap();
    fs::write(
        mesh.node(1).data_dir.join(format!("blobs/{me}/{hash}-4")),
        "ruin",
    )
    .unwrap();
    assert_eq!(
        succeeds(blob(&shell, &mesh, 1, &format!("get {}", &hash[..6]))),
        "rain"
    );
}
