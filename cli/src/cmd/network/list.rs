//! `mesh30k network list`.

use crate::render::Output;
use crate::session::Session;

pub(super) fn list(session: &Session) -> Output {
    let nodes = session.known_nodes();
    let mut out = Output::new(&nodes);
    if nodes.is_empty() {
        out.hint(
            "You have no node on this machine. Start one with `mesh30k init` or `mesh30k join`, or \
             use a public network without one: `mesh30k network add NAME URL`.",
        );
        return out;
    }

    let rows = nodes.iter().map(|node| {
        let state = if node.added_as.is_some() {
            "none (gateway)"
        } else if node.is_running {
            "running"
        } else {
            "stopped"
        };
        vec![
            node.name().to_owned(),
            state.to_owned(),
            node.api.clone(),
            node.dir.display().to_string(),
        ]
    });
    out.table(
        &["network", "node", "API", "directory"],
        &[],
        rows.collect(),
    );
    out
}
