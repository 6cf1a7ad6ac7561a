//! `mesh30k node blob`: files and directories, named by their BLAKE3 hash.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use mesh30k_api::blobs::{BlobEviction, BlobPin, BlobRow, MODEL_COPIES};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::NodeId;
use mesh30k_platform::files::Access;
use mesh30k_terminal::{ByteStream, Escapes};
use mesh30k_types::blob::BlobRef;

use crate::exit::UsageError;
use crate::files::{create_with, is_stdout};
use crate::member_names::node_name;
use crate::output::note;
use crate::render::{Output, require_text};
use crate::sending::SendArgs;
use crate::session::Session;
use crate::units::size;

/// Number of digits of a hash in a list.
const LISTED_DIGITS: usize = 12;

/// Store, share and replicate files and directories.
#[derive(Subcommand)]
pub(crate) enum Blob {
    /// Store and pin a file or directory, and print its hash.
    #[command(after_help = "Examples:\n  \
        mesh30k node blob put flights.csv\n  \
        mesh30k node blob put site/ --public --copies 2")]
    Put {
        /// The file or directory [default: standard input]
        path: Option<PathBuf>,
        #[command(flatten)]
        pin: PinArgs,
        #[command(flatten)]
        sending: SendArgs,
    },
    /// Write a blob to standard output or a new path, fetching it if necessary.
    #[command(after_help = "Examples:\n  \
        mesh30k node blob get 3f9a > flights.csv\n  \
        mesh30k node blob get 81c2 --out site")]
    Get {
        /// The blob's hash. It may be abbreviated if this node has the blob.
        #[arg(value_parser = hash_prefix)]
        hash: String,
        /// The file or directory to create [default: standard output]
        #[arg(long, short, value_name = "PATH")]
        out: Option<PathBuf>,
        /// The node that shares the blob [default: search the mesh]
        #[arg(long, value_name = "NODE")]
        from: Option<String>,
    },
    /// List pinned blobs, and replicas stored for other nodes.
    #[command(after_help = "Example: mesh30k node blob list")]
    List {
        /// Also list recently used blobs that may be evicted, and the space that other nodes'
        /// inputs use.
        #[arg(long)]
        all: bool,
    },
    /// Protect a blob from eviction, and set its replicas and readers.
    #[command(after_help = "Example: mesh30k node blob pin 3f9a --copies 3")]
    Pin {
        /// The blob's hash. It may be abbreviated if this node has the blob.
        #[arg(value_parser = hash_prefix)]
        hash: String,
        #[command(flatten)]
        pin: PinArgs,
        /// Confirm that the blob is a directory, and also pin and share the files that it lists.
        #[arg(long)]
        recursive: bool,
    },
    /// Remove a blob's pin and its replicas, so that it can be evicted.
    #[command(after_help = "Example: mesh30k node blob unpin 3f9a")]
    Unpin {
        /// The blob's hash, which may be abbreviated.
        #[arg(value_parser = hash_prefix)]
        hash: String,
    },
    /// Delete a blob and its replicas, or the inputs of another node's jobs.
    #[command(after_help = "Examples:\n  \
        mesh30k node blob remove 3f9a\n  \
        mesh30k node blob remove --from ana")]
    Remove {
        /// The blob's hash, which may be abbreviated.
        #[arg(value_parser = hash_prefix, required_unless_present = "from")]
        hash: Option<String>,
        /// Delete the blobs that came from this node, except those that jobs or replicas need.
        #[arg(long, value_name = "NODE", conflicts_with = "hash")]
        from: Option<String>,
    },
}

/// The settings of a pin. A setting that is not given keeps its value.
#[derive(Args)]
pub(crate) struct PinArgs {
    /// Keep a replica on this many other nodes, which can read it.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..=16))]
    copies: Option<u8>,
    /// Treat the blob as a model, for which --copies defaults to 5.
    #[arg(long)]
    model: bool,
    /// Let every node that knows the hash read the blob.
    #[arg(long)]
    public: bool,
    /// Let a node, or the nodes of an account, read the blob. Repeatable.
    #[arg(long, value_name = "NODE|ACCOUNT")]
    allow: Vec<String>,
    /// Revoke earlier uses of --public and --allow.
    #[arg(long, conflicts_with = "public")]
    private: bool,
    /// A label for `node blob list` [default: the file name]
    #[arg(long)]
    name: Option<String>,
}

impl Blob {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let node = session.client()?.as_owner()?;
        match self {
            Self::Put { path, pin, sending } => put(
                session,
                &node,
                path.filter(|path| path != Path::new("-")).as_deref(),
                pin,
                &sending,
            ),
            Self::Get { hash, out, from } => get(
                &node,
                &hash,
                out.as_deref(),
                from.map(|from| session.node(&from)).transpose()?,
            ),
            Self::List { all } => list(session, &node, all),
            Self::Unpin { hash } => {
                note_if_sold(&node, &hash);
                Ok(report(node.unpin_blob(&hash)?, "is no longer pinned"))
            }
            Self::Pin {
                hash,
                pin,
                recursive,
            } => {
                let row = node.fetch_blob(&hash, None)?;
                let advice = format!(
                    "blob {hash} lists other files, and sharing it would share them; add \
                     --recursive if it is a directory, or store it as a file with \
                     `mesh30k node blob put FILE`"
                );
                ensure!(
                    recursive || !row.is_directory || row.pin.is_some(),
                    UsageError(advice)
                );
                pin.apply(session, &node, &row, None)
            }
            Self::Remove {
                from: Some(from), ..
            } => evict(&node, session.node(&from)?),
            Self::Remove { hash, .. } => {
                let hash = hash.ok_or_else(|| UsageError("give a hash or --from".to_owned()))?;
                note_if_sold(&node, &hash);
                Ok(report(node.remove_blob(&hash)?, "is deleted"))
            }
        }
    }
}

impl PinArgs {
    /// Pins a blob with these changes to its settings, and prints its hash.
    fn apply(
        self,
        session: &Session,
        node: &ApiClient,
        row: &BlobRow,
        file_name: Option<String>,
    ) -> Result<Output> {
        let mut pin = row.pin.clone().unwrap_or_else(|| BlobPin {
            name: file_name.unwrap_or_default(),
            ..BlobPin::default()
        });
        if self.private {
            pin = BlobPin {
                name: pin.name,
                copies: pin.copies,
                listings: pin.listings,
                ..BlobPin::default()
            };
        }

        pin.is_directory = row.is_directory;
        // Make the pin permanent, even if the node had pinned the blob only while a model is
        // listed.
        pin.until_unlisted = None;
        pin.name = self.name.unwrap_or(pin.name);
        if let Some(copies) = self.copies {
            pin.copies = copies;
        } else if self.model {
            pin.copies = MODEL_COPIES;
        }
        pin.is_public |= self.public;

        for reader in &self.allow {
            match reader.parse::<NodeId>() {
                Ok(id) => add_once(&mut pin.allowed_nodes, id),
                Err(_) => add_once(&mut pin.allowed_accounts, session.account(reader)?),
            }
        }

        let row = node.pin_blob(&row.blob.hash.to_string(), &pin)?;
        let mut out = Output::new(&row);
        if row.replicas.len() < usize::from(pin.copies) {
            out.hint(
                "Nodes that accept replicas now fetch the blob. `mesh30k node blob list` shows how \
                 many have it.",
            );
        }
        out.line(row.blob.hash);
        Ok(out)
    }
}

/// Warns if the blob is sold on the market, because buyers cannot download it once it is unpinned.
fn note_if_sold(node: &ApiClient, hash: &str) {
    for listing in node
        .blob(hash)
        .ok()
        .and_then(|row| row.pin)
        .into_iter()
        .flat_map(|pin| pin.listings)
    {
        let id = listing.short();
        note(format_args!(
            "buyers of listing {id} can no longer download this blob; close the listing with \
             `mesh30k market withdraw {id}`, or restore it with `mesh30k market offer`"
        ));
    }
}

pub(crate) fn add_once<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}

fn put(
    session: &Session,
    node: &ApiClient,
    path: Option<&Path>,
    pin: PinArgs,
    sending: &SendArgs,
) -> Result<Output> {
    let is_directory = path.is_some_and(Path::is_dir);
    let blob = match path {
        Some(path) if is_directory => node.put_blob_directory(path, &sending.list_blob(path)?)?,
        Some(path) => node.put_blob_file(path)?,
        None => node.put_blob_stream(&mut io::stdin().lock())?,
    };

    let file_name = path
        .and_then(Path::file_name)
        .and_then(|name| name.to_str())
        .map(str::to_owned);
    // The node can only guess the kind from the content.
    let row = BlobRow {
        is_directory,
        ..node.blob(&blob.hash.to_string())?
    };
    pin.apply(session, node, &row, file_name)
}

fn get(
    node: &ApiClient,
    hash: &str,
    output: Option<&Path>,
    from: Option<NodeId>,
) -> Result<Output> {
    let output = output.filter(|path| !is_stdout(path));
    if output.is_none() {
        require_text("--json needs --out")?;
    }

    let row = node.fetch_blob(hash, from)?;
    ensure!(
        row.blob.hash.to_string().starts_with(hash),
        "the node returned blob {} for {hash}",
        row.blob.hash
    );

    if let Some(output) = output {
        save(node, &row, output)?;
        return Ok(Output::new(&row));
    }

    ensure!(
        !row.is_directory,
        UsageError(format!(
            "blob {hash} is a directory; name a new directory with --out"
        ))
    );
    match node.read_blob(row.blob, &mut ByteStream::stdout(Escapes::Shown)?)? {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Output::empty()),
        written => written
            .map(|()| Output::empty())
            .context("the output could not be written"),
    }
}

/// Writes a blob that the node has to a new file or directory.
pub(crate) fn save(node: &ApiClient, row: &BlobRow, output: &Path) -> Result<()> {
    if row.is_directory {
        ensure!(
            !is_stdout(output),
            UsageError("the blob is a directory; name a new directory with --out".to_owned())
        );
        return Ok(node.save_blob(row, output)?);
    }
    let writing = || format!("writing {}", output.display());
    create_with(output, Access::Shared, |out| {
        node.read_blob(row.blob, out)?.with_context(writing)
    })
}

fn list(session: &Session, node: &ApiClient, all: bool) -> Result<Output> {
    let list = node.blobs(all)?;
    let mut out = Output::new(&list);
    out.table(
        &["hash", "size", "state", "replicas", "readers", "name"],
        &[1],
        list.blobs.iter().map(cells).collect(),
    );

    if !list.other_nodes.is_empty() {
        let rows = list.other_nodes.iter().map(|it| {
            vec![
                node_name(session, it.node),
                size(it.cached_bytes),
                size(it.in_use_bytes),
            ]
        });
        out.line("");
        out.table(&["from node", "cached", "in use"], &[1, 2], rows.collect());
        out.hint("`mesh30k node blob remove --from NODE` deletes a node's cached blobs.");
    }

    out.hint(format_args!(
        "{} of the {} quota are used.",
        size(list.used_bytes),
        size(list.quota_bytes)
    ));
    Ok(out)
}

fn evict(node: &ApiClient, from: NodeId) -> Result<Output> {
    let evicted = node.call(routes::EVICT_BLOBS.with(&BlobEviction { node: from }))?;
    let mut out = Output::new(&evicted).with_line(format!("freed {}", size(evicted.freed_bytes)));
    if evicted.in_use_bytes > 0 {
        out.note(format_args!(
            "Jobs or replicas still need {}; see `mesh30k node jobs`.",
            size(evicted.in_use_bytes)
        ));
    }
    Ok(out)
}

fn cells(row: &BlobRow) -> Vec<String> {
    let state = match (row.replica_for, &row.pin) {
        (Some(owner), _) => format!("replica for node {owner}"),
        (None, Some(_)) => "pinned".to_owned(),
        (None, None) => "cached".to_owned(),
    };

    let pin = row.pin.clone().unwrap_or_default();
    let readers = match pin.allowed_nodes.len() + pin.allowed_accounts.len() {
        _ if pin.is_public => "public".to_owned(),
        0 if pin.listings.is_empty() => "-".to_owned(),
        0 => "buyers".to_owned(),
        count if pin.listings.is_empty() => format!("{count} allowed"),
        count => format!("buyers, {count} allowed"),
    };

    vec![
        row.blob
            .hash
            .to_string()
            .chars()
            .take(LISTED_DIGITS)
            .collect(),
        size(row.total_bytes),
        if row.is_complete {
            state
        } else {
            format!("{state}, incomplete")
        },
        if pin.copies == 0 {
            "-".to_owned()
        } else {
            format!("{} of {}", row.replicas.len(), pin.copies)
        },
        readers,
        if row.is_directory {
            format!("{}/", pin.name)
        } else {
            pin.name
        },
    ]
}

fn report(blob: BlobRef, what: &str) -> Output {
    Output::new(&blob).with_line(format!("{} {what}", blob.hash.short()))
}

fn hash_prefix(text: &str) -> Result<String, &'static str> {
    let is_valid =
        (4..=64).contains(&text.len()) && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    if !is_valid {
        return Err("a hash has 4 to 64 hexadecimal digits");
    }
    Ok(text.to_ascii_lowercase())
}
