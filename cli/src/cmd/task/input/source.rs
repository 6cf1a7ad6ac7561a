//! The `PROGRAM` argument: where a task's program comes from.

use std::fmt;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use mesh30k_agents_core::names::{HostList, OwnerList};
use mesh30k_api::mesh::FindParams;
use mesh30k_api::routes;
use mesh30k_api::tasks::{AgentQuery, NativeProgram, Pool, Program, TaskSpec};
use mesh30k_client::ApiClient;
use mesh30k_client::fetch::fetch;
use mesh30k_client::operations::FOUND_MAX;
use mesh30k_client::tasks::{agent_task, task, wasm_task};
use mesh30k_home::config::running::data_home;
use mesh30k_ledger::types::Hash;
use mesh30k_sandbox::{check_module_header, programs};
use mesh30k_text::{CommandLine, nearest};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::job::{JobError, MODULE_BYTES_MAX, Mount};
use sha2::{Digest as _, Sha256};
use url::Url;

use crate::exit::UsageError;
use crate::files::replace;
use crate::member_names::{nodes_of, owners_of};
use crate::output::note;
use crate::published::Published;
use crate::session::Session;
use crate::web_url::WebUrl;

/// Number of bytes that are read to recognise a WebAssembly module.
const HEADER_BYTES: u64 = 1_024;
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// A program, as the user names it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A local file with a valid WebAssembly header.
    File(PathBuf),
    /// The name and module of a program that is part of this binary.
    BuiltIn(&'static str, &'static [u8]),
    Url(Url, Checksum),
    Blob(Hash),
    Published(Published),
    Agent(AgentQuery),
    /// The command of a native job.
    Native(String),
}

/// The kind of a program, which decides the options that apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Native,
    Wasm,
    Agent,
}

/// An option's name, whether the user gave it, and the kinds of program to which it applies.
pub(crate) type Restriction = (&'static str, bool, &'static [Kind]);

impl Kind {
    /// The kinds that have arguments and files.
    pub(crate) const JOBS: &[Self] = &[Self::Native, Self::Wasm];
    /// The kinds that can cost money.
    pub(crate) const PAID: &[Self] = &[Self::Wasm, Self::Agent];
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Native => "a native job",
            Self::Wasm => "a WebAssembly program",
            Self::Agent => "an attached agent",
        })
    }
}

/// The expected hash of a download.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checksum {
    Blake3(Hash),
    Sha256(Hash),
}

impl Source {
    /// Resolves the argument. Only a name needs the node, because a published program takes
    /// precedence over an agent.
    pub(crate) fn parse(session: &Session, text: &str) -> Result<Self> {
        if let Some(url) = WebUrl::parse(text)? {
            return Ok(with_checksum(url)?);
        }
        if text.starts_with("builtin:") {
            let found = programs::built_in(text).map(|(name, module)| Self::BuiltIn(name, module));
            let names = programs::BUILT_IN
                .map(|(name, _)| format!("builtin:{name}"))
                .join(" or ");
            return Ok(found.ok_or_else(|| {
                UsageError(format!("`{text}` is not a built-in program; use {names}"))
            })?);
        }

        let path = Path::new(text);
        // An attached agent often has the name of its script, so a plain word is a file only if
        // that file is a module.
        let is_path = programs::is_path(text) || (text.contains('.') && path.is_file());
        match check_file(path) {
            Ok(()) => return Ok(Self::File(path.to_owned())),
            Err(error) if is_path && path.is_file() && !text.ends_with(".wasm") => {
                let command = if text.contains('/') {
                    text.to_owned()
                } else {
                    format!("./{text}")
                };
                bail!("{error:#}. {}", native_hint(&command, &[]));
            }
            Err(error) if is_path => return Err(error),
            Err(_) => {}
        }

        if let Ok(hash) = text.parse() {
            return Ok(Self::Blob(hash));
        }

        let (name, owner) = match text.split_once('@') {
            Some((name, owner)) => (name, Some(owner)),
            None => (text, None),
        };
        let mut query = AgentQuery {
            skill: name.parse().ok(),
            ..AgentQuery::default()
        };
        if query.skill.is_none() {
            let hint = native_hint(text, &[]);
            query.name = Some(name.parse().map_err(|_| {
                UsageError(format!(
                    "`{text}` is not a file, a URL, a blob hash or a name. {hint}"
                ))
            })?);
        }
        query
            .check()
            .map_err(|error| UsageError(error.to_string()))?;

        match owner.map(|owners| owners_of(session, owners)).transpose()? {
            None => {}
            Some(OwnerList::Any) => query.pool = Some(Pool::Any),
            Some(list) if list.account().is_some() => query.owner = list.account(),
            Some(OwnerList::Named(owners)) => {
                let hosts = HostList::try_from(nodes_of(session, &owners)?)?;
                query.pool = Some(Pool::Listed(hosts));
            }
        }
        if query.pool.is_some() {
            return Ok(Self::Agent(query));
        }

        if let Some(name) = query.name
            && let Some(program) = Published::find(&session.home_client()?, name, query.owner)?
        {
            return Ok(Self::Published(program));
        }
        Ok(Self::Agent(query))
    }

    pub(crate) const fn kind(&self) -> Kind {
        match self {
            Self::Native(_) => Kind::Native,
            Self::Agent(_) => Kind::Agent,
            Self::File(_)
            | Self::BuiltIn(..)
            | Self::Url(..)
            | Self::Blob(_)
            | Self::Published(_) => Kind::Wasm,
        }
    }

    /// Stores the module in the node, if there is one. Returns a task without parts, whose only
    /// argument is the file name without `.wasm`. A published program gets its directory as the
    /// first mount.
    pub(crate) fn store(&self, client: &ApiClient) -> Result<TaskSpec> {
        let (name, module) = match self {
            Self::Agent(query) => return Ok(agent_task(*query, &[])),
            Self::Native(command) => return Ok(native_task(command)),
            Self::File(path) => (
                file_name(&path.to_string_lossy()),
                client.put_blob_file(path)?,
            ),
            Self::BuiltIn(name, module) => ((*name).to_owned(), client.put_blob_bytes(module)?),
            Self::Url(url, checksum) => (
                file_name(url.path()),
                store_download(client, url.as_str(), *checksum)?,
            ),
            Self::Blob(hash) => {
                let missing = || {
                    format!(
                        "the node has no blob {hash}; store the module with `mesh30k node blob put`"
                    )
                };
                (hash.short(), stored(client, hash)?.with_context(missing)?)
            }
            Self::Published(published) => {
                let mut task =
                    wasm_task(published.name.as_str(), published.fetch(client)?, &[], &[]);
                if let Program::Wasm(program) = &mut task.program {
                    program.mounts.push(Mount {
                        path: "/".to_owned(),
                        tree: published.directory,
                    });
                }
                return Ok(task);
            }
        };

        let task = wasm_task(
            name.strip_suffix(".wasm").unwrap_or(&name),
            module,
            &[],
            &[],
        );
        Ok(TaskSpec {
            label: name,
            ..task
        })
    }
}

fn native_task(command: &str) -> TaskSpec {
    let program = NativeProgram {
        args: vec![command.to_owned()],
        ..NativeProgram::default()
    };
    task(file_name(command), Program::Native(program), &[])
}

/// Returns a sentence that shows how to run `command` as a native job.
pub(crate) fn native_hint(command: &str, args: &[String]) -> String {
    let run = CommandLine::new("mesh30k run [OPTIONS] --")
        .arg(command)
        .args(args);
    format!("To run a native program, put it after `--`: {run}")
}

/// Suggests what the user meant, after the node has found no agent for `program`.
pub(crate) fn missing_agent_hint(client: &ApiClient, program: &Program) -> Option<String> {
    let Program::Agent(AgentQuery {
        name: Some(wanted), ..
    }) = program
    else {
        return None;
    };
    let wanted = wanted.to_string();

    // The caller reports the node's refusal, with or without a hint.
    let cheapest = client.sellers(None).ok()?;
    let by_name = FindParams {
        name: Some(wanted.clone()),
        n: Some(FOUND_MAX),
        ..FindParams::default()
    };
    let namesakes = client.call(routes::FIND_AGENTS.query(&by_name)).ok()?;

    let names: Vec<_> = cheapest
        .into_iter()
        .chain(namesakes)
        .filter_map(|row| Some(row.name?.to_string()))
        .collect();
    if names.contains(&wanted) {
        return None;
    }
    Some(match nearest(&wanted, names.iter().map(String::as_str)) {
        Some(name) => format!("Did you mean the agent `{name}`?"),
        None => native_hint(&wanted, &[]),
    })
}

fn with_checksum(url: WebUrl) -> Result<Source, UsageError> {
    let fragment = url.fragment.unwrap_or_default();
    let url = url.address;
    let checksum = match fragment.strip_prefix("sha256=") {
        Some(digits) => digits.to_ascii_lowercase().parse().map(Checksum::Sha256),
        None => fragment.to_ascii_lowercase().parse().map(Checksum::Blake3),
    };

    checksum.map(|checksum| Source::Url(url.clone(), checksum)).map_err(|_| {
        UsageError(format!(
            "the URL needs a hash of 64 hexadecimal digits, so that the download can be verified; \
             write {url}#sha256=HEX with the publisher's checksum, or {url}#HEX with the output of \
             b3sum"
        ))
    })
}

fn file_name(path: &str) -> String {
    path.rsplit('/').next().unwrap_or(path).to_owned()
}

/// Fails unless `path` is a regular file that starts like a WebAssembly module, and is not too
/// large.
pub(crate) fn check_file(path: &Path) -> Result<()> {
    let shown = path.display();
    let metadata = fs::metadata(path).with_context(|| format!("cannot read {shown}"))?;
    if !metadata.is_file() {
        bail!("{shown} is not a regular file; name a .wasm file");
    }
    if metadata.len() > MODULE_BYTES_MAX {
        bail!(
            "cannot run {shown}: {}",
            JobError::ModuleTooLarge(metadata.len())
        );
    }

    let mut header = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEADER_BYTES).read_to_end(&mut header));
    read.with_context(|| format!("cannot read {shown}"))?;
    Ok(check_module_header(&header)
        .map_err(|error| UsageError(format!("cannot run {shown}: {error}")))?)
}

/// Returns the blob with this hash, if the node has it.
fn stored(client: &ApiClient, hash: &Hash) -> Result<Option<BlobRef>> {
    Ok(client.find_blob(hash)?)
}

/// Downloads a module into the node, unless the node already has it.
fn store_download(client: &ApiClient, url: &str, checksum: Checksum) -> Result<BlobRef> {
    let blob_hash = match checksum {
        Checksum::Blake3(hash) => Some(hash),
        Checksum::Sha256(sha256) => alias_file(&sha256)
            .ok()
            .and_then(|file| mesh30k_text::read(&file, 64).ok())
            .and_then(|text| text.parse().ok()),
    };
    if let Some(hash) = blob_hash
        && let Some(blob) = stored(client, &hash)?
    {
        return Ok(blob);
    }

    let blob = client.put_blob_bytes(&download(url, checksum)?)?;
    if let Checksum::Sha256(sha256) = checksum {
        // Without the alias, the next run only downloads the module again.
        drop(alias_file(&sha256).and_then(|file| replace(&file, &blob.hash.to_string())));
    }
    Ok(blob)
}

/// Returns the file that records the blob hash of a verified download with this SHA-256 hash.
fn alias_file(sha256: &Hash) -> Result<PathBuf> {
    let dir = data_home()?.join("sha256");
    fs::create_dir_all(&dir)?;
    Ok(dir.join(sha256.to_string()))
}

fn download(url: &str, checksum: Checksum) -> Result<Vec<u8>> {
    note(format_args!("downloading {url}"));
    let bytes = fetch(url, MODULE_BYTES_MAX, DOWNLOAD_TIMEOUT)?;

    let (algorithm, expected, found) = match checksum {
        Checksum::Blake3(expected) => ("BLAKE3", expected, Hash::of(&bytes)),
        Checksum::Sha256(expected) => ("SHA-256", expected, Hash(Sha256::digest(&bytes).into())),
    };
    if found != expected {
        bail!(
            "{url} has the {algorithm} hash {found}, not {expected}; check the URL and the hash \
             (#HEX is BLAKE3, and #sha256=HEX is SHA-256)"
        );
    }

    check_module_header(&bytes).map_err(|error| anyhow!("cannot run {url}: {error}"))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_needs_a_complete_hash() {
        let url = "https://example.org/a.wasm";
        let hash = Hash([0xab; 32]);
        let parsed = |fragment: &str| {
            let url = WebUrl::parse(&format!("{url}{fragment} "))
                .unwrap()
                .unwrap();
            with_checksum(url).map_err(|error| error.0)
        };
        assert_eq!(
            parsed(&format!("#{hash}")),
            Ok(Source::Url(url.parse().unwrap(), Checksum::Blake3(hash)))
        );
        assert_eq!(
            parsed(&format!("#sha256={hash}")),
            Ok(Source::Url(url.parse().unwrap(), Checksum::Sha256(hash)))
        );
        for fragment in ["", "#", "#abab", "#sha256="] {
            assert!(
                parsed(fragment).unwrap_err().contains("a.wasm#sha256=HEX"),
                "{fragment}"
            );
        }
    }
}
