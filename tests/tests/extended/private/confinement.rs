//! A model server that a crafted file has taken over stays confined.

use std::fs;

use mesh30k_tests::member::Member;
use rustix::process::{Pid, Signal, kill_process};

use super::models::llama_server;
use super::serving::wait_for_exit;
use crate::models::hub::{Hub, ends};

#[test]
fn confined_model_server_cannot_read_the_keys() {
    let ana = Member::init("ana");
    let hub = Hub::start(&ana.shell);
    ends(hub.model(&ana.shell, "add tiny.gguf"), 0, "Added tiny");
    let reached = |serve: &str, arguments: &str| {
        ana.shell.run_ok(&format!(
            "model set tiny --no-trial -- --attack {}{arguments}",
            ana.api_port
        ));
        ends(hub.model(&ana.shell, serve), 0, "tiny answered");
        fs::read_to_string(ana.shell.home().join("llama-state/reached")).unwrap()
    };
    assert_eq!(
        reached("serve tiny --unconfined", ""),
        "keys\nhome\napi\nudp\nport\nsctp\n"
    );
    assert_eq!(reached("serve tiny", " --linger"), "");
    // The node gets no chance to stop the daemon of its server.
    let daemon = fs::read_to_string(ana.shell.home().join("llama-state/child")).unwrap();
    kill_process(parent_of(llama_server(&ana).0), Signal::KILL).unwrap();
    wait_for_exit(Pid::from_raw(daemon.trim().parse().unwrap()).unwrap());
}

fn parent_of(process: Pid) -> Pid {
    let status = fs::read_to_string(format!("/proc/{}/status", process.as_raw_nonzero())).unwrap();
    let parent = status
        .lines()
        .find_map(|line| line.strip_prefix("PPid:"))
        .unwrap();
    Pid::from_raw(parent.trim().parse().unwrap()).unwrap()
}
