//! `bench blob`: moves a large file from one node to others, as the input of a task that does not
//! read it.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::{Ipv4Addr, TcpStream};

use anyhow::{Context as _, Result};
use mesh30k_api::routes;
use mesh30k_api::tasks::{TaskSpec, Verify};
use mesh30k_ledger::types::NodeId;
use mesh30k_sandbox::programs::TOOLBOX;
use mesh30k_testnet::ports::Ports;
use mesh30k_types::blob::BlobRef;

use super::report::TaskReport;
use super::testbed::{Testbed, VERIFY_MODES};
use super::timed::{Timed, succeeds};
use crate::baseline_server::BaselineServer;
use crate::tools::now;

const FILE: &str = "random.bin";
/// sshd must be started by its absolute path.
const SSHD: &str = "/usr/sbin/sshd";
const ADVICE: &str = "Install the baseline with `apt-get install rsync openssh-server`.";
/// The counter of blob bytes that a node has sent to its peers.
const SENT_METRIC: &str = "mesh30k_blob_sent_bytes_total";

pub(super) fn run(bed: &Testbed, megabytes: u64) -> Result<TaskReport> {
    let mut report = TaskReport::new(
        "at most 2 times rsync, and at most 1.5 copies from the origin to four nodes",
    );
    bed.warm_up(TOOLBOX, &["true"], b"")?;
    generate(bed, "rsync", megabytes)?;
    let rsync_s = rsync(bed)?;
    report.add_baseline("rsync over ssh", rsync_s, ADVICE);

    for ((verify, name), host) in VERIFY_MODES.into_iter().zip(&bed.hosts) {
        let (blob, stored_s) = store(bed, name, megabytes)?;
        let moved_s = send(bed, blob, &[*host], verify)?;
        report.compare(
            format!("node to node, --verify {name}"),
            moved_s,
            "s",
            rsync_s,
        );
        report.compare(
            "  including the upload to the origin",
            stored_s + moved_s,
            "s",
            rsync_s,
        );
    }

    let (blob, _) = store(bed, "fan-out", megabytes)?;
    let before = sent_bytes(bed)?;
    report.compare(
        "to four nodes at once",
        send(bed, blob, &bed.hosts, Verify::Never)?,
        "s",
        rsync_s,
    );
    report.add(
        "  sent by the origin",
        (sent_bytes(bed)? - before) / blob.size as f64,
        "copies",
    );
    Ok(report)
}

/// Writes incompressible bytes that depend on `seed`.
fn generate(bed: &Testbed, seed: &str, megabytes: u64) -> Result<()> {
    let random = blake3::Hasher::new().update(seed.as_bytes()).finalize_xof();
    let mut file = io::BufWriter::with_capacity(1 << 20, File::create(bed.dir().join(FILE))?);
    io::copy(&mut random.take(megabytes * 1_000_000), &mut file)?;
    // Write the file back now, so that the disk is idle during the measurement.
    Ok(file.into_inner()?.sync_all()?)
}

/// Stores a new blob in the requester's node. Also returns the seconds that the upload took.
fn store(bed: &Testbed, seed: &str, megabytes: u64) -> Result<(BlobRef, f64)> {
    generate(bed, seed, megabytes)?;
    let started = now();
    let blob = bed.requester.put_blob_file(&bed.dir().join(FILE))?;
    Ok((blob, started.elapsed().as_secs_f64()))
}

/// Returns the seconds until each of `hosts` has run a paid part with `blob` as its input.
fn send(bed: &Testbed, blob: BlobRef, hosts: &[NodeId], verify: Verify) -> Result<f64> {
    let task = |host: &NodeId| {
        let mut spec = bed.toolbox(&["true"], 1, &[*host], verify)?;
        for part in &mut spec.parts {
            part.stdin = blob;
        }
        Ok(spec)
    };
    let specs: Vec<TaskSpec> = hosts.iter().map(task).collect::<Result<_>>()?;
    let started = now();
    bed.finish(&specs)?;
    Ok(started.elapsed().as_secs_f64())
}

fn sent_bytes(bed: &Testbed) -> Result<f64> {
    let metrics = bed.requester.call_text(routes::METRICS)?;
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix(SENT_METRIC)?.trim().parse().ok());
    value.with_context(|| format!("the node does not report {SENT_METRIC}"))
}

/// Returns the seconds that rsync takes to copy the file, or `None` if it is not installed. The
/// private sshd listens on loopback and accepts only a new key.
fn rsync(bed: &Testbed) -> Result<Option<f64>> {
    if !succeeds("rsync", &["--version"]) || !succeeds("ssh", &["-V"]) {
        return Ok(None);
    }

    Timed::run(bed.command("ssh-keygen", "-q -t ed25519 -f key -N").arg(""))?;
    // sshd needs this directory only if it runs as root, and only root can create it.
    let _ = fs::create_dir_all("/run/sshd");
    let dir = bed.dir().display();
    let port = Ports::default().free()?;
    let config = format!(
        "ListenAddress 127.0.0.1:{port}\n\
         HostKey \"{dir}/key\"\n\
         AuthorizedKeysFile \"{dir}/key.pub\"\n\
         AuthenticationMethods publickey\n\
         StrictModes no\n\
         PidFile none\n"
    );
    bed.write("sshd_config", config)?;

    let is_up = || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok();
    let server = BaselineServer::start(
        bed.command(SSHD, "-D -f")
            .arg(bed.dir().join("sshd_config")),
        is_up,
    )?;
    let Some(_server) = server else {
        return Ok(None);
    };

    let ssh = format!(
        "ssh -F none -p {port} -i key -o BatchMode=yes -o IdentitiesOnly=yes -o \
         StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null"
    );
    let copy = Timed::run(bed.command("rsync", "-e").args([
        ssh.as_str(),
        FILE,
        &format!("127.0.0.1:{dir}/copy"),
    ]))?;
    fs::remove_file(bed.dir().join("copy"))?;
    Ok(Some(copy.seconds))
}
