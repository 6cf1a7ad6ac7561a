//! `mesh30k task quote`: the hosts' current rates, load, bonds and carbon intensity.

use anyhow::Result;
use mesh30k_api::routes;

use super::report::source;
use crate::member_names::{node_name, with_names};
use crate::output::percent;
use crate::render::Output;
use crate::session::Session;
use crate::units;

pub(super) fn run(session: &Session) -> Result<Output> {
    let answer = session.home_node()?.call(routes::QUOTES)?;
    let mut out = Output::new(&answer);

    let rows = answer.quotes.iter().map(|quote| {
        let claimed = if quote.location.is_attested {
            ""
        } else {
            " (claimed)"
        };
        vec![
            node_name(session, quote.host),
            units::price(quote.rate_uftns),
            quote.queued.to_string(),
            quote.slots.to_string(),
            quote.bond_uftns.to_string(),
            format!("{}{claimed}", quote.location.zone),
            units::intensity(quote.intensity.mg_per_kwh),
            source(quote.intensity.source).to_owned(),
            percent(quote.renewable_ppm),
        ]
    });
    if !answer.quotes.is_empty() {
        let headings = [
            "node",
            "rate",
            "jobs",
            "slots",
            "bond",
            "zone",
            "g/kWh",
            "source",
            "renewable",
        ];
        out.table(&headings, &[1, 2, 3, 4, 6, 8], rows.collect());
    }

    for reason in &answer.unavailable {
        out.hint(format_args!("No quote: {}", with_names(session, reason)));
    }
    if !answer.reference_rate_uftns.is_zero() {
        out.hint(format_args!(
            "A rate is the price of one billion fuel. The reference rate is {}. A busy host asks \
             up to twice its idle rate.",
            answer.reference_rate_uftns
        ));
    }
    Ok(out)
}
