//! The part of `status` that shows a reviewer or an oracle what waits for it.

use mesh30k_api::carbon::DeclarationRow;
use mesh30k_api::feeds::EmergencyRow;
use mesh30k_api::rewards::AwardRow;
use mesh30k_ledger::features::awards::AwardStatus;
use mesh30k_ledger::types::{AccountId, Declaration, Hash};
use mesh30k_terminal::{Line, Tone, grouped};
use mesh30k_text::CommandLine;

use super::{command, label};
use crate::session::NODE_KEY;

/// Maximum number of duties of one kind in `status`. The rest are summarised as a count.
const DUTIES_MAX: usize = 5;

/// Something that waits for a role holder.
pub(crate) struct Duty {
    pub(crate) text: String,
    /// The command that agrees to it.
    pub(crate) command: String,
}

impl Duty {
    /// `name` is the display name of the declaring account.
    pub(crate) fn attest(row: &DeclarationRow, name: &str) -> Self {
        let DeclarationRow { account, record } = row;
        let evidence = if record.evidence == Hash::ZERO {
            "no evidence".to_owned()
        } else {
            format!("evidence {}", record.evidence.short())
        };
        let arguments = match record.what {
            Declaration::Region(region) => format!("region {region}"),
            Declaration::Zone(zone) => format!("zone {zone}"),
            Declaration::RenewablePpm(ppm) => {
                format!("renewable {}.{:04}%", ppm / 10_000, ppm % 10_000)
            }
            Declaration::Purpose(purpose) => format!("purpose {purpose}"),
            // Hardware takes effect at once, so it is never pending.
            Declaration::Hardware(hardware) => format!("hardware {}g", hardware.embodied_g),
        };

        Self {
            text: format!("{name} declares {}, with {evidence}", record.what),
            command: format!("mesh30k gov carbon attest {account} {arguments}"),
        }
    }

    /// Returns `None` unless the award still lacks the endorsement of `reviewer`. `name` is the
    /// display name of its recipient.
    pub(crate) fn endorse(row: &AwardRow, reviewer: &AccountId, name: &str) -> Option<Self> {
        let terms = row.terms;
        let is_waiting = row.status == AwardStatus::Proposed
            && terms.to != *reviewer
            && !row.reviewers.contains(reviewer);
        is_waiting.then(|| Self {
            text: format!("an award of {} to {name} for {}", terms.amount, terms.kind),
            command: format!("mesh30k gov award endorse {}", row.id.short()),
        })
    }

    /// Returns `None` unless the emergency has too few signals, and none from `oracle`.
    pub(crate) fn signal(row: &EmergencyRow, oracle: &AccountId) -> Option<Self> {
        let EmergencyRow {
            region,
            kind,
            until,
            signals,
            needed,
        } = row;
        let is_waiting = until.is_none() && !signals.contains_key(oracle);
        is_waiting.then(|| Self {
            text: format!("{kind} in {region}: {} of {needed} signals", signals.len()),
            command: format!("mesh30k gov carbon signal {region} {kind}"),
        })
    }
}

/// Renders the duties of one kind for the key named `key`. `list_command` lists all of them.
pub(crate) fn lines(
    mut heading: &str,
    duties: &[Duty],
    key: &str,
    list_command: &str,
    columns: usize,
) -> Vec<Line> {
    let key_option = if key == NODE_KEY {
        String::new()
    } else {
        format!(" {}", CommandLine::new("--key").arg(key))
    };

    let mut lines = Vec::new();
    for duty in duties.iter().take(DUTIES_MAX) {
        let head = label(Tone::Warn, std::mem::take(&mut heading));
        lines.extend(head.paragraph(Tone::Plain, &duty.text, columns));
        lines.push(command(&format!("{}{key_option}", duty.command)));
    }
    if duties.len() > DUTIES_MAX {
        let text = format!("and {} more", grouped((duties.len() - DUTIES_MAX) as u64));
        lines.extend(label(Tone::Dim, "").paragraph(Tone::Plain, &text, columns));
        lines.push(command(list_command));
    }
    lines
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{Disaster, TimeMs};

    use super::*;
    use crate::screen::fixtures::{ALICE, BOB};

    #[test]
    fn emergency_waits_only_for_the_oracles_that_have_not_signalled() {
        let mut row = EmergencyRow {
            region: "BD".parse().unwrap(),
            kind: Disaster::Flood,
            until: None,
            signals: [(ALICE, TimeMs(1))].into(),
            needed: 2,
        };
        assert!(Duty::signal(&row, &ALICE).is_none());

        let duties: Vec<Duty> = (0..7).filter_map(|_| Duty::signal(&row, &BOB)).collect();
        let shown = lines("signal", &duties, "operator", "list them", 80);
        let shown: Vec<String> = shown.iter().map(ToString::to_string).collect();
        assert!(shown[0].ends_with("flood in BD: 1 of 2 signals"));
        assert!(shown[1].ends_with("mesh30k gov carbon signal BD flood --key operator"));
        assert!(shown[10].ends_with("and 2 more"), "{shown:?}");

        row.until = Some(TimeMs(1));
        assert!(Duty::signal(&row, &BOB).is_none());
    }
}
