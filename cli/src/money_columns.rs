//! Omits the money columns of a table in which everything is free, as it usually is in a private
//! mesh.

use mesh30k_ledger::types::Uftns;

use crate::units::price;

const HEADINGS: [&str; 7] = [
    "cost",
    "price",
    "rate",
    "per 1,000 tokens",
    "bond",
    "spent",
    "limit",
];

/// Like [`mesh30k_terminal::table`], but without the money columns if none of their cells has an
/// amount above zero.
pub(crate) fn table(headings: &[&str], right: &[usize], rows: Vec<Vec<String>>) -> Vec<String> {
    let (money, kept): (Vec<usize>, Vec<usize>) =
        (0..headings.len()).partition(|at| HEADINGS.contains(&headings[*at]));
    let nothing = [
        price(Uftns::ZERO),
        Uftns::ZERO.to_string(),
        "-".to_owned(),
        String::new(),
    ];
    let is_free = rows.iter().all(|row| {
        money
            .iter()
            .filter_map(|at| row.get(*at))
            .all(|cell| nothing.contains(cell))
    });
    if money.is_empty() || !is_free {
        return mesh30k_terminal::table(headings, right, rows);
    }

    let headings: Vec<&str> = kept.iter().map(|at| headings[*at]).collect();
    let right: Vec<usize> = right
        .iter()
        .filter_map(|column| kept.iter().position(|at| at == column))
        .collect();
    let rows: Vec<Vec<String>> = rows
        .iter()
        .map(|row| kept.iter().filter_map(|at| row.get(*at).cloned()).collect())
        .collect();
    mesh30k_terminal::table(&headings, &right, rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn money_columns_appear_once_any_amount_is_above_zero() {
        let headings = ["node", "rate", "jobs", "bond"];
        let rows = |bond| {
            vec![vec![
                "ana".to_owned(),
                price(Uftns::ZERO),
                "7".to_owned(),
                Uftns(bond).to_string(),
            ]]
        };
        let without_money = vec![vec!["ana".to_owned(), "7".to_owned()]];
        assert_eq!(
            table(&headings, &[2], rows(0)),
            mesh30k_terminal::table(&["node", "jobs"], &[1], without_money)
        );
        assert_eq!(
            table(&headings, &[2], rows(1)),
            mesh30k_terminal::table(&headings, &[2], rows(1))
        );
    }
}
