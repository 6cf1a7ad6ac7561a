//! Adversarial peer without funds. Usage: `stranger GENESIS ADDRESS SECONDS BEHAVIOUR...`. Prints
//! the result of each attack.
#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    reason = "its output is its result, and it may end as it likes"
)]

mod attacks;
mod peer;
mod registration;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::attacks::{ALL, AttackTarget, run};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [genesis, target, seconds, behaviours @ ..] = &arguments[..] else {
        bail!(
            "usage: stranger GENESIS ADDRESS SECONDS [{}]...",
            ALL.join("|")
        );
    };
    let genesis = std::fs::read(genesis).with_context(|| format!("reading {genesis}"))?;
    let aim = AttackTarget {
        genesis: serde_json::from_slice(&genesis)?,
        target: target.parse()?,
        until: Instant::now() + Duration::from_secs(seconds.parse()?),
    };
    let mut running = JoinSet::new();
    for name in behaviours.iter().cloned() {
        let aim = aim.clone();
        running.spawn(async move {
            let result = run(&name, &aim).await;
            (name, result)
        });
    }
    while let Some(ended) = running.join_next().await {
        let (name, result) = ended?;
        match result {
            Ok(count) => println!("{name} {count}"),
            Err(error) => println!("{name} refused: {error:#}"),
        }
    }
    Ok(())
}
