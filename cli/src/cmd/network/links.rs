//! Repair of a test network's links, which `network launch` points at the founder's server.

use mesh30k_client::in_parallel;
use mesh30k_home::config::datadir::NETWORK_FILE;
use mesh30k_home::config::{NetworkDescription, NetworkFile};
use mesh30k_publisher::host::STATUS_PAGE;
use mesh30k_publisher::mirrors;

use crate::output::note;

/// Moves the links to a validator's mirror if their server no longer serves this network's file.
pub(super) fn repair(network: &mut NetworkDescription, contacts: &[String]) {
    let Some(old) = network.pages.get(NetworkFile::JOIN_PAGE).cloned() else {
        return;
    };
    // An expired edition counts, because its server will serve the new one.
    let genesis = network.genesis.hash();
    let is_live =
        |url: &String| mirrors::download(url).is_ok_and(|file| file.genesis().hash() == genesis);
    if !network.genesis.chain.is_test_network() || is_live(&old) {
        return;
    }

    let urls: Vec<String> = contacts
        .iter()
        .filter_map(|contact| mirrors::url_of(contact))
        .collect();
    let answers = in_parallel(&urls, is_live);
    match urls.iter().zip(answers).find(|(_, is_served)| *is_served) {
        Some((new, _)) => {
            note(format_args!(
                "{old} does not serve this network, so the file now links to {new}."
            ));
            relink(network, &old, new);
        }
        // Without the link, the validators would stop serving the file.
        None => note(format_args!(
            "Warning: neither {old} nor a validator serves the file; set a link with --page \
             join=URL."
        )),
    }
}

/// Replaces the link to the file, and the link to the status page if that was on the same server.
pub(super) fn relink(network: &mut NetworkDescription, old: &str, new: &str) {
    network
        .pages
        .insert(NetworkFile::JOIN_PAGE.to_owned(), new.to_owned());
    if let Some(status) = network.pages.get_mut(STATUS_PAGE)
        && old.strip_suffix(NETWORK_FILE) == Some(status.as_str())
    {
        *status = new.trim_end_matches(NETWORK_FILE).to_owned();
    }
}
