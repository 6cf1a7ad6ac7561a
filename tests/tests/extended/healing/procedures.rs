//! Runs the code blocks of the runbooks in order. The two short runbooks are run in
//! [`super::state`].

use std::fs;

use mesh30k_tests::cli::Shell;
use mesh30k_tests::guide::section;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;

use super::{WAIT_MAX, blocks, paste, shell_at};

/// A section of a guide.
#[derive(Clone, Copy)]
pub(super) struct Runbook {
    page: &'static str,
    heading: &'static str,
}

pub(super) const DAILY_CHECK: Runbook = Runbook {
    page: include_str!("../../../../docs/guides/monitoring.md"),
    heading: "Daily check",
};
pub(super) const AFTER_A_FREEZE: Runbook = Runbook {
    page: include_str!("../../../../docs/guides/governance.md"),
    heading: "Resume after a freeze",
};
const ADDING_AGENTS: Runbook = Runbook {
    page: include_str!("../../../../docs/guides/running.md"),
    heading: "Add 1,000 agents",
};
const SILENT_SECTOR: Runbook = Runbook {
    page: include_str!("../../../../docs/guides/troubleshooting.md"),
    heading: "Recover an unresponsive sector",
};
const REPLACING: Runbook = Runbook {
    page: include_str!("../../../../docs/guides/running.md"),
    heading: "Replace a coordinator",
};

/// Runs a runbook's code blocks and returns their output. Blocks meant for other machines are
/// passed to `elsewhere`.
pub(super) fn follow(shell: &Shell, runbook: Runbook, mut elsewhere: impl FnMut(&str)) -> String {
    let mut printed = String::new();
    for block in blocks(section(runbook.page, runbook.heading)) {
        if block.starts_with("sudo systemctl") || block.starts_with("mesh30k join") {
            elsewhere(block);
        } else {
            printed += &paste(shell, block);
        }
    }
    eprintln!("{printed}");
    printed
}

#[test]
#[ignore = "takes minutes: make soak"]
fn documented_procedures_work() {
    let mut mesh = TestMesh::start(5, 4, 60);
    let before = mesh.tree(1).unwrap().sectors.remove(0);
    let voters: Vec<u32> = before
        .voters
        .iter()
        .map(|voter| mesh.number_of(*voter))
        .collect();
    let query_node = mesh
        .numbers()
        .into_iter()
        .find(|number| !voters.contains(number))
        .unwrap();
    let shell = shell_at(&mesh, query_node);
    let coordinator = mesh.number_of(before.coordinator.unwrap());
    follow(&shell, REPLACING, |block| {
        if block.contains("stop") {
            assert!(mesh.stop(coordinator))
        } else {
            mesh.restart(coordinator)
        }
    });
    assert_ne!(
        mesh.tree(query_node).unwrap().sectors[0].coordinator,
        before.coordinator
    );

    for voter in &voters {
        mesh.kill(*voter);
    }
    let printed = follow(&shell, SILENT_SECTOR, |_| {
        for voter in &voters {
            mesh.restart(*voter);
        }
    });
    assert!(printed.matches("not responding").count() >= voters.len());

    let mut guests = Vec::new();
    follow(&shell, ADDING_AGENTS, |block| {
        for guest in 1..=4 {
            let home = shell.home().join(format!("guest-{guest}"));
            fs::create_dir(&home).unwrap();
            let machine =
                Shell::new(&home).with("NETWORK", mesh.layout().network_file().to_str().unwrap());
            let joining = machine.paste("join", &format!("exec {block}"));
            wait_until("its agents are active", WAIT_MAX, || {
                let tree = mesh.tree(query_node).map_err(|error| error.to_string())?;
                let active: usize = tree.sectors.iter().map(|sector| sector.active).sum();
                if active == 60 + guest * 250 {
                    Ok(())
                } else {
                    Err(format!("{active} are; {}", joining.said()))
                }
            });
            guests.push(joining);
        }
    });
}
