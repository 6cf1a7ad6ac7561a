//! From the parts' stdout to the CSV.

use proptest::prelude::*;

use super::columns::COLUMNS_MAX;
use super::*;

/// Returns the table of a sweep over `column`, from 1. The parts end in reverse order, and one
/// whose stdout is `!` fails.
fn table_over(column: &str, stdouts: &[&str]) -> Result<String> {
    let mut sheet = Sheet::new(vec![column.to_owned()])?;
    for (index, stdout) in stdouts.iter().enumerate().rev() {
        let (state, error, stdout) = match *stdout {
            "!" => ("failed", "exited with code 1", ""),
            stdout => ("done", "", stdout),
        };
        let part = Part {
            index: index.try_into()?,
            values: vec![(index + 1).to_string()],
            state: state.to_owned(),
            error: error.to_owned(),
        };
        sheet.add(part, stdout)?;
    }

    let mut csv = Vec::new();
    sheet.write(&mut csv)?;
    Ok(String::from_utf8(csv)?)
}

fn table(stdouts: &[&str]) -> String {
    table_over("seed", stdouts).unwrap()
}

#[test]
fn parts_share_one_header_and_failed_rows_are_marked() {
    assert_eq!(
        table(&[
            "seed,loss\n1,0.5\n1,0.4\n",
            "!",
            "\u{feff}seed;loss\r\n3;-2\r\n",
            "seed,loss\n"
        ]),
        "seed,state,loss,error\n1,done,0.5,\n1,done,0.4,\n2,failed,,exited with code 1\n3,done,-2,\n4,done,,\n"
    );
}

#[test]
fn different_headers_are_aligned_by_name() {
    assert_eq!(
        table(&["a,b\n1,2\n", "b\ta\tc\n3\t4\t5\n", "{\"c\": 6}", "c\n7\n"]),
        "seed,state,a,b,c\n1,done,1,2,\n2,done,4,3,5\n3,done,,,6\n4,done,,,7\n"
    );
}

#[test]
fn clashing_names_hide_no_value() {
    assert_eq!(
        table(&["seed,state,x,x,x\n9,on,1,2,3\n"]),
        "seed,state,output.seed,output.state,x,output.x,output.x.2\n1,done,9,on,1,2,3\n"
    );
    assert_eq!(
        table_over("state", &["7"]).unwrap(),
        "state,part.state,output\n1,done,7\n"
    );
}

#[test]
fn programs_column_keeps_its_name_when_the_failures_are_fixed() {
    let error = "{\"error\": 0.1}";
    assert!(table(&[error, "!"]).starts_with("seed,state,output.error,error\n"));
    assert!(table(&[error, error]).starts_with("seed,state,output.error\n"));
}

#[test]
fn table_without_numbers_needs_a_common_header() {
    assert_eq!(
        table(&["gene,call\na,yes\n", "!", "gene,call\nb,no\n"]),
        "seed,state,gene,call,error\n1,done,a,yes,\n2,failed,,,exited with code 1\n3,done,b,no,\n"
    );
    assert_eq!(
        table(&["cat,PASS\nx,FAIL\n", "dog,PASS\nx,FAIL\n"]),
        "seed,state,output\n1,done,\"cat,PASS\nx,FAIL\"\n2,done,\"dog,PASS\nx,FAIL\"\n"
    );
}

#[test]
fn json_keeps_its_digits_and_the_order_of_its_keys() {
    assert_eq!(
        table(&[
            "loading\n{\"z\": 1.10, \"a\": \"NaN \\\"x\\\"\"}\n{\"z\": NaN, \"a\": null}\n",
            "[\n {\"z\": 12345678901234567890123, \"a\": [1,2]}\n]",
        ]),
        "seed,state,z,a,output\n1,done,1.10,\"NaN \"\"x\"\"\",loading\n1,done,NaN,,\n\
         2,done,12345678901234567890123,\"[1,2]\",\n"
    );
}

#[test]
fn output_without_a_header_is_one_cell() {
    for stdout in [
        "0.5",
        "1,0.5",
        "1,2\n3,4",
        "0.5\n0.7",
        "hello, world",
        "ant\nbee",
        "Loading, please wait\nDone, saved",
        "epoch 1, loss 0.5\nepoch 2, loss 0.4",
        "a=x,b=y\na=y,b=x",
        "a,b\n1,2\nfinished",
        "{\"a\": 1",
        "[1, 2]",
    ] {
        let csv = table(&[&format!("{stdout}\n")]);
        let mut reader = csv::Reader::from_reader(csv.as_bytes());
        let rows: Vec<Vec<String>> = reader.deserialize().map(Result::unwrap).collect();
        assert_eq!(rows, [["1", "done", stdout]]);
    }
}

#[test]
fn formulas_become_text_and_numbers_stay_numbers() {
    assert_eq!(
        table(&["@a,b\n=1+1,-1e-3\n-1+cmd,+5\n", "{\"b\": \"\\t=A1\"}"]),
        "seed,state,'@a,b\n1,done,'=1+1,-1e-3\n1,done,'-1+cmd,+5\n2,done,,'\t=A1\n"
    );
}

#[test]
fn columns_are_limited() {
    let fields = Vec::from_iter((0..=COLUMNS_MAX).map(|it| format!("\"c{it}\": 1")));
    let error = table_over("seed", &[&format!("{{{}}}", fields.join(","))]).unwrap_err();
    assert!(error.to_string().contains("different columns"), "{error}");
}

proptest! {
    #[test]
    fn every_part_has_a_row_as_wide_as_the_header(
        stdouts in prop::collection::vec("[ab1,;\"{}:# \n\r\u{e9}]{0,24}", 1..4),
    ) {
        let csv = table(&Vec::from_iter(stdouts.iter().map(String::as_str)));
        let mut reader = csv::Reader::from_reader(csv.as_bytes());
        let mut seeds = Vec::from_iter(reader.records().map(|row| row.unwrap()[0].to_owned()));
        seeds.dedup();
        prop_assert_eq!(seeds, Vec::from_iter((1..=stdouts.len()).map(|it| it.to_string())));
    }
}
