//! The tasks that poll the feeds, and the handle through which the node reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::feeds::IntensityFeed;
use mesh30k_home::config::CarbonSettings;
use mesh30k_ledger::features::carbon::HourlyIntensity;
use mesh30k_ledger::types::{Region, TimeMs, Zone};
use mesh30k_runtime::telemetry::FeedMetrics;
use mesh30k_runtime::{clock, supervise};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::alerts::{DisasterAlert, read_alerts};
use super::error::FeedError;
use super::feed::Feed;
use super::format::{Intensities, read_forecast, read_intensities};
use super::source::Source;

/// Handle to the node's feeds. Clones share the same state.
#[derive(Clone)]
pub struct GridHandle {
    own_zone: Option<Zone>,
    forecast: Option<Arc<Poller<Vec<HourlyIntensity>>>>,
    zones: BTreeMap<Zone, Arc<Poller<Intensities>>>,
    disasters: Option<Arc<Poller<Vec<DisasterAlert>>>>,
    polled: Arc<Notify>,
}

impl GridHandle {
    /// Returns a fresh, plausible reading of this node's own grid, in mg/kWh. Never returns the
    /// ledger's value.
    pub fn live_mg_per_kwh(&self, now: TimeMs) -> Option<u64> {
        self.own()?
            .feed()
            .fresh(now)
            .map(|data| data.latest.mg_per_kwh)
    }

    /// Returns up to two weeks of this node's own grid, oldest first. It is empty unless the feed
    /// is fresh.
    pub fn history(&self) -> Vec<HourlyIntensity> {
        self.own()
            .and_then(|own| own.feed().fresh(wall()).map(|data| data.history.clone()))
            .unwrap_or_default()
    }

    /// Returns this node's own zone, if it follows one.
    pub const fn own_zone(&self) -> Option<Zone> {
        self.own_zone
    }

    /// Returns the provider's forecast for this node's own grid, oldest first. It is empty unless
    /// that feed is fresh.
    pub fn forecast(&self, now: TimeMs) -> Vec<HourlyIntensity> {
        self.forecast
            .as_ref()
            .and_then(|poller| poller.feed().fresh(now).cloned())
            .unwrap_or_default()
    }

    /// Returns the state of each zone's feed.
    pub fn intensity_feeds(&self, now: TimeMs) -> Vec<IntensityFeed> {
        let state = |(zone, poller): (&Zone, &Arc<Poller<Intensities>>)| {
            let feed = poller.feed();
            IntensityFeed {
                zone: *zone,
                source: poller.source.redacted(),
                reading: feed.fresh(now).map(|data| data.latest),
                error: feed.error(now).map(|error| error.to_string()),
                failures: feed.failures,
            }
        };
        self.zones.iter().map(state).collect()
    }

    /// Returns the current disaster alerts. The list is empty unless the node watches them and the
    /// feed is fresh.
    pub fn disasters(&self, now: TimeMs) -> Vec<DisasterAlert> {
        self.disasters
            .as_ref()
            .and_then(|poller| poller.feed().fresh(now).cloned())
            .unwrap_or_default()
    }

    /// Returns a warning for each failing feed, and for each disaster alert whose country is
    /// unknown.
    pub fn warnings(&self, now: TimeMs) -> Vec<String> {
        let forecast = self
            .forecast
            .iter()
            .filter_map(|poller| poller.warning(now));
        let zones = self
            .zones
            .values()
            .filter_map(|poller| poller.warning(now))
            .chain(forecast);
        let disasters = self
            .disasters
            .iter()
            .filter_map(|poller| poller.warning(now));
        zones
            .chain(disasters)
            .chain(unknown_places(&self.disasters(now), now))
            .collect()
    }

    /// Waits until any feed has been polled. Only one task may wait.
    pub async fn polled(&self) {
        self.polled.notified().await;
    }

    fn own(&self) -> Option<&Arc<Poller<Intensities>>> {
        self.zones.get(&self.own_zone?)
    }
}

/// Starts polling the configured feeds. Returns `None` if there are none. A key in the environment
/// is not enough to enable a feed, so a testnet that inherits one stays offline.
pub fn start(
    settings: &CarbonSettings,
    region: Region,
    metrics: &FeedMetrics,
    stop: &CancellationToken,
) -> Option<GridHandle> {
    let has_source = !settings.source.is_empty() || !settings.key_file.is_empty();
    let own_zone: Option<Zone> = match settings.zone.parse() {
        Ok(zone) => Some(zone),
        Err(_) if has_source => Some(region.into()),
        Err(_) => None,
    };

    let shared = Shared {
        settings: settings.clone(),
        metrics: metrics.clone(),
        polled: Arc::default(),
        stop: stop.clone(),
    };

    let follow = |zone: Zone| {
        let history = Mutex::new(BTreeMap::new());
        let parse = move |bytes: &[u8], now| {
            let mut intensities = read_intensities(bytes, zone, now)?;
            intensities.accumulate(&mut history.lock());
            Ok((intensities.latest.at, intensities))
        };
        let source = Source::intensity(settings, zone);
        (
            zone,
            shared.spawn(
                zone.as_str(),
                "falling back to the ledger's value",
                source,
                parse,
            ),
        )
    };

    let forecast = if !settings.forecast_source.is_empty()
        && let Some(zone) = own_zone
    {
        let parse =
            move |bytes: &[u8], now| read_forecast(bytes, zone, now).map(|hours| (now, hours));
        Some(shared.spawn(
            "forecasts",
            "using this node's own forecast",
            Source::forecast(settings, zone),
            parse,
        ))
    } else {
        None
    };

    let zones: BTreeSet<Zone> = own_zone
        .iter()
        .chain(&settings.report_zones)
        .copied()
        .collect();
    let zones: BTreeMap<_, _> = zones.into_iter().map(follow).collect();

    let disasters = if settings.watch_disasters {
        let gauge = metrics.unknown_places.clone();
        let parse = move |bytes: &[u8], now| {
            let alerts = read_alerts(bytes, now)?;
            let unknown = unknown_places(&alerts, now);
            let count = i64::try_from(unknown.len()).unwrap_or(i64::MAX);
            if count != gauge.get()
                && let Some(warning) = unknown.last()
            {
                tracing::warn!(count, "{warning}");
            }
            gauge.set(count);
            // The list has no timestamp, so it always counts as fresh. An outdated list does no
            // harm, because each alert has its own end time.
            Ok((now, alerts))
        };
        Some(shared.spawn(
            "disasters",
            "no emergencies are signalled",
            Source::disasters(settings),
            parse,
        ))
    } else {
        None
    };

    if zones.is_empty() && disasters.is_none() {
        return None;
    }
    Some(GridHandle {
        own_zone,
        forecast,
        zones,
        disasters,
        polled: shared.polled,
    })
}

/// Returns a warning for each current alert that names no country.
fn unknown_places(alerts: &[DisasterAlert], now: TimeMs) -> Vec<String> {
    let warning = |DisasterAlert { name, kind, .. }: &DisasterAlert| {
        let advice = format!("if one is affected, run `mesh30k gov carbon signal COUNTRY {kind}`");
        format!("the alert for {name:?} names no country; {advice}")
    };
    alerts
        .iter()
        .filter(|alert| now < alert.until && alert.countries.is_empty())
        .map(warning)
        .collect()
}

fn wall() -> TimeMs {
    TimeMs(clock::wall_ms())
}

/// What all pollers have in common.
#[derive(Clone)]
struct Shared {
    settings: CarbonSettings,
    metrics: FeedMetrics,
    polled: Arc<Notify>,
    stop: CancellationToken,
}

/// Parses a document at the given time. Returns it with the time that it describes.
type Parse<T> = dyn Fn(&[u8], TimeMs) -> Result<(TimeMs, T), FeedError> + Send + Sync;

/// One feed, its source and its parser.
struct Poller<T> {
    name: String,
    /// What the node does without fresh data.
    fallback: &'static str,
    source: Source,
    parse: Box<Parse<T>>,
    feed: Mutex<Feed<T>>,
}

impl Shared {
    fn spawn<T: Send + 'static>(
        &self,
        name: &str,
        fallback: &'static str,
        source: Source,
        parse: impl Fn(&[u8], TimeMs) -> Result<(TimeMs, T), FeedError> + Send + Sync + 'static,
    ) -> Arc<Poller<T>> {
        let feed = Mutex::new(Feed::new(self.settings.fresh_s.saturating_mul(1_000)));
        let poller = Arc::new(Poller {
            name: name.to_owned(),
            fallback,
            source,
            parse: Box::new(parse),
            feed,
        });
        supervise::spawn_restarted(
            "feed",
            (self.clone(), Arc::clone(&poller)),
            |(shared, poller)| {
                Box::pin(async move {
                    shared
                        .stop
                        .run_until_cancelled(shared.poll_forever(poller))
                        .await;
                })
            },
        );
        poller
    }

    async fn poll_forever<T: Send + 'static>(&self, poller: &Arc<Poller<T>>) {
        loop {
            let task = Arc::clone(poller);
            let metrics = self.metrics.clone();
            let _ = supervise::spawn_blocking("feed-poll", move || task.poll(&metrics)).await;
            self.polled.notify_one();
            let delay_ms = poller
                .feed()
                .delay_ms(self.settings.refresh_s.saturating_mul(1_000));
            if poller.feed().error(wall()).is_some() {
                tracing::debug!(
                    feed = poller.name,
                    delay_ms,
                    "waiting before polling a failed feed again"
                );
            }
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }
    }
}

impl<T> Poller<T> {
    fn feed(&self) -> MutexGuard<'_, Feed<T>> {
        self.feed.lock()
    }

    /// Polls once. Every failure is logged, because the backoff limits their rate.
    fn poll(&self, metrics: &FeedMetrics) {
        let _span = tracing::debug_span!("feed", name = self.name).entered();
        let polled = self
            .source
            .fetch()
            .and_then(|text| (self.parse)(text.as_bytes(), wall()));

        let now = wall();
        let label = [self.name.as_str()];
        let was_failing = self.warning(now).is_some();
        self.feed().record(now, polled);
        metrics
            .fresh
            .with_label_values(&label)
            .set(self.feed().fresh(now).is_some().into());

        if let Some(warning) = self.warning(now) {
            metrics.failures.with_label_values(&label).inc();
            tracing::warn!(source = self.source.redacted(), "{warning}");
        } else if was_failing {
            tracing::info!(feed = self.name, "feed recovered");
        }
    }

    fn warning(&self, now: TimeMs) -> Option<String> {
        let feed = self.feed();
        let error = feed
            .error(now)
            .filter(|error| *error != FeedError::NotYet)?;
        let effect = if feed.fresh(now).is_some() {
            "using its last data until that is stale"
        } else {
            self.fallback
        };
        Some(format!(
            "the feed for {} failed ({effect}): {error}",
            self.name
        ))
    }
}
