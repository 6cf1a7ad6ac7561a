//! Asks the owner of a machine, once, whether other members may run native jobs on it.

use anyhow::Result;
use mesh30k_api::diagnosis::{FindingKind as Kind, Severity};
use mesh30k_home::config::{Layers, NativeSettings, Origin};
use mesh30k_ledger::types::NetworkKind;

use super::screen::Screen;
use crate::cmd::node::config::{NATIVE_ALLOW, check_consent};
use crate::cmd::node::with_environment;
use crate::confirm::{is_confirmed, is_interactive};

const QUESTION: &str = "
Members can run ordinary programs, such as ffmpeg or Python, on each other's
machines. The operating system keeps these native jobs from your files and the
network. That is weaker than a virtual machine, so allow only people you trust.
Allow all members to run native jobs on this machine?";

/// Returns `settings` with the owner's answer. Without a terminal, native jobs stay disallowed and
/// no answer is saved, so a later interactive run asks.
pub(super) fn with_answer(settings: Layers, kind: NetworkKind, screen: &Screen) -> Result<Layers> {
    let effective = with_environment(settings.clone())?;
    if effective.origin(NATIVE_ALLOW) != Origin::Default {
        check_consent(&effective.finish()?.native, kind)?;
        return Ok(settings);
    }

    if kind.is_membership_closed() && is_interactive() {
        screen.flush();
        let answer = if is_confirmed(QUESTION)? {
            NativeSettings::ALL
        } else {
            NativeSettings::NONE
        };
        return Ok(settings.flag("--native-jobs", NATIVE_ALLOW, answer)?);
    }

    let who = if kind.is_membership_closed() {
        NativeSettings::ALL
    } else {
        "ACCOUNT"
    };
    let hint = format!("to allow them, pass --native-jobs {who}");
    screen.finding(
        &Severity::Ok
            .of(Kind::Native, "other nodes may not run native jobs here")
            .with_remedy(hint),
    );
    Ok(settings)
}
