//! Renders a snapshot of a node's view of the network as the front page.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mesh30k_api::diagnosis::Severity;
use mesh30k_api::nodes::NodeRow;
use mesh30k_api::report::SliReport;
use mesh30k_api::status::Status;
use mesh30k_api::verdict::Verdict;
use mesh30k_home::config::NetworkFile;
use mesh30k_terminal::{from_now, grouped, or_dash, utc};

use super::histogram;
use super::html::{Html, hint, html, panel};
use super::welcome::Welcome;

/// Maximum number of node groups in a chart. Version strings are self-reported, so there could be
/// any number of groups.
const GROUPS_SHOWN: usize = 6;

pub(super) struct Snapshot {
    pub(super) status: Status,
    pub(super) verdict: Verdict,
    /// Whether a node serves the page, with a heartbeat beside it.
    pub(super) is_live: bool,
    pub(super) network: Option<NetworkFile>,
    pub(super) join_urls: Vec<String>,
    /// The panels of the models and the programs.
    pub(super) offers: Html,
    pub(super) nodes: Vec<NodeRow>,
    pub(super) report: SliReport,
}

impl Snapshot {
    pub(super) fn render(&self) -> String {
        let status = &self.status;
        let welcome = Welcome {
            chain: &status.chain,
            network: self.network.as_ref(),
            join_urls: &self.join_urls,
            is_live: self.is_live,
        };

        let versions = self.nodes_by(|node| node.version.as_deref().unwrap_or("unknown"));
        let nodes = html!(
            "<h3>By reachability</h3>{}<h3>By version</h3>{}",
            self.nodes_by(reach),
            versions
        );
        let event = self.report.last_event.as_ref().map(histogram::render);
        let panels = [
            Some(panel("Nodes", &nodes)),
            self.figures().map(|body| panel("The last 24 hours", &body)),
            event.map(|body| panel("Timing of the last event", &body)),
        ];

        let page = html!(
            include_str!("index.html"),
            status.chain,
            or_dash(status.node),
            self.verdict(),
            status.clock.0,
            utc(status.clock),
            self.is_live,
            self.caution(welcome.is_test_network()),
            welcome.panels(),
            welcome.search(),
            self.tiles(),
            self.offers,
            panels.into_iter().flatten().collect::<Html>(),
            status.genesis,
            status.replay,
            welcome.explorer_link(),
        );
        page.0
    }

    /// Says that this is a test network, and whether one party runs it.
    fn caution(&self, is_test_network: bool) -> Html {
        const WORTHLESS: &str = "It may be reset, and its FTNS has no value.";
        match self.status.one_party_label() {
            Some(label) => html!(
                r#"<p class="warn">This test network is {}. {}</p>"#,
                label,
                WORTHLESS
            ),
            None if is_test_network => {
                html!("<p>This is a test network. {}</p>", WORTHLESS)
            }
            None => Html::default(),
        }
    }

    fn verdict(&self) -> Html {
        let kind = match self.verdict.level {
            Severity::Ok => "good",
            Severity::Warn | Severity::Wait => "warn",
            Severity::Frozen => "frozen",
            Severity::Fail => "bad",
        };
        html!(
            r#"<p id="verdict" class="{}" role="status">{}</p>"#,
            kind,
            self.verdict.summary
        )
    }

    fn tiles(&self) -> Html {
        let status = &self.status;
        let answering = || self.nodes.iter().filter(|node| node.version.is_some());
        let block = (
            from_now(status.clock, status.final_time.min(status.clock)).replace("ago", "old"),
            format!(
                "block {}, when this page was generated",
                grouped(status.final_height.0)
            ),
        );

        let nodes = (
            format!("{} of {}", answering().count(), self.nodes.len()),
            format!(
                "with {} agents",
                grouped(answering().map(|node| node.agents as u64).sum())
            ),
        );

        let upgrade = match &status.protocol.pending {
            Some(next) => (
                format!("Protocol {}", next.version),
                format!(
                    "activates when {} validators run it; {} do so far",
                    next.needed,
                    next.ready.len()
                ),
            ),
            None => (
                "None scheduled".to_owned(),
                format!("protocol {} is in force", status.protocol.version),
            ),
        };

        let description = self.network.as_ref().map(NetworkFile::description);
        let end = match description.map(|network| (network.ends, &network.successor)) {
            Some((Some(ends), Some(next))) => (ends.date(), format!("successor: {next}")),
            Some((Some(ends), None)) => (ends.date(), from_now(status.clock, ends)),
            Some((None, _)) => ("None set".to_owned(), "in the network file".to_owned()),
            None => (
                "Unknown".to_owned(),
                "generated without the network file".to_owned(),
            ),
        };

        [
            ("Last final block", block),
            ("Nodes responding", nodes),
            ("Next upgrade", upgrade),
            ("End date", end),
        ]
        .into_iter()
        .map(|(name, (value, note))| {
            html!(
                "<div><dt>{}</dt><dd><b>{}</b><small>{}</small></dd></div>",
                name,
                value,
                note
            )
        })
        .collect()
    }

    /// Renders node counts by group, largest first.
    fn nodes_by(&self, group: impl Fn(&NodeRow) -> &str) -> Html {
        let mut groups: BTreeMap<&str, (u64, &str)> = BTreeMap::new();
        for node in &self.nodes {
            groups.entry(group(node)).or_insert((0, presence(node))).0 += 1;
        }
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_key(|(_, (count, _))| Reverse(*count));

        let others: u64 = groups
            .split_off(groups.len().min(GROUPS_SHOWN))
            .iter()
            .map(|(_, (count, _))| count)
            .sum();
        if others > 0 {
            groups.push(("others", (others, "quiet")));
        }

        let all = self.nodes.len() as u64;
        groups
            .into_iter()
            .map(|(name, (count, kind))| share(name, kind, (count, all), &grouped(count)))
            .collect()
    }

    /// Renders the SLIs that have data. Returns `None` if none has.
    fn figures(&self) -> Option<Html> {
        let total = &self.report.total;
        let rows = total.rows.iter().filter_map(|row| {
            let (kind, value) = if row.met? {
                ("good", row.value_text())
            } else {
                ("warn", format!("missed: {}", row.value_text()))
            };
            Some(html!(
                r#"<dt>{} <small>{}</small><dd class="{}">{}"#,
                row.label,
                row.target_text(),
                kind,
                value
            ))
        });
        let rows: Html = rows.collect();
        if rows.0.is_empty() {
            return None;
        }

        let gap = if total.unresponsive.is_empty() {
            Html::default()
        } else {
            hint("Excludes data from nodes that did not respond.")
        };
        Some(html!(
            r#"<dl class="facts">{}</dl>{}{}"#,
            rows,
            hint("Availability excludes volunteers while they are offline."),
            gap
        ))
    }
}

/// It is normal for a volunteer to be offline.
const fn presence(node: &NodeRow) -> &'static str {
    if node.version.is_some() {
        "good"
    } else {
        "quiet"
    }
}

const fn reach(node: &NodeRow) -> &str {
    if node.version.is_some() {
        node.reach()
    } else {
        "offline"
    }
}

fn share(name: &str, kind: &str, (part, whole): (u64, u64), value: &str) -> Html {
    let width = format!("{:.1}%", 100.0 * part as f64 / whole.max(1) as f64);
    let bar = html!(
        r#"<svg aria-hidden="true"><rect class="{}" width="{}" height="8"/></svg>"#,
        kind,
        width
    );
    html!(
        r#"<p class="share"><span>{}</span>{}<b>{}</b></p>"#,
        name,
        bar,
        value
    )
}
