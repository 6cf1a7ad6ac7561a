//! Counting the key figures, and gathering them. Whoever coordinated a sector is one of its voters, so these are asked.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use mesh30k_api::events::ReleaseErrorRow;
use mesh30k_api::report::{FigurePeriod, FigureReport, FigureRow, KeyFigures, LastEventRow};
use mesh30k_core::figures::{Census, Counts, Excerpt, KeyFigure, LastEvent, UptimeMeter, Window};
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_runtime::{pulse, supervise};

use super::handle::SectorHandle;
use super::members;
use super::wire::{ControlAnswer, ControlRequest};

const CENSUS_EVERY: Duration = Duration::from_secs(5);
/// With every so many the books are saved: what a crash loses, at most. The figures for `status` are gathered then, and with
/// each census while somebody watches.
const CENSUSES_PER_SAVE: u8 = 6;
const QUESTIONS_AT_ONCE: usize = 16;
/// How long one voter may take, and all together.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
const GATHER_TIMEOUT: Duration = Duration::from_secs(20);

impl SectorHandle {
    /// Never ends.
    pub(crate) async fn keep_figures(&self) {
        let count = async {
            let mut meters = BTreeMap::new();
            for turn in (0..CENSUSES_PER_SAVE).cycle() {
                self.take_census(&mut meters);
                pulse::sleep(CENSUS_EVERY).await;
                if turn == 0 {
                    self.books().retain(|sector| members::voters(&self.roster(), sector).contains(&self.me()));
                    self.save_figures().await;
                }
            }
        };
        // Apart, so that a voter that is slow to answer delays no census and no save.
        let publish = async {
            for turn in (0..CENSUSES_PER_SAVE).cycle() {
                pulse::sleep(CENSUS_EVERY).await;
                if turn == 0 || self.books().is_watched() {
                    let report = self.report(self.kept().into_iter().collect(), Window::Total).await;
                    report.total.rows.iter().for_each(|row| self.post().metrics().set_target_met(&row.label, row.met));
                    self.books().show(report.total);
                }
            }
        };
        futures::future::join(count, publish).await;
    }

    pub(crate) async fn save_figures(&self) {
        if self.books().is_changed() {
            let sectors = self.clone();
            // A panic in it is logged where it happens.
            let _ = supervise::spawn_blocking("figures", move || sectors.books().save()).await;
        }
    }

    fn take_census(&self, meters: &mut BTreeMap<SectorId, UptimeMeter>) {
        let (now, coordinated) = (self.now(), self.coordinated());
        meters.retain(|sector, _| coordinated.contains(sector));
        for sector in coordinated {
            let meter = meters.entry(sector).or_insert_with(|| UptimeMeter::new(now));
            let counts = meter.count(now, &Census::of(&self.view(sector), &self.health().view().down, now));
            self.books().write(sector, |book| book.add(now, &counts));
        }
    }

    /// What the voters of `sectors` counted, added up.
    pub(crate) async fn report(&self, sectors: Vec<SectorId>, window: Window) -> FigureReport {
        let (roster, mut unanswered) = (self.roster(), BTreeSet::new());
        for sector in &sectors {
            unanswered.extend(members::voters(&roster, *sector).iter().map(|voter| (*sector, *voter)));
        }
        let ask = |(sector, voter)| async move { ((sector, voter), self.excerpt_of(voter, sector, window).await) };
        let answers = stream::iter(unanswered.clone()).map(ask).buffer_unordered(QUESTIONS_AT_ONCE);
        let mut answers = pin!(answers.take_until(tokio::time::sleep(GATHER_TIMEOUT)));
        let mut sum = Excerpt::default();
        while let Some((question, answer)) = answers.next().await {
            if let Some(excerpt) = answer {
                unanswered.remove(&question);
                sum.merge(self.now(), window, excerpt);
            }
        }
        let silent: BTreeSet<NodeId> = unanswered.into_iter().map(|(_, voter)| voter).collect();
        let periods =
            sum.periods.iter().map(|(start, counts)| FigurePeriod { start: start.to_ms(), rows: rows(counts) });
        FigureReport {
            total: KeyFigures { sectors, silent: silent.into_iter().collect(), rows: rows(&sum.total) },
            periods: periods.collect(),
            last_event: sum.last_event.as_ref().map(event_row),
        }
    }

    async fn excerpt_of(&self, voter: NodeId, sector: SectorId, window: Window) -> Option<Excerpt> {
        if voter == self.me() {
            return Some(self.books().excerpt(sector, self.now(), window));
        }
        let question = ControlRequest::Figures { sector, window };
        match self.post().ask(voter, question, ASK_TIMEOUT).await.ok()? {
            ControlAnswer::Figures(excerpt) => Some(*excerpt),
            _ => None,
        }
    }
}

fn rows(counts: &Counts) -> Vec<FigureRow> {
    KeyFigure::ALL.map(|figure| FigureRow::new(figure, counts)).into()
}

fn event_row(event: &LastEvent) -> LastEventRow {
    let errors =
        event.errors.ranges().map(|(from_us, to_us, count)| ReleaseErrorRow { from_us, to_us, count: count.into() });
    LastEventRow { event: event.id, at: event.target.to_ms(), enrolled: event.enrolled, errors: errors.collect() }
}
