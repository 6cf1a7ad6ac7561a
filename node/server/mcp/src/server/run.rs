//! The `run` tool, which runs a native job, a WASI program or an agent.

use std::collections::BTreeMap;
use std::path::Path;

use mesh30k_api::calls::{AgentAddress, CallProgram, CallRequest, Content, OwnerList};
use mesh30k_api::mesh::{FindParams, FoundRow};
use mesh30k_api::routes;
use mesh30k_api::status::Status;
use mesh30k_client::manifest::is_local_state;
use mesh30k_client::operations::FOUND_MAX;
use mesh30k_runtime::supervise::spawn_blocking;
use mesh30k_sandbox::{check_module_header, programs};
use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::Value;

use super::context::Context;
use super::directories::Directories;
use super::result;
use super::tool::Tool;
use crate::error::ToolError;
use crate::upstream::ToolApi;

/// Maximum total size of the local files of one call. In Base64, they fit in a request to the node.
const LOCAL_BYTES_MAX: usize = 40 << 20;
/// Maximum number of local files and directories in one call.
const LOCAL_PATHS_MAX: usize = 4_096;
/// Number of bytes that are read to recognise a WebAssembly module.
const HEADER_BYTES: usize = 1_024;

/// Run an installed command or a WebAssembly (WASI preview 1) program on the mesh, and return its
/// exit code, stdout, stderr and files. It is confined, and has no network. A WASI program finds
/// its input files in /in, and the files that it writes to /out are returned. A command uses in/
/// and out/ in its working directory instead, and its other files come back below job/. The
/// machine that runs it can read its input. A command is free, but your token must allow jobs. A
/// WASI program costs at most 1 FTNS plus fees. If `state` is still `working` after 25 seconds, call
/// `wait` with the `id`, and then `save`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Run {
    /// The name of a command that is installed on the mesh's machines, such as `sort` or `python3`.
    /// Or the local path of a .wasm file. Or a built-in example: `builtin:colstats` (arguments
    /// KEY_COLUMN VALUE_COLUMN; sums CSV from stdin by key) or `builtin:toolbox` (arguments
    /// `cat FILE`, `cp FROM TO`, `ls DIR` or `upper`). Or an agent, which takes only stdin and
    /// costs its price.
    program: Option<String>,
    /// A WASI module in Base64, instead of `program`.
    module_base64: Option<String>,
    /// The program's arguments, one per item, without the program's name. There is no shell.
    #[serde(default)]
    args: Vec<String>,
    /// Environment variables, each as NAME=VALUE.
    #[serde(default)]
    env: Vec<String>,
    /// Text for the program's stdin.
    stdin: Option<String>,
    /// The local path of a file for the program's stdin, instead of `stdin`.
    stdin_path: Option<String>,
    /// Local files or directories. Each appears in /in under its last name: `data/a.csv` is
    /// /in/a.csv. Local paths work only over stdio, in the directories that the user allows. A
    /// relative path starts in the first of them.
    #[serde(default)]
    paths: Vec<String>,
    /// Text files to put in /in, such as a script that you wrote.
    #[serde(default)]
    files: Vec<InlineFile>,
    /// A local directory in which to save the files from /out. It is created if needed, and no file
    /// is overwritten.
    out: Option<String>,
    /// Idempotency key: any unique string. A repeated call with the same key returns the first
    /// call's result at no cost.
    request_id: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct InlineFile {
    /// The file's relative path.
    pub(super) name: String,
    /// The content.
    pub(super) text: String,
}

impl Tool for Run {
    const IS_READ_ONLY: bool = false;

    async fn call(self, context: Context) -> Result<Value, ToolError> {
        let node = context.node.clone();
        let out = self.out.clone();
        let mut request = spawn_blocking("gateway", move || self.request(node))
            .await
            .map_err(ToolError::new)??;

        // A plain name with text input may mean an agent instead of a command.
        if let Some((address, input)) = request.program.as_ref().and_then(as_agent_call)
            && out.is_none()
            && let Some(agent) = find_agent(&context.node, address).await?
        {
            request = CallRequest {
                agent: Some(agent),
                input,
                request_id: request.request_id,
                ..CallRequest::default()
            };
        }

        result::of(context.complete(request).await?, context.node, out).await
    }
}

impl Run {
    fn request(self, node: ToolApi) -> Result<CallRequest, ToolError> {
        let mut input = Input {
            directories: node.directories(),
            files: BTreeMap::new(),
            bytes: 0,
            paths: 0,
        };
        // Check the output directory now, before the call costs anything.
        if let Some(out) = &self.out {
            input.directories.confine_directory(out.as_ref())?;
        }

        let module = match (self.program.as_deref(), self.module_base64) {
            (Some(name), None) => input.module(name)?,
            (None, Some(encoded)) => Some(Content::Base64(encoded)),
            _ => {
                return Err(ToolError::new(
                    "give exactly one of `program` and `module_base64`",
                ));
            }
        };

        let stdin = match (self.stdin, self.stdin_path) {
            (text, None) => Content::Text(text.unwrap_or_default()),
            (None, Some(path)) => input.read(path.as_ref())?,
            _ => return Err(ToolError::new("give only one of `stdin` and `stdin_path`")),
        };

        for path in &self.paths {
            input.add_tree(path.as_ref())?;
        }
        for InlineFile { name, text } in self.files {
            input.add(
                &Path::new("/in").join(name.strip_prefix("/in/").unwrap_or(&name)),
                Content::Text(text),
            )?;
        }

        let env = self
            .env
            .iter()
            .map(|text| parse_variable(text))
            .collect::<Result<_, _>>()?;
        let name = match self.program.as_deref() {
            Some(command) if module.is_none() => command,
            // The directory is left out, because the host sees the arguments.
            path => path
                .and_then(|path| path.rsplit(['/', ':']).next())
                .unwrap_or("program"),
        };
        let args = [name.to_owned()].into_iter().chain(self.args).collect();

        let program = CallProgram {
            module,
            args,
            env,
            stdin,
            files: input.files,
        };
        Ok(CallRequest {
            program: Some(program),
            request_id: self.request_id,
            ..CallRequest::default()
        })
    }
}

fn parse_variable(text: &str) -> Result<(String, String), ToolError> {
    let (name, value) = text.split_once('=').ok_or_else(|| {
        ToolError::new(format!(
            "`{text:.80}` in `env` must have the form NAME=VALUE"
        ))
    })?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Returns the name and the input of a command that could mean an agent, which takes only text on
/// stdin.
fn as_agent_call(program: &CallProgram) -> Option<(AgentAddress, String)> {
    let CallProgram {
        module: None,
        args,
        env,
        stdin,
        files,
    } = program
    else {
        return None;
    };
    let [name] = args.as_slice() else { return None };
    if !env.is_empty() || !files.is_empty() {
        return None;
    }
    let address = name.parse().ok()?;
    Some((
        address,
        String::from_utf8(stdin.clone().into_bytes().ok()?).ok()?,
    ))
}

/// Returns the agent that `address` stands for, or `None` if it is the name of a command.
///
/// A name without an owner stands only for an agent of this node. Otherwise somebody else could
/// attach an agent named `sh`, and get the scripts that are meant for that command.
async fn find_agent(
    node: &ToolApi,
    address: AgentAddress,
) -> Result<Option<AgentAddress>, ToolError> {
    if address.owners.is_some() {
        return Ok(Some(address));
    }

    let search = FindParams {
        name: Some(address.name.to_string()),
        n: Some(FOUND_MAX),
        ..FindParams::default()
    };
    let mut agents: Vec<FoundRow> = node.call(routes::FIND_AGENTS.query(&search)).await?;
    agents.retain(|row| row.name == Some(address.name) && row.skill.is_some());
    if agents.is_empty() {
        return Ok(None);
    }

    let status: Status = node.call(routes::STATUS).await?;
    let own = agents.iter().find(|row| Some(row.host) == status.node);
    Ok(own.map(|row| AgentAddress {
        name: address.name,
        owners: Some(OwnerList::only(row.owner)),
    }))
}

/// Collects a program's input files within the limits.
struct Input {
    directories: Directories,
    /// By path in the sandbox.
    files: BTreeMap<String, Content>,
    bytes: usize,
    paths: usize,
}

impl Input {
    /// Returns the WASI module that `program` names, or `None` if it names a command or an agent.
    /// As in `mesh30k run`, a plain word is a file only if that file is a module.
    fn module(&mut self, program: &str) -> Result<Option<Content>, ToolError> {
        if program.starts_with("builtin:") {
            let names = programs::BUILT_IN
                .map(|(name, _)| format!("builtin:{name}"))
                .join(" or ");
            let unknown = || {
                ToolError::new(format!(
                    "`{program:.80}` is not a built-in program; use {names}"
                ))
            };
            return Ok(Some(Content::new(
                programs::built_in(program).ok_or_else(unknown)?.1.to_vec(),
            )));
        }

        let header = self
            .directories
            .confine(program.as_ref())
            .ok()
            .and_then(|file| file.read(HEADER_BYTES).ok());
        // The node explains what is wrong with any other .wasm file.
        if header.is_some_and(|header| check_module_header(&header).is_ok())
            || program.ends_with(".wasm")
        {
            return self.read(program.as_ref()).map(Some);
        }
        if !programs::is_path(program) {
            return Ok(None);
        }

        let advice = "to run a command, give its name without a directory, and to run a script, \
            give its interpreter";
        match self.read(program.as_ref()) {
            Err(error) => Err(ToolError::new(format!("{error}; {advice}"))),
            Ok(_) => Err(ToolError::new(format!(
                "{program:.200} is not a WASI program; {advice}"
            ))),
        }
    }

    fn read(&mut self, path: &Path) -> Result<Content, ToolError> {
        let bytes = self
            .directories
            .confine(path)?
            .read(LOCAL_BYTES_MAX.saturating_sub(self.bytes));
        let bytes = bytes.map_err(|error| unreadable(path, error))?;
        self.bytes += bytes.len();
        if self.bytes > LOCAL_BYTES_MAX {
            let advice = "split the input, or ask your user to use `mesh30k run`";
            return Err(unreadable(
                path,
                format!("the files exceed the limit of {LOCAL_BYTES_MAX} bytes; {advice}"),
            ));
        }
        Ok(Content::new(bytes))
    }

    /// Adds a file, or all files below a directory, except for caches and the state of tools. The limit on paths also ends a cycle of
    /// symbolic links.
    fn add_tree(&mut self, path: &Path) -> Result<(), ToolError> {
        let mut pending = vec![(
            path.to_owned(),
            Path::new("/in").join(path.file_name().unwrap_or_default()),
        )];
        while let Some((local, guest)) = pending.pop() {
            self.paths += 1;
            if self.paths + pending.len() > LOCAL_PATHS_MAX {
                return Err(unreadable(
                    path,
                    format!("a call may have at most {LOCAL_PATHS_MAX} files; name fewer"),
                ));
            }

            let confined = self.directories.confine(&local)?;
            if confined.path().is_dir() {
                let mut names = confined
                    .list(LOCAL_PATHS_MAX)
                    .map_err(|error| unreadable(&local, error))?;
                // Any other entry that cannot be sent is an error, because the program would miss it.
                names.retain(|name| !is_local_state(&confined.path().join(name)));
                pending.extend(
                    names
                        .iter()
                        .map(|name| (confined.path().join(name), guest.join(name))),
                );
            } else {
                let content = self.read(&local)?;
                self.add(&guest, content)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, guest: &Path, content: Content) -> Result<(), ToolError> {
        let guest = guest.to_string_lossy();
        match self.files.insert(guest.to_string(), content) {
            None => Ok(()),
            Some(_) => Err(ToolError::new(format!(
                "two files would be {guest:.200}; name their directories instead"
            ))),
        }
    }
}

fn unreadable(path: &Path, reason: impl std::fmt::Display) -> ToolError {
    ToolError::new(format!(
        "cannot read {:.200}: {reason}",
        path.to_string_lossy()
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn directories_are_read_within_the_limits() {
        let home = tempfile::tempdir().unwrap();
        for directory in ["data/deep", "cycle", "large", "leak", "zarr"] {
            fs::create_dir_all(home.path().join(directory)).unwrap();
        }
        for file in ["data/a", "data/deep/b", "data/.DS_Store", "zarr/.zarray"] {
            fs::write(home.path().join(file), file).unwrap();
        }
        fs::File::create(home.path().join("large/a"))
            .unwrap()
            .set_len(1 << 40)
            .unwrap();
        std::os::unix::fs::symlink(".", home.path().join("cycle/again")).unwrap();
        std::os::unix::fs::symlink("/etc", home.path().join("leak/etc")).unwrap();
        let read = |path: &str| {
            let directories = Directories {
                allowed: vec![home.path().to_owned()],
                secret: Vec::new(),
            };
            let mut input = Input {
                directories,
                files: BTreeMap::new(),
                bytes: 0,
                paths: 0,
            };
            input
                .add_tree(path.as_ref())
                .map(|()| input.files.into_keys().collect::<Vec<_>>())
        };
        assert_eq!(read("data/").unwrap(), ["/in/data/a", "/in/data/deep/b"]);
        assert_eq!(read("data/deep/b").unwrap(), ["/in/b"]);
        for (path, words) in [
            ("cycle", "at most"),
            ("large", "exceed"),
            ("leak", "outside"),
            ("zarr", "hidden"),
            ("none", "No such"),
        ] {
            assert!(
                read(path).unwrap_err().to_string().contains(words),
                "{path}"
            );
        }
    }

    #[test]
    fn plain_word_is_a_file_only_if_that_is_a_module() {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("tool"), programs::TOOLBOX).unwrap();
        fs::write(home.path().join("sort"), "private notes").unwrap();
        let is_wasi = |program: &str| {
            let directories = Directories {
                allowed: vec![home.path().to_owned()],
                secret: Vec::new(),
            };
            let mut input = Input {
                directories,
                files: BTreeMap::new(),
                bytes: 0,
                paths: 0,
            };
            input.module(program).ok().map(|module| module.is_some())
        };
        assert_eq!(
            ["tool", "./tool", "builtin:toolbox"].map(is_wasi),
            [Some(true); 3]
        );
        assert_eq!(["sort", "python3.12", "g++"].map(is_wasi), [Some(false); 3]);
        assert_eq!(
            ["./sort", "/usr/bin/sort", "none.wasm", "builtin:none"].map(is_wasi),
            [None; 4]
        );
    }

    #[test]
    fn only_a_command_with_nothing_but_stdin_can_mean_an_agent() {
        let stdin = Content::Text("a".to_owned());
        let plain = CallProgram {
            args: vec!["sort".to_owned()],
            stdin,
            ..CallProgram::default()
        };
        assert_eq!(
            as_agent_call(&plain),
            Some(("sort".parse().unwrap(), "a".to_owned()))
        );
        for other in [
            CallProgram {
                args: vec!["sort".to_owned(), "-n".to_owned()],
                ..plain.clone()
            },
            CallProgram {
                env: [("A".to_owned(), String::new())].into(),
                ..plain.clone()
            },
            CallProgram {
                files: [("a".to_owned(), Content::default())].into(),
                ..plain.clone()
            },
            CallProgram {
                module: Some(Content::default()),
                ..plain
            },
        ] {
            assert_eq!(as_agent_call(&other), None);
        }
    }
}
