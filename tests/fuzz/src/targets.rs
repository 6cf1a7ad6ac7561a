//! The list of fuzz targets.

/// Checks one input, and panics if a decoder mishandles it.
pub type Target = fn(&[u8]);

/// All targets, as `(name, function)`. The name is also the target's folder in `corpus`.
pub const ALL: &[(&str, Target)] = &[
    ("api_body", crate::api::api_body),
    ("block", crate::objects::block),
    ("certificate", crate::objects::certificate),
    ("certified_export", crate::files::certified_export),
    ("conflict_wire", crate::wire::conflicts::conflict_wire),
    ("event_wire", crate::wire::event::event_wire),
    ("evidence", crate::objects::evidence),
    ("export", crate::files::exported),
    ("genesis", crate::files::genesis),
    ("grid_document", crate::grid::grid_document),
    ("heal_wire", crate::wire::heal::heal_wire),
    ("lane_frame", crate::lanes::lane_frame),
    ("ledger_wire", crate::wire::ledger_wire),
    ("model_wire", crate::wire::models::model_wire),
    ("operations", crate::operations::operations),
    ("operator_order", crate::orders::operator_order),
    ("plan_source", crate::plans::plan_source),
    ("raft_frame", crate::raft::raft_frame),
    ("receipt", crate::objects::receipt),
    ("restart_order", crate::files::restart),
    ("sector_wire", crate::wire::sector_wire),
    ("sign_log", crate::sign_log::sign_log),
    ("snapshot_chunk", crate::snapshot::chunk),
    ("snapshot_manifest", crate::snapshot::manifest),
    ("task_wire", crate::wire::tasks::task_wire),
    ("transaction", crate::objects::transaction),
    ("vote", crate::objects::vote),
];
