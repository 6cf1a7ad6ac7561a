//! How many agents are in which state.

use mesh30k_api::mesh::StatisticsRow;
use mesh30k_terminal::{Line, Tone, grouped};

/// How an agent is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    Active,
    Slow,
    Frozen,
    Quarantined,
    Offline,
    Unknown,
}

impl Mark {
    const ALL: [Self; 6] = [Self::Active, Self::Slow, Self::Frozen, Self::Quarantined, Self::Offline, Self::Unknown];

    /// Of a [cell](mesh30k_api::live::Cell::letter) of the live stream.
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

    /// Tone, sign and word.
    const fn look(self) -> (Tone, &'static str, &'static str) {
        match self {
            Self::Active => (Tone::Good, "■", "up"),
            Self::Slow => (Tone::Warn, "~", "up but slow"),
            Self::Frozen => (Tone::Calm, "*", "frozen"),
            Self::Quarantined => (Tone::Bad, "Q", "in quarantine"),
            Self::Offline => (Tone::Bad, "x", "offline"),
            Self::Unknown => (Tone::Dim, "·", "not heard of yet"),
        }
    }

    /// The line with so many of its signs after it.
    pub(crate) fn draw(self, line: Line, times: usize) -> Line {
        let (tone, sign, _) = self.look();
        line.and(tone, sign.repeat(times))
    }
}

/// Agents by [`Mark`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Census([usize; Mark::ALL.len()]);

impl From<&StatisticsRow> for Census {
    fn from(row: &StatisticsRow) -> Self {
        Self([row.active, row.degraded, row.frozen, row.quarantined, row.offline, 0].map(|agents| agents as usize))
    }
}

impl Census {
    pub(crate) fn of(cells: &[u8]) -> Self {
        Self(Mark::ALL.map(|mark| cells.iter().filter(|cell| Mark::of(**cell) == mark).count()))
    }

    pub(crate) fn all(&self) -> usize {
        self.0.iter().sum()
    }

    pub(crate) const fn up(&self) -> usize {
        self.0[Mark::Active as usize] + self.0[Mark::Slow as usize]
    }

    /// `290 of 300 up`.
    pub(crate) fn share(&self) -> String {
        if self.0[Mark::Unknown as usize] == self.all() {
            return "no news yet".to_owned();
        }
        format!("{} of {} up", grouped(self.up() as u64), grouped(self.all() as u64))
    }

    fn present(&self) -> impl Iterator<Item = (Mark, usize)> {
        Mark::ALL.into_iter().zip(self.0).filter(|(_, agents)| *agents > 0)
    }

    /// `590 of 600 agents up, 10 offline`.
    pub(crate) fn sentence(&self) -> String {
        let others = self.present().filter(|(mark, _)| !matches!(mark, Mark::Active | Mark::Slow));
        let others: String =
            others.map(|(mark, agents)| format!(", {} {}", grouped(agents as u64), mark.look().2)).collect();
        format!("{} of {} agents up{others}", grouped(self.up() as u64), grouped(self.all() as u64))
    }

    /// The counts, each after its sign; those without room go below the first.
    pub(crate) fn legend(&self, mut line: Line, columns: usize) -> Vec<Line> {
        let (indent, mut lines) = (Tone::Plain.of(" ".repeat(line.width())), Vec::new());
        for (mark, agents) in self.present() {
            let words = format!(" {} {}", grouped(agents as u64), mark.look().2);
            let entry = |line: Line| mark.draw(line.and(Tone::Plain, "  "), 1).and(Tone::Plain, &words);
            if entry(line.clone()).width() > columns {
                lines.push(std::mem::replace(&mut line, indent.clone()));
            }
            line = entry(line);
        }
        lines.push(line);
        lines
    }

    /// The shares as a bar, in which even one agent of thousands has a sign.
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
    fn one_of_thousands_is_seen_and_not_made_more_of() {
        let bar = |cells: &str| Census::of(cells.as_bytes()).bar(Line::default(), 10).to_string();
        assert_eq!(bar(&format!("!{}?", "B".repeat(30_000))), "■■■■■■■■Qx");
        assert_eq!([bar("A*"), bar("")], ["■■■■■*****", ""]);
    }
}
