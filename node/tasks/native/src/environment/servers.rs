//! The servers that the owner's configuration names. Tools may reach them, and a peer's lock may
//! refer to them.

use std::{fs, io};

use mesh30k_types::failure::Failure;
use url::Url;

use super::owner::Configuration;
use crate::protocol::Server;

const STANDARD_CHANNELS: &str = "https://conda.anaconda.org https://repo.anaconda.com https://prefix.dev https://repo.prefix.dev";
/// The variables that name a file with addresses.
const FILE_VARIABLES: [&str; 3] = ["CONDARC", "MAMBARC", "UV_CONFIG_FILE"];

/// Returns the servers in the variables whose upper-case names are wanted, and in the files that
/// those name.
pub(super) fn configured(
    configuration: &Configuration,
    is_wanted: fn(&str) -> bool,
) -> io::Result<Vec<Server>> {
    let mut servers = Vec::new();
    for (name, value) in &configuration.env {
        match name.to_ascii_uppercase().as_str() {
            name if !is_wanted(name) => {}
            name if FILE_VARIABLES.contains(&name) && fs::metadata(value)?.is_file() => {
                servers.extend(in_text(&String::from_utf8_lossy(&fs::read(value)?)));
            }
            "HTTP_PROXY" | "HTTPS_PROXY" | "ALL_PROXY" if !value.contains("://") => {
                servers.extend(of_url(&format!("http://{value}")));
            }
            _ => servers.extend(in_text(value)),
        }
    }
    Ok(servers)
}

/// Declines addresses that would make this host send requests to a server of another user's choice.
pub(super) fn check_channels<'a>(
    mut urls: impl Iterator<Item = &'a String>,
    configuration: &Configuration,
) -> Result<(), Failure> {
    let mut allowed = configured(configuration, |name| {
        name.starts_with("CONDA") || name.starts_with("MAMBA")
    })?;
    allowed.extend(in_text(STANDARD_CHANNELS));

    let is_allowed =
        |url: &str| is_unambiguous(url) && of_url(url).is_some_and(|it| allowed.contains(&it));
    match urls.find(|url| !is_allowed(url)) {
        Some(url) => Err(Failure::declined(format!(
            "this host does not download from the server of {url:.300}; use a channel at \
             conda.anaconda.org, or add the channel to the host's .condarc"
        ))),
        None => Ok(()),
    }
}

/// Returns whether every tool finds the same server in `url`. A tool might read two addresses as a
/// list, and URL parsers disagree about most punctuation, above all about where credentials end.
fn is_unambiguous(url: &str) -> bool {
    let punctuation = if url.contains('@') {
        "-._~%+=!:/@"
    } else {
        "-._~%+=!:/[],?&"
    };
    url.matches("://").count() == 1
        && url
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// Finds the URLs in a list, or in YAML or TOML, except in comments.
fn in_text(text: &str) -> Vec<Server> {
    let words = text.lines().flat_map(|line| {
        line.split_whitespace()
            .take_while(|word| !word.starts_with('#'))
    });
    words
        .flat_map(|word| word.split([',', '"', '\'']))
        .filter_map(in_word)
        .collect()
}

/// Finds the URL in a word such as `name=https://a.org` or `[https://a.org]`.
fn in_word(word: &str) -> Option<Server> {
    let prefix =
        word[..word.find("://")?].trim_end_matches(|letter: char| letter.is_ascii_alphanumeric());
    let url = word[prefix.len()..].trim_end_matches([']', '}']);
    // One of the brackets may have closed an IPv6 address.
    of_url(url).or_else(|| of_url(&format!("{url}]")))
}

fn of_url(url: &str) -> Option<Server> {
    let url = Url::parse(url).ok()?;
    let host = url
        .host_str()?
        .trim_matches(['[', ']'])
        .to_ascii_lowercase();
    let default_port = if url.scheme().starts_with("socks") {
        1_080
    } else {
        80
    };
    Some(Server {
        host,
        port: url.port_or_known_default().unwrap_or(default_port),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_name_cannot_disguise_another_server() {
        let configuration = Configuration {
            env: Default::default(),
            files: Vec::new(),
        };
        let allows = |url: &str| check_channels([url.to_owned()].iter(), &configuration).is_ok();
        assert!(
            allows("https://prefix.dev/conda-forge")
                && allows("https://me:pw@Prefix.dev:443/private")
        );
        for url in [
            "https://evil.example#@prefix.dev",
            r"https://evil.example\@prefix.dev",
            r"https://prefix.dev\@evil.example",
            "https://prefix.dev@evil.example",
            "http://10.0.0.5:8080[linux-64,x@prefix.dev:443/]",
            "https://prefix.dev:8443",
        ] {
            assert!(!allows(url), "{url}");
        }
    }

    #[test]
    fn servers_are_found_in_files_and_variables() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(
            &file,
            "channels: [https://me:pw@A.org/x, 'http://[::1]', http://b:81] # http://old",
        )
        .unwrap();
        let variables = [
            ("CONDARC", file.path().to_str().unwrap()),
            ("https_proxy", "[::1]:3128"),
            ("no_proxy", "c"),
        ];
        let env = variables
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let servers = configured(
            &Configuration {
                env,
                files: Vec::new(),
            },
            |_| true,
        )
        .unwrap();
        let found: Vec<_> = servers
            .iter()
            .map(|server| (server.host.as_str(), server.port))
            .collect();
        assert_eq!(
            found,
            [("a.org", 443), ("::1", 80), ("b", 81), ("::1", 3_128)]
        );
    }
}
