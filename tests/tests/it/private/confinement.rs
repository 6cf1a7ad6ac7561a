//! A model server that a crafted file has taken over stays confined.

use std::fs;

use super::Member;
use crate::models::hub::{Hub, ends};

#[test]
fn confined_model_server_cannot_read_the_keys() {
    let ana = Member::init("ana");
    let hub = Hub::start(&ana.shell);
    ends(hub.model(&ana.shell, "add tiny.gguf"), 0, "Added tiny");
    let reached = |command: &str| {
        ends(hub.model(&ana.shell, &format!("{command} -- --attack {}", ana.api_port)), 0, "tiny answered");
        fs::read_to_string(ana.shell.home().join("llama-state/reached")).unwrap()
    };
    assert_eq!(reached("serve tiny"), "");
    assert_eq!(reached("serve tiny --unconfined"), "keys\nhome\napi\n");
}
