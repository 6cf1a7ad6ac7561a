//! Groups the commands in `mesh30k --help` by topic. This needs a custom template, because clap supports only one
//! heading for subcommands.

use clap::Command;

const GROUPS: [(&str, &[&str]); 6] = [
    ("Set up and run", &["join", "testnet", "node", "key", "network", "update"]),
    ("Monitor and diagnose", &["status", "top", "dashboard", "why", "doctor", "say", "mesh", "report", "log"]),
    ("Run agents and tasks", &["agent", "task", "blob", "event", "mcp", "token"]),
    ("Pay and trade", &["ledger", "market", "escrow", "carbon", "contribution", "quota", "stake"]),
    ("Govern and repair", &["gov", "freeze", "thaw", "heal", "breaker", "conflict"]),
    ("Shell and tool integration", &["completions", "manual", "openapi"]),
];

/// Returns `command` with a help template that lists its subcommands in groups.
pub(crate) fn grouped(command: Command) -> Command {
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let mut list = String::new();
    for (title, names) in GROUPS {
        list.push_str(&format!("{header}{title}:{header:#}\n"));
        for one in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = one.get_about().map(ToString::to_string).unwrap_or_default();
            list.push_str(&format!("  {literal}{:<12}{literal:#}  {about}\n", one.get_name()));
        }
        list.push('\n');
    }
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn every_command_has_one_line_in_one_group() {
        let mut command = grouped(crate::Cli::command());
        let help = command.render_help().to_string();
        for one in command.get_subcommands().filter(|one| !one.is_hide_set() && one.get_name() != "help") {
            let name = format!("  {} ", one.get_name());
            let lines: Vec<&str> = help.lines().filter(|line| line.starts_with(&name)).collect();
            assert!(matches!(lines[..], [line] if line.len() <= 80), "{name}: {lines:?}");
        }
    }
}
