//! An image passes from an MCP tool to a model.

use std::fs;

use mesh30k_client::ApiClient;
use mesh30k_tests::stand_in::StandIn;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::tools::init;

const PIXEL: &str = "data:image/gif;base64,R0lGODlhAQABAAAAACH5BAEKAAEALAAAAAABAAEAAAICTAEAOw==";

#[test]
fn image_of_a_tool_reaches_the_model_as_an_image() {
    let home = tempfile::tempdir().unwrap();
    fs::write(
        home.path().join("camera_server.py"),
        include_str!("camera_server.py"),
    )
    .unwrap();
    let source = r#"shot = camera.shoot(); model.ask(prompt="Look at ${shot} Is it open?");"#;
    fs::write(home.path().join("look.plan"), source).unwrap();
    let (shell, _node) = init(home.path());
    let camera = shell.paste(
        "camera",
        "exec mesh30k agent attach camera --mcp -- python3 camera_server.py",
    );
    let model = StandIn::start(&shell, "");
    let agent = model.attach(&shell, "--model stand-in --no-trial");
    camera.wait_for("is ready");
    wait_until("the model is attached", OUTCOME_TIMEOUT, || {
        shell
            .run_ok("model list")
            .contains("stand-in")
            .then_some(())
            .ok_or_else(|| agent.said())
    });

    shell.run_ok("plan run look.plan --yes");

    let stats: Value = ApiClient::new(&model.url)
        .without_token()
        .get("/stats")
        .unwrap();
    let request: Value = serde_json::from_str(stats["last"].as_str().unwrap()).unwrap();
    let expected = json!([
        { "type": "text", "text": "Look at the door\n" },
        { "type": "image_url", "image_url": { "url": PIXEL } },
        { "type": "text", "text": " Is it open?" },
    ]);
    assert_eq!(request["messages"][0]["content"], expected);
}
