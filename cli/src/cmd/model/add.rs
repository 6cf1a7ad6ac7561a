//! `mesh30k model add`: stores the files of a model and lists them.

use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_api::models::ModelKind;
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_models::files::{
    FileSet, Header, ModelListing, description, parts_of, stem, valid_name,
};
use mesh30k_text::CommandLine;
use mesh30k_types::blob::{BlobRef, Tree};

use super::check::open_set;
use super::download::{Checksum, Download, check_disks};
use super::hub::{Hub, HubFile, HubModel, Projector, hub_address};
use super::inspect::{Input, combine, inspect};
use super::provenance::{Provenance, ProvenanceArgs};
use super::publication::{Publication, listing_operation};
use super::remove::check_may_close;
use super::replace;
use super::stored::{self, check_room};
use crate::exit::UsageError;
use crate::output::note;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};
use crate::units::size;

/// Arguments of `model add`.
#[derive(Args, Default)]
pub(crate) struct AddArgs {
    /// A GGUF file, or a Hugging Face repository as hf:OWNER/REPO, hf:OWNER/REPO:QUANTISATION,
    /// hf:OWNER/REPO/FILE or a URL. Any part of a split model stands for all its parts.
    #[arg(value_name = "FILE|hf:REPO")]
    source: String,
    /// The name that clients use [default: the file's name without .gguf]
    #[arg(long, value_parser = valid_name)]
    name: Option<String>,
    /// Replace the model that has this name. Only its publisher or an operator may.
    #[arg(long)]
    replace: bool,
    /// Replace the model only if the new file does at least as well on this set: the name of one
    /// that `model check` has saved, or a .jsonl file.
    #[arg(long, value_name = "SET", requires = "replace")]
    check: Option<String>,
    /// The model's licence [default: the one that the repository or the file states]
    #[arg(long, alias = "license")]
    licence: Option<String>,
    /// The model's vision projector: a local file, or a file of the repository
    /// [default: the repository's mmproj file]
    #[arg(long, value_name = "FILE")]
    projector: Option<String>,
    /// Do not download the repository's vision projector.
    #[arg(long, conflicts_with = "projector")]
    no_projector: bool,
    #[command(flatten)]
    provenance: ProvenanceArgs,
}

/// A model that is in the blob store.
struct Added {
    name: String,
    files: FileSet<BlobRef>,
    header: Header,
    source: String,
    sha256: Option<String>,
}

impl AddArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let node = session.home_node()?;
        // Validate the question set and the parents first, so that a mistake fails before a long
        // transfer.
        let set = self.check.as_deref().map(|set| open_set(session, set));
        let set = set.transpose()?;
        let provenance = self.provenance.resolve(session, &node)?;

        let mut added = match hub_address(&self.source)? {
            Some(address) => self.download(session, &node, &address, &provenance)?,
            None => self.upload(session, &node)?,
        };
        added.header.licence = self.licence.clone().or(added.header.licence);
        let blob = root_of(&node, &added.files)?;
        let mut publication = Publication {
            about: description(
                &added.header,
                &added.source,
                added.sha256.as_deref(),
                &added.files,
            ),
            name: added.name,
            blob,
            is_directory: added.files.is_directory(),
            provenance,
        };

        let holder = stored::named(session, &node, &publication.name)?;
        let replaced = holder.as_ref().filter(|holder| holder.blob != blob);
        if let Some(replaced) = replaced {
            self.check_may_replace(session, &node, replaced)?;
        }
        let is_listed = publication.existing_listing(session, &node)?.is_some();
        if is_listed && !publication.provenance.parents.is_empty() {
            note("This file was added before, so its parents keep the shares that they have.");
        }
        if !is_listed && let Some(replaced) = replaced {
            let old = node.listing(&replaced.listing.to_string(), None)?.record;
            publication.provenance = publication.provenance.for_replacement(&old)?;
        }

        let account = session.sender(NODE_KEY)?.0;
        let model = match (&holder, set) {
            // Another member has added this file already. This node becomes one more source.
            (Some(holder), _)
                if holder.blob == blob && holder.seller != account && !self.replace =>
            {
                let advice = format!(
                    "another member has added this file as {}, so its terms are fixed; remove \
                     --derived-from and --royalty",
                    holder.name
                );
                ensure!(
                    publication.provenance == Provenance::default(),
                    UsageError(advice)
                );
                publication.pin(&node, holder.listing, || Ok(()))?;
                holder.clone()
            }
            (Some(holder), Some(_)) if holder.blob == blob => {
                note(format_args!(
                    "{} has this file already, so nothing is checked.",
                    holder.name
                ));
                publication.publish(session, &node, Some(holder))?
            }
            (_, Some(set)) => {
                let kind = added.header.kind();
                let refusal = format!(
                    "--check needs a chat model, but this file is {}",
                    kind.with_article()
                );
                ensure!(kind == ModelKind::Chat, UsageError(refusal));
                replace::after_check(session, &node, &publication, replaced, set)?
            }
            (_, None) => publication.publish(session, &node, holder.as_ref())?,
        };

        let mut out = Output::new(&model);
        let ModelListing {
            name,
            kind,
            licence,
            listing,
            ..
        } = &model;
        let bytes = size(model.size_bytes);
        let licence = licence
            .as_deref()
            .unwrap_or("unknown (set it with --licence)");
        let kind = kind.with_article();
        out.hint(format_args!(
            "Added {name}, {kind}, as listing {}: {bytes}, licence {licence}.",
            listing.short()
        ));

        if publication.provenance.has_terms() {
            out.hint(format_args!(
                "`mesh30k market show {name}` shows its calls and its parents' shares. Each host \
                 asserts which file it serves, and pays the royalty out of its price, if it has one."
            ));
        }
        match replaced {
            Some(old) => out.hint(format_args!(
                "It replaces listing {}. New requests get the new file. To go back, run \
                 `mesh30k model rollback {name}`.",
                old.listing.short()
            )),
            None => out
                .hint("A node that has run `mesh30k model serve` offers it within a few seconds."),
        }

        out.line(name);
        Ok(out)
    }

    /// Fails unless the user passed `--replace` and is allowed to replace `holder`, the listing
    /// that has the name now.
    fn check_may_replace(
        &self,
        session: &Session,
        node: &ApiClient,
        holder: &ModelListing,
    ) -> Result<()> {
        check_may_close(
            session,
            node,
            holder,
            "replace it; choose another name with --name",
        )?;
        let advice = format!(
            "another file is already named {} (listing {}); add --replace to replace it, or choose \
             another --name",
            holder.name,
            holder.listing.short()
        );
        ensure!(self.replace, UsageError(advice));
        Ok(())
    }

    /// Checks for a name conflict before a long transfer. The new file's hash is not known yet, but
    /// a listing whose size differs from `size_bytes` must be another file.
    fn check_name_early(
        &self,
        session: &Session,
        node: &ApiClient,
        name: &str,
        size_bytes: u64,
    ) -> Result<()> {
        match stored::named(session, node, name)? {
            Some(holder) if holder.size_bytes != size_bytes => {
                self.check_may_replace(session, node, &holder)
            }
            _ => Ok(()),
        }
    }

    fn name_of(&self, source: &str) -> Result<String, UsageError> {
        let stem = stem(source.rsplit('/').next().unwrap_or(source));
        let name = valid_name(self.name.as_deref().unwrap_or(stem));
        name.map_err(|rule| {
            UsageError(format!(
                "cannot name the model `{stem}`: {rule}; choose a name with --name"
            ))
        })
    }

    fn upload(&self, session: &Session, node: &ApiClient) -> Result<Added> {
        let advice = format!(
            "{} is not a file; give a GGUF file, or hf:OWNER/REPO",
            self.source
        );
        ensure!(Path::new(&self.source).is_file(), UsageError(advice));

        // The listing is public, so it does not reveal the user's directories.
        let source = Path::new(&self.source)
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let name = self.name_of(&source)?;

        let paths = FileSet {
            parts: parts_of(&self.source),
            projector: self.projector.clone(),
        };
        let inputs = paths.try_map(|path| {
            ensure!(
                Path::new(path).is_file(),
                UsageError(format!("the model's file {path} is missing"))
            );
            anyhow::Ok(Input {
                label: path.clone(),
                path: path.into(),
            })
        })?;

        let header = inspect(&inputs)?;
        let sizes = inputs.try_map(|input| input.path.metadata().map(|file| file.len()))?;
        self.check_name_early(session, node, &name, sizes.iter().sum())?;
        Ok(Added {
            name,
            files: store(node, &inputs)?,
            header,
            source,
            sha256: None,
        })
    }

    fn download(
        &self,
        session: &Session,
        node: &ApiClient,
        address: &str,
        provenance: &Provenance,
    ) -> Result<Added> {
        let hub = Hub::from_environment()?;
        let projector = match self.projector.as_deref() {
            Some(path) => Projector::Named(path),
            None if self.no_projector => Projector::Omitted,
            None => Projector::Automatic,
        };
        let model = hub.find(&address.parse()?, projector)?;

        let bytes = model.bytes();
        let HubModel {
            source,
            files,
            licence,
        } = model;
        let name = self.name_of(&source)?;

        // Fail before a long download if the listing could not be paid.
        let trial = listing_operation(
            node,
            BlobRef::of(source.as_bytes()),
            "no model has this name",
            String::new(),
            provenance.clone(),
        )?;
        session.refuse_if_rejected(NODE_KEY, &trial)?;

        let checksums = files.try_map(|file| anyhow::Ok(file.sha256.clone()))?;
        self.check_name_early(session, node, &name, bytes)?;
        let (files, mut header) = match fetch_from_mesh(session, node, &checksums, bytes)? {
            Some(blobs) => {
                let header = stored_header(node, &blobs)?;
                (blobs, header)
            }
            None => {
                check_room(node, &format!("{name} ({})", size(bytes)), bytes)?;
                fetch_from_hub(&hub, node, &files)?
            }
        };

        header.licence = licence.or(header.licence);
        Ok(Added {
            name,
            files,
            header,
            source,
            sha256: Some(joint_checksum(&checksums)?),
        })
    }
}

/// Does what `model add hf:ADDRESS` does, and returns the model's name.
pub(super) fn from_hub(session: &Session, address: &str) -> Result<String> {
    let model = Hub::from_environment()?.find(&address.parse()?, Projector::Automatic)?;
    let args = AddArgs {
        source: model.source.clone(),
        ..AddArgs::default()
    };

    // The errors advise options that only `model add` has.
    let failure = || {
        let command = CommandLine::new("mesh30k model add").arg(&model.source);
        format!("`{command}` failed")
    };
    let name = args.name_of(&model.source).with_context(failure)?;
    drop(args.run(session).with_context(failure)?);
    Ok(name)
}

/// Returns the model's root blob: its only file, or else a directory of its files, which this
/// stores. The files must already be on the node.
fn root_of(node: &ApiClient, files: &FileSet<BlobRef>) -> Result<BlobRef> {
    match files.parts[..] {
        [only] if files.projector.is_none() => Ok(only),
        _ => Ok(node.put_blob_bytes(&Tree::new(files.entries())?.to_bytes())?),
    }
}

fn store(node: &ApiClient, inputs: &FileSet<Input>) -> Result<FileSet<BlobRef>> {
    inputs.try_map(|input| {
        note(format_args!("Storing {} on the node.", input.label));
        Ok(node.put_blob_file(&input.path)?)
    })
}

/// Downloads, checks and stores the files. If the download or the storing fails, the files stay in
/// the cache for the next attempt. Invalid files are deleted.
fn fetch_from_hub(
    hub: &Hub,
    node: &ApiClient,
    files: &FileSet<HubFile>,
) -> Result<(FileSet<BlobRef>, Header)> {
    check_disks(node, files.iter())?;
    let downloads =
        files.try_map(|file| anyhow::Ok((file.source.clone(), Download::complete(hub, file)?)))?;
    let inputs = downloads.try_map(|(label, file)| {
        anyhow::Ok(Input {
            label: label.clone(),
            path: file.path().to_owned(),
        })
    })?;
    let stored = match inspect(&inputs) {
        Ok(header) => Ok((store(node, &inputs)?, header)),
        Err(refusal) => Err(refusal),
    };
    downloads.iter().try_for_each(|(_, file)| file.remove())?;
    stored
}

/// Fetches the files with these SHA-256 checksums from a trusted node that already has them, if
/// there is one.
fn fetch_from_mesh(
    session: &Session,
    node: &ApiClient,
    checksums: &FileSet<String>,
    bytes: u64,
) -> Result<Option<FileSet<BlobRef>>> {
    let mut copies = stored::trusted(session, node, &joint_checksum(checksums)?)?;
    copies.retain(|copy| copy.size_bytes == bytes);

    for copy in copies {
        let hash = copy.blob.hash.to_string();
        let was_stored = node.find_blob(&copy.blob.hash)?.is_some();
        if !was_stored {
            check_room(node, &format!("{} ({})", copy.name, size(bytes)), bytes)?;
            note(format_args!(
                "Fetching {} ({}) from other nodes.",
                copy.name,
                size(bytes)
            ));
            // Fall back to asking any node. That reveals only the hash of a file that the hub
            // offers.
            let fetch = || {
                node.fetch_blob(&hash, Some(copy.node))
                    .or_else(|_| node.fetch_blob(&hash, None))
            };
            if stored::with_progress(node, copy.blob.hash, bytes, fetch).is_err() {
                continue;
            }
        }

        // The checksum in a listing is only the seller's claim.
        let Ok(blobs) = stored::files(node, &copy) else {
            continue;
        };
        if blobs.try_map(|blob| sha256_of(node, *blob))? == *checksums {
            return Ok(Some(blobs));
        }

        note(format_args!(
            "The file of listing {} has another checksum than it claims.",
            copy.listing.short()
        ));
        if !was_stored {
            node.remove_blob(&hash)?;
        }
    }
    Ok(None)
}

/// Returns the checksum of a single file, or else the SHA-256 checksum of all the checksums.
fn joint_checksum(checksums: &FileSet<String>) -> Result<String> {
    let all: String = checksums.iter().map(String::as_str).collect();
    if !checksums.is_directory() {
        return Ok(all);
    }
    let mut checksum = Checksum::default();
    checksum.write_all(all.as_bytes())?;
    Ok(checksum.digits())
}

fn sha256_of(node: &ApiClient, blob: BlobRef) -> Result<String> {
    let mut checksum = Checksum::default();
    node.read_blob(blob, &mut checksum)??;
    Ok(checksum.digits())
}

fn stored_header(node: &ApiClient, blobs: &FileSet<BlobRef>) -> Result<Header> {
    combine(blobs.try_map(|blob| {
        let content = node
            .call_stream(routes::BLOB_CONTENT.at(&blob.hash))?
            .context("the file is empty")?;
        anyhow::Ok((
            format!("blob {}", blob.hash.short()),
            Header::read(content, blob.size)?,
        ))
    })?)
}
