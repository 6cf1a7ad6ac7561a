//! A freeze through a gateway succeeds only with a block that proves it.

use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;

use super::assert_says;

#[test]
#[ignore = "waits for the command's timeout of 20 s: make soak"]
fn unrecorded_freeze_through_a_gateway_is_pending() {
    let mut mesh = TestMesh::start_with_gateways(2, 1, 2, |_| {});
    let layout = mesh.layout();
    let home = tempfile::tempdir().unwrap();
    let passphrase = std::fs::read_to_string(layout.passphrase_file()).unwrap();
    let shell = Shell::new(home.path())
        .with("MESH30K_KEYS", layout.keys_dir().to_str().unwrap())
        .with("MESH30K_PASSPHRASE", passphrase.trim());
    let fingerprint = &layout.genesis.hash().to_string()[..40];
    let url = mesh.gateway_url(2);
    shell.run_ok(&format!(
        "network add harbour {url}/network.json#{fingerprint}"
    ));

    mesh.kill(1);
    let freeze = "freeze --reason leak --key operator";
    assert_says(&shell, freeze, 7, "the gateway says that it has accepted");
    assert!(!mesh.status(2).unwrap().freezes[0].recorded);
}
