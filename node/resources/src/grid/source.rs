//! Reads a feed's document from a file or over HTTP(S).

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use mesh30k_home::config::CarbonSettings;
use mesh30k_ledger::types::{SpanMs, Zone};
use mesh30k_text::ReadError;
use ureq::http::Uri;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};
use url::Url;

use super::error::{FeedError, KEY_VARIABLE, MAX_DOCUMENT_BYTES, short};

/// The last 24 hours of a zone's life-cycle intensity, in one request.
const ELECTRICITY_MAPS: &str =
    "https://api.electricitymaps.com/v3/carbon-intensity/history?zone={zone}";
/// The start of every URL of the Electricity Maps API.
const ELECTRICITY_MAPS_ORIGIN: &str = "https://api.electricitymaps.com/";
/// Timeout for a complete request.
const TIMEOUT_MS: u64 = 10_000;

/// Where a feed comes from. The key is read for each request and never stored, so it can change
/// without a restart.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// A path or a URL.
    location: String,
    /// `None` if the source must not get the API key. An empty path selects the environment
    /// variable.
    key_file: Option<String>,
    is_key_required: bool,
    ca_file: String,
    pub(crate) timeout_ms: u64,
}

impl Source {
    pub(crate) fn intensity(settings: &CarbonSettings, zone: Zone) -> Self {
        let is_default = settings.source.is_empty();
        let template = if is_default {
            ELECTRICITY_MAPS
        } else {
            &settings.source
        };
        Self {
            location: template.replace("{zone}", zone.as_str()),
            // The environment may hold the key for other programs. Never send that key to a custom
            // source, which gets a key only from `key_file`.
            key_file: Some(settings.key_file.clone()).filter(|path| is_default || !path.is_empty()),
            is_key_required: is_default,
            ..Self::disasters(settings)
        }
    }

    pub(crate) fn forecast(settings: &CarbonSettings, zone: Zone) -> Self {
        let is_provider = settings
            .forecast_source
            .starts_with(ELECTRICITY_MAPS_ORIGIN);
        Self {
            location: settings.forecast_source.replace("{zone}", zone.as_str()),
            key_file: Some(settings.key_file.clone())
                .filter(|path| is_provider || !path.is_empty()),
            is_key_required: is_provider,
            ..Self::intensity(settings, zone)
        }
    }

    pub(crate) fn disasters(settings: &CarbonSettings) -> Self {
        let location = settings.disaster_source.clone();
        let ca_file = settings.ca_file.clone();
        Self {
            location,
            key_file: None,
            is_key_required: false,
            ca_file,
            timeout_ms: TIMEOUT_MS,
        }
    }

    /// Returns the location of a file, or the scheme and host of a URL. The rest of a URL may hold
    /// credentials.
    pub(crate) fn redacted(&self) -> String {
        if !self.location.contains("://") {
            return self.location.clone();
        }
        match Url::parse(&self.location) {
            Ok(url) => url.origin().ascii_serialization(),
            Err(_) => "an invalid URL".to_owned(),
        }
    }

    /// Reads the document. Blocks for up to the timeout.
    pub(crate) fn fetch(&self) -> Result<String, FeedError> {
        if !self.location.contains("://") {
            return read_file(&self.location);
        }

        let uri: Uri = self
            .location
            .parse()
            .map_err(|error| FeedError::Request(format!("invalid URL: {error}")))?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback = host == "localhost"
            || host
                .parse()
                .is_ok_and(|address: IpAddr| address.is_loopback());

        // The key never crosses a network in plain text.
        let key = self.key()?;
        if key.is_some() && !is_loopback && uri.scheme_str() != Some("https") {
            return Err(FeedError::PlainHttp);
        }

        let config = ureq::Agent::config_builder()
            .timeout_global(Some(Duration::from_millis(self.timeout_ms)))
            .max_redirects(0)
            .http_status_as_error(false)
            .tls_config(TlsConfig::builder().root_certs(self.roots()?).build());
        let agent: ureq::Agent = if is_loopback {
            config.proxy(None)
        } else {
            config
        }
        .build()
        .into();

        let mut request = agent.get(uri);
        if let Some(key) = key {
            request = request.header("auth-token", key);
        }
        let failed = |error: ureq::Error| match error {
            ureq::Error::Timeout(_) => FeedError::Timeout(SpanMs(self.timeout_ms)),
            error => FeedError::Request(short(&error.to_string())),
        };
        let response = request.call().map_err(failed)?;
        if !response.status().is_success() {
            return Err(FeedError::Status(response.status().as_u16()));
        }

        let body = response.into_body().into_reader();
        mesh30k_text::read_from(body, "the document", MAX_DOCUMENT_BYTES).map_err(|error| {
            match error {
                ReadError::Io { cause, .. } => failed(cause.into()),
                error => FeedError::Read(error.to_string()),
            }
        })
    }

    fn key(&self) -> Result<Option<String>, FeedError> {
        let key = match self.key_file.as_deref() {
            None => return Ok(None),
            Some("") => std::env::var(KEY_VARIABLE).unwrap_or_default(),
            // The error omits the path, in case the setting holds the key itself.
            Some(path) => read_file(path).map_err(|_| FeedError::Key)?,
        };
        match key.trim() {
            "" if !self.is_key_required => Ok(None),
            key if !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Ok(Some(key.to_owned()))
            }
            _ => Err(FeedError::Key),
        }
    }

    fn roots(&self) -> Result<RootCerts, FeedError> {
        if self.ca_file.is_empty() {
            return Ok(RootCerts::WebPki);
        }
        let pem = read_file(&self.ca_file)?;
        let certificate = |item| {
            if let Ok(PemItem::Certificate(certificate)) = item {
                Some(certificate)
            } else {
                None
            }
        };
        Ok(RootCerts::new_with_certs(
            &parse_pem(pem.as_bytes())
                .map_while(certificate)
                .collect::<Vec<_>>(),
        ))
    }
}

fn read_file(path: &str) -> Result<String, FeedError> {
    mesh30k_text::read(Path::new(path), MAX_DOCUMENT_BYTES)
        .map_err(|error| FeedError::Read(error.to_string()))
}
