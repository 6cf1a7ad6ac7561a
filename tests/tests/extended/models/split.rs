//! A split model with a vision projector is one listing, from an interrupted download to a buyer's
//! server.

use std::fs;
use std::path::Path;

use mesh30k_tests::guide;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::Value;

use super::hub::{Hub, ends};

const PARTS: [&str; 2] = [
    "large/Q4_K_M/Large-Q4_K_M-00001-of-00002.gguf",
    "large/Q4_K_M/Large-Q4_K_M-00002-of-00002.gguf",
];
const PROJECTOR: &str = "large/mmproj-F16.gguf";

#[test]
fn split_model_resumes_and_reaches_other_nodes_whole() {
    let mesh = TestMesh::start(2, 1, 4);
    let home = tempfile::tempdir().unwrap();
    let [seller, buyer] = [1, 2].map(|node| {
        let home = home.path().join(node.to_string());
        fs::create_dir(&home).unwrap();
        guide::shell(&home, &mesh).with("MESH30K_API", &mesh.node(node).api_url())
    });
    let hub = Hub::start(&seller);
    let listed = |count: usize| {
        wait_until("the buyer sees the listings", OUTCOME_TIMEOUT, || {
            let all: Value = serde_json::from_str(&buyer.run_ok("model list --json")).unwrap();
            if all[count - 1].is_null() {
                Err(all.to_string())
            } else {
                Ok(all)
            }
        })
    };

    let interrupted = hub.model(&seller, "add hf:lab/stalled");
    hub.wait_for_stall();
    drop(interrupted);
    ends(
        hub.model(
            &seller,
            "add https://huggingface.co/lab/large/tree/main/Q4_K_M --name vision",
        ),
        0,
        "Resuming",
    );
    assert_eq!(
        hub.downloads(),
        3,
        "each file is requested from its start only once"
    );
    assert_eq!(
        fs::read_dir(seller.home().join(".cache/mesh30k/downloads"))
            .unwrap()
            .count(),
        0
    );
    let vision = listed(1)[0]["files"][0].clone();
    let original = |path: &str| fs::read(seller.home().join(path)).unwrap();
    let bytes: usize = PARTS
        .into_iter()
        .chain([PROJECTOR])
        .map(|path| original(path).len())
        .sum();
    assert_eq!(vision["size_bytes"], bytes);

    // The same parts without the projector are another model.
    ends(
        hub.model(&seller, &format!("add {} --name text", PARTS[1])),
        0,
        "Added text",
    );
    let text = listed(2)[0]["files"][0].clone();
    let serves = |model: &Value| {
        // The trial request loads the model.
        ends(
            hub.model(
                &buyer,
                &format!("serve {}", model["listing"].as_str().unwrap()),
            ),
            0,
            "answered",
        );
        let started = fs::read_to_string(buyer.home().join("llama-state/started")).unwrap();
        let first = Path::new(started.trim().split_once(' ').unwrap().1);
        let second = first.with_file_name("model-00002-of-00002.gguf");
        assert!(
            first.ends_with("model-00001-of-00002.gguf") && first.is_symlink(),
            "{started}"
        );
        assert!(
            fs::read(first).unwrap() == original(PARTS[0])
                && fs::read(second).unwrap() == original(PARTS[1])
        );
        fs::read_to_string(buyer.home().join("llama-state/projector")).unwrap()
    };
    assert_eq!(serves(&text).trim(), "None");
    assert!(fs::read(serves(&vision).trim()).unwrap() == original(PROJECTOR));

    let whole = original(PARTS[1]);
    fs::write(seller.home().join(PARTS[1]), &whole[..whole.len() - 1]).unwrap();
    ends(
        hub.model(&seller, &format!("add {}", PARTS[0])),
        2,
        "00002-of-00002.gguf: it is truncated",
    );
    fs::remove_file(seller.home().join(PARTS[1])).unwrap();
    ends(
        hub.model(&seller, &format!("add {}", PARTS[0])),
        2,
        "00002-of-00002.gguf is missing",
    );
}
