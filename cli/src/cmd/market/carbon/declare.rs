//! `mesh30k market carbon declare | attest | show`: what an account declares about itself, and the
//! reviewers' attestations.

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use mesh30k_api::carbon::{CarbonAccount, HostDeclarations, PurposeRow};
use mesh30k_api::routes;
use mesh30k_ledger::operation::{Attest, Declare, Operation};
use mesh30k_ledger::types::{CarbonMass, Declaration, Hardware, Hash, Purpose, decimal};
use mesh30k_terminal::utc;

use crate::exit::UsageError;
use crate::output::{hash_of, percent};
use crate::render::Output;
use crate::session::{NODE_KEY, Session};
use crate::units;
use crate::when::{HOUR_MS, Span};

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// The account's country, such as KE; it sets the premium and the carbon baseline
    Region,
    /// The Electricity Maps zone that powers the node, such as US-CAL-CISO
    Zone,
    /// The node's share of on-site or contracted renewable energy, such as 70%; do not count the
    /// grid's mix
    Renewable,
    /// The CO2e emitted by making, shipping and disposing of the machine, such as 350kg; requires
    /// --lifetime
    Hardware,
    /// climate-adaptation, disaster-response, renewable-optimisation, sustainable-agriculture,
    /// climate-science or education; general-research, luxury and proof-of-work need no declaration
    Purpose,
}

/// Arguments of `mesh30k market carbon declare`.
#[derive(Args)]
pub(crate) struct DeclareArgs {
    /// What to declare.
    kind: Kind,
    /// The declared value.
    value: String,
    /// A supporting document for the reviewers, such as a bill, or its hash; only the hash is
    /// published.
    #[arg(long, value_name = "FILE")]
    evidence: Option<String>,
    /// Expected lifetime of the hardware, such as 4y; it is recorded in whole hours.
    #[arg(long, value_name = "DURATION", required_if_eq("kind", "hardware"))]
    #[arg(value_parser = Span::within(HOUR_MS, u64::from(Hardware::MAX_LIFESPAN_H) * HOUR_MS))]
    lifetime: Option<Span>,
    /// Number of tasks that the hardware runs concurrently [default: 1]
    #[arg(long, requires = "lifetime", value_parser = clap::value_parser!(u32).range(1..=i64::from(Hardware::MAX_SLOTS)))]
    slots: Option<u32>,
    /// Key of the account. A zone, a renewable share and hardware require a node's account.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// Arguments of `mesh30k gov carbon attest`.
#[derive(Args)]
pub(crate) struct AttestArgs {
    /// An address (ftns1...), node:N, a key name or a member name.
    account: String,
    /// What the account declared.
    kind: Kind,
    /// The value that the account declared.
    value: String,
    /// Key of a reviewer.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// Parses a declaration. `machine` is the lifetime in hours and the number of slots. It is valid
/// only for a hardware declaration.
fn parse(kind: Kind, value: &str, machine: Option<(u32, u32)>) -> Result<Declaration, UsageError> {
    let parsed = || -> Result<Declaration> {
        Ok(match (kind, machine) {
            (Kind::Hardware, Some((lifespan_h, slots))) => {
                let embodied_g = value
                    .parse::<CarbonMass>()?
                    .whole_g("the mass", Hardware::MAX_EMBODIED_G)?;
                Declaration::Hardware(Hardware {
                    embodied_g,
                    lifespan_h,
                    slots,
                })
            }
            (Kind::Hardware, None) => {
                bail!("hardware needs no attestation, because it affects no payment")
            }
            (_, Some(_)) => bail!("--lifetime and --slots apply only to hardware; remove them"),
            (Kind::Region, None) => Declaration::Region(value.parse()?),
            (Kind::Zone, None) => Declaration::Zone(value.parse()?),
            (Kind::Purpose, None) => Declaration::Purpose(value.parse()?),
            (Kind::Renewable, None) => match value
                .strip_suffix('%')
                .map(|number| decimal(number.trim_end(), 4))
            {
                Some(Ok(ppm @ ..=1_000_000)) => Declaration::RenewablePpm(u32::try_from(ppm)?),
                _ => {
                    bail!("`{value}` is not a share; use a percentage from 0% to 100%, such as 70%")
                }
            },
        })
    };
    parsed().map_err(|error| UsageError(error.to_string()))
}

pub(super) fn declare(session: &Session, args: &DeclareArgs) -> Result<Output> {
    let lifespan_h = args
        .lifetime
        .map(|span| u32::try_from(span.ms / HOUR_MS))
        .transpose()?;
    let what = parse(
        args.kind,
        &args.value,
        lifespan_h.map(|hours| (hours, args.slots.unwrap_or(1))),
    )?;
    let evidence = match &args.evidence {
        Some(text) => hash_of(text)?,
        None => Hash::ZERO,
    };
    session.execute(&args.key, Operation::Declare(Declare { what, evidence }))
}

pub(crate) fn attest(session: &Session, args: &AttestArgs) -> Result<Output> {
    let what = parse(args.kind, &args.value, None)?;
    session.execute(
        &args.key,
        Operation::Attest(Attest {
            account: session.account(&args.account)?,
            what,
        }),
    )
}

pub(super) fn show(session: &Session, account: &str) -> Result<Output> {
    let answer = session
        .client()?
        .call(routes::CARBON_ACCOUNT.at(&session.account(account)?))?;
    let mut out = Output::new(&answer);
    for (name, value) in lines(&answer) {
        out.line(format!("{name:<10} {value}"));
    }
    Ok(out)
}

fn lines(account: &CarbonAccount) -> Vec<(&'static str, String)> {
    let (region, baseline) = match (account.region, account.has_access) {
        (Some(region), true) => (
            format!("{region}, attested, on the access list"),
            "its region's annual average",
        ),
        (Some(region), false) => (
            format!("{region}, attested, not on the access list"),
            "its region's annual average",
        ),
        (None, _) => (
            "not attested, so it pays the premium".to_owned(),
            "the mean of all countries, or in a private mesh its node's country",
        ),
    };
    let baseline = format!(
        "{} g/kWh, {baseline}",
        units::intensity(account.baseline_mg_per_kwh)
    );

    let mut lines = vec![("region", region), ("baseline", baseline)];
    lines.extend(account.host.iter().flat_map(host_lines));

    lines.extend(
        account
            .purposes
            .iter()
            .filter_map(purpose_text)
            .map(|text| ("purpose", text)),
    );
    if account.purposes.iter().all(|row| !row.raises_priority) {
        lines.push((
            "purpose",
            format!(
                "none is attested, so its tasks rank as {} at most",
                Purpose::default()
            ),
        ));
    }

    lines.extend(account.pending.iter().map(|record| {
        let evidence = if record.evidence == Hash::ZERO {
            "none".to_owned()
        } else {
            record.evidence.to_string()
        };
        let what = record.what;
        let attestations = record.attested_by.len();
        let needed = account.needed;
        (
            "pending",
            format!("{what}: {attestations} of {needed} attestations; evidence {evidence}"),
        )
    }));

    let credits = &account.credits;
    let [held, retired, used] =
        [credits.held_ug, credits.retired_ug, credits.offset_ug].map(CarbonMass);
    lines.push((
        "credits",
        format!("{held} held, {retired} retired, of which {used} has offset carbon charges"),
    ));
    lines
}

fn host_lines(
    &HostDeclarations {
        node,
        location,
        renewable_ppm,
        hardware,
    }: &HostDeclarations,
) -> [(&'static str, String); 3] {
    let attested = if location.is_attested {
        "attested"
    } else {
        "not attested, so work on it earns no credits"
    };
    let hardware = match hardware {
        Some(hardware) => {
            let Hardware {
                embodied_g,
                lifespan_h,
                slots,
            } = hardware;
            let [total, hourly] = [
                embodied_g.saturating_mul(1_000_000),
                hardware.embodied_ug(HOUR_MS * 1_000),
            ]
            .map(units::carbon);
            format!(
                "{total} over {lifespan_h} hours, {slots} concurrent tasks: {hourly} per task-hour"
            )
        }
        None => "not declared, so reports omit its embodied carbon".to_owned(),
    };

    [
        (
            "zone",
            format!("{} for node {node}, {attested}", location.zone),
        ),
        ("renewable", percent(renewable_ppm)),
        ("hardware", hardware),
    ]
}

fn purpose_text(
    &PurposeRow {
        purpose,
        raises_priority,
        attested_until,
    }: &PurposeRow,
) -> Option<String> {
    Some(match (raises_priority, attested_until.map(utc)) {
        (true, Some(until)) => format!("{purpose} raises priority; attested until {until}"),
        (true, None) => format!("{purpose} raises priority without an attestation"),
        (false, Some(until)) => {
            format!("{purpose} no longer raises priority; its attestation expired at {until}")
        }
        (false, None) => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_is_a_percentage() {
        let share = |text| parse(Kind::Renewable, text, None).ok();
        for (text, ppm) in [
            ("70%", 700_000),
            ("0%", 0),
            ("100 %", 1_000_000),
            ("12.3456%", 123_456),
        ] {
            assert_eq!(share(text), Some(Declaration::RenewablePpm(ppm)));
        }
        for text in ["70", "0.7", "100.01%", "-1%", "%", "18446744073709551615%"] {
            assert_eq!(share(text), None, "{text}");
        }
    }

    #[test]
    fn only_hardware_takes_a_lifetime() {
        let hardware = Declaration::Hardware(Hardware {
            embodied_g: 350_000,
            lifespan_h: 9,
            slots: 4,
        });
        assert_eq!(
            parse(Kind::Hardware, "350kg", Some((9, 4))).ok(),
            Some(hardware)
        );
        for (kind, value) in [(Kind::Hardware, "0.5g"), (Kind::Region, "KE")] {
            assert!(parse(kind, value, Some((9, 4))).is_err(), "{value}");
        }
    }
}
