//! `mesh30k run`: submits a task and prints its output. The `task` module implements the steps.

use anyhow::Result;
use clap::Args;

use super::task::report::Extra;
use super::task::request::Request;
use super::task::run::{like_program, run};
use crate::session::Session;

const HELP: &str = "Examples:
  echo 'select 6*7;' | mesh30k run sqlite.wasm
  mesh30k run python.wasm --mount scripts:/s --input flights.csv --split csv -- /s/delays.py > delays.txt
  mesh30k run convert.wasm --each photos/ --out small/ --detach -- {} /out/{name}.png
  mesh30k run shout --text \"hello\"

The exit code is the program's, or 125 if the mesh or this command failed.";

#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Run {
    #[command(flatten)]
    request: Request,
}

impl Run {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        like_program(|| run(session, self.request.prepare(session)?, Extra::new()))
    }
}
