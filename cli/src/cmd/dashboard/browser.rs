//! Opens a login URL in the user's browser.

use std::env;
use std::io::IsTerminal as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use anyhow::Result;
use mesh30k_home::config::datadir::data_home;
use mesh30k_platform::IS_MACOS;
use mesh30k_runtime::private_file;

/// Opens `url` if a person runs this command on a desktop.
///
/// Other users can read a process's arguments, so the browser gets a private file that redirects to
/// the URL. Jupyter does the same.
pub(super) fn open(url: &str) -> Result<()> {
    let is_set = |name| env::var_os(name).is_some();
    let has_desktop = if IS_MACOS {
        !is_set("SSH_CONNECTION")
    } else {
        is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")
    };
    if !has_desktop || !std::io::stdout().is_terminal() {
        return Ok(());
    }

    let [data, home] = ["XDG_DATA_HOME", "HOME"].map(|name| env::var(name).ok());
    let path = data_home(data.as_deref(), home.as_deref())?.join("login.html");
    let url = url.replace('&', "&amp;").replace('"', "&quot;");
    private_file::replace(
        &path,
        format!("<!doctype html><meta http-equiv=refresh content=\"0;url={url}\">\n").as_bytes(),
    )?;

    let mut opener = Command::new(if IS_MACOS { "open" } else { "xdg-open" });
    opener
        .arg(path)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()?;
    Ok(())
}
