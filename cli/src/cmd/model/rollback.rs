//! `mesh30k model rollback`: lists a model's previous file again. This is a replacement too, so a
//! second rollback undoes the first.

use anyhow::{Context as _, Result, ensure};
use mesh30k_client::ApiClient;
use mesh30k_models::files::{ModelListing, valid_name};

use super::provenance::Provenance;
use super::publication::Publication;
use super::remove::check_may_close;
use super::stored;
use crate::exit::{RefusedError, UsageError};
use crate::render::Output;
use crate::session::Session;

pub(super) fn run(session: &Session, name: &str) -> Result<Output> {
    valid_name(name).map_err(|rule| UsageError(rule.to_string()))?;
    let node = session.home_node()?;
    let holder = stored::named(session, &node, name)?.ok_or_else(|| stored::unknown(name))?;
    check_may_close(session, &node, &holder, "roll it back")?;

    let id = holder.previous().ok_or_else(|| {
        RefusedError(format!(
            "{name} has never been replaced, so it has no previous file"
        ))
    })?;
    let record = node.listing(&id.to_string(), None)?.record;
    let previous = ModelListing::even_if_closed(id, &record)
        .with_context(|| format!("listing {} is not that of a model file", id.short()))?;

    // Without the file, the rollback would take the model down.
    fetch(&node, &previous).with_context(|| {
        format!(
            "{name} is unchanged, because its previous file ({}) is not available; start a node \
             that has it, or add it again with `mesh30k model add FILE --name {name} --replace`",
            previous.blob.hash.short()
        )
    })?;

    let publication = Publication {
        name: name.to_owned(),
        blob: previous.blob,
        is_directory: previous.is_directory,
        about: record.terms.about,
        provenance: Provenance::default(),
    };
    let model = publication.publish(session, &node, Some(&holder))?;

    let mut out = Output::new(&model);
    out.line(format!(
        "Rolled back {name} from file {} to file {}.",
        holder.blob.hash.short(),
        model.blob.hash.short()
    ));
    out.hint("New requests get that file. To undo this, run the command again.");
    Ok(out)
}

/// Fetches the files to this node, unless it has them. Accepts only public blobs: another member
/// may have written the listing, and must not be able to make this node share a private blob.
fn fetch(node: &ApiClient, model: &ModelListing) -> Result<()> {
    let hash = model.blob.hash.to_string();
    let row = stored::with_progress(node, model.blob.hash, model.size_bytes, || {
        node.fetch_public_blob(&hash, Some(model.node))
            .or_else(|_| node.fetch_public_blob(&hash, None))
    })?;
    ensure!(
        row.blob == model.blob && row.is_directory == model.is_directory,
        "listing {} misstates the size or the kind of its blob",
        model.listing.short()
    );
    Ok(())
}
