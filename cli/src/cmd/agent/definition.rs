//! The definition of an agent. It comes from the options of `agent attach`, or from the file of a
//! saved agent.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_agents_core::{AllowList, Allowed, Description, InputSchema};
use mesh30k_api::agents::{DEFINITION_BYTES_MAX, Declaration};
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{NetworkKind, Uftns};
use mesh30k_membership_core::agent_state::EnergySource;
use mesh30k_models::upstream::{API_KEY_VARIABLE, Found};
use mesh30k_models_core::calls::{ModelInfo, agent_name_of};
use mesh30k_runner::program::Program;
use mesh30k_runtime::private_file;
use mesh30k_text::{CommandLine, with_nearest};
use mesh30k_types::agent_name::AgentName;
use serde::{Deserialize, Serialize};
use toml::Spanned;

use crate::exit::UsageError;
use crate::output::note;

/// Lease duration. If this process sends no heartbeat for this long, the node reassigns the agent's
/// work.
const LEASE_MS: u64 = 15_000;
/// The default price on a public network. Agents in a private mesh are free by default.
const PUBLIC_PRICE: Uftns = Uftns(10_000);
pub(in crate::cmd) const TIMEOUT_S: u64 = 600;
pub(in crate::cmd) const TIMEOUT_S_MAX: u64 = 604_800;
/// Default number of slots for a model whose server does not report a number.
pub(in crate::cmd) const MODEL_SLOTS: u16 = 4;
/// Cap on a model's default number of slots. A node has 256 slots for all its agents.
const MODEL_SLOTS_MAX: u16 = 64;
const API_KEY_BYTES_MAX: u64 = 8 << 10;
const FILE_HEADER: &str = "# A saved agent. The node starts it, and restarts it when this file changes.\n\
                    # The keys match the options of `mesh30k agent attach`.\n";

/// An agent's backend (a program, a model or a person) and its settings, such as price and timeout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Definition {
    pub(super) description: Option<Description>,
    /// The schema as JSON text, because TOML has no `null`.
    pub(super) input_schema: Option<String>,
    /// The program and its arguments.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) command: Vec<String>,
    /// The program's working directory.
    pub(super) directory: Option<PathBuf>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) resident: bool,
    /// The agent subscribes to events.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) on_event: bool,
    pub(super) events_per_hour: Option<u32>,
    /// The program is an MCP server on stdio.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) mcp: bool,
    /// The MCP tools that have no effects, as for `--read-only`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) read_only: Vec<String>,
    pub(super) model: Option<String>,
    pub(super) server: Option<String>,
    pub(super) api_key_file: Option<PathBuf>,
    /// The model's context window in tokens, instead of the one that the server reports.
    pub(super) context: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) person: bool,
    /// The default is the owner for an MCP server and for a program on a public network, and anyone
    /// otherwise.
    pub(super) allow: Option<Vec<Allowed>>,
    /// Output checks, as for `--block` and `--flag`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) block: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) flag: Vec<String>,
    pub(super) skill: Option<Skill>,
    /// An amount of FTNS, as for `--price`.
    pub(super) price: Option<String>,
    /// An amount of FTNS, as for `--spend`.
    pub(super) spend: Option<String>,
    pub(super) slots: Option<u16>,
    pub(super) timeout_s: u64,
    pub(super) energy: EnergySource,
    /// The program inherits none of the node's variables.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) clear_environment: bool,
    /// Variables that the program gets in addition to those that it inherits. For a model, this may
    /// hold the API key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) environment: BTreeMap<String, String>,
}

impl Default for Definition {
    fn default() -> Self {
        Self {
            description: None,
            input_schema: None,
            command: Vec::new(),
            directory: None,
            resident: false,
            on_event: false,
            events_per_hour: None,
            mcp: false,
            read_only: Vec::new(),
            model: None,
            server: None,
            api_key_file: None,
            context: None,
            person: false,
            allow: None,
            block: Vec::new(),
            flag: Vec::new(),
            skill: None,
            price: None,
            spend: None,
            slots: None,
            timeout_s: TIMEOUT_S,
            energy: EnergySource::Grid,
            clear_environment: false,
            environment: BTreeMap::new(),
        }
    }
}

/// The reason why the text of a definition is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum DefinitionError {
    #[error("line {line}: {message}")]
    Syntax { line: usize, message: String },
    #[error("set exactly one of `command`, `model` and `person`")]
    NotOneKind,
    #[error("the `~` in `{0}` is not expanded; write an absolute path")]
    Tilde(&'static str),
    #[error("`resident` needs a `command`")]
    ResidentWithoutCommand,
    #[error("`mcp` needs a `command`, and cannot be combined with `resident` or `skill`")]
    McpCombination,
    #[error("a model or an MCP server cannot subscribe to events; remove `on_event`")]
    CannotSubscribe,
    #[error(
        "a plain --on-event program takes no tasks; remove --slots, or attach it again under \
         another name"
    )]
    ActionWithSlots,
    #[error("a person sees events only in a terminal, so --person --on-event cannot be saved")]
    SavedPersonOnEvent,
    #[error("`timeout_s` is {timeout_s}, but must be between 1 and {TIMEOUT_S_MAX}")]
    Timeout { timeout_s: u64 },
}

impl Definition {
    /// Reads the file of a saved agent.
    pub(super) fn read(file: &Path) -> Result<Self> {
        let text = mesh30k_text::read(file, DEFINITION_BYTES_MAX)?;
        Self::parse(&text)
            .map_err(|reason| UsageError(format!("{} is invalid: {reason}", file.display())).into())
    }

    /// Parses a definition. The error is one line, because `agent list` shows it.
    fn parse(text: &str) -> Result<Self, DefinitionError> {
        let definition: Self = toml::from_str(text).map_err(|error: toml::de::Error| {
            let before = error
                .span()
                .and_then(|span| text.get(..span.start))
                .unwrap_or_default();
            DefinitionError::Syntax {
                line: before.matches('\n').count() + 1,
                message: with_nearest(error.message()).replace('\n', " "),
            }
        })?;

        let kinds = [
            !definition.command.is_empty(),
            definition.model.is_some(),
            definition.person,
        ];
        if kinds.into_iter().filter(|is_set| *is_set).count() != 1 {
            return Err(DefinitionError::NotOneKind);
        }
        if definition.resident && definition.command.is_empty() {
            return Err(DefinitionError::ResidentWithoutCommand);
        }
        if definition.mcp
            && (definition.command.is_empty() || definition.resident || definition.skill.is_some())
        {
            return Err(DefinitionError::McpCombination);
        }
        if !(1..=TIMEOUT_S_MAX).contains(&definition.timeout_s) {
            return Err(DefinitionError::Timeout {
                timeout_s: definition.timeout_s,
            });
        }
        for (key, path) in [
            ("command", definition.command.first().map(Path::new)),
            ("directory", definition.directory.as_deref()),
            ("api_key_file", definition.api_key_file.as_deref()),
        ] {
            if path.is_some_and(|path| path.starts_with("~")) {
                return Err(DefinitionError::Tilde(key));
            }
        }
        definition.check_subscription(true)?;

        Ok(definition)
    }

    /// Checks that the agent can act on events, if it subscribes to them.
    pub(super) fn check_subscription(&self, is_saved: bool) -> Result<(), DefinitionError> {
        if !self.on_event {
            Ok(())
        } else if self.model.is_some() || self.mcp {
            Err(DefinitionError::CannotSubscribe)
        } else if self.person && is_saved {
            Err(DefinitionError::SavedPersonOnEvent)
        } else if !self.command.is_empty() && !self.resident && self.takes_tasks() {
            Err(DefinitionError::ActionWithSlots)
        } else {
            Ok(())
        }
    }

    /// Returns `false` for an agent that only acts on events.
    pub(super) fn takes_tasks(&self) -> bool {
        !self.on_event || self.person || self.slots.is_some_and(|slots| slots > 0)
    }

    /// Returns the text of the agent's file. It pins the program's path, working directory and
    /// variables, and a model server's API key, because the node may start in another environment.
    pub(super) fn to_file_text(&self) -> Result<String> {
        let mut saved = self.clone();
        if let Some(path) = saved.command.first_mut() {
            let located = Program::locate(path)?;
            *path = located
                .to_str()
                .with_context(|| format!("{} is not valid UTF-8", located.display()))?
                .to_owned();
            saved.directory =
                Some(std::env::current_dir().context("cannot read the working directory")?);
            saved.clear_environment = true;
            saved.environment = Program::inherited_variables(std::env::vars_os())?;
        }

        if let Some(file) = &mut saved.api_key_file {
            *file = std::path::absolute(&file)?;
        } else if let Some(key) = self.api_key()? {
            saved.environment.insert(API_KEY_VARIABLE.to_owned(), key);
        }

        let text = format!("{FILE_HEADER}{}", toml::to_string(&saved)?);
        if text.len() as u64 > DEFINITION_BYTES_MAX {
            let bytes = text.len();
            bail!(UsageError(format!(
                "the definition has {bytes} bytes; the limit is {DEFINITION_BYTES_MAX}; move the \
                 command into a script, or leave out large variables with `env -u NAME`"
            )));
        }
        Ok(text)
    }

    /// Returns a command with which a user can try the agent.
    pub(super) fn example_call(&self, name: AgentName) -> String {
        match self.model {
            Some(_) => format!("mesh30k chat --model {name}"),
            None if self.on_event => format!("mesh30k event broadcast --to {name} --in 5s"),
            None if self.mcp => "mesh30k plan actions".to_owned(),
            None => format!("mesh30k run {name} --text \"...\""),
        }
    }

    fn allow_list(&self, kind: NetworkKind) -> AllowList {
        match &self.allow {
            Some(callers) => AllowList(callers.clone()),
            None if self.mcp => AllowList::only_owner(),
            None if self.model.is_some() || self.person => AllowList::default(),
            None => AllowList::of_program(kind),
        }
    }

    pub(super) const fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_s)
    }

    pub(super) fn program(&self) -> Result<Option<Program>> {
        let found = self
            .command
            .split_first()
            .map(|(path, arguments)| Program::find(path, arguments))
            .transpose()?;
        let program = found.map(|program| program.with_environment(self.environment.clone()));
        Ok(if self.clear_environment {
            program.map(Program::without_inherited_variables)
        } else {
            program
        })
    }

    /// Returns whether several processes of the program can run at once, each for one call.
    pub(super) fn has_concurrent_runs(&self) -> bool {
        !self.command.is_empty()
            && !self.resident
            && !self.mcp
            && self.slots.is_some_and(|slots| slots > 1)
    }

    /// Looks up the model on its server, if the agent is a model.
    pub(super) fn find_model(&self) -> Result<Option<Found>> {
        let Some(wanted) = &self.model else {
            return Ok(None);
        };
        Ok(Some(Found::look_up(
            wanted,
            self.server.as_deref(),
            self.api_key()?.as_deref(),
        )?))
    }

    /// Returns the API key for `server`. Errors never quote it.
    fn api_key(&self) -> Result<Option<String>> {
        let key = match &self.api_key_file {
            _ if self.server.is_none() => return Ok(None),
            Some(file) => {
                if file
                    .metadata()
                    .is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o004 != 0)
                {
                    note(format_args!(
                        "Other users can read {}; run `{}`.",
                        file.display(),
                        CommandLine::new("chmod 600").path(file)
                    ));
                }
                mesh30k_text::read(file, API_KEY_BYTES_MAX)?
            }
            None => match self
                .environment
                .get(API_KEY_VARIABLE)
                .cloned()
                .or(std::env::var(API_KEY_VARIABLE).ok())
            {
                Some(key) if !key.is_empty() => key,
                _ => return Ok(None),
            },
        };

        let key = key.trim();
        if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
            let source = self
                .api_key_file
                .as_deref()
                .unwrap_or(Path::new(API_KEY_VARIABLE))
                .display();
            bail!(UsageError(format!(
                "{source} must contain only the API key, as one word of ASCII characters"
            )));
        }
        Ok(Some(key.to_owned()))
    }

    /// Returns what the node must know about the agent. `kind` selects the default price, and
    /// `found` is the result of [`Self::find_model`].
    pub(super) fn declaration(
        &self,
        name: AgentName,
        kind: NetworkKind,
        found: Option<&Found>,
    ) -> Result<Declaration> {
        let default_skill = if self.model.is_some() {
            Skill::Infer
        } else if self.person {
            Skill::Review
        } else {
            Skill::default()
        };

        let price = self
            .price
            .as_deref()
            .map(str::parse::<Uftns>)
            .transpose()
            .context("invalid price")?;
        let spend = self
            .spend
            .as_deref()
            .map(str::parse::<Uftns>)
            .transpose()
            .context("invalid spending limit")?;

        let skill = self.skill.unwrap_or(default_skill);
        let slots = found.map_or(1, |found| {
            found
                .facts
                .slots
                .unwrap_or(MODEL_SLOTS)
                .min(MODEL_SLOTS_MAX)
        });

        // Clients address the model by its ID, unless the owner gave the agent a different name.
        let id = self
            .model
            .clone()
            .filter(|id| agent_name_of(id) == Ok(name))
            .unwrap_or_else(|| name.to_string());
        let model = match found {
            Some(found) if skill == Skill::Infer => Some(ModelInfo {
                id,
                kind: found.facts.kind,
                file: None,
                context_tokens: self.context.or(found.facts.context_tokens),
                parameters: found.facts.parameters,
                state: found.facts.state,
                abilities: found.facts.abilities,
            }),
            _ => None,
        };

        Ok(Declaration {
            tools: Vec::new(),
            name,
            description: self.description.clone(),
            input_schema: self
                .input_schema
                .as_deref()
                .map(str::parse::<InputSchema>)
                .transpose()?,
            skill,
            price_uftns: price.unwrap_or_else(|| default_price(kind)),
            slots: if self.takes_tasks() {
                self.slots.unwrap_or(slots)
            } else {
                0
            },
            on_event: self.on_event,
            events_per_hour: self.events_per_hour,
            lease_ms: LEASE_MS,
            timeout_ms: (!self.resident).then_some(self.timeout_s.saturating_mul(1_000)),
            energy: self.energy,
            allow: self.allow_list(kind),
            checks: super::checks::parse(&self.block, &self.flag)?,
            spend_uftns: spend.unwrap_or_default(),
            model,
            fingerprint: None,
        })
    }
}

/// Returns who may call the agent that is saved in `file`. Without a list, it assumes the wider
/// default, that of a private mesh.
pub(in crate::cmd) fn saved_allow_list(file: &Path) -> Result<AllowList> {
    Ok(Definition::read(file)?.allow_list(NetworkKind::Private))
}

/// Lets only the owner call the agent that is saved in `file`. Keeps its comments and layout.
pub(in crate::cmd) fn restrict_to_owner(file: &Path) -> Result<()> {
    const OWNER: &str = r#"["owner"]"#;

    #[derive(Deserialize)]
    struct Located {
        allow: Option<Spanned<Vec<Allowed>>>,
    }

    let mut text = mesh30k_text::read(file, DEFINITION_BYTES_MAX)?;
    let located: Located = toml::from_str(&text)?;
    match located.allow {
        Some(callers) => text.replace_range(callers.span(), OWNER),
        // Insert the key after the leading comments. At the end of the file, it could become part
        // of a TOML table.
        None => {
            let lines = text.split_inclusive('\n');
            let comments = lines.take_while(|line| line.starts_with('#'));
            let start: usize = comments.map(str::len).sum();
            text.insert_str(start, &format!("allow = {OWNER}\n"));
        }
    }
    Ok(private_file::replace(file, text.as_bytes())?)
}

/// Returns an agent's price if its owner sets none.
pub(in crate::cmd) const fn default_price(kind: NetworkKind) -> Uftns {
    if kind.is_work_paid() {
        PUBLIC_PRICE
    } else {
        Uftns::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_file_pins_the_program_and_keeps_its_arguments() {
        let command = ["sh", "-c", "echo \"$1\" '''\n\\"]
            .map(str::to_owned)
            .to_vec();
        let given = Definition {
            command,
            price: Some("0.5".to_owned()),
            ..Definition::default()
        };
        let saved = Definition::parse(&given.to_file_text().unwrap()).unwrap();
        assert!(
            Path::new(&saved.command[0]).is_absolute() && saved.environment.contains_key("PATH"),
            "{saved:?}"
        );
        assert_eq!(
            (&saved.command[1..], &saved.price),
            (&given.command[1..], &given.price)
        );
        assert_eq!(saved.directory, std::env::current_dir().ok());
    }

    #[test]
    fn invalid_file_is_explained_in_one_line() {
        for (text, words) in [
            ("", "exactly one of"),
            ("person = true\nmodel = 'm'", "exactly one of"),
            ("command = ['~/bin/a']", "the `~` in `command`"),
            (
                "model = 'm'\napi_key_file = '~/key'",
                "the `~` in `api_key_file`",
            ),
            ("person = true\nresident = true", "needs a `command`"),
            ("person = true\nmcp = true", "`mcp` needs a `command`"),
            ("person = true\ntimeout_s = 0", "between 1 and"),
            (
                "person = true\nalow = ['owner']",
                "line 2: unknown field `alow` (did you mean `allow`?)",
            ),
            (
                "command = ['a']\non_event = true\nslots = 1",
                "takes no tasks",
            ),
            ("model = 'm'\non_event = true", "cannot subscribe"),
            ("person = true\non_event = true", "only in a terminal"),
            (
                "person = true\ndescription = ''",
                "the description has 0 bytes",
            ),
            ("command = [", "line 1"),
        ] {
            let reason = Definition::parse(text).unwrap_err().to_string();
            assert!(
                reason.contains(words) && !reason.contains('\n'),
                "{text}: {reason}"
            );
        }
    }

    #[test]
    fn mcp_server_allows_only_the_owner_by_default() {
        let definition = Definition::parse("command = ['server']\nmcp = true").unwrap();
        let declared = definition
            .declaration("a".parse().unwrap(), NetworkKind::Private, None)
            .unwrap();
        assert_eq!(declared.allow.0, [Allowed::Owner]);
    }

    #[test]
    fn program_starts_as_private_on_a_public_network() {
        let is_open = |text: &str| {
            let definition = Definition::parse(text).unwrap();
            [NetworkKind::Private, NetworkKind::Public]
                .map(|kind| definition.allow_list(kind).allows_anyone())
        };
        assert_eq!(is_open("command = ['cat']"), [true, false]);
        for text in [
            "command = ['cat']\nallow = ['anyone']",
            "model = 'm'",
            "person = true",
        ] {
            assert_eq!(is_open(text), [true, true], "{text}");
        }
    }

    #[test]
    fn restriction_changes_only_the_allow_list() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("poet.toml");

        for (before, after) in [
            (
                "# mine\nperson = true\n[environment]\nallow = 'x'\n",
                "# mine\nallow = [\"owner\"]\nperson = true\n[environment]\nallow = 'x'\n",
            ),
            (
                "person = true\nallow = [\n  'owner',\n  'anyone',\n] # friends\n",
                "person = true\nallow = [\"owner\"] # friends\n",
            ),
        ] {
            std::fs::write(&file, before).unwrap();
            assert!(saved_allow_list(&file).unwrap().allows_others());

            restrict_to_owner(&file).unwrap();
            assert_eq!(std::fs::read_to_string(&file).unwrap(), after);
            assert!(!saved_allow_list(&file).unwrap().allows_others());
        }
    }

    #[test]
    fn agents_are_free_by_default_only_in_a_private_mesh() {
        let price = |text: &str, kind| {
            Definition::parse(text)
                .unwrap()
                .declaration("a".parse().unwrap(), kind, None)
                .unwrap()
                .price_uftns
        };
        assert_eq!(price("person = true", NetworkKind::Public), PUBLIC_PRICE);
        assert_eq!(price("person = true", NetworkKind::Private), Uftns(0));
        assert_eq!(
            price("person = true\nprice = '2'", NetworkKind::Private),
            Uftns(2_000_000)
        );
    }
}
