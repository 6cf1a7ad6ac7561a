//! `bench blob`: moves a large file from one node to others, as the input of a task that does not
//! read it.

use std::fs::File;
use std::io::{self, Read as _};

use anyhow::{Context as _, Result};
use mesh30k_api::routes;
use mesh30k_api::tasks::{TaskSpec, Verify};
use mesh30k_ledger::types::NodeId;
use mesh30k_sandbox::programs::TOOLBOX;
use mesh30k_types::blob::BlobRef;

use super::report::TaskReport;
use super::testbed::Testbed;
use crate::tools::now;

const FILE: &str = "random.bin";
/// The counter of blob bytes that a node has sent to its peers.
const SENT_METRIC: &str = "mesh30k_blob_sent_bytes_total";

pub(super) fn run(bed: &Testbed, megabytes: u64) -> Result<TaskReport> {
    let mut report = TaskReport::new("at most 1.5 copies from the origin to four nodes");
    bed.warm_up(TOOLBOX, &["true"], b"")?;
    let blob = store(bed, megabytes)?;

    let before = sent_bytes(bed)?;
    report.add("to four nodes at once", send(bed, blob)?, "s");
    report.add(
        "  sent by the origin",
        (sent_bytes(bed)? - before) / blob.size as f64,
        "copies",
    );
    Ok(report)
}

/// Stores incompressible bytes in the requester's node.
fn store(bed: &Testbed, megabytes: u64) -> Result<BlobRef> {
    let path = bed.dir().join(FILE);
    let random = blake3::Hasher::new().finalize_xof();
    let mut file = io::BufWriter::with_capacity(1 << 20, File::create(&path)?);
    io::copy(&mut random.take(megabytes * 1_000_000), &mut file)?;
    // Write the file back now, so that the disk is idle during the measurement.
    file.into_inner()?.sync_all()?;
    Ok(bed.requester.put_blob_file(&path)?)
}

/// Returns the seconds until each host has run a paid part with `blob` as its input.
fn send(bed: &Testbed, blob: BlobRef) -> Result<f64> {
    let task = |host: &NodeId| {
        let mut spec = bed.toolbox(&["true"], 1, &[*host], Verify::Never)?;
        for part in &mut spec.parts {
            part.stdin = blob;
        }
        Ok(spec)
    };
    let specs: Vec<TaskSpec> = bed.hosts.iter().map(task).collect::<Result<_>>()?;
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
