//! Renders a snapshot of a node's view of the network as the public status page.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::diagnosis::Severity;
use mesh30k_api::nodes::NodeRow;
use mesh30k_api::proposals::{ProposalPage, ProposalRow, status_word};
use mesh30k_api::report::SliReport;
use mesh30k_api::status::Status;
use mesh30k_api::verdict::Verdict;
use mesh30k_home::config::NetworkFile;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_terminal::{from_now, grouped, or_dash, percent, utc};
use mesh30k_text::CommandLine;

use super::histogram;
use super::html::{Html, hint, html, panel};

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
    /// The panels of the models, the programs and the work.
    pub(super) offers: Html,
    pub(super) nodes: Vec<NodeRow>,
    pub(super) validators: BTreeSet<NodeId>,
    pub(super) report: SliReport,
    pub(super) proposals: ProposalPage,
}

impl Snapshot {
    pub(super) fn render(&self) -> String {
        let status = &self.status;
        let event = match &self.report.last_event {
            Some(event) => histogram::render(event),
            None => hint("No responding node has a record of a synchronised event."),
        };
        let versions = self.nodes_by(|node| node.version.as_deref().unwrap_or("unknown"));
        let nodes = html!(
            "<h3>By reachability</h3>{}<h3>By version</h3>{}",
            self.nodes_by(reach),
            versions
        );

        let wide = [
            panel("Timing of the last event", &event),
            panel("Find my node", &self.directory()),
        ];
        let narrow = [
            panel("Nodes", &nodes),
            panel("The last 24 hours", &self.figures()),
            panel("Votes", &self.votes()),
        ];

        let page = html!(
            include_str!("index.html"),
            status.chain,
            or_dash(status.node),
            self.verdict(),
            status.clock.0,
            utc(status.clock),
            self.tiles(),
            Html::from_iter(wide),
            Html::from_iter(narrow),
            status.genesis,
            status.replay,
            self.offers,
            self.introduction().unwrap_or_default(),
            self.is_live,
        );
        page.0
    }

    /// Says who runs the network and how to join it. Returns `None` if there is nothing to say.
    fn introduction(&self) -> Option<Html> {
        let label = self.status.one_party_label().map(|label| {
            html!(r#"<p class="warn">This test network is {}. It may be reset, and its FTNS has no value.</p>"#, label)
        });

        let joining = self
            .network
            .as_ref()
            .filter(|_| !self.join_urls.is_empty())
            .map(|file| {
                let commands = self.join_urls.iter().map(|url| {
                    html!(
                        "<p><code>{}</code></p>",
                        CommandLine::new("mesh30k join").url(url).to_string()
                    )
                });
                html!(
                    r#"{}<p class="hint">The network file is valid until {}.</p>"#,
                    commands.collect::<Html>(),
                    or_dash(file.description().expiry().map(utc)),
                )
            });

        let body: Html = label.into_iter().chain(joining).collect();
        (!body.0.is_empty()).then(|| panel("Join", &body))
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

    fn directory(&self) -> Html {
        let rows = self.nodes.iter().map(|node| {
            let is_validator = self.validators.contains(&node.node);
            let is_fault = is_validator && node.version.is_none();
            html!(
                r#"<tr data-node="{0}" data-names="{1} {2}"><th scope="row">{0} <small>{3}</small><td class="{4}">{5}<td>{6}<td>{7}<td>{8}<td>{9}"#,
                node.node, node.peer_id, node.account, if is_validator { "validator" } else { "" },
                if is_fault { "bad" } else { presence(node) }, reach(node), or_dash(node.version.as_ref()), node.region, or_dash(node.sector), node.agents,
            )
        });

        html!(
            r#"<input id="find" type="search" aria-label="Number, peer id or account" placeholder="Number, peer id or account" hidden>
<p id="found" class="hint" role="status"></p><div class="rows" tabindex="0" role="group" aria-label="All nodes"><table>
<thead><tr><th>node<th>reached<th>version<th>region<th>sector<th>agents<tbody>{}</table></div>"#,
            rows.collect::<Html>()
        )
    }

    fn figures(&self) -> Html {
        let total = &self.report.total;
        let rows = total.rows.iter().map(|row| {
            let (kind, value) = match row.met {
                Some(true) => ("good", row.value_text()),
                Some(false) => ("warn", format!("missed: {}", row.value_text())),
                None => ("quiet", "no data".to_owned()),
            };
            html!(
                r#"<dt>{} <small>{}</small><dd class="{}">{}"#,
                row.label,
                row.target_text(),
                kind,
                value
            )
        });

        let gap = if total.unresponsive.is_empty() {
            Html::default()
        } else {
            hint("Excludes data from nodes that did not respond.")
        };
        html!(
            r#"<dl class="facts">{}</dl>{}{}"#,
            rows.collect::<Html>(),
            hint("Availability excludes volunteers while they are offline."),
            gap
        )
    }

    fn votes(&self) -> Html {
        let ProposalPage { proposals, more } = &self.proposals;
        if proposals.is_empty() {
            return hint("No proposals yet.");
        }
        let more =
            (*more > 0).then(|| hint(&format!("And {} more: mesh30k gov list", grouped(*more))));
        proposals
            .iter()
            .map(|row| vote(row, self.status.clock))
            .chain(more)
            .collect()
    }
}

fn vote(row: &ProposalRow, now: TimeMs) -> Html {
    let votes = &row.tally;
    let total = row.total_power;
    let tally = [
        ("yes", "good", votes.yes),
        ("no", "warn", votes.no),
        ("abstain", "quiet", votes.abstain),
    ];
    let tally =
        tally.map(|(name, kind, power)| share(name, kind, (power, total), &percent(power, total)));

    let ends = if row.voting_ends > now {
        "ends"
    } else {
        "ended"
    };
    let state = hint(&format!(
        "{}; voting {ends} {}. Share of total voting power:",
        status_word(row.status),
        utc(row.voting_ends)
    ));

    let changes: Html = row.changes.iter().map(|change| hint(change)).collect();
    html!(
        "<article><h3>{}. {}</h3>{}{}{}</article>",
        row.proposal,
        row.title,
        changes,
        state,
        Html::from_iter(tally)
    )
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
