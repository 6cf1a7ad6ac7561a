//! Staggered handovers: decides which members of a council summarise their context in this turn.
//!
//! Members with the same context size fill at the same rate, so they would all lose their older
//! messages at once. One member therefore hands over early if every member is more than half full,
//! or if more members are predicted to fill in the next turns than there are turns. A handover
//! leaves a member at most half full. So at least one member is at most half full in each turn, and
//! that member needs no handover in the next turn, unless that turn alone takes more than half of
//! the room.

use super::prompt::Prompt;

/// Returns for each prompt how many of its oldest messages a summary must replace now. 0 means no
/// handover.
pub(super) fn plan_handovers(prompts: &[Prompt]) -> Vec<usize> {
    let is_council = prompts.len() > 1;
    let early = if is_council && !prompts.iter().any(Prompt::is_full) {
        early_member(prompts)
    } else {
        None
    };
    let cut = |(index, prompt): (usize, &Prompt)| {
        let kept_tokens_max = prompt.room_tokens() / if is_council { 2 } else { 1 };
        if prompt.is_full() || early == Some(index) {
            prompt.cut(kept_tokens_max)
        } else {
            0
        }
    };
    prompts.iter().enumerate().map(cut).collect()
}

/// Returns the member that should hand over before its context is full, if any.
fn early_member(prompts: &[Prompt]) -> Option<usize> {
    let over_half = prompts
        .iter()
        .enumerate()
        .filter(|(_, prompt)| prompt.used_tokens() > prompt.room_tokens() / 2);
    let mut deadlines: Vec<_> = over_half
        .map(|(index, prompt)| (prompt.turns_left().unwrap_or(u32::MAX), index))
        .collect();
    deadlines.sort_unstable();
    let would_collide = deadlines
        .iter()
        .zip(0..)
        .any(|((turns_left, _), earlier)| *turns_left < earlier);
    if would_collide || deadlines.len() == prompts.len() {
        deadlines.first().map(|(_, index)| *index)
    } else {
        None
    }
}
