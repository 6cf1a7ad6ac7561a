//! The training step of the example plan `teach`. `guides` checks its training set.

use std::fs;
use std::path::Path;
use std::time::Duration;

use mesh30k_tests::guide::block;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::Value;

use super::tools::init;

const GUIDE: &str = include_str!("../../../../docs/guides/plans.md");
/// Long enough to download PyTorch.
const SCRIPT_MAX: Duration = Duration::from_secs(3_000);

/// Replaces TRL by a script that copies its inputs. `sh` takes the first argument, `sft`, for the script's name.
const STAND_IN: &str = r#"mkdir teach/student
echo weights > teach/student/model
sed -e '/requirements=/d' -e '/memory=/d' -e 's/command="trl"/command="sh"/' \
  -e 's|mount={|mount={"/sft": "cat student/model data/train.jsonl > out/inputs", |' teach/teach.plan > teach/copy.plan
mesh30k plan run teach/copy.plan --yes"#;

#[test]
fn trainer_gets_the_weights_and_the_training_set() {
    let home = tempfile::tempdir().unwrap();
    run_with_example(home.path(), STAND_IN);
    let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
    assert_eq!(read("teach/adapter/inputs"), format!("weights\n{}", read("teach/training.jsonl")));
}

#[test]
#[ignore = "needs uv, and downloads PyTorch and a model: make soak"]
fn trl_trains_a_lora_adapter() {
    let home = tempfile::tempdir().unwrap();
    run_with_example(home.path(), block(GUIDE, "hf download"));
    let adapter = home.path().join("teach/adapter");
    let config: Value = serde_json::from_slice(&fs::read(adapter.join("adapter_config.json")).unwrap()).unwrap();
    assert_eq!(config["peft_type"], "LORA");
    assert!(fs::metadata(adapter.join("adapter_model.safetensors")).unwrap().len() > 1 << 20);
}

/// Runs a script next to a copy of the example, on a node that has the scripted model of the guides.
fn run_with_example(home: &Path, script: &str) {
    fs::write(home.join("guide_model.py"), include_str!("guide_model.py")).unwrap();
    let (shell, _node) = init(home);
    let model = shell.paste("model", "exec python3 guide_model.py");
    model.wait_for("listens");
    let server = model.said().split(' ').next().unwrap().to_owned();
    let attach = format!("exec mesh30k agent attach --model stand-in --server {server} --no-trial");
    let agent = shell.paste("agent", &attach);
    wait_until("the model is attached", OUTCOME_TIMEOUT, || {
        shell.run_ok("model list").contains("stand-in").then_some(()).ok_or_else(|| agent.said())
    });
    shell.run_ok("plan examples teach");
    let output = shell.paste("script", script).ended_within(SCRIPT_MAX);
    assert_eq!(output.code, Some(0), "{output:?}");
}
