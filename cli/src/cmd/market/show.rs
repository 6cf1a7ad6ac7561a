//! `mesh30k market list` and `market show`.

use anyhow::Result;
use clap::Args;
use clap::builder::PossibleValuesParser;
use mesh30k_api::market::{KINDS, ListingRow, ListingsQuery, Page, program_name};
use mesh30k_api::routes;
use mesh30k_ledger::features::market::{Impact, Item, Listing, Rating};
use mesh30k_ledger::types::CarbonMass;
use mesh30k_terminal::{count, or_dash, utc};
use mesh30k_types::agent_name::AgentName;

use crate::cmd::model;
use crate::output::percent;
use crate::render::Output;
use crate::session::Session;
use crate::units;

/// Arguments of `market list`.
#[derive(Args)]
pub(crate) struct ListArgs {
    /// Words that the title or the description must contain.
    words: Vec<String>,
    /// List only this kind of item.
    #[arg(long, value_parser = PossibleValuesParser::new(KINDS))]
    kind: Option<String>,
    /// List only the listings of this account.
    #[arg(long, value_name = "ACCOUNT")]
    seller: Option<String>,
    /// List only the operators' listings, such as the programs that run by their bare name.
    #[arg(long)]
    operators: bool,
    /// Include closed listings, offline agents, and offers that the seller can no longer cover.
    #[arg(long)]
    all: bool,
    /// Maximum number of listings, up to 500.
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20)]
    limit: usize,
    /// Skip this many listings.
    #[arg(long, value_name = "N", default_value_t = 0)]
    offset: usize,
}

impl ListArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let Self {
            words,
            kind,
            seller,
            operators,
            all,
            limit,
            offset,
        } = self;

        let seller = seller.map(|seller| session.account(&seller)).transpose()?;
        let words = words.join(" ");
        let query = ListingsQuery {
            words,
            kind,
            seller,
            operators,
            program: None,
            all,
            offset,
            limit: Some(limit),
        };
        let page = session.client()?.call(routes::LISTINGS.query(&query))?;

        let mut out = Output::new(&page);
        let names = session.names();
        let cells = |row: &ListingRow| {
            let Listing {
                seller,
                item,
                terms,
                rating,
                ..
            } = &row.record;
            let id = row.id.short();
            let kind = item.kind().to_owned();
            let stars = stars(rating);
            vec![
                id,
                kind,
                terms.title.clone(),
                price(row),
                availability(row),
                stars,
                names.of(seller),
            ]
        };

        let headings = [
            "id",
            "kind",
            "title",
            "price",
            "available",
            "rating",
            "seller",
        ];
        let advice = "No listing matches. Create one with `mesh30k market offer`.";
        write_page(&mut out, &page, offset, &headings, cells, advice);
        Ok(out)
    }
}

/// Adds a page that starts at `offset` as a table, and says what it leaves out.
fn write_page<T>(
    out: &mut Output,
    page: &Page<T>,
    offset: usize,
    headings: &[&str],
    cells: impl Fn(&T) -> Vec<String>,
    if_empty: &str,
) {
    if page.matches == 0 {
        out.hint(if_empty);
    } else {
        out.table(headings, &[], page.rows.iter().map(cells).collect());
    }
    let end = offset.saturating_add(page.rows.len());
    if end < page.matches {
        out.hint(format_args!(
            "Showing {} of {}; continue with --offset {end}.",
            page.rows.len(),
            page.matches
        ));
    }
}

/// Looks up a listing by its id, or else by the name of its model.
fn find(session: &Session, text: &str) -> Result<ListingRow> {
    let client = session.client()?;
    let error = match client.listing(text, None) {
        Ok(row) => return Ok(row),
        Err(error) => error,
    };
    match model::named(session, &client, text) {
        Ok(Some(model)) => Ok(client.listing(&model.listing.to_string(), None)?),
        _ => Err(error.into()),
    }
}

/// Returns a listing. [`Output::line`] escapes the seller's text, including its line breaks.
pub(super) fn show(session: &Session, id: &str) -> Result<Output> {
    let row = find(session, id)?;
    let mut out = Output::new(&row);
    let names = session.names();
    let Listing {
        seller,
        item,
        terms,
        payees,
        rating,
        impact,
        published_at,
        ..
    } = &row.record;

    out.line(format!("{} listing {}", item.kind(), row.id));
    let mut field = |name: &str, value: String| out.line(format!("  {name:<10} {value}"));
    field("title", terms.title.clone());
    for text in terms.about.lines() {
        field("about", text.to_owned());
    }
    field(
        "seller",
        format!("{}, since {}", names.of(seller), utc(*published_at)),
    );
    field("price", price(&row));
    field("available", availability(&row));
    if let Some((content, node)) = item.content().zip(terms.node) {
        field(
            "blob",
            format!("{} on node {}", content.hash, session.node_label(node)),
        );
    }

    if row.available > 0
        && let Some(name) = program_name(&row.record)
    {
        field("run", format!("mesh30k run {name}@{seller}"));
    }
    match item {
        Item::Program(_) => field(
            "royalty",
            format!("{} of the price of each task", percent(terms.royalty_ppm)),
        ),
        Item::Model(_) => {
            let royalty = percent(terms.royalty_ppm);
            field(
                "royalty",
                format!("{royalty} of the price of each call, paid by its host"),
            );
            field(
                "runs",
                "the hosts assert which file answers; nobody verifies it".to_owned(),
            );
        }
        Item::Agent(name) => field("call", call(session, name, &row.record)),
        _ => {}
    }

    match rating.count as usize {
        0 => field("rating", "none yet".to_owned()),
        n => field(
            "rating",
            format!(
                "{} from {} who paid {} in fees",
                mean(rating),
                count(n, "buyer"),
                rating.weight
            ),
        ),
    }

    let Impact {
        buyers,
        runs,
        citations,
        earned,
    } = *impact;
    let counts = [(buyers, "buyer"), (runs, "run"), (citations, "citation")]
        .map(|(n, noun)| count(n as usize, noun));
    field("impact", format!("{}; earned {earned}", counts.join(", ")));

    for payee in payees {
        let share = percent(payee.ppm);
        let account = names.of(&payee.account);
        field(
            "pays",
            format!(
                "{share} to {account}, for listing {}",
                payee.listing.short()
            ),
        );
    }
    Ok(out)
}

/// Returns the command that calls a listed agent. The seller chose the name and users paste the
/// command into a shell, so an invalid name is replaced with `AGENT`.
pub(super) fn call(session: &Session, name: &str, listing: &Listing) -> String {
    let name = name
        .parse::<AgentName>()
        .map(|name| session.agent_name(name, listing.seller));
    format!(
        "mesh30k run {} --text TEXT",
        name.as_deref().unwrap_or("AGENT")
    )
}

fn price(row: &ListingRow) -> String {
    let price = row.record.terms.price;
    match row.record.item {
        Item::Model(_) | Item::Data(_) | Item::Program(_) => units::price(price),
        Item::Agent(_) => or_dash(row.agent_price_uftns.map(units::price)),
        Item::Credits => format!("{price} per g"),
    }
}

fn availability(row: &ListingRow) -> String {
    match row.available {
        _ if !row.record.is_open => "closed".to_owned(),
        0 => "no".to_owned(),
        amount if row.record.item.is_divisible() => CarbonMass(amount).to_string(),
        _ => "yes".to_owned(),
    }
}

fn mean(rating: &Rating) -> String {
    match rating.mean_milli() {
        Some(milli) => format!("{}.{}", milli / 1_000, milli % 1_000 / 100),
        None => "-".to_owned(),
    }
}

fn stars(rating: &Rating) -> String {
    if rating.count == 0 {
        mean(rating)
    } else {
        format!("{} ({})", mean(rating), rating.count)
    }
}
