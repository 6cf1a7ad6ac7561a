//! The checks of `doctor` on native jobs: consent, confinement, GPUs and package managers.

use mesh30k_api::diagnosis::{Finding, FindingKind as Kind, Severity};
use mesh30k_home::config::NativeSettings;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::AccountId;
use mesh30k_native::{Confinement, Enforcement};
use mesh30k_tasks_core::host::queue::GpuState;

use crate::services::Services;

/// Ubuntu 24.04 lets a program create user namespaces only if its profile says so.
const APPARMOR_PROFILE: &str =
    "abi <abi/4.0>, profile bwrap /usr/bin/bwrap flags=(unconfined) { userns, }";

/// Checks this machine's support for native jobs. A missing feature is a warning only if other
/// nodes may send native jobs.
pub(crate) async fn native_findings(services: &Services) -> Result<Vec<Finding>, StateError> {
    let settings = &services.native_settings;
    let members = services
        .ledger
        .reader()
        .read(|state| query::members(state))?;
    let bound = services.named_members.accounts();
    let names: Vec<&str> = members
        .iter()
        .filter(|it| !it.is_temporary)
        .filter(|it| {
            bound
                .get(&it.name)
                .is_none_or(|account| *account == it.account)
        })
        .map(|it| it.name.as_str())
        .collect();

    let gpu_names = services
        .native
        .gpus()
        .cards()
        .iter()
        .map(|gpu| gpu.name.as_str());
    let cards: Vec<_> = gpu_names.zip(services.sandbox.pool().gpus()).collect();

    Ok(vec![
        consent(settings, &names),
        confinement(
            &services.native.enforcement().await,
            !settings.allow.is_empty(),
            mesh30k_native::is_restricted_by_apparmor(),
        ),
        gpus(&cards),
        tools(&services.environments.missing_tools().await),
    ])
}

/// Reports who may run native jobs here. `members` is empty on a public network.
fn consent(settings: &NativeSettings, members: &[&str]) -> Finding {
    let has_members = !members.is_empty();
    let command = "mesh30k node config set native.allow";
    if settings.allow.is_empty() {
        let who = if has_members {
            NativeSettings::ALL
        } else {
            "ACCOUNT"
        };
        return Severity::Ok
            .of(Kind::Native, "other nodes may not run native jobs here")
            .with_remedy(format!("to allow them, run `{command} {who}`"));
    }

    let network = if settings.network {
        "with network access on request"
    } else {
        "without network access"
    };
    let allowed = format!(
        "jobs are allowed for {}, {network}",
        settings.allow.join(", ")
    );

    let is_known = |entry: &str| {
        members.contains(&entry)
            || entry.parse::<AccountId>().is_ok()
            || (has_members && entry == NativeSettings::ALL)
    };
    match settings.allow.iter().find(|entry| !is_known(entry)) {
        None => Severity::Ok.of(Kind::Native, allowed),
        Some(entry) => Severity::Warn
            .of(
                Kind::Native,
                format!("{allowed}, but `{entry}` matches nobody"),
            )
            .with_remedy(format!("correct the list with `{command}`")),
    }
}

fn confinement(
    enforcement: &Enforcement,
    is_hosting: bool,
    is_restricted_by_apparmor: bool,
) -> Finding {
    let severity = match enforcement.confinement {
        None | Some(Confinement::Unconfined) if is_hosting => Severity::Warn,
        _ => Severity::Ok,
    };

    let gaps = enforcement.gaps();
    let text = if is_hosting && !gaps.is_empty() {
        format!("{enforcement}; a hostile job can {}", gaps.join(", and "))
    } else {
        enforcement.to_string()
    };
    let finding = severity.of(Kind::Confinement, text);

    let install = if is_restricted_by_apparmor {
        format!(
            "install bubblewrap, let AppArmor allow user namespaces for it alone with `echo \
             '{APPARMOR_PROFILE}' | sudo tee /etc/apparmor.d/bwrap && sudo apparmor_parser -r \
             /etc/apparmor.d/bwrap`, and restart the node"
        )
    } else {
        "install bubblewrap on Linux, allow user namespaces, and restart the node".to_owned()
    };

    match enforcement.confinement {
        None => finding.with_remedy(format!("to run them, {install}")),
        Some(Confinement::Unconfined) => finding.with_remedy(format!(
            "jobs can read your files and the node's keys, so {install}"
        )),
        Some(Confinement::Landlock) => finding.with_remedy(format!(
            "jobs can read the command line of every process, and get no ports, shells, models, \
             ranks or images; to change that, {install}"
        )),
        Some(Confinement::Bubblewrap) if is_hosting && !enforcement.has_cgroup => {
            finding.with_remedy("`mesh30k node service install` asks systemd for a cgroup")
        }
        Some(Confinement::Bubblewrap) => finding,
    }
}

/// Lists the GPUs. A busy GPU is never a warning, because the owner may use it for something else.
fn gpus(cards: &[(&str, GpuState)]) -> Finding {
    if cards.is_empty() {
        return Severity::Ok.of(
            Kind::Gpus,
            "none that jobs can use; they need a whole NVIDIA or AMD card with its driver, so \
             neither MIG instances nor integrated graphics count",
        );
    }

    let describe = |(name, gpu): &(&str, GpuState)| match gpu.total_bytes >> 20 {
        0 => format!("{name} (memory unknown)"),
        total_mib => format!(
            "{name} ({total_mib} MiB, of which other programs use {} MiB)",
            gpu.other_bytes >> 20
        ),
    };
    let finding = Severity::Ok.of(
        Kind::Gpus,
        cards.iter().map(describe).collect::<Vec<_>>().join(", "),
    );

    if let Some((name, gpu)) = cards.iter().find(|(_, gpu)| gpu.is_used_by_others()) {
        let mib = gpu.tolerated_bytes() >> 20;
        finding.with_remedy(format!(
            "jobs get {name} only while other programs use at most {mib} MiB of it"
        ))
    } else if cards.iter().any(|(_, gpu)| gpu.total_bytes == 0) {
        finding.with_remedy(
            "models share only GPUs whose memory is known; for NVIDIA, the node must find \
             `nvidia-smi`",
        )
    } else {
        finding
    }
}

/// Reports the missing package managers. That is never a warning, because environments are
/// optional.
fn tools(missing: &[&str]) -> Finding {
    if missing.is_empty() {
        return Severity::Ok.of(Kind::Environments, "micromamba and uv are installed");
    }
    Severity::Ok
        .of(
            Kind::Environments,
            format!("not on the node's PATH: {}", missing.join(", ")),
        )
        .with_remedy(
            "--environment needs micromamba for conda files, and uv for Python requirements",
        )
}

#[cfg(test)]
mod tests {
    use mesh30k_home::config::Layers;

    use super::*;

    #[test]
    fn missing_confinement_warns_only_a_host() {
        for mechanism in [None, Some(Confinement::Unconfined)] {
            let enforcement = Enforcement {
                confinement: mechanism,
                ..Enforcement::default()
            };
            let severities = [false, true]
                .map(|is_hosting| confinement(&enforcement, is_hosting, false).severity);
            assert_eq!(severities, [Severity::Ok, Severity::Warn]);
        }
    }

    #[test]
    fn gaps_in_the_limits_are_named() {
        for has_cgroup in [false, true] {
            let enforcement = Enforcement {
                confinement: Some(Confinement::Bubblewrap),
                has_cgroup,
                ..Enforcement::default()
            };

            let finding = format!("{:?}", confinement(&enforcement, true, false));
            assert!(finding.contains("hide disk space"), "{finding}");
            assert_eq!(finding.contains("hide memory"), !has_cgroup, "{finding}");
        }
    }

    #[test]
    fn apparmor_profile_is_advised_only_where_it_helps() {
        let advises_profile = |mechanism, is_restricted| {
            let enforcement = Enforcement {
                confinement: Some(mechanism),
                ..Enforcement::default()
            };
            format!("{:?}", confinement(&enforcement, true, is_restricted))
                .contains(APPARMOR_PROFILE)
        };
        assert!(advises_profile(Confinement::Landlock, true));
        assert!(!advises_profile(Confinement::Landlock, false));
        assert!(!advises_profile(Confinement::Bubblewrap, true));
    }

    #[test]
    fn host_without_gpus_learns_which_ones_do_not_count() {
        assert!(gpus(&[]).cause.contains("neither MIG instances nor"));
    }

    #[test]
    fn entry_that_matches_nobody_is_a_warning() {
        let severity = |list: &str, members: &[&str]| {
            let config = Layers::new()
                .flag("test", "native.allow", list)
                .unwrap()
                .finish()
                .unwrap();
            consent(&config.native, members).severity
        };
        assert_eq!(
            ["none", "all", "ana"].map(|list| severity(list, &["ana"])),
            [Severity::Ok; 3]
        );
        assert_eq!(
            [severity("anna", &["ana"]), severity("all", &[])],
            [Severity::Warn; 2]
        );
    }
}
