//! Finds a GGUF file in a Hugging Face repository.

use std::str::FromStr;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, anyhow, bail};
use mesh30k_client::bypass_proxy_if_local;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::config::RedirectAuthHeaders;
use ureq::http::Response;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use crate::diagnosis::facts::proxy_variable;
use crate::exit::UsageError;
use crate::fetch::failure;

const DEFAULT_ENDPOINT: &str = "https://huggingface.co";
/// The quantisation that llama.cpp and Ollama also choose by default.
const DEFAULT_QUANTISATION: &str = "Q4_K_M";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// ureq has no idle timeout. This limit on each response ends a stalled download, and a running one is resumed.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
const SUGGESTED_FILES_MAX: usize = 30;

/// `OWNER/NAME`, `OWNER/NAME:QUANTISATION` or `OWNER/NAME/FILE`.
#[derive(Debug)]
pub(super) struct Address {
    repo: String,
    quantisation: Option<String>,
    path: Option<String>,
}

/// One file at one commit.
pub(super) struct HubFile {
    /// The file's address, as `model add` accepts it.
    pub(super) source: String,
    pub(super) url: String,
    pub(super) bytes: u64,
    /// In hexadecimal.
    pub(super) sha256: String,
    pub(super) licence: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Entry {
    path: String,
    lfs: Option<LargeFile>,
}

#[derive(Debug, Deserialize)]
struct LargeFile {
    oid: String,
    size: u64,
}

/// A client for Hugging Face, configured by `HF_ENDPOINT`, `HF_TOKEN` and `SSL_CERT_FILE`.
pub(super) struct Hub {
    agent: ureq::Agent,
    endpoint: String,
    token: Option<String>,
}

impl Hub {
    pub(super) fn from_environment() -> Result<Self> {
        let variable = |name| env::var(name).ok().map(|value| value.trim().to_owned()).filter(|it| !it.is_empty());
        let endpoint = variable("HF_ENDPOINT").as_deref().unwrap_or(DEFAULT_ENDPOINT).trim_end_matches('/').to_owned();
        let mut config = bypass_proxy_if_local(&endpoint, ureq::Agent::config_builder())
            .https_only(endpoint.starts_with("https://"))
            .redirect_auth_headers(RedirectAuthHeaders::SameHost)
            .timeout_connect(Some(RESPONSE_TIMEOUT))
            .timeout_recv_response(Some(RESPONSE_TIMEOUT))
            .timeout_recv_body(Some(BODY_TIMEOUT));
        if let Some(path) = variable("SSL_CERT_FILE") {
            let pem = fs::read(&path).with_context(|| format!("cannot read {path}; correct or unset SSL_CERT_FILE"))?;
            let roots = parse_pem(&pem).filter_map(|item| match item {
                Ok(PemItem::Certificate(root)) => Some(root),
                _ => None,
            });
            config = config.tls_config(TlsConfig::builder().root_certs(RootCerts::from(roots)).build());
        }
        Ok(Self { agent: config.build().into(), endpoint, token: variable("HF_TOKEN") })
    }

    /// Chooses the file that `address` names, on the repository's main branch.
    pub(super) fn find(&self, address: &Address) -> Result<HubFile> {
        let endpoint = &self.endpoint;
        let repo = &address.repo;
        let info: Value = self.json(&format!("{endpoint}/api/models/{repo}"))?;
        let commit = escaped(info["sha"].as_str().unwrap_or("main"));
        let entries: Vec<Entry> = self.json(&format!("{endpoint}/api/models/{repo}/tree/{commit}?recursive=true"))?;
        let Entry { path, lfs } = address.choose(&entries)?;
        let lfs = lfs.as_ref().with_context(|| format!("{repo} has no SHA-256 checksum for {path}"))?;
        // The licence `other` has its name in a second field.
        let licence = ["license_name", "license"].iter().find_map(|field| info["cardData"][field].as_str());
        Ok(HubFile {
            source: format!("hf:{repo}/{path}"),
            url: format!("{endpoint}/{repo}/resolve/{commit}/{}", escaped(path)),
            bytes: lfs.size,
            sha256: lfs.oid.to_ascii_lowercase(),
            licence: licence.map(str::to_owned),
        })
    }

    /// Requests the content of `url` from byte `start`.
    pub(super) fn get(&self, url: &str, start: u64) -> Result<Response<ureq::Body>> {
        let mut request = self.agent.get(url);
        if let Some(token) = &self.token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        if start > 0 {
            request = request.header("Range", format!("bytes={start}-"));
        }
        request.call().map_err(|error| match error {
            // Hugging Face also answers 401 for a repository that does not exist.
            ureq::Error::StatusCode(code @ (401 | 403 | 404)) => anyhow!(
                "{url} returned HTTP status {code}; check the repository's name, and if it is gated or private, accept \
                 its terms and {} HF_TOKEN",
                if self.token.is_some() { "check" } else { "set" }
            ),
            _ => anyhow!("{url} {}", failure(&error, self.agent.config().proxy().and_then(|_| proxy_variable()))),
        })
    }

    fn json<T: DeserializeOwned>(&self, url: &str) -> Result<T> {
        let body = self.get(url, 0)?.body_mut().read_json();
        body.with_context(|| format!("{url} did not answer as Hugging Face does; check HF_ENDPOINT"))
    }
}

impl FromStr for Address {
    type Err = UsageError;

    fn from_str(text: &str) -> Result<Self, UsageError> {
        let (rest, quantisation) = text.split_once(':').map_or((text, None), |(rest, tag)| (rest, Some(tag.into())));
        let is_valid = |part: &str| !part.is_empty() && !part.starts_with('.') && escaped(part) == part;
        match rest.splitn(3, '/').collect::<Vec<_>>()[..] {
            [owner, name, ref path @ ..] if is_valid(owner) && is_valid(name) => {
                Ok(Self { repo: format!("{owner}/{name}"), quantisation, path: path.first().map(|&path| path.into()) })
            }
            _ => Err(UsageError(format!("`hf:{text}` is invalid; use hf:OWNER/REPO, and add :QUANTISATION or /FILE"))),
        }
    }
}

impl Address {
    fn choose<'a>(&self, entries: &'a [Entry]) -> Result<&'a Entry> {
        let repo = &self.repo;
        // A projector (mmproj) belongs to a vision model, and cannot run alone.
        let is_model = |entry: &&Entry| entry.path.ends_with(".gguf") && !entry.path.contains("mmproj");
        let models: Vec<_> = entries.iter().filter(is_model).collect();
        let wanted = self.path.as_deref().or(self.quantisation.as_deref());
        let tag = wanted.unwrap_or(DEFAULT_QUANTISATION).to_ascii_lowercase();
        let is_wanted = |entry: &&Entry| match &self.path {
            Some(path) => entry.path == *path,
            None if wanted.is_none() && models.len() == 1 => true,
            None => {
                let name = entry.path.to_ascii_lowercase();
                let stem = split_stem(&name).unwrap_or_else(|| name.trim_end_matches(".gguf"));
                stem.strip_suffix(&tag).is_some_and(|rest| rest.is_empty() || rest.ends_with(['-', '.', '_', '/']))
            }
        };
        let found: Vec<_> = models.iter().copied().filter(is_wanted).collect();
        let names = |entries: &[&Entry]| {
            entries.iter().take(SUGGESTED_FILES_MAX).map(|entry| entry.path.as_str()).collect::<Vec<_>>().join(", ")
        };
        let wanted = wanted.unwrap_or(DEFAULT_QUANTISATION);
        bail!(UsageError(match found[..] {
            [] if models.is_empty() => format!("{repo} has no GGUF file; use a repository whose name ends in -GGUF"),
            [] => format!("{repo} has no {wanted}; use hf:{repo}/FILE with one of {}", names(&models)),
            [first, ..] if found.iter().all(|entry| split_stem(&entry.path).is_some()) => format!(
                "{} is one part of a split model; download all parts, join them with `llama-gguf-split --merge`, and \
                 add that file",
                first.path
            ),
            [only] => return Ok(only),
            _ => format!("{repo} has several {wanted}; use hf:{repo}/FILE with one of {}", names(&found)),
        }))
    }
}

/// Returns `NAME` for a file named `NAME-00001-of-00003.gguf`.
fn split_stem(path: &str) -> Option<&str> {
    let (stem, part) = path.strip_suffix(".gguf")?.rsplit_once("-of-")?.0.rsplit_once('-')?;
    part.parse::<u32>().is_ok().then_some(stem)
}

/// Percent-encodes a path for a URL.
fn escaped(path: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._".contains(&byte);
    path.bytes().map(|byte| if is_plain(byte) { char::from(byte).into() } else { format!("%{byte:02X}") }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_selects_one_file_or_says_what_to_do() {
        let all = "README.md mmproj-F16.gguf m-BF16.gguf m-F16.gguf m.q4_k_m.gguf m-Q2_K.gguf m-Q2_K_L.gguf \
                   a-Q6_K.gguf b-Q6_K.gguf Q8_0/m-Q8_0-00001-of-00002.gguf Q8_0/m-Q8_0-00002-of-00002.gguf";
        for (address, files, wanted) in [
            ("a/b", all, "m.q4_k_m.gguf"),
            ("a/b", "only.gguf mmproj.gguf", "only.gguf"),
            ("a/b:f16", all, "m-F16.gguf"),
            ("a/b:Q2_K", all, "m-Q2_K.gguf"),
            ("a/b/m-BF16.gguf", all, "m-BF16.gguf"),
            ("a/b:Q6_K", all, "a/b has several Q6_K; use hf:a/b/FILE with one of a-Q6_K.gguf, b-Q6_K.gguf"),
            ("a/b:Q8_0", all, "Q8_0/m-Q8_0-00001-of-00002.gguf is one part of a split model"),
            ("a/b:Q8_0", "only.gguf", "a/b has no Q8_0"),
            ("a/b", "model.safetensors", "a/b has no GGUF file"),
        ] {
            let entries: Vec<_> = files.split(' ').map(|path| Entry { path: path.into(), lfs: None }).collect();
            let chosen = address.parse::<Address>().unwrap().choose(&entries);
            let said = chosen.map_or_else(|error| error.to_string(), |entry| entry.path.clone());
            assert!(said.starts_with(wanted), "{address}: {said}");
        }
        assert!(["", "a", "a/", "../b", "a/b?c"].iter().all(|text| text.parse::<Address>().is_err()));
    }
}
