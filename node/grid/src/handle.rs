//! Background task that polls the carbon intensity source.

use std::fs::File;
use std::io::Read as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mesh30k_api::carbon::LocalIntensity;
use mesh30k_client::bypass_proxy_if_local;
use mesh30k_config::CarbonSettings;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::{clock, supervise};
use tokio_util::sync::CancellationToken;

use super::cache::{Basis, IntensityCache, SelectedIntensity};
use super::error::GridError;
use super::format::{MAX_DOCUMENT_BYTES, Reading, read_document};

/// Timeout for a complete HTTP request.
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);

/// Handle to the local carbon intensity source. Clones share the same state.
#[derive(Clone, Debug)]
pub struct GridHandle(Arc<Mutex<IntensityCache>>);

impl GridHandle {
    /// Selects the intensity for a receipt, given the ledger's current value. Logs a warning when it falls back to that
    /// value.
    #[must_use]
    pub fn choose(&self, now: TimeMs, in_force_mg_per_kwh: u64) -> u64 {
        let SelectedIntensity { mg_per_kwh, basis } = self.lock_cache().choose(now, in_force_mg_per_kwh);
        match basis {
            Basis::Own => {}
            Basis::OwnRaised => tracing::info!(
                mg_per_kwh,
                "local carbon intensity is below the ledger's minimum; using the minimum in the receipt"
            ),
            Basis::Fallback(error) => {
                tracing::warn!(%error, mg_per_kwh, "carbon source has no fresh reading; using the ledger's value in the receipt");
            }
        }
        mg_per_kwh
    }

    /// Returns the source's latest fresh reading, without falling back to the ledger's value.
    ///
    /// # Errors
    /// Returns the reason why there is no fresh reading.
    pub fn reading(&self, now: TimeMs) -> Result<Reading, GridError> {
        self.lock_cache().reading(now)
    }

    /// Returns the grid zone.
    #[must_use]
    pub fn zone(&self) -> String {
        self.lock_cache().zone().to_owned()
    }

    /// Returns the source's status, as reported by the HTTP API.
    #[must_use]
    pub fn shown(&self, now: TimeMs) -> LocalIntensity {
        self.lock_cache().shown(now)
    }

    fn lock_cache(&self) -> MutexGuard<'_, IntensityCache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts polling the configured source. Returns `None` if no source is configured.
#[must_use]
pub fn start(settings: &CarbonSettings, region: &str, stop: CancellationToken) -> Option<GridHandle> {
    if settings.source.is_empty() {
        return None;
    }
    let zone = if settings.zone.is_empty() { region.to_owned() } else { settings.zone.clone() };
    let cache = IntensityCache::new(settings.source.clone(), zone.clone(), settings.fresh_s.saturating_mul(1_000));
    let handle = GridHandle(Arc::new(Mutex::new(cache)));
    let follow = Poller {
        grid: handle.clone(),
        source: settings.source.clone(),
        zone,
        every: Duration::from_secs(settings.refresh_s),
        stop,
    };
    supervise::spawn_restarted("grid", follow, |follow| Box::pin(follow.run()));
    Some(handle)
}

/// The polling loop.
struct Poller {
    grid: GridHandle,
    source: String,
    zone: String,
    every: Duration,
    stop: CancellationToken,
}

impl Poller {
    async fn run(&self) {
        let mut pace = tokio::time::interval(self.every);
        loop {
            tokio::select! {
                () = self.stop.cancelled() => return,
                _ = pace.tick() => {}
            }
            let (source, zone) = (self.source.clone(), self.zone.clone());
            let poll = move || fetch(&source, &zone, TimeMs(clock::wall_ms()), HTTP_TIMEOUT);
            let Ok(read) = supervise::spawn_blocking("grid-look", poll).await else { continue };
            let problem = read.as_ref().err().map(ToString::to_string);
            if self.grid.lock_cache().take(read) {
                match problem {
                    Some(error) => {
                        tracing::warn!(%error, "carbon source failed; using its last reading until it is stale, then the ledger's value")
                    }
                    None => tracing::info!("carbon source recovered"),
                }
            }
        }
    }
}

/// Reads the current intensity from a file or an `http://` URL.
///
/// # Errors
/// Fails if the source cannot be read or has no valid reading.
pub fn fetch(source: &str, zone: &str, now: TimeMs, timeout: Duration) -> Result<Reading, GridError> {
    let bytes = if source.starts_with("http://") { from_http(source, timeout)? } else { from_file(source)? };
    read_document(&bytes, zone, now)
}

fn from_file(path: &str) -> Result<Vec<u8>, GridError> {
    let failed = |error: std::io::Error| GridError::File(error.to_string());
    let mut bytes = Vec::new();
    // Read one byte past the limit to detect an oversized document.
    File::open(path).map_err(failed)?.take(MAX_DOCUMENT_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(failed)?;
    Ok(bytes)
}

fn from_http(address: &str, timeout: Duration) -> Result<Vec<u8>, GridError> {
    let failed = |error: ureq::Error| GridError::Http(error.to_string());
    let config = bypass_proxy_if_local(address, ureq::Agent::config_builder());
    let agent: ureq::Agent = config.timeout_global(Some(timeout)).max_redirects(0).build().into();
    let mut answer = agent.get(address).call().map_err(failed)?;
    answer.body_mut().with_config().limit(MAX_DOCUMENT_BYTES as u64).read_to_vec().map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;

    use super::*;

    const NOW: TimeMs = TimeMs(1_795_896_000_000);
    const GOOD: &str = r#"{"zone":"DE","carbonIntensity":302,"datetime":"2026-11-28T20:00:00Z"}"#;

    /// Starts a server that sends one response and keeps the connection open until the client closes it.
    #[expect(clippy::disallowed_methods, reason = "a thread of the tests")]
    fn serve(answer: String) -> (String, std::thread::JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}/latest?zone=DE", listener.local_addr().unwrap());
        let thread = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut head = [0_u8; 1_024];
            let _ = stream.read(&mut head);
            let _ = stream.write_all(answer.as_bytes());
            // Wait for the client to disconnect.
            while stream.read(&mut head).is_ok_and(|read| read > 0) {}
        });
        (address, thread)
    }

    fn ask(answer: String, timeout_ms: u64) -> Result<Reading, GridError> {
        let (address, thread) = serve(answer);
        let read = fetch(&address, "DE", NOW, Duration::from_millis(timeout_ms));
        thread.join().unwrap();
        read
    }

    fn http(body: &str) -> String {
        format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len())
    }

    #[test]
    fn file_and_url_give_same_reading() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("latest.json");
        std::fs::write(&path, GOOD).unwrap();
        let from_file = fetch(path.to_str().unwrap(), "DE", NOW, HTTP_TIMEOUT).unwrap();
        assert_eq!(from_file.mg_per_kwh, 302_000);
        assert_eq!(ask(http(GOOD), 20_000), Ok(from_file));
    }

    #[test]
    fn failing_sources_give_specific_errors() {
        assert!(matches!(fetch("/nowhere/at/all.json", "DE", NOW, HTTP_TIMEOUT), Err(GridError::File(_))));
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let nobody = format!("http://127.0.0.1:{port}/");
        assert!(matches!(fetch(&nobody, "DE", NOW, HTTP_TIMEOUT), Err(GridError::Http(_))));
        // First a server that never responds, then one that stalls in the middle of the body.
        assert!(matches!(ask(String::new(), 200), Err(GridError::Http(_))));
        let half = "HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n{\"zone\"".to_owned();
        assert!(matches!(ask(half, 200), Err(GridError::Http(_))));
        let missing = "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".to_owned();
        assert!(matches!(ask(missing, 20_000), Err(GridError::Http(_))));
        assert!(matches!(ask(http(&" ".repeat(MAX_DOCUMENT_BYTES + 10)), 20_000), Err(GridError::Http(_))));
        assert!(matches!(ask(http("<html>"), 20_000), Err(GridError::Format(_))));
    }
}
