//! Renders a node's service as a systemd unit or a launchd property list. Sans-IO.
//!
//! The systemd settings are in `cli/units`, which the packaged units also use. Unlike those, these
//! units have no sandbox, because saved agents run the owner's own programs.

use std::path::Path;

use mesh30k_ledger::types::Hash;

const COMMON_SETTINGS: &str = include_str!("../../../../units/common.conf");
const SYSTEM_SETTINGS: &str = include_str!("../../../../units/system.conf");
const USER_SETTINGS: &str = include_str!("../../../../units/user.conf");
/// launchd gets the same values that [`COMMON_SETTINGS`] gives to systemd.
const RESTART_DELAY_S: u32 = 5;
pub(super) const STOP_TIMEOUT_S: u32 = 300;
const OPEN_FILES_MAX: u32 = 16_384;
/// Maximum number of characters that a service's name takes from the name of the data directory.
const NAME_CHARS_MAX: usize = 32;

/// What a service runs: `PROGRAM join --if-own --dir DIR`.
pub(super) struct Unit {
    pub(super) program: String,
    pub(super) dir: String,
    pub(super) environment: Vec<(&'static str, String)>,
}

/// Returns the name of the service for a data directory. The hash keeps directories with the same
/// name apart.
pub(super) fn name_of(dir: &Path) -> String {
    let last = dir.file_name().unwrap_or_default().to_string_lossy();
    let letters = last.chars().map(|letter| {
        if letter.is_ascii_alphanumeric() {
            letter
        } else {
            '-'
        }
    });
    let hash = Hash::of(dir.as_os_str().as_encoded_bytes()).to_string();
    format!(
        "mesh30k-{}-{hash:.8}",
        String::from_iter(letters.take(NAME_CHARS_MAX))
    )
}

impl Unit {
    /// Returns a systemd unit for the system's service manager or a user's.
    pub(super) fn systemd(&self, name: &str, is_system: bool) -> String {
        let settings = if is_system {
            SYSTEM_SETTINGS
        } else {
            USER_SETTINGS
        };
        // systemd expands `$` in arguments, but not in the program's path or in variables.
        let program = quoted(&self.program);
        let dir = quoted(&self.dir).replace('$', "$$");
        let variable = |(key, value): &(&str, String)| {
            format!("Environment={}\n", quoted(&format!("{key}={value}")))
        };
        let environment: String = self.environment.iter().map(variable).collect();
        format!(
            "# Written by `mesh30k node service install`. Put your changes in a drop-in file with `systemctl edit`.
[Unit]
Description=mesh30k node ({name})

[Service]
ExecStart={program} join --if-own --dir {dir}
{environment}{settings}{COMMON_SETTINGS}"
        )
    }

    /// Returns a launchd property list. launchd cannot exempt an exit code from restarts.
    pub(super) fn launchd(&self, name: &str, log: &str) -> String {
        let program = xml(&self.program);
        let dir = xml(&self.dir);
        let log = xml(log);
        let environment: String = self
            .environment
            .iter()
            .map(|(key, value)| format!("    <key>{key}</key><string>{}</string>\n", xml(value)))
            .collect();

        format!(
            r#"<?xml version="1.0" encoding="UTF-8"?>
<!DOCTYPE plist PUBLIC "-//Apple//DTD PLIST 1.0//EN" "http://www.apple.com/DTDs/PropertyList-1.0.dtd">
<plist version="1.0">
<dict>
  <key>Label</key><string>{name}</string>
  <key>ProgramArguments</key>
  <array>
    <string>{program}</string><string>join</string><string>--if-own</string><string>--dir</string><string>{dir}</string>
  </array>
  <key>EnvironmentVariables</key>
  <dict>
{environment}  </dict>
  <key>RunAtLoad</key><true/>
  <key>KeepAlive</key><dict><key>SuccessfulExit</key><false/></dict>
  <key>ThrottleInterval</key><integer>{RESTART_DELAY_S}</integer>
  <key>ExitTimeOut</key><integer>{STOP_TIMEOUT_S}</integer>
  <key>Nice</key><integer>5</integer>
  <key>SoftResourceLimits</key><dict><key>NumberOfFiles</key><integer>{OPEN_FILES_MAX}</integer></dict>
  <key>StandardErrorPath</key><string>{log}</string>
</dict>
</plist>
"#
        )
    }
}

/// Parses a time span of `systemctl show`, such as `1min 30s`. Returns `None` for `infinity`, and
/// for an hour or more.
pub(super) fn whole_seconds(span: &str) -> Option<u32> {
    let mut seconds = 0.0;
    for word in span.split_whitespace() {
        let (number, unit) = word.split_at(word.find(char::is_alphabetic).unwrap_or(0));
        let unit_s = match unit {
            "min" => 60.0,
            "s" => 1.0,
            "ms" | "us" => 0.0,
            _ => return None,
        };
        seconds += unit_s * number.parse::<f64>().ok()?;
    }
    Some(seconds as u32)
}

/// Quotes one word for a systemd unit; see `man systemd.syntax`.
fn quoted(word: &str) -> String {
    let escape = |letter: char| match letter {
        '"' | '\\' => format!("\\{letter}"),
        '%' => "%%".to_owned(),
        _ if letter.is_ascii_control() => format!("\\x{:02x}", u32::from(letter)),
        _ => letter.to_string(),
    };
    format!("\"{}\"", word.chars().map(escape).collect::<String>())
}

fn xml(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::exit::ExitCode;

    fn unit(dir: &str) -> Unit {
        Unit {
            program: "/my bin/mesh30k".to_owned(),
            dir: dir.to_owned(),
            environment: vec![("HOME", dir.to_owned())],
        }
    }

    #[test]
    fn special_characters_are_escaped() {
        let unit = unit("/a \"b\"/50%/$HOME\\<&\n");
        let systemd = unit.systemd("name", false);
        for expected in [
            r#"ExecStart="/my bin/mesh30k" join --if-own --dir "/a \"b\"/50%%/$$HOME\\<&\x0a""#,
            r#"Environment="HOME=/a \"b\"/50%%/$HOME\\<&\x0a""#,
            "Delegate=yes",
            "WantedBy=default.target",
        ] {
            assert!(
                systemd.lines().any(|line| line == expected),
                "{expected}\n{systemd}"
            );
        }
        assert!(
            unit.launchd("name", "log")
                .contains("<string>/a \"b\"/50%/$HOME\\&lt;&amp;\n</string>")
        );
    }

    #[test]
    fn common_settings_agree_with_the_code() {
        for expected in [
            format!(
                "RestartPreventExitStatus={} {}",
                ExitCode::Usage as i32,
                ExitCode::Refused as i32
            ),
            format!("RestartSec={RESTART_DELAY_S}"),
            format!("TimeoutStopSec={STOP_TIMEOUT_S}"),
            format!("LimitNOFILE={OPEN_FILES_MAX}"),
            format!("Environment={}=1", mesh30k_native::DELEGATED_VARIABLE),
        ] {
            assert!(
                COMMON_SETTINGS.lines().any(|line| line == expected),
                "{expected}"
            );
        }
    }

    #[test]
    fn every_supervisor_allows_the_same_time_to_stop() {
        let user_manager = include_str!("../../../../units/user-manager.conf");
        assert!(user_manager.ends_with(&format!("\nTimeoutStopSec={STOP_TIMEOUT_S}\n")));

        // Docker does not apply the policy `on-failure` after a reboot.
        let guide = include_str!("../../../../../docs/guides/installing.md");
        let options = format!("--restart unless-stopped --stop-timeout {STOP_TIMEOUT_S} ");
        assert!(guide.contains(&options));
    }

    #[test]
    fn time_spans_of_systemctl_are_parsed() {
        assert_eq!(
            ["2min\n", "1min 30s", "5.500000s", "500ms", "1h", "infinity"].map(whole_seconds),
            [Some(120), Some(90), Some(5), Some(0), None, None]
        );
    }

    #[test]
    fn each_directory_has_its_own_service() {
        let [first, second] = ["/a/my lab", "/b/my lab"].map(|dir| name_of(Path::new(dir)));
        assert!(
            first != second && first.starts_with("mesh30k-my-lab-") && first.len() == 23,
            "{first} {second}"
        );
    }

    proptest! {
        #[test]
        fn no_directory_name_adds_a_setting(dir in "(?s).{0,40}") {
            let lines = |dir: &str| unit(dir).systemd(&name_of(Path::new(dir)), true).lines().count();
            prop_assert_eq!(lines(&dir), lines("plain"));
        }
    }
}
