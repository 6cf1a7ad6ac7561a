//! `mesh30k node recover`: restarts a chain that has halted or lost its validator majority.

mod one_step;

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use mesh30k_chain::recovery::{self, Restart, SignedRestart, SignedStatement};
use mesh30k_home::config::Config;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_node::data_format;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_text::CommandLine;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::cmd::node::layers;
use crate::files::{check_new, create, read_json, replace};
use crate::joined::NodePlace;
use crate::render::{Output, announce};
use crate::session::{NODE_KEY, OPERATOR_KEY, Session};
use crate::when::{HOUR_MS, MINUTE_MS, Span};

/// Maximum file size. It is large because a recovery command embeds its supporting certificates.
const FILE_BYTES_MAX: u64 = 64 << 20;

const HELP: &str = "Example: mesh30k node recover

In a private mesh, run this without a step, on one of its operators. It becomes
the only validator. The same works on a public network's only validator, while
it is also the only operator. On any other public network, stop the nodes. Then
run the steps `state`, `order`, `sign` and `apply`, in that order.";

#[derive(Args)]
#[command(after_help = HELP, args_conflicts_with_subcommands = true)]
pub(crate) struct Recover {
    #[command(subcommand)]
    step: Option<Step>,
    #[command(flatten)]
    one_step: one_step::OneStep,
}

impl Recover {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self.step {
            Some(step) => step.run(session),
            None => self.one_step.run(),
        }
    }
}

/// The steps of the recovery of a public network.
#[derive(Subcommand)]
enum Step {
    /// Step 1, on each surviving validator: write a signed statement of the validator's last
    /// blocks.
    ///
    /// After this step, the validator never votes again in the chain's current round. Recovery
    /// starts a new round. So first check with --dry-run that enough validators can take part.
    #[command(
        after_help = "Example: mesh30k node recover state --config node.toml --out node-1.json"
    )]
    State {
        #[command(flatten)]
        node: NodeArgs,
        /// Output file, which must not exist yet.
        #[arg(long, short, value_name = "FILE", required_unless_present = "dry_run")]
        out: Option<PathBuf>,
        /// Only check that this validator can make a statement.
        #[arg(long, conflicts_with = "out")]
        dry_run: bool,
    },
    /// Step 2: build the recovery command from the validators' statements.
    #[command(
        after_help = "Example: mesh30k node recover order --config node.toml --statement \
            node-1.json --statement node-2.json --out order.json"
    )]
    Order(OrderArgs),
    /// Step 3: sign the recovery command; repeat for each required operator.
    #[command(after_help = "Example: mesh30k node recover sign order.json --key alice")]
    Sign {
        /// File with the recovery command.
        file: PathBuf,
        /// Operator key to sign with.
        #[arg(long, default_value = OPERATOR_KEY)]
        key: String,
    },
    /// Step 4, on every node: verify and apply the signed command, then start the node.
    #[command(after_help = "Example: mesh30k node recover apply order.json --config node.toml")]
    Apply {
        /// File with the signed recovery command.
        file: PathBuf,
        #[command(flatten)]
        node: NodeArgs,
    },
}

/// Selects a stopped node by its configuration.
#[derive(Args)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    place: NodePlace,
    /// Override a configuration key, taking precedence over the file and the environment; can be
    /// repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

/// Arguments of `mesh30k node recover order`.
#[derive(Args)]
pub(crate) struct OrderArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Statement written by `node recover state`; repeat for each validator.
    #[arg(long = "statement", value_name = "FILE", required = true)]
    statements: Vec<PathBuf>,
    /// Node ID of an old validator to keep; can be repeated
    /// [default: all validators with a statement]
    #[arg(long, value_name = "NODE")]
    keep: Vec<u64>,
    /// Time until the command expires, at most one week.
    #[arg(long, default_value = "24h", value_parser = Span::within(MINUTE_MS, 168 * HOUR_MS))]
    duration: Span,
    /// Output file, which must not exist yet.
    #[arg(long, short, value_name = "FILE")]
    out: PathBuf,
}

impl Step {
    fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::State {
                node, out: None, ..
            } => {
                let needed = recovery::check(&node.read()?)?;
                let mut out = Output::new(&json!({ "statements_needed": needed }));
                out.line(format!(
                    "this validator can make a statement; a recovery needs {needed}"
                ));
                Ok(out)
            }
            Self::State {
                node,
                out: Some(path),
                ..
            } => {
                check_new(&path)?;
                let statement = recovery::state(&node.read()?)?;
                create(&path, &serde_json::to_string_pretty(&statement)?)?;

                let body = &statement.statement;
                let mut out = Output::new(&statement);
                out.line(format!(
                    "node {} is at final block {}, with {} blocks ordered after it; it will not \
                     vote in round {} again",
                    body.node,
                    body.last_final.height,
                    body.tail.len(),
                    body.round
                ));
                out.line(format!(
                    "written to {}; next: mesh30k node recover order",
                    path.display()
                ));
                Ok(out)
            }
            Self::Order(args) => args.run(),
            Self::Sign { file, key } => sign(session, &file, &key),
            Self::Apply { file, node } => {
                let signed: SignedRestart = read(&file)?;
                let tip = recovery::apply(&node.read()?, &signed)?;

                let Restart { epoch, round, .. } = &signed.command;
                let mut out =
                    Output::new(&json!({ "height": tip.height, "epoch": epoch, "round": round }));
                out.line(format!(
                    "this node will resume after block {} in epoch {}, round {}; start it: {}",
                    tip.height,
                    epoch,
                    round,
                    CommandLine::new("mesh30k node run --config").path(node.place.config_file()?)
                ));
                Ok(out)
            }
        }
    }
}

impl NodeArgs {
    pub(crate) fn read(&self) -> Result<Config> {
        let config = layers(Some(&self.place.config_file()?), &self.settings)?.finish()?;
        data_format::check(&config.node.data_dir)?;
        Ok(config)
    }
}

impl OrderArgs {
    fn run(self) -> Result<Output> {
        check_new(&self.out)?;

        let statements = self
            .statements
            .iter()
            .map(|path| read(path))
            .collect::<Result<Vec<SignedStatement>>>()?;
        let keep: Vec<NodeId> = self.keep.iter().copied().map(NodeId).collect();
        let until = TimeMs(wall_ms().saturating_add(self.duration.ms));
        let unsigned = recovery::order(&self.node.read()?, statements, &keep, until)?;

        let order = &unsigned.command;
        if order.validators.len() < 4 {
            announce(format!(
                "note: {} validators tolerate no Byzantine fault and {} crash; add validators by \
                 vote afterwards",
                order.validators.len(),
                if order.validators.len() < 3 {
                    "no"
                } else {
                    "at most one"
                }
            ));
        }

        create(&self.out, &serde_json::to_string_pretty(&unsigned)?)?;
        let mut out = Output::new(&unsigned);
        out.lines(describe(order));
        out.line(format!(
            "written to {}; next: {}",
            self.out.display(),
            CommandLine::new("mesh30k node recover sign").path(&self.out)
        ));
        Ok(out)
    }
}

fn sign(session: &Session, file: &Path, key: &str) -> Result<Output> {
    let mut signed: SignedRestart = read(file)?;
    let operators = signed.signers(TimeMs(wall_ms()))?.clone();
    for line in describe(&signed.command) {
        announce(line);
    }

    // The founder of a test network has no operator key besides its node's.
    let key = if key == OPERATOR_KEY
        && !session.is_stored(key)
        && session
            .public(NODE_KEY)
            .is_ok_and(|own| operators.keys.contains(&own))
    {
        NODE_KEY
    } else {
        key
    };

    let secret = session.unlock(key)?;
    if !operators.keys.contains(&secret.public()) {
        let base = signed.command.base.height;
        bail!("{key} is not an operator's key at block {base}; name one with --key");
    }
    if signed
        .signatures
        .iter()
        .any(|one| one.key == secret.public())
    {
        bail!("{} is already signed by {key}", file.display());
    }

    signed
        .signatures
        .push(secret.sign(&signed.command.signing_hash())?);
    replace(file, &serde_json::to_string_pretty(&signed)?)?;

    let mut out = Output::new(&signed);
    out.line(format!(
        "{} signatures; once there are enough, run on every node: {}",
        signed.signatures.len(),
        CommandLine::new("mesh30k node recover apply").path(file)
    ));
    Ok(out)
}

fn describe(order: &Restart) -> [String; 3] {
    let seats: Vec<String> = order
        .validators
        .0
        .iter()
        .map(|seat| seat.node.to_string())
        .collect();
    let stating_nodes: Vec<String> = order
        .statements
        .iter()
        .map(|one| one.statement.node.to_string())
        .collect();

    [
        format!(
            "chain {} resumes after final block {} ({})",
            order.context.chain, order.base.height, order.base.block
        ),
        format!(
            "in epoch {}, round {}, with validators {}",
            order.epoch,
            order.round,
            seats.join(", ")
        ),
        format!(
            "based on statements from validators {}; expires {}",
            stating_nodes.join(", "),
            order.valid_until
        ),
    ]
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<T> {
    read_json(
        path,
        FILE_BYTES_MAX,
        "a file written by `mesh30k node recover`",
    )
}
