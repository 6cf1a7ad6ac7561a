//! A three-member cluster of either etcd (Debian's package) or our replicated log. Both serve
//! etcd's JSON gateway API over keep-alive connections.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use mesh30k_testnet::ports::Ports;
use serde::Deserialize;

use super::closed_loop::Client;
use super::http::Http;
use super::replica::{MemberAddrs, MemberConfig};
use crate::baseline_server::BaselineServer;

/// Name of the etcd binary in Debian.
const ETCD: &str = "etcd";
/// Message shown when etcd is not installed.
pub const NO_ETCD: &str = "etcd is not installed; skipping the comparison. Install it with \
    `apt-get install etcd-server`.";
/// Number of cluster members.
pub const MEMBERS: usize = 3;
/// Size of each written value, in bytes.
pub const VALUE_BYTES: usize = 256;
/// Maximum number of polls while waiting for a leader.
const LEADER_TRIES: u32 = 200;
const LEADER_PAUSE: Duration = Duration::from_millis(50);
const NO_MEMBER: &str = "no such member";

/// The system that a cluster runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Side {
    Etcd,
    /// [Our replicated log](super::replica) without the ledger, run by the given executable.
    Log(PathBuf),
}

/// A running cluster.
pub struct Cluster {
    side: Side,
    members: Vec<Member>,
}

struct Member {
    place: MemberAddrs,
    folder: PathBuf,
    process: Option<BaselineServer>,
}

impl Cluster {
    /// Starts a cluster with its data in `dir`. Returns `None` if the program is not installed.
    ///
    /// # Errors
    /// Fails if the program is installed but the cluster does not start.
    pub async fn start(side: Side, dir: &Path) -> Result<Option<Self>> {
        let mut ports = Ports::default();
        let mut free = || anyhow::Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, ports.free()?)));
        let mut members = Vec::with_capacity(MEMBERS);
        for number in 1..=MEMBERS {
            let place = MemberAddrs {
                client: free()?,
                peer: free()?,
            };
            members.push(Member {
                place,
                folder: dir.join(format!("m{number}")),
                process: None,
            });
        }

        let mut cluster = Self { side, members };
        for at in 0..MEMBERS {
            if !cluster.run(at, "new")? {
                return Ok(None);
            }
        }
        cluster.leader().await?;
        Ok(Some(cluster))
    }

    /// Starts one member. Returns false if the program is not installed.
    fn run(&mut self, at: usize, state: &str) -> Result<bool> {
        let mut command = match &self.side {
            Side::Etcd => self.etcd(at, state)?,
            Side::Log(program) => self.log(program, at)?,
        };
        // Do not wait for readiness here: a member serves clients only once a majority is up.
        let process = BaselineServer::start(&mut command, || true)?;
        let is_there = process.is_some();
        self.member(at)?.process = process;
        Ok(is_there)
    }

    fn etcd(&self, at: usize, state: &str) -> Result<Command> {
        let member = self.members.get(at).context(NO_MEMBER)?;
        let url = |address: SocketAddr| format!("http://{address}");
        let client = url(member.place.client);
        let peer = url(member.place.peer);
        let peers = self
            .members
            .iter()
            .enumerate()
            .map(|(at, member)| format!("m{at}={}", url(member.place.peer)));
        let peers = peers.collect::<Vec<_>>().join(",");

        let mut command = Command::new(ETCD);
        command.arg("--data-dir").arg(&member.folder).args([
            "--name",
            &format!("m{at}"),
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
            "--initial-cluster",
            &peers,
            "--initial-cluster-state",
            state,
            "--log-level",
            "error",
            "--logger",
            "zap",
        ]);
        Ok(command)
    }

    fn log(&self, program: &Path, at: usize) -> Result<Command> {
        let folder = self.members.get(at).context(NO_MEMBER)?.folder.clone();
        let places = self.members.iter().map(|member| member.place).collect();
        let part = MemberConfig {
            number: u8::try_from(at + 1)?,
            folder,
            places,
        };
        let mut command = Command::new(program);
        command
            .args(["ledger", "--member"])
            .arg(serde_json::to_string(&part)?);
        Ok(command)
    }

    fn member(&mut self, at: usize) -> Result<&mut Member> {
        self.members.get_mut(at).context(NO_MEMBER)
    }

    /// Returns the process ids of the running members.
    pub fn pids(&self) -> Vec<u32> {
        self.members
            .iter()
            .filter_map(|member| member.process.as_ref())
            .map(BaselineServer::pid)
            .collect()
    }

    /// Returns the client address of each member, in order.
    pub fn clients(&self) -> Vec<SocketAddr> {
        self.members
            .iter()
            .map(|member| member.place.client)
            .collect()
    }

    /// Waits for a leader and returns its index.
    pub async fn leader(&self) -> Result<usize> {
        for _ in 0..LEADER_TRIES {
            for (at, member) in self.members.iter().enumerate() {
                // Treat a member that does not respond yet as a follower.
                if member.process.is_some() && member.leads().await.unwrap_or(false) {
                    return Ok(at);
                }
            }
            tokio::time::sleep(LEADER_PAUSE).await;
        }
        bail!("no leader elected within {:?}", LEADER_PAUSE * LEADER_TRIES)
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, at: usize) -> Result<()> {
        // Dropping the handle kills the process.
        drop(self.member(at)?.process.take());
        Ok(())
    }

    /// Restarts a member and waits until it knows the leader.
    pub async fn restart(&mut self, at: usize) -> Result<()> {
        self.run(at, "existing")?;
        let member = self.member(at)?;
        for _ in 0..LEADER_TRIES {
            if member
                .status()
                .await
                .is_ok_and(|status| status.leader != "0")
            {
                return Ok(());
            }
            tokio::time::sleep(LEADER_PAUSE).await;
        }
        bail!(
            "the member at {} did not rejoin the cluster",
            member.place.client
        )
    }
}

impl Member {
    async fn leads(&self) -> Result<bool> {
        let status = self.status().await?;
        Ok(status.leader == status.header.member_id)
    }

    async fn status(&self) -> Result<MemberStatus> {
        let mut http = Http::connect(self.place.client).await?;
        let answer = http.post("/v3/maintenance/status", "{}").await?;
        read_status(&answer.body)
    }
}

/// A member's status response.
#[derive(Debug, Deserialize)]
struct MemberStatus {
    header: StatusHeader,
    /// Absent from the response while there is no leader.
    #[serde(default = "no_leader")]
    leader: String,
}

#[derive(Debug, Deserialize)]
struct StatusHeader {
    member_id: String,
}

fn no_leader() -> String {
    "0".to_owned()
}

fn read_status(body: &[u8]) -> Result<MemberStatus> {
    serde_json::from_slice(body).with_context(|| {
        format!(
            "unexpected status response: {}",
            String::from_utf8_lossy(body)
        )
    })
}

/// A client that writes one value at a time.
pub struct PutClient {
    http: Http,
    body: String,
}

impl PutClient {
    /// Connects to the member at `address`. Each `number` writes to a different key.
    pub async fn connect(address: SocketAddr, number: usize) -> Result<Self> {
        Ok(Self {
            http: Http::connect(address).await?,
            body: put_body(number),
        })
    }
}

fn put_body(number: usize) -> String {
    let key = BASE64_STANDARD.encode(format!("bench/{number:08}"));
    format!(
        r#"{{"key":"{key}","value":"{}"}}"#,
        BASE64_STANDARD.encode([b'v'; VALUE_BYTES])
    )
}

impl Client for PutClient {
    async fn once(&mut self) -> Result<u64> {
        let answer = self.http.post("/v3/kv/put", &self.body).await?;
        if answer.status != 200 {
            bail!(
                "put request failed: {}",
                String::from_utf8_lossy(&answer.body)
            );
        }
        Ok(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_leader_from_status() {
        let body = br#"{"header":{"cluster_id":"1","member_id":"17","revision":"1","raft_term":"2"},"version":"3.4.23","leader":"17"}"#;
        let status = read_status(body).unwrap();
        assert_eq!(status.leader, status.header.member_id);
        let alone =
            read_status(br#"{"header":{"member_id":"17"},"errors":["etcdserver: no leader"]}"#)
                .unwrap();
        assert_ne!(alone.leader, alone.header.member_id);
        assert!(read_status(br#"{"error":"not ready"}"#).is_err());
    }

    #[test]
    fn put_body_has_expected_key_and_size() {
        let body: serde_json::Value = serde_json::from_str(&put_body(7)).unwrap();
        assert_eq!(
            body["value"].as_str().unwrap().len(),
            VALUE_BYTES.div_ceil(3) * 4
        );
        assert_eq!(body["key"], "YmVuY2gvMDAwMDAwMDc=");
    }
}
