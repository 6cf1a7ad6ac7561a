//! Log defaults for the commands that print a checklist while they run a node.

use std::io::{self, IsTerminal as _};

use mesh30k_runtime::telemetry::{LogFormat, LogSettings};

use crate::render::is_text_merged;

/// Where the node's log (stderr) goes, compared with the checklist (stdout).
#[derive(Clone, Copy)]
pub(super) enum LogPlace {
    Terminal,
    /// The file or pipe that also gets the checklist, as after `2>&1`.
    SharedFile,
    /// The socket that also gets the checklist. This is how systemd connects a service to its
    /// journal.
    Journal,
    /// A different file or pipe than the checklist's.
    Separate,
}

impl LogPlace {
    /// Inspects stdout and stderr.
    pub(super) fn of_this_process() -> Self {
        if io::stderr().is_terminal() {
            Self::Terminal
        } else if !is_text_merged() {
            Self::Separate
        } else if mesh30k_terminal::is_stderr_socket() {
            Self::Journal
        } else {
            Self::SharedFile
        }
    }

    /// Keeps the log from obscuring the checklist. A level or a format that the user has chosen
    /// stays.
    pub(super) fn adapt(self, log: &mut LogSettings, is_level_chosen: bool) {
        let level = match self {
            Self::Separate => return,
            Self::Terminal => Some("error"),
            // This may be the only record of an unattended node.
            Self::SharedFile => Some("warn"),
            Self::Journal => None,
        };
        if !is_level_chosen && let Some(level) = level {
            level.clone_into(&mut log.level);
        }
        if log.format == LogFormat::Auto {
            log.format = LogFormat::Human;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_gives_way_to_the_checklist_unless_it_is_configured() {
        for (place, level, format) in [
            (LogPlace::Terminal, "error", LogFormat::Human),
            (LogPlace::SharedFile, "warn", LogFormat::Human),
            (LogPlace::Journal, "info", LogFormat::Human),
            (LogPlace::Separate, "info", LogFormat::Auto),
        ] {
            let mut default = LogSettings {
                level: "info".to_owned(),
                format: LogFormat::Auto,
            };
            place.adapt(&mut default, false);
            assert_eq!(
                default,
                LogSettings {
                    level: level.to_owned(),
                    format
                }
            );

            let chosen = LogSettings {
                level: "info".to_owned(),
                format: LogFormat::Json,
            };
            let mut adapted = chosen.clone();
            place.adapt(&mut adapted, true);
            assert_eq!(adapted, chosen);
        }
    }
}
