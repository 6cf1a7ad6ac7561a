//! Names that are not in the command tree, but that users type. They produce hints, and are never
//! accepted.

/// Commands that this program does not have, and what to do instead.
pub(super) const ADVICE: &[(&str, &str)] = &[(
    "node restart",
    "use `mesh30k node service restart`, or `mesh30k node stop` and then `mesh30k join`",
)];

/// Other words for the names of commands.
pub(super) const SYNONYMS: &[(&str, &str)] = &[
    ("new", "add"),
    ("new", "init"),
    ("create", "add"),
    ("create", "init"),
    ("pull", "add"),
    ("add", "attach"),
    ("add", "put"),
    ("ls", "list"),
    ("ps", "list"),
    ("rm", "remove"),
    ("delete", "remove"),
    ("remove", "detach"),
    ("remove", "revoke"),
    ("inspect", "show"),
    ("status", "show"),
    ("info", "show"),
    ("start", "run"),
    ("start", "up"),
    ("submit", "run"),
    ("stop", "cancel"),
    ("stop", "down"),
    ("stop", "detach"),
    ("kill", "cancel"),
    ("give", "send"),
    ("pay", "send"),
    ("transfer", "send"),
    ("upgrade", "update"),
    ("peers", "nodes"),
    ("machines", "nodes"),
];

/// Options that other tools use, and their equivalents. An entry applies to the commands that have
/// the equivalent.
pub(super) const OPTIONS: &[(&str, &str)] = &[
    ("--output", "--out"),
    ("--data-dir", "--dir"),
    ("--force", "--yes"),
    ("--from", "--key"),
    ("--node", "--host"),
];
