//! Finds the GGUF files of a model in a Hugging Face repository.

mod login;

use std::str::FromStr;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use mesh30k_client::bypass_proxy_if_local;
use mesh30k_client::fetch::{failure, proxy_variable};
use mesh30k_client::urls::with_scheme;
use mesh30k_models::files::{FileSet, parts_of, stem};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::config::RedirectAuthHeaders;
use ureq::http::Response;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};
use url::Url;

use self::login::Login;
use crate::exit::UsageError;

const DEFAULT_ENDPOINT: &str = "https://huggingface.co";
/// The host names in the URLs that users copy from Hugging Face.
const HOSTS: [&str; 3] = ["huggingface.co", "www.huggingface.co", "hf.co"];
/// The quantisation that llama.cpp and Ollama also choose by default.
const DEFAULT_QUANTISATION: &str = "Q4_K_M";
/// The precisions of a projector, the preferred one first.
const PROJECTOR_PRECISIONS: [&str; 4] = ["f16", "bf16", "q8_0", "f32"];
/// What marks the name of a GGUF file that only helps a model: an importance matrix, or a draft for
/// speculative decoding. llama.cpp skips the same files (`common/download.cpp`).
const HELPER_MARKS: [&str; 5] = ["imatrix", "mtp-", "eagle3-", "dflash-", "dspark-"];
/// Maximum number of pages in a repository's listing. A page has 1,000 files and folders.
const PAGES_MAX: usize = 200;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for one response body. ureq has no idle timeout, so this limit ends a stalled
/// download. A download that is still making progress resumes with a new request.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
const SUGGESTED_FILES_MAX: usize = 30;

/// `OWNER/NAME`, `OWNER/NAME:QUANTISATION`, `OWNER/NAME/FILE` or `OWNER/NAME/FOLDER`.
#[derive(Debug)]
pub(super) struct Address {
    repo: String,
    quantisation: Option<String>,
    path: Option<String>,
}

/// Which vision projector to take from a repository.
#[derive(Clone, Copy)]
pub(super) enum Projector<'a> {
    /// The one that fits the model, if the repository has any.
    Automatic,
    Named(&'a str),
    Omitted,
}

/// A model in a repository.
pub(super) struct HubModel {
    /// The address of its first part, as `model add` accepts it.
    pub(super) source: String,
    pub(super) files: FileSet<HubFile>,
    pub(super) licence: Option<String>,
}

/// One file at one commit.
pub(super) struct HubFile {
    /// The file's address, for messages.
    pub(super) source: String,
    pub(super) url: String,
    pub(super) bytes: u64,
    /// 64 hexadecimal digits.
    pub(super) sha256: String,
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

/// A client for Hugging Face, or for another site that publishes files. `SSL_CERT_FILE` replaces
/// its trusted certificates.
pub(super) struct Hub {
    agent: ureq::Agent,
    endpoint: String,
    token: Option<String>,
    /// What to do if the site refuses a request, or lacks the file.
    advice: String,
}

impl Hub {
    /// Returns the client for Hugging Face, or for the mirror in `HF_ENDPOINT`, with the user's
    /// token.
    pub(super) fn from_environment() -> Result<Self> {
        let Login { token, remedy } = Login::find(variable);
        let advice = format!(
            "check the repository's name, and if it is gated or private, accept its terms and \
             {remedy}"
        );
        let endpoint = variable("HF_ENDPOINT");
        let hub = Self::anonymous(endpoint.as_deref().unwrap_or(DEFAULT_ENDPOINT), advice)?;
        Ok(Self { token, ..hub })
    }

    /// Returns a client for `endpoint` that sends no token.
    pub(super) fn anonymous(endpoint: &str, advice: String) -> Result<Self> {
        let endpoint = endpoint.trim_end_matches('/').to_owned();
        let mut config = bypass_proxy_if_local(&endpoint, ureq::Agent::config_builder())
            .https_only(endpoint.starts_with("https://"))
            .redirect_auth_headers(RedirectAuthHeaders::SameHost)
            .timeout_connect(Some(RESPONSE_TIMEOUT))
            .timeout_recv_response(Some(RESPONSE_TIMEOUT))
            .timeout_recv_body(Some(BODY_TIMEOUT));

        if let Some(path) = variable("SSL_CERT_FILE") {
            let pem = fs::read(&path)
                .with_context(|| format!("cannot read {path}; correct or unset SSL_CERT_FILE"))?;
            let roots = parse_pem(&pem).filter_map(|item| match item {
                Ok(PemItem::Certificate(root)) => Some(root),
                _ => None,
            });
            config = config.tls_config(
                TlsConfig::builder()
                    .root_certs(RootCerts::from(roots))
                    .build(),
            );
        }

        Ok(Self {
            agent: config.build().into(),
            endpoint,
            token: None,
            advice,
        })
    }

    /// Chooses the files that `address` names, on the repository's main branch.
    pub(super) fn find(&self, address: &Address, projector: Projector<'_>) -> Result<HubModel> {
        let endpoint = &self.endpoint;
        let repo = &address.repo;
        let (info, _) = self.json::<Value>(&format!("{endpoint}/api/models/{repo}"))?;
        let commit = escaped(info["sha"].as_str().unwrap_or("main"));
        let entries = self.list(format!(
            "{endpoint}/api/models/{repo}/tree/{commit}?recursive=true"
        ))?;

        let first = address.choose(&entries)?;
        let projector = match projector {
            Projector::Automatic => projector_for(first, &entries)?,
            Projector::Named(path) => Some(path),
            Projector::Omitted => None,
        };
        let paths = FileSet {
            parts: parts_of(first),
            projector: projector.map(str::to_owned),
        };

        let files = paths.try_map(|path| {
            let entry = entries.iter().find(|entry| entry.path == *path);
            let entry = entry.ok_or_else(|| UsageError(format!("{repo} has no file {path}")))?;
            let lfs = entry.lfs.as_ref().filter(|lfs| is_checksum(&lfs.oid));
            // Anyone can list a gated repository, but sees asterisks in place of its checksums.
            let lfs = lfs.with_context(|| {
                format!(
                    "{repo} shows no SHA-256 checksum for {path}; {}",
                    self.advice
                )
            })?;
            anyhow::Ok(HubFile {
                source: format!("hf:{repo}/{path}"),
                url: format!("{endpoint}/{repo}/resolve/{commit}/{}", escaped(path)),
                bytes: lfs.size,
                sha256: lfs.oid.to_ascii_lowercase(),
            })
        })?;

        // The licence `other` has its name in a second field.
        let licence = ["license_name", "license"]
            .iter()
            .find_map(|field| info["cardData"][field].as_str());
        Ok(HubModel {
            source: format!("hf:{repo}/{first}"),
            files,
            licence: licence.map(str::to_owned),
        })
    }

    /// Requests the content of `url` from byte `start`.
    pub(super) fn get(&self, url: &str, start: u64) -> Result<Response<ureq::Body>> {
        let mut response = self.request(url, start, self.token.as_deref());
        // A saved token can expire, and a public repository needs none.
        if self.token.is_some() && matches!(response, Err(ureq::Error::StatusCode(401))) {
            response = self.request(url, start, None);
        }

        response.map_err(|error| match error {
            // Hugging Face also answers 401 for a repository that does not exist.
            ureq::Error::StatusCode(code @ (401 | 403 | 404)) => {
                anyhow!("{url} returned HTTP status {code}; {}", self.advice)
            }
            _ => anyhow!(
                "{url} {}",
                failure(
                    &error,
                    self.agent.config().proxy().and_then(|_| proxy_variable())
                )
            ),
        })
    }

    fn request(
        &self,
        url: &str,
        start: u64,
        token: Option<&str>,
    ) -> Result<Response<ureq::Body>, ureq::Error> {
        let mut request = self.agent.get(url);
        if let Some(token) = token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        if start > 0 {
            request = request.header("Range", format!("bytes={start}-"));
        }
        request.call()
    }

    /// Reads all pages of a repository's listing.
    fn list(&self, mut url: String) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for _ in 0..PAGES_MAX {
            let (page, next) = self.json::<Vec<Entry>>(&url)?;
            entries.extend(page);
            match next {
                Some(next) => url = next,
                None => return Ok(entries),
            }
        }
        bail!(
            "the repository's listing exceeds the limit of {PAGES_MAX} pages; download the file \
             yourself, and add that"
        )
    }

    /// Returns a document, and the URL of its next page if it has one.
    fn json<T: DeserializeOwned>(&self, url: &str) -> Result<(T, Option<String>)> {
        let mut response = self.get(url, 0)?;
        let next = response
            .headers()
            .get_all("link")
            .iter()
            .find_map(|links| next_page(url, links.to_str().ok()?));
        let document = response.body_mut().read_json().with_context(|| {
            format!("{url} did not answer as Hugging Face does; check HF_ENDPOINT")
        })?;
        Ok((document, next))
    }
}

/// Returns the URL of the page after `url`, which `links` names as in the header `Link` (RFC 8288).
fn next_page(url: &str, links: &str) -> Option<String> {
    let is_next = |parameter: &str| matches!(parameter.trim(), "rel=\"next\"" | "rel=next");
    let (target, _) = links
        .split('<')
        .filter_map(|link| link.split_once('>'))
        .find(|(_, parameters)| parameters.split([';', ',']).any(is_next))?;

    let mut url = Url::parse(url).ok()?;
    let next = url.join(target).ok()?;
    if next.origin() == url.origin() {
        return Some(next.into());
    }

    // A mirror may pass on the link of Hugging Face. The token must not follow it.
    url.set_query(next.query());
    Some(url.into())
}

impl HubModel {
    pub(super) fn bytes(&self) -> u64 {
        self.files
            .iter()
            .fold(0_u64, |sum, file| sum.saturating_add(file.bytes))
    }
}

/// Returns the value of an environment variable, unless it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    env::var(name)
        .ok()
        .map(|value| value.trim().to_owned())
        .filter(|value| !value.is_empty())
}

/// Returns whether `text` is a SHA-256 checksum, and so is safe as the name of a local file.
pub(super) fn is_checksum(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Returns the text of the [`Address`] in `hf:ADDRESS` or in a URL of Hugging Face, and `None` for
/// any other source.
pub(super) fn hub_address(source: &str) -> Result<Option<String>, UsageError> {
    if let Some(address) = source.strip_prefix("hf:") {
        return Ok(Some(address.to_owned()));
    }

    let Ok(url) = Url::parse(&with_scheme(source)) else {
        return Ok(None);
    };
    if !url.host_str().is_some_and(|host| HOSTS.contains(&host)) {
        return Ok(None);
    }

    let path = percent_decode_str(url.path()).decode_utf8_lossy();
    let segments: Vec<&str> = path
        .split('/')
        .filter(|segment| !segment.is_empty())
        .collect();
    let (owner, name, within) = match segments[..] {
        [owner, name] => (owner, name, String::new()),
        [
            owner,
            name,
            "tree" | "blob" | "resolve",
            "main",
            ref within @ ..,
        ] => (owner, name, within.join("/")),
        [_, _, "tree" | "blob" | "resolve", revision, ..] => {
            return Err(UsageError(format!(
                "the URL names the revision {revision}, but only the branch main can be \
                 downloaded; use a URL with main, or download the file yourself and add that"
            )));
        }
        _ => {
            let advice = "use the URL of a model's repository or of its GGUF file";
            return Err(UsageError(format!(
                "{source} does not name a model; {advice}"
            )));
        }
    };

    // The page of a repository has this parameter while it shows the details of one file.
    let shown = url.query_pairs().find(|(key, _)| key == "show_file_info");
    let within = shown.map_or(within, |(_, file)| file.into_owned());
    Ok(Some(if within.is_empty() {
        format!("{owner}/{name}")
    } else {
        format!("{owner}/{name}/{within}")
    }))
}

impl FromStr for Address {
    type Err = UsageError;

    fn from_str(text: &str) -> Result<Self, UsageError> {
        let (rest, quantisation) = text
            .split_once(':')
            .map_or((text, None), |(rest, tag)| (rest, Some(tag.into())));

        match rest.splitn(3, '/').collect::<Vec<_>>()[..] {
            [owner, name, ref path @ ..] if is_repo_segment(owner) && is_repo_segment(name) => {
                Ok(Self {
                    repo: format!("{owner}/{name}"),
                    quantisation,
                    path: path.first().map(|&path| path.into()),
                })
            }
            _ => Err(UsageError(format!(
                "`hf:{text}` is invalid; use hf:OWNER/REPO, and add :QUANTISATION or /FILE"
            ))),
        }
    }
}

impl Address {
    /// Returns the path of the model, or of its first part.
    fn choose<'a>(&self, entries: &'a [Entry]) -> Result<&'a str> {
        let repo = &self.repo;
        let mut models: Vec<&str> = gguf_files(entries)
            .filter(|path| !is_projector(path))
            .collect();
        models.sort_unstable_by_key(|path| (stem(path), *path));
        models.dedup_by(|later, first| is_part_of(later, first));

        // The name of a real model can look like a helper's, so the user can still name that file.
        let mut matching = models.clone();
        matching.retain(|model| !is_helper(model) || self.names_file(model));
        let is_only = matching.len() == 1;
        matching.retain(|model| self.selects(model, is_only));

        let wanted = self.path.as_deref().or(self.quantisation.as_deref());
        let wanted = wanted.unwrap_or(DEFAULT_QUANTISATION);
        bail!(UsageError(match matching[..] {
            [] if models.is_empty() =>
                format!("{repo} has no GGUF file; use a repository whose name ends in -GGUF"),
            [] if models.iter().any(|file| self.selects(file, false)) => format!(
                "{repo} has {wanted} only as a draft model or an importance matrix, which \
                 llama.cpp skips too; use hf:{repo}/FILE with one of {}",
                suggested(&models)
            ),
            [] => format!(
                "{repo} has no {wanted}; use hf:{repo}/FILE with one of {}",
                suggested(&models)
            ),
            [only] => return Ok(only),
            // Some repositories have the same model both whole and split.
            [first, second] if stem(first) == stem(second) => return Ok(first),
            _ => format!(
                "{repo} has several {wanted}; use hf:{repo}/FILE with one of {}",
                suggested(&matching)
            ),
        }))
    }

    /// Returns whether this address names `model`. `is_only` means that the repository has no other.
    fn selects(&self, model: &str, is_only: bool) -> bool {
        match (&self.path, &self.quantisation) {
            (Some(path), _) => self.names_file(model) || model.starts_with(&format!("{path}/")),
            (None, Some(tag)) => has_tag(model, tag),
            (None, None) => is_only || has_tag(model, DEFAULT_QUANTISATION),
        }
    }

    /// Returns whether this address is the path of `model`, or of another part of it.
    fn names_file(&self, model: &str) -> bool {
        self.path
            .as_deref()
            .is_some_and(|path| path == model || is_part_of(path, model))
    }
}

/// Returns whether `part` is a valid owner or name of a repository.
fn is_repo_segment(part: &str) -> bool {
    !part.is_empty() && !part.starts_with('.') && escaped(part) == part
}

/// Chooses a projector: in the model's folder if there is one, and then by its precision.
fn projector_for<'a>(model: &str, entries: &'a [Entry]) -> Result<Option<&'a str>> {
    let folder = |path: &str| path.rsplit_once('/').map(|(folder, _)| folder.to_owned());
    let rank = |path: &str| {
        let precision = PROJECTOR_PRECISIONS
            .iter()
            .take_while(|tag| !has_tag(path, tag))
            .count();
        (folder(path) != folder(model), precision)
    };

    let mut projectors: Vec<&str> = gguf_files(entries)
        .filter(|path| is_projector(path))
        .collect();
    let best = projectors.iter().copied().map(rank).min();
    projectors.retain(|path| Some(rank(path)) == best);

    let advice = "the repository has several vision projectors; use --no-projector, or --projector \
        with one of";
    ensure!(
        projectors.len() <= 1,
        UsageError(format!("{advice} {}", suggested(&projectors)))
    );
    Ok(projectors.pop())
}

fn gguf_files(entries: &[Entry]) -> impl Iterator<Item = &str> {
    entries
        .iter()
        .map(|entry| entry.path.as_str())
        .filter(|path| path.ends_with(".gguf"))
}

fn is_projector(path: &str) -> bool {
    path.to_ascii_lowercase().contains("mmproj")
}

fn is_helper(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    HELPER_MARKS.iter().any(|mark| name.contains(mark))
}

/// Returns whether two paths are parts of the same split model.
fn is_part_of(path: &str, other: &str) -> bool {
    let count = |path: &str| path.rsplit_once("-of-").map(|(_, count)| count.to_owned());
    stem(path) == stem(other) && count(path) == count(other)
}

/// Returns whether a file's name ends with a quantisation such as `Q4_K_M`.
fn has_tag(path: &str, tag: &str) -> bool {
    let name = stem(path).to_ascii_lowercase();
    let rest = name.strip_suffix(tag.to_ascii_lowercase().as_str());
    rest.is_some_and(|rest| rest.is_empty() || rest.ends_with(['-', '.', '_', '/']))
}

fn suggested(paths: &[&str]) -> String {
    paths[..paths.len().min(SUGGESTED_FILES_MAX)].join(", ")
}

/// Percent-encodes a path for a URL.
fn escaped(path: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'/')
        .remove(b'-')
        .remove(b'.')
        .remove(b'_');
    utf8_percent_encode(path, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::thread;

    use serde_json::json;

    use super::*;

    /// Returns a client of a stand-in for Hugging Face, which lists `m-Q8_0.gguf` on a second page.
    /// Only the token `secret` is valid, and reveals the checksums of `a/gated`.
    fn hub(token: Option<&str>) -> Hub {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                let is_member = head.contains("Bearer secret");
                let is_hidden = head.contains("/gated/") && !is_member;
                let oid = if is_hidden { "*" } else { "a" }.repeat(64);
                let page = |path: &str| json!([{ "path": path, "lfs": { "oid": oid, "size": 1 } }]);

                let (status, body) = if head.contains("Bearer") && !is_member {
                    ("401 Unauthorized", json!({}))
                } else if head.contains("cursor=2") {
                    ("200 OK", page("m-Q8_0.gguf"))
                } else if head.contains("/tree/") {
                    ("200 OK\r\nLink: <?cursor=2>; rel=\"next\"", page("m.txt"))
                } else {
                    ("200 OK", json!({ "sha": "c0ffee" }))
                };
                let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).unwrap();
            }
        });
        Hub {
            token: token.map(str::to_owned),
            ..Hub::anonymous(&endpoint, "log in".to_owned()).unwrap()
        }
    }

    #[test]
    fn all_pages_are_read_and_only_a_gated_repository_needs_a_valid_token() {
        let hidden = "a/gated shows no SHA-256 checksum for m-Q8_0.gguf; log in";
        for (repo, token, expected) in [
            ("a/public", None, "hf:a/public/m-Q8_0.gguf"),
            ("a/public", Some("expired"), "hf:a/public/m-Q8_0.gguf"),
            ("a/gated", Some("secret"), "hf:a/gated/m-Q8_0.gguf"),
            ("a/gated", None, hidden),
            ("a/gated", Some("expired"), hidden),
        ] {
            let found = hub(token).find(&repo.parse().unwrap(), Projector::Automatic);
            let said = found.map_or_else(|error| error.to_string(), |model| model.source);
            assert_eq!(said, expected, "{token:?}");
        }
    }

    fn entries(files: &str) -> Vec<Entry> {
        files
            .split(' ')
            .map(|path| Entry {
                path: path.into(),
                lfs: None,
            })
            .collect()
    }

    #[test]
    fn projector_is_chosen_by_folder_and_precision() {
        let chosen = |model: &str, files: &str| {
            projector_for(model, &entries(files)).map(|it| it.map(str::to_owned))
        };
        let all = "mmproj-BF16.gguf mmproj-F16.gguf mmproj-F32.gguf big/mmproj-Q8_0.gguf";
        assert_eq!(
            chosen("Q8_0/m.gguf", all).unwrap().unwrap(),
            "mmproj-F16.gguf"
        );
        assert_eq!(
            chosen("big/m.gguf", all).unwrap().unwrap(),
            "big/mmproj-Q8_0.gguf"
        );
        assert_eq!(chosen("m.gguf", "m.gguf").unwrap(), None);
        assert!(
            chosen("a.gguf", "mmproj-a-f16.gguf mmproj-b-f16.gguf")
                .unwrap_err()
                .is::<UsageError>()
        );
    }

    #[test]
    fn next_page_stays_on_the_same_site() {
        let next = |links| next_page("https://mirror.example/tree?recursive=true", links);
        for links in [
            r#"<https://mirror.example/tree?cursor=2>; rel="next""#,
            r#"<?cursor=0>; rel="prev", </tree?cursor=2>;rel=next, <?cursor=9>; rel="last""#,
            r#"<https://huggingface.co/api/tree?cursor=2>; rel="next""#,
        ] {
            let expected = "https://mirror.example/tree?cursor=2";
            assert_eq!(next(links).unwrap(), expected, "{links}");
        }
        assert_eq!(next(r#"<?cursor=0>; rel="prev""#), None);
    }

    #[test]
    fn pasted_url_names_the_same_files_or_is_refused() {
        for (source, address) in [
            ("hf:a/b:Q8_0", "a/b:Q8_0"),
            ("https://huggingface.co/a/b", "a/b"),
            ("huggingface.co/a/b/tree/main/", "a/b"),
            ("hf.co/a/b:Q8_0", "a/b:Q8_0"),
            ("https://hf.co/a/b/tree/main/Q8_0", "a/b/Q8_0"),
            (
                "https://huggingface.co/a/b/blob/main/x/m%2B.gguf",
                "a/b/x/m+.gguf",
            ),
            (
                "https://huggingface.co/a/b/resolve/main/m.gguf?download=true",
                "a/b/m.gguf",
            ),
            (
                "https://huggingface.co/a/b?show_file_info=x%2Fm.gguf",
                "a/b/x/m.gguf",
            ),
        ] {
            assert_eq!(
                hub_address(source).unwrap().as_deref(),
                Some(address),
                "{source}"
            );
        }
        for source in ["m.gguf", "./hf.co/a/b", "https://hf.co.example/a/b", ""] {
            assert_eq!(hub_address(source).unwrap(), None, "{source}");
        }
        for source in [
            "hf.co/a/b/blob/v2/m.gguf",
            "hf.co/a/b/tree/refs%2Fpr%2F1",
            "hf.co/datasets/a/b",
            "hf.co/a",
        ] {
            assert!(hub_address(source).is_err(), "{source}");
        }
    }

    #[test]
    fn address_selects_one_file_or_says_what_to_do() {
        let all = "README.md mmproj-F16.gguf m-BF16.gguf m-F16.gguf m.q4_k_m.gguf m-Q2_K.gguf \
            m-Q2_K_L.gguf a-Q6_K.gguf b-Q6_K.gguf Q8_0/m-Q8_0-00001-of-00002.gguf \
            Q8_0/m-Q8_0-00002-of-00002.gguf";
        for (address, files, wanted) in [
            ("a/b", all, "m.q4_k_m.gguf"),
            ("a/b", "only.gguf mmproj.gguf", "only.gguf"),
            ("a/b:f16", all, "m-F16.gguf"),
            ("a/b:Q2_K", all, "m-Q2_K.gguf"),
            ("a/b/m-BF16.gguf", all, "m-BF16.gguf"),
            (
                "a/b:Q6_K",
                all,
                "a/b has several Q6_K; use hf:a/b/FILE with one of a-Q6_K.gguf, b-Q6_K.gguf",
            ),
            ("a/b:Q8_0", all, "Q8_0/m-Q8_0-00001-of-00002.gguf"),
            ("a/b/Q8_0", all, "Q8_0/m-Q8_0-00001-of-00002.gguf"),
            (
                "a/b/Q8_0/m-Q8_0-00002-of-00002.gguf",
                all,
                "Q8_0/m-Q8_0-00001-of-00002.gguf",
            ),
            (
                "a/b",
                "m-00002-of-00002.gguf m-00001-of-00002.gguf",
                "m-00001-of-00002.gguf",
            ),
            (
                "a/b",
                "q4_k_m.gguf q4_k_m-00001-of-00002.gguf",
                "q4_k_m-00001-of-00002.gguf",
            ),
            ("a/b:Q8_0", "only.gguf", "a/b has no Q8_0"),
            ("a/b:Q8_0", "mtp-z-Q8_0.gguf z-Q8_0.gguf", "z-Q8_0.gguf"),
            ("a/b", "imatrix.gguf dflash-z.gguf z.gguf", "z.gguf"),
            (
                "a/b/x",
                "x/eagle3-z.gguf x/dspark-z.gguf x/z.gguf",
                "x/z.gguf",
            ),
            (
                "a/b:Q8_0",
                "mtp-z-Q8_0.gguf z-F16.gguf",
                "a/b has Q8_0 only as a draft",
            ),
            ("a/b/z-imatrix.gguf", "z-imatrix.gguf", "z-imatrix.gguf"),
            ("a/b", "model.safetensors", "a/b has no GGUF file"),
        ] {
            let entries = entries(files);
            let chosen = address.parse::<Address>().unwrap().choose(&entries);
            let said = chosen.map_or_else(|error| error.to_string(), str::to_owned);
            assert!(said.starts_with(wanted), "{address}: {said}");
        }
        assert!(
            ["", "a", "a/", "../b", "a/b?c"]
                .iter()
                .all(|text| text.parse::<Address>().is_err())
        );
    }
}
