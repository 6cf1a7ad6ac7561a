//! `mesh30k run`: submits a task and prints its output. The `task` module implements the steps.

use anyhow::Result;
use clap::Args;

use super::task::request::Request;
use super::task::run::{like_program, run};
use crate::render::Output;
use crate::session::Session;

const USAGE: &str = "mesh30k run [OPTIONS] -- <COMMAND> [ARGS]...
       mesh30k run [OPTIONS] <PROGRAM> [-- <ARGS>...]";

const HELP: &str = "Examples:
  mesh30k run --project -- python train.py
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

The exit code is the program's, or 125 if the mesh or this command failed.

With --each, --array or --split, write {{}}, {{name}} or {{index}} to pass a placeholder unchanged.";

#[derive(Args)]
#[command(override_usage = USAGE, after_help = HELP)]
pub(crate) struct Run {
    #[command(flatten)]
    request: Request,
}

impl Run {
    pub(crate) fn into_request(self) -> Request {
        self.request
    }

    pub(crate) fn run(mut self, session: &Session) -> Result<Output> {
        like_program(|| {
            self.request.infer_environment()?;
            let mut task = self.request.prepare(session)?;
            let unsent = std::mem::take(&mut task.unsent);
            let (client, id) = task.handle();

            let code = run(session, task)?;
            unsent.conclude(&client, &id, code)
        })
    }
}
