//! The ssh baseline: a private server on loopback that accepts only a new key, and an open
//! connection to it.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::baseline_server::BaselineServer;
use crate::tasks::timed::Timed;

/// sshd must be started by its absolute path.
pub(super) const SSHD: &str = "/usr/sbin/sshd";

/// Dropping it closes the connection, and kills the server.
pub(super) struct Sshd {
    /// The client's command, whose destination is `host`. It reads none of the user's files.
    pub(super) ssh: String,
    _connection: BaselineServer,
    _server: BaselineServer,
}

impl Sshd {
    /// Keeps its files in the new directory `dir`.
    pub(super) fn start(dir: &Path, port: u16) -> Result<Self> {
        fs::create_dir(dir)?;
        let keygen = ["-q", "-t", "ed25519", "-N", "", "-f"];
        Timed::run(Command::new("ssh-keygen").args(keygen).arg(dir.join("key")))?;
        let public_key = fs::read_to_string(dir.join("key.pub"))?;
        fs::write(dir.join("known_hosts"), format!("host {public_key}"))?;
        // sshd needs this directory only if it runs as root, and only root can create it.
        let _ = fs::create_dir_all("/run/sshd");

        // The user's own startup files would slow down every command, so HOME is an empty directory.
        let path = dir.display();
        let server_config = format!(
            "ListenAddress 127.0.0.1:{port}\n\
             HostKey {path}/key\n\
             AuthorizedKeysFile {path}/key.pub\n\
             AuthenticationMethods publickey\n\
             StrictModes no\n\
             PermitUserRC no\n\
             SetEnv HOME={path}\n\
             PidFile none\n"
        );
        fs::write(dir.join("sshd_config"), server_config)?;
        let mut sshd = Command::new(SSHD);
        sshd.args(["-D", "-f"]).arg(dir.join("sshd_config"));
        let is_listening = || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok();
        let server = BaselineServer::start(&mut sshd, is_listening)?;

        let client_config = format!(
            "HostName 127.0.0.1\n\
             Port {port}\n\
             HostKeyAlias host\n\
             UserKnownHostsFile {path}/known_hosts\n\
             IdentityFile {path}/key\n\
             IdentityAgent none\n\
             BatchMode yes\n\
             ControlPath {path}/socket\n"
        );
        fs::write(dir.join("config"), client_config)?;
        let mut master = Command::new("ssh");
        master
            .arg("-F")
            .arg(dir.join("config"))
            .args(["-M", "-N", "host"]);
        let connection = BaselineServer::start(&mut master, || dir.join("socket").exists())?;

        Ok(Self {
            ssh: format!("ssh -F {path}/config"),
            _connection: connection.context("ssh is not installed")?,
            _server: server.context("sshd is not installed")?,
        })
    }
}
