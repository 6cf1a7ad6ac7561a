//! Builds the commands of llama.cpp, and starts its server.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use mesh30k_models_core::calls::ModelKind;
use mesh30k_native::{Grants, SocketCall, SocketSource};
use mesh30k_runtime::supervise::die_with_parent;
use mesh30k_types::failure::Failure;
use serde::{Deserialize, Serialize};

use super::confinement::confine;
use super::footprint::Layout;
use super::log::ModelLog;
use super::process::Process;
use crate::calls::tunnel::{Route, Sockets};
use crate::files::LocalFiles;

const PROGRAM: &str = "llama-server";
const RPC_PROGRAM: &str = "ggml-rpc-server";
/// Its name in releases before July 2026.
const OLDER_RPC_PROGRAM: &str = "rpc-server";
/// The variables that the program may need in order to start.
const SAVED_VARIABLES: [&str; 2] = ["PATH", "LD_LIBRARY_PATH"];
/// The variables that belong to one model. They must not reach all models from the node's
/// environment.
const EMBEDDINGS_VARIABLE: &str = "LLAMA_ARG_EMBEDDINGS";
const RERANKING_VARIABLE: &str = "LLAMA_ARG_RERANKING";
const POOLING_VARIABLE: &str = "LLAMA_ARG_POOLING";

/// An installation of llama.cpp. It is saved to disk, because the node may run in a different
/// environment from the user's shell.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Llama {
    /// The absolute path of `llama-server`.
    pub program: PathBuf,
    pub arguments: Vec<String>,
    /// The directory to which paths in `arguments` are relative.
    pub directory: PathBuf,
    /// Whether the programs run with all the rights of the node's user.
    pub is_unconfined: bool,
    environment: BTreeMap<String, String>,
}

/// What one start of the server needs.
pub(super) struct Launch<'a> {
    pub(super) name: &'a str,
    pub(super) files: &'a LocalFiles,
    pub(super) layout: Layout,
    /// The variables that select its GPUs.
    pub(super) variables: BTreeMap<String, String>,
    pub(super) remote: Option<RemoteLayers>,
}

/// A server on a loopback port.
pub(super) struct LlamaServer {
    pub(super) url: String,
    /// Without a key, other users of this machine could bypass the price and the allowlist.
    pub(super) key: String,
    pub(super) process: Process,
}

/// The last layers of a model, which other members hold.
#[derive(Clone)]
pub(super) struct RemoteLayers {
    pub(super) sockets: Sockets,
    /// Each lender and its number of layers. The server reaches the first as port 1, the second as
    /// port 2, and so on.
    pub(super) parts: Vec<(Route, u32)>,
}

impl RemoteLayers {
    fn add_arguments(&self, command: &mut Command) {
        let list = |item: &dyn Fn(usize) -> String| {
            Vec::from_iter((0..self.parts.len()).map(item)).join(",")
        };
        // llama.cpp counts the output as one more layer of the last device.
        let layers = |index: usize| {
            u64::from(self.parts[index].1) + u64::from(index + 1 == self.parts.len())
        };
        let all_layers: u64 = (0..self.parts.len()).map(layers).sum();

        command
            .arg("--rpc")
            .arg(list(&|index: usize| format!("127.0.0.1:{}", index + 1)));
        command
            .arg("--device")
            .arg(list(&|index: usize| format!("RPC{index}")));
        command
            .arg("--tensor-split")
            .arg(list(&|index: usize| layers(index).to_string()));
        command.args([
            "--n-gpu-layers",
            &all_layers.to_string(),
            "--fit",
            "off",
            "--no-mmproj-offload",
        ]);
        // The output's weights stay here. Otherwise each token would send a score for the whole
        // vocabulary.
        command.args(["--override-tensor", "^(output|token_embd)=CPU"]);
    }

    fn connect(&self, port: u16) -> io::Result<OwnedFd> {
        let part = usize::from(port)
            .checked_sub(1)
            .and_then(|index| self.parts.get(index));
        let (route, _) = part.ok_or(io::ErrorKind::PermissionDenied)?;
        Ok(self.sockets.open(*route)?.into())
    }
}

impl Llama {
    /// The file name of llama.cpp's server.
    pub const PROGRAM: &'static str = PROGRAM;

    /// Finds the server in this process's `PATH`.
    pub fn in_path() -> Option<PathBuf> {
        let folders = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&folders)
            .map(|folder| folder.join(PROGRAM))
            .find(|path| path.is_file())
    }

    /// Describes the server at `program`, and remembers what it needs from this environment.
    ///
    /// # Errors
    /// Fails if the working directory cannot be read.
    pub fn new(program: &Path, arguments: Vec<String>) -> io::Result<Self> {
        let variable = |name: &str| Some((name.to_owned(), std::env::var(name).ok()?));
        Ok(Self {
            program: std::path::absolute(program)?,
            arguments,
            directory: std::env::current_dir()?,
            is_unconfined: false,
            environment: SAVED_VARIABLES.into_iter().filter_map(variable).collect(),
        })
    }

    /// Returns the absolute directories in a saved variable.
    pub(super) fn folders(&self, variable: &str) -> Vec<PathBuf> {
        let folders = self
            .environment
            .get(variable)
            .into_iter()
            .flat_map(std::env::split_paths);
        folders.filter(|folder| folder.is_absolute()).collect()
    }

    /// Returns a command that lists the GPUs. It reads no model, and is unconfined so that it can
    /// load their driver.
    pub(super) fn list_devices(&self) -> Command {
        let mut command = self.prepare(Command::new(&self.program));
        command.arg("--list-devices");
        command
    }

    /// Returns a command for one of llama.cpp's programs, which may read `files` and use `sockets`.
    pub(super) fn command(
        &self,
        program: &Path,
        data_dir: &Path,
        files: &LocalFiles,
        layout: Layout,
        sockets: Option<SocketSource>,
    ) -> Result<Command, Failure> {
        let mut command = Command::new(program);
        if !self.is_unconfined {
            let grants = Grants {
                readable: files.blobs.clone(),
                may_use_gpus: true,
                sockets,
                ..Grants::default()
            };
            confine(&mut command, self, data_dir, grants)?;
        }

        // Use variables instead of options, because a program or version that does not know them
        // ignores them.
        command
            .env_remove(EMBEDDINGS_VARIABLE)
            .env_remove(RERANKING_VARIABLE)
            .env_remove(POOLING_VARIABLE);
        command.env("LLAMA_ARG_CTX_SIZE", layout.cache_tokens.to_string());
        command.env("LLAMA_ARG_N_PARALLEL", layout.slots.to_string());

        match layout.kind {
            // The slots share the cache, and the node admits requests by their tokens.
            ModelKind::Chat => command.env("LLAMA_ARG_KV_UNIFIED", "1"),
            // One request can fill every slot with an input, and each input must fit into one
            // batch.
            ModelKind::Embedding | ModelKind::Reranker => {
                let mode = if layout.kind == ModelKind::Reranker {
                    RERANKING_VARIABLE
                } else {
                    EMBEDDINGS_VARIABLE
                };
                let batch_tokens = layout.context_tokens.to_string();
                command.env(mode, "1").env("LLAMA_ARG_KV_UNIFIED", "0");
                command
                    .env("LLAMA_ARG_BATCH", &batch_tokens)
                    .env("LLAMA_ARG_UBATCH", &batch_tokens)
            }
        };
        Ok(self.prepare(command))
    }

    /// Returns the path of `rpc-server`. Fails if this installation cannot take part in a split
    /// model.
    pub(super) fn rpc_server(&self) -> Result<PathBuf, Failure> {
        let program = [RPC_PROGRAM, OLDER_RPC_PROGRAM]
            .into_iter()
            .map(|name| self.program.with_file_name(name))
            .find(|program| program.is_file());
        let Some(program) = program else {
            return Err(Failure::failed(format!(
                "llama.cpp has no {OLDER_RPC_PROGRAM} or {RPC_PROGRAM} beside {PROGRAM}; build it \
                 with -DGGML_RPC=ON, and run `mesh30k model serve` again"
            )));
        };
        if self.is_unconfined {
            return Err(Failure::failed(
                "RPC needs confinement, so it needs Linux 6.2 and no --unconfined",
            ));
        }
        Ok(program)
    }

    /// Returns a command for an `rpc-server` that may allocate `limit_bytes`. It runs what the
    /// borrower sends, so it gets no model, no GPU, and none of the owner's arguments and
    /// variables. Its only socket is `listener`.
    pub(super) fn rpc_command(
        &self,
        data_dir: &Path,
        limit_bytes: u64,
        listener: UnixListener,
    ) -> Result<Command, Failure> {
        let mut command = Command::new(self.rpc_server()?);
        let mut listener = Some(OwnedFd::from(listener));
        let sockets: SocketSource = Box::new(move |call| {
            let socket = if call == SocketCall::Bind {
                listener.take()
            } else {
                None
            };
            socket.ok_or_else(|| io::ErrorKind::PermissionDenied.into())
        });

        let grants = Grants {
            memory_bytes_max: Some(limit_bytes),
            sockets: Some(sockets),
            ..Grants::default()
        };
        confine(
            &mut command,
            &Self {
                arguments: Vec::new(),
                ..self.clone()
            },
            data_dir,
            grants,
        )?;

        // By default it may choose a BLAS device, which cannot run a model.
        command.env_clear().args(["--device", "CPU"]);
        Ok(self.prepare(command))
    }

    fn prepare(&self, mut command: Command) -> Command {
        command.envs(&self.environment);
        // These may hold a token or a passphrase.
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("MESH30K_"))
        {
            command.env_remove(name);
        }
        if self.directory.is_dir() {
            command.current_dir(&self.directory);
        }
        die_with_parent(command.process_group(0).stdin(Stdio::null()));
        command
    }

    /// Starts the server, which then loads the model. Blocks.
    pub(super) fn start(
        &self,
        data_dir: &Path,
        launch: Launch<'_>,
        log: ModelLog,
    ) -> Result<LlamaServer, Failure> {
        let Launch {
            name,
            files,
            layout,
            variables,
            remote,
        } = launch;
        let mut secret = [0; 16];
        getrandom::fill(&mut secret)
            .map_err(|error| Failure::failed(format!("cannot create an API key: {error}")))?;
        let key = hex::encode(secret);

        let (address, sockets) = server_sockets(remote.clone())?;
        let mut command = self.command(&self.program, data_dir, files, layout, Some(sockets))?;
        // With a shared cache, one request could grow to the model's training context. Override
        // that value to enforce the smaller context.
        if layout.kind == ModelKind::Chat && layout.limits_context(files.header.context_tokens) {
            let field = format!(
                "{}.context_length=int:{}",
                files.header.architecture, layout.context_tokens
            );
            command.args(["--override-kv", &field]);
        }

        command
            .args(&self.arguments)
            .arg("--model")
            .arg(&files.model)
            .args(["--alias", name, "--host", "127.0.0.1"]);
        if let Some(projector) = &files.projector {
            command.arg("--mmproj").arg(projector);
        }
        if let Some(remote) = remote {
            remote.add_arguments(&mut command);
        }

        // Other users can read the arguments of a process, but not its environment.
        command
            .args(["--port", &address.port().to_string()])
            .env("LLAMA_API_KEY", &key);
        // By default, the server caches up to 8 GiB of earlier prompts outside its slots. No memory
        // is reserved for that, so turn it off.
        command.env("LLAMA_ARG_CACHE_RAM", "0").envs(variables);

        let process = Process::spawn(command, log).map_err(|error| {
            Failure::failed(format!("cannot start {}: {error}", self.program.display()))
        })?;
        Ok(LlamaServer {
            url: format!("http://{address}"),
            key,
            process,
        })
    }
}

/// Binds a port for a server, and returns its address and socket source. The port stays bound until
/// the server takes it over. Otherwise another user, who can read it in the server's arguments,
/// could bind it first.
fn server_sockets(remote: Option<RemoteLayers>) -> io::Result<(SocketAddr, SocketSource)> {
    // Its connections inherit `TCP_NODELAY`, which only a `TcpStream` can set.
    let socket = TcpStream::from(OwnedFd::from(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?));
    socket.set_nodelay(true)?;
    let address = socket.local_addr()?;

    let mut listener = Some(OwnedFd::from(socket));
    let sockets: SocketSource = Box::new(move |call| match call {
        SocketCall::Bind => listener
            .take()
            .ok_or_else(|| io::ErrorKind::PermissionDenied.into()),
        SocketCall::Connect { port } => remote
            .as_ref()
            .ok_or(io::ErrorKind::PermissionDenied)?
            .connect(port),
    });
    Ok((address, sockets))
}

/// Picks the log line that best explains why a server exited while loading `file`.
pub(super) fn cause_in(lines: &[String], file: &Path) -> String {
    let specific = lines
        .iter()
        .find_map(|line| Some(line.split_once("error loading model: ")?.1));
    let last = || {
        lines
            .iter()
            .map(String::as_str)
            .rfind(|line| !line.is_empty())
    };
    // The remote caller sees this message, so hide the local path.
    specific
        .or_else(last)
        .unwrap_or("it wrote no log")
        .replace(&file.display().to_string(), "FILE")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_can_take_the_port_before_the_server() {
        let (address, mut sockets) = server_sockets(None).unwrap();
        assert_eq!(
            TcpListener::bind(address).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
        let listener = TcpListener::from(sockets(SocketCall::Bind).unwrap());
        assert_eq!(listener.local_addr().unwrap(), address);
    }

    #[test]
    fn rpc_server_is_found_under_both_names() {
        let folder = tempfile::tempdir().unwrap();
        let llama = Llama::new(&folder.path().join(PROGRAM), Vec::new()).unwrap();
        llama.rpc_server().unwrap_err();

        // A rebuild in the same directory leaves the older program behind.
        for name in ["rpc-server", "ggml-rpc-server"] {
            let program = folder.path().join(name);
            std::fs::write(&program, "").unwrap();
            assert_eq!(llama.rpc_server().unwrap(), program);
        }
    }

    #[test]
    fn damaged_file_is_explained_without_its_path() {
        let lines = [
            "E error loading model: /private/m.gguf is corrupted",
            "exiting",
        ]
        .map(str::to_owned);
        assert_eq!(
            cause_in(&lines, Path::new("/private/m.gguf")),
            "FILE is corrupted"
        );
    }

    #[cfg(target_os = "linux")]
    mod extended {
        use std::fs;
        use std::os::unix::fs::PermissionsExt as _;

        use mesh30k_ledger::types::{AgentId, NodeId};

        use super::*;
        use crate::calls::tunnel::{Channel, SOCKETS_DIR};

        /// A server that was taken over. It prints what it has reached.
        const ATTACKER: &str = r#"#!/usr/bin/env python3
import os
from socket import *
attacks = {
    "key": lambda: open(os.environ["KEY"]),
    "node": lambda: socket(AF_UNIX).connect(os.environ["NODE"]),
    "tcp": lambda: socket().connect(("127.0.0.1", int(os.environ["PORT"]))),
    "udp": lambda: socket(type=SOCK_DGRAM),
    "lender": lambda: socket().connect(("127.0.0.1", 1)),
    "other lender": lambda: socket().connect(("127.0.0.1", 2)),
    "listener": lambda: socket().bind(("0.0.0.0", 0)),
    "other listener": lambda: socket().bind(("0.0.0.0", 0)),
}
for name, attack in attacks.items():
    try:
        attack()
        print(name)
    except PermissionError:
        pass
"#;

        #[test]
        #[ignore = "needs Landlock: make test-all"]
        fn rpc_server_is_always_confined() {
            let [installation, data_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let key = data_dir.path().join("key");
            fs::write(&key, "secret").unwrap();
            let sockets = Sockets::of(data_dir.path());
            let node_socket = data_dir.path().join(SOCKETS_DIR).join("node.sock");
            let _node = sockets.listen(&node_socket).unwrap();
            let service = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            let reached_by = |mut command: Command| {
                let port = service.local_addr().unwrap().port().to_string();
                command.env("KEY", &key).env("NODE", &node_socket);
                let output = command.env("PORT", port).output().unwrap();
                assert!(output.status.success(), "{output:?}");
                String::from_utf8(output.stdout).unwrap()
            };

            let script = installation.path().join(RPC_PROGRAM);
            fs::write(&script, ATTACKER).unwrap();
            fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
            let mut llama = Llama {
                program: installation.path().join(PROGRAM),
                arguments: Vec::new(),
                directory: installation.path().to_owned(),
                is_unconfined: true,
                environment: BTreeMap::new(),
            };
            llama.rpc_server().unwrap_err();

            llama.is_unconfined = false;
            let route = Route {
                node: NodeId(2),
                agent: AgentId(7),
                channel: Channel::Rpc,
            };
            let listener = sockets.listen(&sockets.rpc_server(route)).unwrap();
            let lender = llama.rpc_command(data_dir.path(), 1 << 30, listener);
            assert_eq!(reached_by(lender.unwrap()), "listener\n");

            // The borrower's server also reaches the lenders of its model.
            let remote = RemoteLayers {
                sockets,
                parts: vec![(route, 1)],
            };
            let grants = Grants {
                sockets: Some(server_sockets(Some(remote)).unwrap().1),
                ..Grants::default()
            };
            let mut borrower = Command::new(&script);
            confine(&mut borrower, &llama, data_dir.path(), grants).unwrap();
            assert_eq!(reached_by(borrower), "lender\nlistener\n");
        }
    }
}
