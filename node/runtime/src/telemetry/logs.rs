//! Logging to stderr with `tracing`: human-readable on a terminal, and one JSON object per line
//! otherwise. Writes never block.

use std::io::{IsTerminal as _, Write};

use serde::{Deserialize, Serialize};
use tracing::Dispatch;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::log_throttle::LogThrottle;
use crate::output::{self, Lines};
use crate::supervise;

/// Default levels for dependencies that are too verbose at `info`.
const QUIET: [(&str, &str); 15] = [
    ("openraft", "warn"),
    // The next three targets warn many times per second while a follower is down. The node logs the
    // outage once instead.
    ("openraft::core::heartbeat", "error"),
    ("openraft::engine::handler::replication_handler", "error"),
    ("openraft::replication", "error"),
    // This target warns of late and failed votes, which are part of every election, even at a
    // network's first start.
    ("openraft::core::raft_core", "error"),
    // This target logs an error for each call that meets an ordinary shutdown. The caller gets that
    // error too, and `raft_core` logs the cause of any other stop.
    ("openraft::raft", "off"),
    ("libp2p", "warn"),
    ("libp2p_swarm", "warn"),
    ("libp2p_gossipsub", "error"),
    ("libp2p_kad", "error"),
    // This target logs an error for every query on an interface without multicast, such as a VPN.
    ("libp2p_mdns", "off"),
    ("yamux", "warn"),
    ("multistream_select", "warn"),
    ("hyper", "warn"),
    ("rmcp", "warn"),
];

/// The `log` section of the node configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct LogSettings {
    /// Minimum level: `error`, `warn`, `info`, `debug` or `trace`.
    pub level: String,
    /// Output format.
    pub format: LogFormat,
}

/// Log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable on a terminal, JSON otherwise.
    Auto,
    /// Human-readable text.
    Human,
    /// One JSON object per line.
    Json,
}

/// Error returned when logging cannot be initialised.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The filter is invalid.
    #[error("invalid log filter {filter:?}: {reason}")]
    Filter { filter: String, reason: String },
    /// The stderr writer could not be started.
    #[error("cannot open stderr for logging")]
    Output(#[from] std::io::Error),
    /// Logging is already initialised.
    #[error("logging is already initialised in this process")]
    Again,
}

/// Initialises logging and the panic hook. Call this once per process.
///
/// `override_filter` (the value of `RUST_LOG`) replaces the configured level and the per-crate
/// defaults.
pub fn init(settings: &LogSettings, override_filter: Option<&str>) -> Result<(), LogError> {
    let text = match override_filter {
        Some(text) => text.to_owned(),
        None => filter(&settings.level),
    };
    let terminal = std::io::stderr().is_terminal();
    let lines = Lines::to(std::io::stderr())?;
    let logger = subscriber(
        &text,
        is_json(settings.format, terminal),
        terminal,
        lines.clone(),
    )?;
    logger.try_init().map_err(|_| LogError::Again)?;
    output::keep_log(lines);
    supervise::install_panic_hook();
    Ok(())
}

/// Builds the subscriber that [`init`] installs. Both formats print the fields of the enclosing
/// spans with each line.
pub fn subscriber(
    filter: &str,
    is_json: bool,
    has_colours: bool,
    writer: impl Write + Clone + Send + Sync + 'static,
) -> Result<Dispatch, LogError> {
    // At the trace level, the HTTP client would dump whole requests, including API keys.
    let filter = EnvFilter::builder()
        .parse(format!("{filter},ureq_proto::util=off"))
        .map_err(|error| LogError::Filter {
            filter: filter.to_owned(),
            reason: error.to_string(),
        })?;

    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(move || writer.clone())
        .with_ansi(has_colours);
    Ok(if is_json {
        builder
            .json()
            .flatten_event(true)
            .finish()
            .with(LogThrottle::default())
            .into()
    } else {
        builder
            .with_target(false)
            .finish()
            .with(LogThrottle::default())
            .into()
    })
}

fn is_json(format: LogFormat, terminal: bool) -> bool {
    match format {
        LogFormat::Json => true,
        LogFormat::Human => false,
        LogFormat::Auto => !terminal,
    }
}

/// Builds the filter for `level`. `debug` applies only to this project's crates, and `trace` also
/// to dependencies.
fn filter(level: &str) -> String {
    // A target matches by prefix, so `mesh30k` covers every crate of the workspace.
    let mut filter = if level == "debug" {
        "info,mesh30k=debug".to_owned()
    } else {
        level.to_owned()
    };
    for (name, least) in QUIET {
        if matches!(level, "debug" | "info" | "warn") || (level == "error" && least == "off") {
            filter.push_str(&format!(",{name}={least}"));
        }
    }
    filter
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_parse_and_quieten_raft_at_info() {
        for level in ["error", "warn", "info", "debug", "trace"] {
            assert!(EnvFilter::builder().parse(filter(level)).is_ok(), "{level}");
        }
        assert!(filter("info").contains("openraft=warn"));
        assert!(
            !filter("error").contains("warn"),
            "error must not be raised to warn"
        );
        assert!(!filter("trace").contains("openraft"));
    }

    #[test]
    fn debug_log_has_span_fields_and_omits_dependencies() {
        for (is_json, span) in [(false, "sector{id=7}"), (true, r#""id":7"#)] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let writer = std::sync::Arc::new(file.reopen().unwrap());
            let logger = subscriber(&filter("debug"), is_json, false, writer).unwrap();
            tracing::dispatcher::with_default(&logger, || {
                let _span = tracing::debug_span!("sector", id = 7).entered();
                tracing::debug!("a decision");
                tracing::debug!(target: "cranelift_codegen", "noise");
            });
            let log = std::fs::read_to_string(file.path()).unwrap();
            assert!(
                log.contains(span) && log.contains("a decision") && !log.contains("noise"),
                "{log}"
            );
        }
    }

    #[test]
    fn only_raft_warnings_of_routine_events_are_suppressed() {
        let _log = tracing_subscriber::fmt()
            .with_env_filter(filter("info"))
            .finish()
            .set_default();
        assert!(
            !tracing::enabled!(target: "openraft::core::heartbeat::worker", tracing::Level::WARN)
        );
        assert!(!tracing::enabled!(target: "openraft::core::raft_core", tracing::Level::WARN));
        assert!(tracing::enabled!(target: "openraft::core::raft_core", tracing::Level::ERROR));
        assert!(tracing::enabled!(target: "openraft::storage", tracing::Level::WARN));
        assert!(tracing::enabled!(target: "openraft::replication", tracing::Level::ERROR));
    }

    #[test]
    fn ordinary_shutdown_of_raft_logs_no_error() {
        for level in ["error", "warn", "info", "debug"] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let writer = std::sync::Arc::new(file.reopen().unwrap());
            let logger = subscriber(&filter(level), false, false, writer).unwrap();
            tracing::dispatcher::with_default(&logger, || {
                tracing::error!(target: "openraft::raft::raft_inner", "raft stopped");
                tracing::error!(target: "openraft::core::raft_core", "a write failed");
            });

            let log = std::fs::read_to_string(file.path()).unwrap();
            assert!(
                log.contains("a write failed") && !log.contains("raft stopped"),
                "{level}: {log}"
            );
        }
    }

    #[test]
    fn auto_format_is_json_unless_on_terminal() {
        assert!(is_json(LogFormat::Auto, false) && !is_json(LogFormat::Auto, true));
        assert!(is_json(LogFormat::Json, true) && !is_json(LogFormat::Human, false));
    }

    #[test]
    fn invalid_filter_is_rejected() {
        let settings = LogSettings {
            level: "info".to_owned(),
            format: LogFormat::Human,
        };
        assert!(matches!(
            init(&settings, Some("a=b=c")),
            Err(LogError::Filter { .. })
        ));
    }
}
