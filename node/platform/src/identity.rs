//! Identifiers that tell machines and containers apart. Each can be missing, cloned or changed, so
//! use several.

use std::collections::BTreeSet;
use std::{fs, io};

use crate::{IS_LINUX, procfs, unsupported};

/// Returns the id of the installed system; see `man 5 machine-id`. Cloned images share it.
pub fn machine_id() -> io::Result<String> {
    let text = fs::read_to_string("/etc/machine-id")?;
    let id = text.trim();
    if id.len() == 32 {
        Ok(id.to_owned())
    } else {
        Err(io::Error::other("/etc/machine-id is not initialised"))
    }
}

/// Returns the random id that the kernel chose at boot.
///
/// # Errors
/// The id is hidden from this process, or the system is unsupported.
pub fn boot_id() -> io::Result<String> {
    procfs::read("sys/kernel/random/boot_id", |text| {
        Some(text.trim().to_owned())
    })
}

/// Returns the name of this process's network namespace, such as `net:[4026531840]`. It is valid
/// for one boot.
///
/// # Errors
/// The system is unsupported.
pub fn network_namespace() -> io::Result<String> {
    Ok(procfs::read_link("self/ns/net")?
        .to_string_lossy()
        .into_owned())
}

/// Returns the start time of process 1, in ticks since boot. It changes when a container restarts.
///
/// # Errors
/// The process is hidden, or the system is unsupported.
pub fn init_started_ticks() -> io::Result<u64> {
    procfs::parse("1/stat").map(|stat: procfs_core::process::Stat| stat.starttime)
}

/// Returns the permanent MAC addresses of the network cards. Virtual interfaces and random
/// addresses do not count.
///
/// # Errors
/// The interfaces cannot be listed, or the system is unsupported.
pub fn mac_addresses() -> io::Result<BTreeSet<String>> {
    if !IS_LINUX {
        return Err(unsupported("listing the network cards"));
    }
    let mut addresses = BTreeSet::new();
    for entry in fs::read_dir("/sys/class/net")? {
        let card = entry?.path();
        if card.join("device").exists()
            && fs::read_to_string(card.join("addr_assign_type"))?.trim() == "0"
        {
            addresses.insert(fs::read_to_string(card.join("address"))?.trim().to_owned());
        }
    }
    Ok(addresses)
}
