//! Agent counts by state, and their rendering as bars and legends.

use mesh30k_api::mesh::StatisticsRow;
use mesh30k_terminal::{Line, Tone, grouped};

/// An agent's state as displayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentMark {
    Active,
    Slow,
    Frozen,
    Quarantined,
    Offline,
    Unknown,
}

impl AgentMark {
    const ALL: [Self; 6] = [
        Self::Active,
        Self::Slow,
        Self::Frozen,
        Self::Quarantined,
        Self::Offline,
        Self::Unknown,
    ];

    /// Decodes an agent's [state character](mesh30k_api::live::Cell::letter) from the live stream.
    pub(crate) const fn of(cell: u8) -> Self {
        match cell {
            b'-' | b'A'..=b'Z' => Self::Active,
            b'a'..=b'z' => Self::Slow,
            b'*' => Self::Frozen,
            b'?' => Self::Quarantined,
            b'!' => Self::Offline,
            _ => Self::Unknown,
        }
    }

    /// Returns the text style, symbol and label of this state.
    const fn appearance(self) -> (Tone, &'static str, &'static str) {
        match self {
            Self::Active => (Tone::Good, "■", "up"),
            Self::Slow => (Tone::Warn, "~", "up but slow"),
            Self::Frozen => (Tone::Neutral, "*", "frozen"),
            Self::Quarantined => (Tone::Bad, "Q", "quarantined"),
            Self::Offline => (Tone::Bad, "x", "offline"),
            Self::Unknown => (Tone::Dim, "·", "not seen yet"),
        }
    }

    /// Appends this state's symbol to `line`, repeated `times` times.
    pub(crate) fn draw(self, line: Line, times: usize) -> Line {
        let (tone, sign, _) = self.appearance();
        line.and(tone, sign.repeat(times))
    }
}

/// Agent counts by [`AgentMark`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct AgentCounts([usize; AgentMark::ALL.len()]);

impl From<&StatisticsRow> for AgentCounts {
    fn from(row: &StatisticsRow) -> Self {
        Self(
            [
                row.active,
                row.degraded,
                row.frozen,
                row.quarantined,
                row.offline,
                0,
            ]
            .map(|agents| agents as usize),
        )
    }
}

impl AgentCounts {
    pub(crate) fn of(cells: &[u8]) -> Self {
        Self(AgentMark::ALL.map(|mark| {
            cells
                .iter()
                .filter(|cell| AgentMark::of(**cell) == mark)
                .count()
        }))
    }

    pub(crate) fn all(&self) -> usize {
        self.0.iter().sum()
    }

    pub(crate) const fn up(&self) -> usize {
        self.0[AgentMark::Active as usize] + self.0[AgentMark::Slow as usize]
    }

    /// Formats the share of agents that are up, e.g. `290 of 300 up`.
    pub(crate) fn share(&self) -> String {
        if self.0[AgentMark::Unknown as usize] == self.all() {
            return "no data yet".to_owned();
        }
        format!(
            "{} of {} up",
            grouped(self.up() as u64),
            grouped(self.all() as u64)
        )
    }

    fn present(&self) -> impl Iterator<Item = (AgentMark, usize)> {
        AgentMark::ALL
            .into_iter()
            .zip(self.0)
            .filter(|(_, agents)| *agents > 0)
    }

    /// Formats the counts as a sentence, e.g. `590 of 600 agents up, 10 offline`.
    pub(crate) fn sentence(&self) -> String {
        let others = self
            .present()
            .filter(|(mark, _)| !matches!(mark, AgentMark::Active | AgentMark::Slow));
        let others: String = others
            .map(|(mark, agents)| format!(", {} {}", grouped(agents as u64), mark.appearance().2))
            .collect();
        format!(
            "{} of {} agents up{others}",
            grouped(self.up() as u64),
            grouped(self.all() as u64)
        )
    }

    /// Appends each count with its symbol, wrapping onto aligned lines if needed.
    pub(crate) fn legend(&self, mut line: Line, columns: usize) -> Vec<Line> {
        let indent = Tone::Plain.of(" ".repeat(line.width()));
        let mut lines = Vec::new();

        for (mark, agents) in self.present() {
            let words = format!(" {} {}", grouped(agents as u64), mark.appearance().2);
            let entry = |line: Line| {
                mark.draw(line.and(Tone::Plain, "  "), 1)
                    .and(Tone::Plain, &words)
            };
            if entry(line.clone()).width() > columns {
                lines.push(std::mem::replace(&mut line, indent.clone()));
            }
            line = entry(line);
        }

        lines.push(line);
        lines
    }

    /// Appends a stacked bar of the counts. Each state with a non-zero count gets at least one
    /// symbol.
    pub(crate) fn bar(&self, line: Line, columns: usize) -> Line {
        let spare = columns.saturating_sub(self.present().count());
        let mut before = 0;
        self.present().fold(line, |line, (mark, agents)| {
            let end = |agents: usize| (agents * spare).div_ceil(self.all());
            before += agents;
            mark.draw(line, 1 + end(before) - end(before - agents))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_states_get_exactly_one_symbol() {
        let bar = |cells: &str| {
            AgentCounts::of(cells.as_bytes())
                .bar(Line::default(), 10)
                .to_string()
        };
        assert_eq!(bar(&format!("!{}?", "B".repeat(30_000))), "■■■■■■■■Qx");
        assert_eq!([bar("A*"), bar("")], ["■■■■■*****", ""]);
    }
}
