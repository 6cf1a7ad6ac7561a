//! `mesh30k mesh agents WORDS`: finds agents by what they do.

use anyhow::Result;
use mesh30k_api::routes;
use mesh30k_api::search::{AgentSearch, DescribedRow};
use mesh30k_ledger::types::Uftns;
use mesh30k_terminal::or_dash;

use crate::render::Output;
use crate::session::Session;
use crate::units::price;

pub(super) fn run(session: &Session, words: &[String], rows_max: u32) -> Result<Output> {
    let search = AgentSearch {
        words: Some(words.join(" ")),
        n: Some(rows_max as usize),
        ..AgentSearch::default()
    };
    let matches = session
        .client()?
        .call(routes::SEARCH_AGENTS.query(&search))?;
    let mut out = Output::new(&matches);

    let rows = matches.agents.iter().map(
        |DescribedRow {
             listed,
             description,
             ..
         }| {
            vec![
                or_dash(
                    listed
                        .name
                        .map(|name| session.agent_name(name, listed.owner)),
                ),
                match listed.skill {
                    Some(skill) => skill.to_string(),
                    None => "events".to_owned(),
                },
                price(Uftns(listed.price_uftns)),
                or_dash(description.as_ref()),
            ]
        },
    );

    if matches.agents.is_empty() {
        out.hint(
            "No active agent matches. `mesh30k mesh find --capability attached` lists agents by \
             name.",
        );
    } else {
        out.table(
            &["name", "skill", "price", "description"],
            &[2],
            rows.collect(),
        );
    }

    if matches.found > matches.agents.len() {
        out.hint(format!(
            "These are the best {} of {} matches; see --limit.",
            matches.agents.len(),
            matches.found
        ));
    }
    if matches.agents.iter().any(|row| row.input_schema.is_some()) {
        out.hint("Add --json to see the input schemas.");
    }
    if let count @ 1.. = matches.descriptions_unavailable {
        out.hint(format!(
            "The node could not fetch the description of {count} of the agents, and used only the \
             name."
        ));
    }
    Ok(out)
}
