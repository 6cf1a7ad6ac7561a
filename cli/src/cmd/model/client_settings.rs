//! The shell commands that point a client program at the gateway.

use clap::ValueEnum;
use mesh30k_text::CommandLine;
use serde::Serialize;
use serde_json::json;

/// The provider's name in the configuration of Codex and opencode.
const PROVIDER: &str = "mesh30k";
/// The variable from which Codex reads the token. Names that start with `MESH30K_` are settings of
/// the node.
const CODEX_KEY: &str = "MESH_API_KEY";
/// opencode reserves room for the answer in the context window. The answer's limit is the context
/// size divided by this number.
const ANSWER_DIVISOR: u64 = 4;

/// A program that calls models.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Client {
    /// The Codex CLI.
    Codex,
    /// The opencode agent.
    Opencode,
    /// Claude Code and the Anthropic SDKs.
    Claude,
    /// The OpenAI SDKs, and programs that use them.
    Openai,
    /// The aider pair programmer.
    Aider,
}

/// What a client needs to know.
#[derive(Serialize)]
pub(super) struct Connection {
    /// The gateway's address, which ends with `/openai`.
    pub(super) gateway: String,
    pub(super) token: String,
    /// It must pass [`is_plain_name`].
    pub(super) model: String,
    pub(super) context_tokens: Option<u64>,
}

impl Client {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Codex => "codex",
            Self::Opencode => "opencode",
            Self::Claude => "claude",
            Self::Openai => "openai",
            Self::Aider => "aider",
        }
    }

    /// Says what to do after the script has run.
    pub(super) const fn next_step(self) -> &'static str {
        match self {
            Self::Codex => "run `codex_mesh`, which takes the arguments of `codex`",
            Self::Opencode => "run `opencode`",
            Self::Claude => "run `claude`, or your program with the model in ANTHROPIC_MODEL",
            Self::Openai => "run your program with the model in OPENAI_MODEL",
            Self::Aider => "run `aider`",
        }
    }

    /// Returns the lines of a script for a POSIX shell.
    pub(super) fn script(self, connection: &Connection) -> Vec<String> {
        let Connection {
            gateway,
            token,
            model,
            ..
        } = connection;
        let base = format!("{gateway}/v1");

        match self {
            Self::Codex => vec![export(CODEX_KEY, token), codex_function(&base, connection)],
            Self::Opencode => vec![export(
                "OPENCODE_CONFIG_CONTENT",
                &opencode_config(&base, connection),
            )],
            Self::Claude => vec![
                // The client would also send this key to the node.
                "unset ANTHROPIC_API_KEY".to_owned(),
                export("ANTHROPIC_BASE_URL", gateway),
                export("ANTHROPIC_AUTH_TOKEN", token),
                export("ANTHROPIC_MODEL", model),
                export("ANTHROPIC_DEFAULT_OPUS_MODEL", model),
                export("ANTHROPIC_DEFAULT_SONNET_MODEL", model),
                export("ANTHROPIC_DEFAULT_HAIKU_MODEL", model),
                match connection.context_tokens {
                    Some(tokens) => export("CLAUDE_CODE_MAX_CONTEXT_TOKENS", &tokens.to_string()),
                    None => "unset CLAUDE_CODE_MAX_CONTEXT_TOKENS".to_owned(),
                },
            ],
            Self::Openai => {
                vec![
                    export("OPENAI_BASE_URL", &base),
                    export("OPENAI_API_KEY", token),
                    export("OPENAI_MODEL", model),
                ]
            }
            Self::Aider => vec![
                export("OPENAI_BASE_URL", &base),
                export("OPENAI_API_BASE", &base),
                export("OPENAI_API_KEY", token),
                export("AIDER_MODEL", &format!("openai/{model}")),
            ],
        }
    }
}

/// Returns whether a model's name, which another machine has chosen, means nothing special to any
/// client.
///
/// Shell quoting is not enough: opencode replaces `{file:PATH}` in its configuration with the
/// content of that file.
pub(super) fn is_plain_name(name: &str) -> bool {
    !name.starts_with('-')
        && name
            .chars()
            .all(|letter| letter.is_alphanumeric() || "-_.,:/+@* ".contains(letter))
}

/// Returns a shell function that runs Codex with the provider as arguments. Codex cannot read a
/// provider from its environment, and a function leaves the user's configuration files unchanged.
fn codex_function(base: &str, connection: &Connection) -> String {
    // A JSON string is also a TOML string.
    let url = json!(base);
    let provider = format!(
        r#"{{name="{PROVIDER}",base_url={url},env_key="{CODEX_KEY}",wire_api="responses"}}"#
    );

    let mut settings = vec![
        format!("model_provider={PROVIDER}"),
        format!("model_providers.{PROVIDER}={provider}"),
        format!("model={}", json!(connection.model)),
    ];
    settings.extend(
        connection
            .context_tokens
            .map(|tokens| format!("model_context_window={tokens}")),
    );

    let codex = settings
        .iter()
        .fold(CommandLine::new("codex"), |command, setting| {
            command.words("-c").arg(setting)
        });
    format!(r#"codex_mesh() {{ {codex} "$@"; }}"#)
}

fn opencode_config(base: &str, connection: &Connection) -> String {
    let name = connection.model.as_str();
    let selected = format!("{PROVIDER}/{name}");
    let details = match connection.context_tokens {
        Some(tokens) => {
            json!({ "limit": { "context": tokens, "output": tokens / ANSWER_DIVISOR } })
        }
        None => json!({}),
    };
    let provider = json!({
        "npm": "@ai-sdk/openai-compatible",
        "options": { "baseURL": base, "apiKey": connection.token },
        "models": { (name): details },
    });

    // Without `small_model`, opencode may send the first message to another provider to get a
    // title.
    json!({ "model": selected, "small_model": selected, "provider": { (PROVIDER): provider } })
        .to_string()
}

fn export(name: &'static str, value: &str) -> String {
    CommandLine::new("export").variable(name, value).to_string()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn shell_runs_nothing_from_a_name() {
        let model = r#"a'; echo no #\' $(echo no) `echo no` "\"#;
        let gateway = "http://127.0.0.1:7400/openai".to_owned();
        let connection = Connection {
            gateway,
            token: "t".into(),
            model: model.into(),
            context_tokens: Some(4_096),
        };
        let printed = |client: Client, command: &str| {
            let script = format!("{}\n{command}", client.script(&connection).join("\n"));
            String::from_utf8(
                Command::new("sh")
                    .args(["-ec", &script])
                    .output()
                    .unwrap()
                    .stdout,
            )
            .unwrap()
        };
        assert_eq!(
            printed(Client::Openai, r#"printf %s "$OPENAI_MODEL""#),
            model
        );

        let config = printed(Client::Opencode, r#"printf %s "$OPENCODE_CONFIG_CONTENT""#);
        let config: serde_json::Value = serde_json::from_str(&config).unwrap();
        assert_eq!(
            config["provider"][PROVIDER]["models"][model]["limit"]["context"],
            4_096
        );

        let arguments = printed(
            Client::Codex,
            "codex() { printf '%s\\n' \"$@\"; }\ncodex_mesh exec",
        );
        let setting = arguments
            .lines()
            .find(|line| line.starts_with("model="))
            .unwrap();
        assert_eq!(
            toml::from_str::<toml::Table>(setting).unwrap()["model"].as_str(),
            Some(model)
        );
        assert!(
            arguments.ends_with("model_context_window=4096\nexec\n"),
            "{arguments}"
        );
    }
}
