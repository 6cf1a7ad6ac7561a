//! The arguments of `mesh30k run`, and their translation into a task.

mod after;
pub(super) mod answers;
mod consent;
mod host_paths;
pub(super) mod image;
pub(super) mod job_args;
mod local_files;
mod locale;
pub(crate) mod payer;
mod unsent;
mod variables;

use std::fs;
use std::num::NonZeroU32;
use std::path::{self, Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use mesh30k_api::tasks::{
    MAX_COST_DEFAULT, Minimum, Origin, Prefer, Program, TaskOptions, TaskSpec, Verify, check_name,
};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{Hash, NodeId, Purpose, Uftns};
use serde::de::DeserializeOwned;

use self::answers::Answers;
use self::job_args::JobArgs;
use self::local_files::{Finder, LocalFiles};
pub(crate) use self::unsent::Unsent;
use super::delivery::output_dir::{Consent, OutputDir};
use super::forward::{Listeners, PortMapping};
use super::input::array::Array;
use super::input::source::{Kind, Restriction, Source, native_hint};
use super::input::template::{CommandLine, Placeholder};
use super::input::tree::{MountArg, Root, hashes};
use super::input::{Division, Input, OwnPipe, Renewal, hazards};
use super::record::origin::Sending;
use super::{lookup, via};
use crate::output::note;
use crate::session::Session;
use crate::when::Span;

/// Arguments of `mesh30k run`.
#[derive(Args)]
pub(crate) struct Request {
    /// A .wasm file, URL#HASH, a blob hash, a published program or an attached agent (NAME or
    /// NAME@ACCOUNT), a skill (infer or review), or one of the examples builtin:toolbox and
    /// builtin:colstats. Omit it to run a native command.
    #[arg(required_unless_present = "args")]
    program: Option<String>,
    /// Catches a command line without `--`, in order to explain the mistake.
    #[arg(hide = true)]
    misplaced: Vec<String>,
    /// The native command with its arguments, or the arguments of PROGRAM.
    #[arg(last = true)]
    args: Vec<String>,
    /// Save the files that the program writes to out/ (WebAssembly: /out) in this directory, or
    /// with --project, all files.
    ///
    /// All other files that a native job creates or changes go to
    /// ~/.local/share/mesh30k-results/ID/.
    #[arg(long = "out", short = 'o', value_name = "DIR", value_parser = crate::files::directory)]
    output: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
    /// Print the task's id and return at once; continue with `task wait`.
    #[arg(long, conflicts_with_all = ["overwrite", "keep_names"])]
    detach: bool,
    /// Let this always-on member keep the task, so that it continues while your machine is off.
    ///
    /// The member sees the inputs and secrets. Its owner agrees once, with
    /// `mesh30k node token add YOU --member`.
    #[arg(long, value_name = "MEMBER", conflicts_with_all = ["local", "key"], help_heading = "Placement")]
    via: Option<String>,
    /// Name the task. Commands accept the name in place of the id, and take your newest task with
    /// it.
    #[arg(long, value_parser = |name: &str| check_name(name).map(|()| name.to_owned()))]
    name: Option<String>,
    /// Start when this task has succeeded, with the files that it has written; can be repeated.
    ///
    /// Its out/ appears under the name of its --out, or else as in/. If it does not succeed, this
    /// task is cancelled.
    #[arg(long, value_name = "TASK", value_parser = lookup::parse)]
    after: Vec<String>,
    /// With --after, also start if those tasks have failed, with the files of the parts that have
    /// succeeded.
    #[arg(long, requires = "after")]
    allow_failed: bool,
    #[command(flatten)]
    input: Input,
    #[command(flatten)]
    job: JobArgs,
    #[command(flatten)]
    placement: Placement,
    #[command(flatten)]
    payment: Payment,
}

#[derive(Args)]
struct Placement {
    /// Run only on this node.
    #[arg(long, conflicts_with_all = ["host", "remote"], help_heading = "Placement")]
    local: bool,
    /// Run only on other nodes.
    #[arg(long, conflicts_with = "host", help_heading = "Placement")]
    remote: bool,
    /// Run only on the node with this ID or member name; can be repeated.
    #[arg(long, value_name = "NODE", help_heading = "Placement")]
    host: Vec<String>,
    /// Never run on the node with this ID or member name; can be repeated.
    #[arg(long, value_name = "NODE", help_heading = "Placement")]
    exclude_host: Vec<String>,
    /// Run at most this many parts at once, on all hosts together.
    #[arg(long, value_name = "N", value_parser = at_least_one, help_heading = "Placement")]
    #[arg(conflicts_with_all = ["all", "together", "nodes"])]
    max_running: Option<NonZeroU32>,
    /// Start no more parts once this many have failed.
    ///
    /// Running parts finish, and all results are kept. `task retry --failed` then runs the failed
    /// parts and the remaining ones, and counts from zero.
    #[arg(long, value_name = "N", value_parser = at_least_one, help_heading = "Placement")]
    #[arg(conflicts_with_all = ["all", "together", "nodes"])]
    max_fails: Option<NonZeroU32>,
    /// Run once on every member, or on every agent with this name, and label each line of the
    /// output.
    ///
    /// Members that are offline are reported, and are waited for only with --timeout. --out gets a
    /// directory for each.
    #[arg(long, conflicts_with_all = ["each", "array", "split"], help_heading = "Placement")]
    all: bool,
    /// With --all, compare the outputs, and print only the one that two thirds of all parts agree
    /// on.
    ///
    /// It compares stdout and the returned files, byte for byte. A part that fails or is offline
    /// counts against the majority. Any difference is logged; see `mesh conflict list`.
    #[arg(
        long,
        requires = "all",
        conflicts_with = "min",
        help_heading = "Placement"
    )]
    compare: bool,
    /// Start all parts at one instant, once their hosts are ready, and print the measured spread.
    #[arg(long, help_heading = "Placement")]
    together: bool,
    /// With --all or --together, require only this many parts to start and succeed, such as 7 or
    /// 90% [default: 100%]
    #[arg(long, value_name = "N|PERCENT", help_heading = "Placement")]
    min: Option<Minimum>,
    /// Choose hosts by this goal; `green` means the lowest carbon intensity.
    #[arg(long, default_value = "fast", value_parser = prefer_parser())]
    #[arg(help_heading = "Placement")]
    prefer: Prefer,
    /// Fail the task if it has not finished after this time, such as 90s or 2h.
    #[arg(long, value_name = "DURATION", help_heading = "Placement")]
    timeout: Option<Span>,
    /// Wait for cleaner power, but finish within this time, such as 12h; implies --prefer green.
    ///
    /// The task reserves time for its --timeout, and waits for at most half of the rest.
    #[arg(
        long,
        value_name = "DURATION",
        conflicts_with = "prefer",
        help_heading = "Placement"
    )]
    within: Option<Span>,
    /// Run every part, even if its result is cached.
    #[arg(long, help_heading = "Placement")]
    rerun: bool,
}

#[derive(Args)]
struct Payment {
    /// Key that pays [default: the node's account]
    #[arg(long, help_heading = "Payment")]
    key: Option<String>,
    /// Spend at most this much on the whole task, excluding transaction fees [default: 10]
    #[arg(long, value_name = "FTNS", help_heading = "Payment")]
    max_cost: Option<Uftns>,
    /// Choose which parts this node runs again to check them
    /// [default: never in a private mesh, else sampled]
    #[arg(long, value_parser = one_of::<Verify>(&["always", "sampled", "never"]))]
    #[arg(help_heading = "Placement")]
    verify: Option<Verify>,
    /// Purpose of the task, which sets its priority on a busy host [default: general-research]
    ///
    /// A job for luxury or proof-of-work gives way to all others. In an emergency, a job with
    /// --checkpoint gives way to disaster-response.
    /// On a public network, a purpose ranks above the default only after reviewers have attested it
    /// for the account. `mesh30k market carbon declare --help` lists the values.
    #[arg(long, help_heading = "Placement")]
    purpose: Option<Purpose>,
}

/// Tells the user how other work preempts a job whose purpose has less than the default priority.
fn note_preemption(spec: &TaskSpec, purpose: Purpose) {
    if !purpose.is_below_default() {
        return;
    }

    let effect = match &spec.program {
        Program::Native(native) if spec.may_restart() && native.checkpoint.is_some() => {
            "stops for other work, and continues later from its checkpoint"
        }
        Program::Native(_) if spec.may_restart() => {
            "stops for other work, and starts again from the beginning; --checkpoint DIR keeps its \
             progress"
        }
        Program::Wasm(_) if spec.may_restart() => "gives way to other work, and runs later",
        _ => "starts only when no other work waits",
    };
    note(format_args!("a job for {purpose} {effect}"));
}

/// A task that is ready to submit: its blobs are in the node, and the node may pay for it.
pub(crate) struct Prepared {
    pub(super) client: ApiClient,
    pub(super) spec: TaskSpec,
    pub(super) is_detached: bool,
    pub(super) consent: Consent,
    pub(super) ports: Vec<PortMapping>,
    /// The local ends of `ports`, unless the task is detached.
    pub(super) listeners: Listeners,
    /// Set if the task gets its stdin while it runs.
    pub(super) stdin: Option<OwnPipe>,
    pub(crate) unsent: Unsent,
}

/// The program and the parts that a task's command gives now. Its blobs are in the node.
pub(super) struct Code {
    pub(super) spec: TaskSpec,
    pub(super) unsent: Unsent,
    pub(super) renewal: Renewal,
}

impl Prepared {
    /// Returns what is needed to ask about the task after it has run.
    pub(crate) fn handle(&self) -> (ApiClient, Hash) {
        (self.client.clone(), self.spec.id)
    }
}

impl Request {
    /// Takes the environment from a native command such as `.venv/bin/python` or `uv run`.
    pub(crate) fn infer_environment(&mut self) -> Result<()> {
        if self.program.is_none() {
            self.job.infer_environment(&mut self.args)?;
        }
        Ok(())
    }

    /// Checks the arguments, stores the program and the input in the node, and authorises the
    /// payment.
    pub(crate) fn prepare(&mut self, session: &Session) -> Result<Prepared> {
        let typed = crate::ARGUMENTS.iter().skip(1);
        let arguments = typed.map(|word| word.to_string_lossy().into_owned());
        let typed = Origin {
            arguments: arguments.collect(),
            ..Origin::default()
        };
        self.prepare_for(session, None, typed)
    }

    /// Stores the program again, for a retry of the task that `keeper` has. `typed` has the
    /// arguments from which this request was parsed.
    pub(super) fn rebuild(
        &mut self,
        session: &Session,
        keeper: &ApiClient,
        after: &[Hash],
        typed: Origin,
    ) -> Result<Code> {
        // A name may stand for a newer task by now.
        self.after = after.iter().map(Hash::to_string).collect();

        // The task keeps its placement and its payer, and this command forwards no port.
        self.detach = true;
        self.payment.purpose = None;
        let renewal = self.input.keep_streams();

        self.infer_environment()?;
        let Prepared { spec, unsent, .. } = self.prepare_for(session, Some(keeper), typed)?;
        Ok(Code {
            spec,
            unsent,
            renewal,
        })
    }

    /// With a `keeper`, the task exists, so this leaves out the options that a retry cannot change.
    fn prepare_for(
        &mut self,
        session: &Session,
        keeper: Option<&ApiClient>,
        typed: Origin,
    ) -> Result<Prepared> {
        let source = self.source(session)?;
        let kind = source.kind();
        self.check_options(kind)?;
        let mut earlier_rows = Vec::new();
        for name in &mut self.after {
            let (client, task) = match lookup::find(session, name) {
                // A task keeps the files of its dependencies after the node has forgotten them.
                Err(_) if keeper.is_some() => continue,
                found => found?,
            };
            *name = task.id.to_string();
            earlier_rows.extend(after::local_rows(&client, &task)?);
        }
        let listeners = if self.detach {
            Listeners::default()
        } else {
            Listeners::bind(&self.job.port)?
        };

        let output = self.output.as_deref().map(path::absolute).transpose()?;
        let created_dir = output
            .as_deref()
            .and_then(|dir| dir.ancestors().take_while(|dir| !dir.exists()).last());
        let created_dir = typed.created_dir.as_deref().map(Path::new).or(created_dir);
        let output_dir = self.checked_output_dir()?;
        let canonical_output = self.output.as_ref().map(fs::canonicalize).transpose()?;

        let mut selection = self.input.selection(
            self.job.project || !self.job.mount.is_empty(),
            canonical_output,
        )?;
        let root = Root::find(self.job.project)?;
        selection.cache = hashes::load(&root.top);
        let mut decisions = self.job.decisions()?;
        decisions.excluded.extend(earlier_rows);
        if root.is_project {
            Answers::load(&root.top)?.add_to(&mut decisions);
        }
        let division = match self.job.nodes {
            Some(count) => {
                Division::Ranks(Array((0..count).map(|rank| rank.to_string()).collect()))
            }
            None => self
                .input
                .division(kind, &selection, &decisions, &self.args)?,
        };
        let line = self.command_line(kind, &division)?;

        // Find the local files and the variables that the job gets.
        let finder = Finder {
            request: self,
            kind,
            root: &root,
            division: &division,
            selection: &selection,
            created_dir,
        };
        let mut files = finder.find(&decisions)?;
        let client = match keeper {
            Some(client) => client.clone(),
            None => self.client(session, &source)?,
        };
        let image = self.job.image.store(&client)?;
        let image_name = image.as_ref().map(|image| image.pinned.clone());
        if kind == Kind::Native {
            let unsent = self.job.unsent_variables(&root, image.as_ref());
            let approved = finder.settle(&mut files, decisions, unsent)?;
            self.job.pass_variables(approved);
        }
        let LocalFiles {
            mut mounts,
            part_files,
            notices,
        } = files;
        for notice in notices {
            note(notice);
        }

        // A stranger's host could read what a job gets, so these jobs need named hosts.
        if kind == Kind::Native
            && self.placement.remote
            && !client.status()?.kind.is_membership_closed()
        {
            bail!(
                "with --remote, any stranger could read this job's inputs and forge its results; \
                 name hosts with --host"
            );
        }
        let secrets = self.job.secrets(&root)?;
        if !secrets.is_empty()
            && self.placement.remote
            && !client.status()?.kind.is_membership_closed()
        {
            bail!(
                "with --remote, any stranger could read this task's secrets; name hosts with --host"
            );
        }

        let wallet = self
            .payment
            .key
            .as_deref()
            .map(|key| session.wallet(key))
            .transpose()?;
        // The collector saves the results of a task that records this directory.
        let saves_files = kind == Kind::Native || output_dir.is_some() || self.detach;
        let work_dir = if saves_files {
            std::env::current_dir()?.to_str().map(str::to_owned)
        } else {
            None
        };
        let (columns, key_columns) = division.sweep_columns(&self.args);
        let options = TaskOptions {
            columns,
            key_columns,
            output_dir,
            work_dir,
            secrets,
            ..match keeper {
                Some(_) => TaskOptions::default(),
                None => self.options(session, &client)?,
            }
        };

        let mut spec = TaskSpec {
            options,
            ..source.store(&client)?
        };
        let placeholders =
            self.job
                .apply(&client, &mut spec.program, &line.shared, &mut mounts, image)?;
        let mut sent = mounts.take_sent();
        // With --detach or --via, the task must not depend on this command once it is submitted.
        let stays = !self.detach && client.via().is_none();
        let mut stdin = None;
        spec.parts.clear();
        if stays && matches!(division, Division::Whole) && spec.can_stream_stdin() {
            stdin = self.input.store_pipe(&client, &line, &mut spec)?;
        }
        if spec.parts.is_empty() {
            spec.parts = self
                .input
                .store(&client, &division, kind, &line, &root, &mut sent)?;
        }
        part_files.store(&client, &mut spec.parts, &mut sent)?;

        // Record where the code came from. A call to an agent has none.
        if let (Source::File(path), Program::Wasm(program)) = (&source, &spec.program) {
            sent.add_content(path, program.module);
        }
        if kind != Kind::Agent {
            let sending = Sending {
                arguments: typed.arguments,
                created_dir,
                current: root.current(),
                is_project: root.is_project,
                files: sent,
                named: mounts.requested(),
                image: image_name,
            };
            spec.options.origin = Some(Box::new(sending.store(&client, &spec)?));
        }
        hashes::save(&root.top, &selection.cache);

        spec.check()?;
        host_paths::check(&client, &mut spec, mounts.outer_paths())?;

        if let Some(purpose) = self.payment.purpose {
            payer::note_unattested(&client, wallet.as_ref(), purpose)?;
            note_preemption(&spec, purpose);
        }
        if let Some(wallet) = &wallet {
            spec.options.mandate = payer::mandate(
                wallet,
                spec.id,
                self.payment.max_cost.unwrap_or(MAX_COST_DEFAULT),
            )?;
        }

        Ok(Prepared {
            client,
            spec,
            is_detached: self.detach,
            consent: self.consent,
            ports: self.job.port.clone(),
            listeners,
            stdin,
            unsent: Unsent {
                placeholders,
                project: root.is_project.then_some(root.top),
            },
        })
    }

    /// Returns a client for the node that will keep the task.
    fn client(&self, session: &Session, source: &Source) -> Result<ApiClient> {
        let named = self
            .via
            .as_deref()
            .map(|name| session.node(name))
            .transpose()?;
        let Some(member) = via::choose(session, named, &self.after)? else {
            return session.home_node();
        };

        if self.placement.local || self.payment.key.is_some() {
            bail!(
                "--local and --key do not work with --via; first run `mesh30k task wait`, and \
                 remove --after"
            );
        }
        if source.kind() == Kind::Agent || matches!(source, Source::Blob(_) | Source::Published(_))
        {
            bail!(
                "--via works only for a native command, or a WebAssembly file or URL; remove --via"
            );
        }

        via::connect(session, member)
    }

    fn source(&self, session: &Session) -> Result<Source> {
        let Some(program) = &self.program else {
            return Ok(Source::Native(
                self.args
                    .first()
                    .context("name a command after `--`")?
                    .clone(),
            ));
        };
        let source = Source::parse(session, program)?;
        match self.misplaced.first() {
            None => Ok(source),
            Some(word) if source.kind() == Kind::Wasm => {
                bail!("unexpected argument `{word}`; put the arguments of {program} after `--`")
            }
            Some(word) => bail!(
                "unexpected argument `{word}`. {}",
                native_hint(program, &self.misplaced)
            ),
        }
    }

    /// Fails for an option that this kind of program would ignore.
    fn check_options(&self, kind: Kind) -> Result<()> {
        let Payment {
            key,
            max_cost,
            verify,
            ..
        } = &self.payment;
        let own: [Restriction; 6] = [
            ("arguments", !self.args.is_empty(), Kind::JOBS),
            ("--out", self.output.is_some(), Kind::JOBS),
            ("--key", key.is_some(), Kind::PAID),
            (
                "--max-cost",
                max_cost.is_some() && !self.job.models,
                Kind::PAID,
            ),
            (
                "--verify",
                verify.is_some_and(|verify| verify != Verify::Never),
                &[Kind::Wasm],
            ),
            self.input.restriction(),
        ];

        let mut restrictions = own.into_iter().chain(self.job.restrictions());
        let Some((option, _, kinds)) =
            restrictions.find(|(_, is_given, kinds)| *is_given && !kinds.contains(&kind))
        else {
            return Ok(());
        };

        if let Some(name) = &self.program
            && kind == Kind::Agent
            && kinds.contains(&Kind::Native)
        {
            let hint = native_hint(name, &self.args);
            bail!(
                "`{name}` is neither a file nor a published program (see \
                 `mesh30k market list --kind program`), so it names {kind}, which takes only \
                 stdin, and no {option}. {hint}"
            );
        }

        let kinds: Vec<_> = kinds.iter().map(Kind::to_string).collect();
        bail!(
            "{option} applies only to {}, but this is {kind}; remove {option}",
            kinds.join(" or ")
        )
    }

    /// Parses the program's arguments, and checks them against the parts.
    fn command_line(&self, kind: Kind, division: &Division) -> Result<CommandLine> {
        let line = division.command_line(&self.args)?;
        if kind == Kind::Native && line.shared.is_empty() {
            bail!(
                "all parts must start the same command; to run each file, use `-- sh {{}}` or \
                 `-- env {{}}`"
            );
        }
        self.job.check_variables(division.columns())?;

        let drafts = division.drafts(kind);
        let is_repeated = matches!(division, Division::Array(_))
            && drafts.len() > 1
            && !line.uses(Placeholder::Index);
        if is_repeated && !self.placement.together && (kind == Kind::Wasm || self.job.idempotent) {
            bail!(
                "all parts of the array would have the same result; put {{index}} into an \
                 argument, as a seed"
            );
        }

        let module = self
            .program
            .iter()
            .map(|program| program.trim_end_matches(".wasm").to_owned());
        let words: Vec<String> = module.chain(self.args.iter().cloned()).collect();
        hazards::check_injection(&words, division.columns(), &drafts)?;
        if self.output.is_some() {
            hazards::check_collisions(&self.args, division.columns(), &drafts)?;
        }
        Ok(line)
    }

    /// Creates the output directory, checks that it is writable, and returns its absolute path.
    fn checked_output_dir(&self) -> Result<Option<String>> {
        let Some(dir) = &self.output else {
            return Ok(None);
        };
        if dir.to_string_lossy().contains('{') && !dir.exists() {
            bail!(
                "--out is one directory for all parts, so it takes no placeholder; put that into \
                 the program's arguments"
            );
        }
        OutputDir::prepare(dir)?;
        let absolute = path::absolute(dir)?;
        Ok(Some(
            absolute
                .to_str()
                .context("the path of --out is not valid UTF-8")?
                .to_owned(),
        ))
    }

    /// Returns the local paths that the job does not see under the same name.
    fn read_now(&self) -> Vec<&Path> {
        self.input
            .paths()
            .chain(self.job.mount.iter().filter_map(MountArg::renamed))
            .collect()
    }

    fn options(&self, session: &Session, client: &ApiClient) -> Result<TaskOptions> {
        Ok(TaskOptions {
            name: self.name.clone(),
            after: after::find(client, &self.after, self.allow_failed, &self.read_now())?,
            allow_failed: self.allow_failed,
            at_most_once: false,
            all: self.placement.all,
            compare: self.placement.compare,
            together: self.placement.together || self.job.nodes.is_some(),
            minimum: self.placement.min,
            hosts: self.placement.hosts(session, client)?,
            excluded_hosts: self.placement.excluded_hosts(session, client)?,
            max_running: self.placement.max_running,
            max_fails: self.placement.max_fails,
            prefer: self.placement.prefer,
            timeout_ms: self.placement.timeout.map(|span| span.ms),
            within_ms: self.placement.within.map(|span| span.ms),
            no_cache: self.placement.rerun,
            verify: self.payment.verify,
            max_cost_uftns: self.payment.max_cost,
            purpose: self.payment.purpose,
            ..TaskOptions::default()
        })
    }
}

impl Placement {
    fn hosts(&self, session: &Session, client: &ApiClient) -> Result<Vec<NodeId>> {
        if self.local {
            return Ok(vec![payer::node_id(client)?]);
        }
        nodes(session, &self.host)
    }

    fn excluded_hosts(&self, session: &Session, client: &ApiClient) -> Result<Vec<NodeId>> {
        let mut hosts = nodes(session, &self.exclude_host)?;
        if self.remote {
            hosts.push(payer::node_id(client)?);
        }
        Ok(hosts)
    }
}

/// Resolves node IDs and member names.
pub(super) fn nodes(session: &Session, names: &[String]) -> Result<Vec<NodeId>> {
    names.iter().map(|name| session.node(name)).collect()
}

fn at_least_one(text: &str) -> Result<NonZeroU32, &'static str> {
    text.parse().or(Err("use a whole number of at least 1"))
}

/// Parses an enum by its JSON name, and lists `names` in the help.
pub(super) fn one_of<T>(names: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(names)
        .try_map(|name: String| serde_json::from_value::<T>(name.into()))
}

/// Parses the value of `--prefer`.
pub(crate) fn prefer_parser() -> impl TypedValueParser<Value = Prefer> {
    one_of::<Prefer>(&["fast", "cheap", "green"])
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};
    use mesh30k_client::blobs::Selection;
    use mesh30k_client::manifest::Decisions;

    use super::*;

    fn parse(line: &str) -> Result<Request> {
        let command = Request::augment_args(Command::new("run").no_binary_name(true));
        Ok(Request::from_arg_matches(
            &command.try_get_matches_from(line.split_whitespace())?,
        )?)
    }

    fn check(kind: Kind, line: &str) -> Result<CommandLine> {
        let request = parse(line)?;
        request.check_options(kind)?;
        request.command_line(
            kind,
            &request.input.division(
                kind,
                &Selection::default(),
                &Decisions::default(),
                &request.args,
            )?,
        )
    }

    #[test]
    fn command_without_a_program_is_native() {
        for line in [
            "--each videos/ --out small/ --cpus 4 -- ffmpeg -i {} out/{name}.mp4",
            "--environment environment.yml --array 1-500 --memory 8GiB --time 2h -- python \
             simulate.py --seed {index}",
            "--gpus 1 --mount data/ --detach -- python train.py",
        ] {
            let request = parse(line).unwrap();
            assert!(
                request.program.is_none() && request.misplaced.is_empty(),
                "{line}"
            );
            request.check_options(Kind::Native).unwrap();
        }
        assert!(parse("").is_err() && parse("--cpus 1 --").is_err());
        assert_eq!(parse("python train.py").unwrap().misplaced, ["train.py"]);
    }

    #[test]
    fn single_part_keeps_all_braces() {
        assert_eq!(
            check(Kind::Native, "-- xargs -I{} {{}}").unwrap().shared,
            ["xargs", "-I{}", "{{}}"]
        );
    }

    #[test]
    fn what_would_be_ignored_is_refused() {
        for (kind, line, words) in [
            (Kind::Agent, "ffmpeg -- -i x", "-- ffmpeg -i x"),
            (Kind::Agent, "writer --out results", "no --out"),
            (Kind::Agent, "writer --array 1-2", "no --array"),
            (Kind::Wasm, "a.wasm --cpus 2", "only to a native job"),
            (Kind::Wasm, "a.wasm --array 1-2 -- random", "same result"),
            (
                Kind::Wasm,
                "a.wasm --split lines -- echo {}",
                "{{}} for the text {}",
            ),
            (Kind::Native, "--fuel 1 -- true", "remove --fuel"),
            (Kind::Native, "--verify sampled -- true", "remove --verify"),
            (
                Kind::Native,
                "--array 1-2 --env SEED={index} -- true",
                "env NAME={index}",
            ),
            (Kind::Native, "--array 1-2 -- step{index}", "same command"),
            (
                Kind::Native,
                "--split csv --record-lines 2 -- cat",
                "--split lines",
            ),
        ] {
            let error = check(kind, line).unwrap_err().to_string();
            assert!(error.contains(words), "{line}: {error}");
        }
    }
}
