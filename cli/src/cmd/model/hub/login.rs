//! Finds the user's Hugging Face token where the `hf` command looks for it.
//!
//! Source: `constants.py` and `utils/_auth.py` of github.com/huggingface/huggingface_hub.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const TOKEN_VARIABLES: [&str; 2] = ["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"];
/// With one of [`TRUE_VALUES`], the saved token is not sent.
const OPT_OUT_VARIABLE: &str = "HF_HUB_DISABLE_IMPLICIT_TOKEN";
const TRUE_VALUES: [&str; 4] = ["1", "ON", "YES", "TRUE"];
const TOKEN_BYTES_MAX: u64 = 64 << 10;

pub(super) struct Login {
    pub(super) token: Option<String>,
    /// What the user can do if a repository stays closed.
    pub(super) remedy: String,
}

impl Login {
    /// Takes the token from the environment, which `variable` reads, or else from the file that
    /// `hf auth login` writes. An unreadable file is no error, because most repositories are public.
    pub(super) fn find(variable: impl Fn(&str) -> Option<String>) -> Self {
        for name in TOKEN_VARIABLES {
            if let Some(token) = variable(name) {
                return Self {
                    token: Some(token),
                    remedy: format!("check {name}"),
                };
            }
        }

        let is_opted_out = variable(OPT_OUT_VARIABLE)
            .is_some_and(|value| TRUE_VALUES.contains(&value.to_ascii_uppercase().as_str()));
        match token_path(variable) {
            Some(path) if !is_opted_out => Self::saved_in(&path),
            _ => Self::anonymous("set HF_TOKEN".to_owned()),
        }
    }

    fn saved_in(path: &Path) -> Self {
        match mesh30k_text::read(path, TOKEN_BYTES_MAX) {
            Ok(text) if !text.trim().is_empty() => Self {
                token: Some(text.trim().to_owned()),
                remedy: format!("renew the token in {} with `hf auth login`", path.display()),
            },
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Self::anonymous(format!("set HF_TOKEN ({error})"))
            }
            _ => Self::anonymous("set HF_TOKEN or run `hf auth login`".to_owned()),
        }
    }

    const fn anonymous(remedy: String) -> Self {
        Self {
            token: None,
            remedy,
        }
    }
}

fn token_path(variable: impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let path = if let Some(path) = variable("HF_TOKEN_PATH") {
        PathBuf::from(path)
    } else if let Some(folder) = variable("HF_HOME") {
        Path::new(&folder).join("token")
    } else {
        let cache = variable("XDG_CACHE_HOME").unwrap_or_else(|| "~/.cache".to_owned());
        Path::new(&cache).join("huggingface/token")
    };

    match path.strip_prefix("~") {
        Ok(rest) => Some(Path::new(&variable("HOME")?).join(rest)),
        Err(_) => Some(path),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn token_is_found_where_hf_looks() {
        let home = tempfile::tempdir().unwrap();
        for (path, token) in [
            (".cache/huggingface/token", "default\n"),
            ("cache/huggingface/token", "cache"),
            ("hf/token", "\u{feff}home\r\n"),
        ] {
            let path = home.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, token).unwrap();
        }

        for (settings, expected) in [
            ("", Some("default")),
            ("XDG_CACHE_HOME=~/cache", Some("cache")),
            ("XDG_CACHE_HOME=~/cache HF_HOME=~/hf", Some("home")),
            ("HF_HOME=~/none HF_TOKEN_PATH=~/hf/token", Some("home")),
            ("HF_HOME=~/none", None),
            ("HF_TOKEN_PATH=~/hf", None),
            ("HF_TOKEN=new HUGGING_FACE_HUB_TOKEN=old", Some("new")),
            ("HUGGING_FACE_HUB_TOKEN=old", Some("old")),
            ("HF_HUB_DISABLE_IMPLICIT_TOKEN=true", None),
        ] {
            let variable = |name: &str| {
                if name == "HOME" {
                    return Some(home.path().display().to_string());
                }
                let mut pairs = settings.split(' ').filter_map(|it| it.split_once('='));
                Some(pairs.find(|(key, _)| *key == name)?.1.to_owned())
            };
            let token = Login::find(variable).token;
            assert_eq!(token.as_deref(), expected, "{settings}");
        }
    }
}
