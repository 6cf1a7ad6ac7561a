//! Members share a model file, serve it, and let `auto` choose among their models.

use std::fs;
use std::path::Path;

use rustix::process::Pid;
use serde_json::json;

use super::Member;
use crate::models::hub::{Hub, chat, ends};
use crate::models::{StandIn, wait_for_servers};

#[test]
fn one_download_serves_the_mesh_and_auto_chooses_a_model() {
    let ana = Member::init("ana");
    let ben = ana.add("ben");
    let hub = Hub::start(&ana.shell);
    let model = |member: &Member, arguments: &str| hub.model(&member.shell, arguments);
    ends(model(&ana, "add hub.py"), 2, "not a GGUF file");
    ends(model(&ana, "add hf:lab/damaged"), 1, "SHA-256 checksum");
    assert_eq!(ana.api().as_owner().unwrap().blobs(true).unwrap().blobs, []);
    ends(model(&ana, "add hf:lab/tiny:q8_0 --name tiny"), 0, "2.3 MiB, licence apache-2.0");
    ben.prints("model list apache", "hf:lab/tiny/Tiny-Q8_0.gguf");
    ends(model(&ben, "serve tiny -- --host 0.0.0.0"), 2, "sets --host");
    ends(model(&ben, "serve tiny -- --typo"), 4, "unrecognized arguments: --typo");

    ends(model(&ben, "serve tiny"), 0, "tiny answered");
    let (_, file) = llama_server(&ben);
    assert!(Path::new(&file).starts_with(ben.dir()), "the server reads a second copy, {file}");
    ends(model(&ben, "add hf:lab/tiny/Tiny-Q8_0.gguf --name tiny"), 0, "Added tiny");
    assert_eq!(hub.downloads(), 2, "only the damaged and the first good file come from the hub");
    ana.prints("model list", "tiny 1");
    auto_chooses(&ana);
}

/// Returns the process and the model file of the member's latest server.
pub(super) fn llama_server(member: &Member) -> (Pid, String) {
    let started = fs::read_to_string(member.shell.home().join("llama-server.started")).unwrap();
    let (pid, file) = started.trim().split_once(' ').unwrap();
    (Pid::from_raw(pid.parse().unwrap()).unwrap(), file.to_owned())
}

/// `tiny` has 10^9 parameters. The smallest model fails, and the two largest have a similar size.
fn auto_chooses(ana: &Member) {
    let models = [("broken", 1, "#status=500"), ("big", 80, "#echo"), ("peer", 70, "#name")];
    let _running = models.map(|(name, size, always)| {
        let server =
            StandIn::start(&ana.shell, &format!("--model {name} --parameters {size}00000000 --always '{always}'"));
        (server.attach(&ana.shell, &format!("--model {name} --no-trial")), server)
    });
    models.iter().for_each(|(name, ..)| drop(wait_for_servers(&ana.api(), name, 1)));
    let says = |effort: &str, stream: bool, format: Option<&str>, wanted: &[&str]| {
        let body = json!({
            "model": "auto",
            "messages": [{ "role": "user", "content": "Hello" }],
            "reasoning_effort": effort,
            "stream": stream,
            "response_format": format.map(|kind| json!({ "type": kind })),
        });
        let said = chat(&ana.shell, ana.api().base(), &body);
        wanted.iter().for_each(|words| assert!(said.contains(words), "`{words}` is not in: {said}"));
    };
    let header = r#"mesh30k-triage: cheapest; models="tiny"; failed=1; reason="the request is simple""#;
    says("low", false, None, &[header, r#""model":"broken""#, r#""content": "tiny""#]);
    says("high", false, Some("json_object"), &[r#"mesh30k-triage: strongest; models="big""#]);
    // `big` repeats its prompt, which shows the drafts that it was given.
    for stream in [false, true] {
        says("high", stream, None, &[r#""models":["big","peer"]"#, r"<draft>\npeer\n</draft>", r#""drafts":[{"#]);
    }
}
