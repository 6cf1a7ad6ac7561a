//! The single list of file names under which programs keep secrets. Such files stay on the
//! submitter's machine, and jobs cannot read them in a host's data sets.

use std::path::Path;
use std::sync::LazyLock;

use ignore::gitignore::{Gitignore, GitignoreBuilder};

/// Patterns for the end of a secret's path, in any case. The last match decides, and `!` marks an
/// exception.
const SECRET_NAMES: &str = "
    .env.* .env-* .env_* *.env .envrc .renviron .netrc .npmrc .pypirc .pgpass .my.cnf .s3cfg .boto .htpasswd .*_history
    .ssh .gnupg .aws .azure .kube .docker/config.json .config/gcloud .config/gh .dvc/config.local huggingface/token
    huggingface/stored_tokens
    .git/config .git/modules .git-credentials .hg/hgrc id_rsa id_dsa id_ecdsa id_ed25519 *.key *.p12 *.pfx *.jks *.kdbx
    .*token *.token token.json kaggle.json rclone.conf .cdsapirc *.tfstate client_secret*.json .vault*pass* .*api*key*
    credentials .credentials* credentials.json credentials.toml credentials.y*ml
    secrets .secret* secrets.json secrets.toml secrets.y*ml !*.example !*.sample !*.template !example.env
";

/// `None` if a pattern is invalid, which a test rules out.
static SECRET_PATTERNS: LazyLock<Option<Gitignore>> = LazyLock::new(|| {
    let mut builder = GitignoreBuilder::new("/");
    builder.case_insensitive(true).ok()?;
    for pattern in SECRET_NAMES.split_whitespace() {
        let line = pattern
            .strip_prefix('!')
            .map_or_else(|| format!("**/{pattern}"), |_| pattern.to_owned());
        builder.add_line(None, &line).ok()?;
    }
    builder.build().ok()
});

/// Returns whether the absolute `path` itself has the name of a secret. Its parents are not
/// checked.
pub fn has_secret_name(path: &Path) -> bool {
    SECRET_PATTERNS
        .as_ref()
        .is_none_or(|patterns| patterns.matched(path, false).is_ignore())
}
