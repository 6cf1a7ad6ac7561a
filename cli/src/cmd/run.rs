//! `mesh30k run`: submits a task and prints its output. The `task` module implements the steps.

use anyhow::Result;
use clap::Args;
use mesh30k_api::mesh::FoundRow;
use mesh30k_client::operations;

use super::mesh::agents::AgentFilter;
use super::task::report::Extra;
use super::task::request::Request;
use super::task::run::{like_program, run};
use crate::output::{note, percent};
use crate::render::Output;
use crate::session::Session;

const USAGE: &str = "mesh30k run [OPTIONS] -- <COMMAND> [ARGS]...
       mesh30k run [OPTIONS] <PROGRAM> [-- <ARGS>...]";

const HELP: &str = "Examples:
  mesh30k run --each videos/ --out small/ --cpus 4 -- ffmpeg -i {} out/{name}.mp4
  mesh30k run --environment environment.yml --array 1-500 --time 2h -- python simulate.py {index}
  mesh30k run --gpus 1 --mount data/ --detach -- python train.py
  mesh30k run --gpus 1 --port 8888 --environment requirements.txt -- jupyter lab
  mesh30k run --nodes 3 --project -- torchrun --nnodes 3 --node-rank {index} --master-addr node0 train.py
  mesh30k run --all -- uptime
  mesh30k run --all --together --min 90% -- ./load.sh
  mesh30k run --each logs/ --out sorted/ -- sh -c 'sort \"$1\" > \"out/$2.txt\"' sh {} {name}
  echo 'select 6*7;' | mesh30k run sqlite.wasm
  mesh30k run python --mount scripts:/s --input flights.csv --split csv -- /s/delays.py > delays.txt
  mesh30k run shout --text \"hello\"
  mesh30k run sqlite.wasm --input query.sql --best --class D --max-score 500

With --each, --array or --split, write {{}}, {{name}} or {{index}} to pass a placeholder unchanged.

The exit code is the program's, or 125 if the mesh or this command failed.";

#[derive(Args)]
#[command(override_usage = USAGE, after_help = HELP, mut_group("AgentFilter", |filters| filters.requires("best")))]
pub(crate) struct Run {
    #[command(flatten)]
    request: Request,
    /// Run only on the node of the best agent that matches these filters, without failover.
    #[arg(long, conflicts_with = "all", help_heading = "Best agent")]
    best: bool,
    #[command(flatten, next_help_heading = "Best agent")]
    filter: AgentFilter,
}

impl Run {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        like_program(|| {
            let mut task = self.request.prepare(session)?;
            let mut extra = Extra::new();
            if self.best {
                let best = operations::delegate(&task.client, &self.filter.order(), &mut task.spec)?;
                note(describe(&best));
                extra.insert("best".to_owned(), serde_json::to_value(best)?);
            }
            run(session, task, extra)
        })
    }
}

fn describe(best: &FoundRow) -> String {
    let FoundRow { agent, class, host, score, .. } = best;
    let impedance_ms = best.z_us / 1_000;
    let reliability = match best.reliability_ppm {
        Some(ppm) => percent(ppm),
        None => "unknown".to_owned(),
    };
    format!(
        "best agent: {agent} of class {class} on node {host}, score {score}, impedance {impedance_ms} ms, reliability \
         score {reliability}"
    )
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::*;

    #[test]
    fn filters_are_refused_without_best() {
        let parses =
            |words: &str| Run::augment_args(Command::new("run")).try_get_matches_from(words.split(' ')).is_ok();
        assert!(parses("run shout"));
        for filter in ["--class D", "--sector 1 --green", "--sort price"] {
            assert!(parses(&format!("run shout --best {filter}")), "{filter}");
            assert!(!parses(&format!("run shout {filter}")), "{filter}");
        }
    }
}
