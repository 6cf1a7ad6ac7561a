//! A remote program behaves like a local one: stdin, stdout, stderr, files and the exit code.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use mesh30k_ledger::types::Hash;
use mesh30k_tests::audit::Audit;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

const TOOLBOX: &str = "run toolbox.wasm --remote --key alice";

#[test]
fn remote_program_behaves_like_a_local_one() {
    let mesh = TestMesh::start_with_newcomer();
    local_task_needs_no_money(&mesh);
    bill_starts_on_its_own_line(&Requester::at(&mesh, 2));
    let user = Requester::at(&mesh, 1);
    let audit = Audit::begin(&mesh, 1, "alice");
    stdout_is_copied_byte_for_byte(&user);
    stderr_and_exit_code_are_the_programs(&user);
    parts_are_cut_at_lines_and_printed_in_order(&user);
    csv_totals_match_and_append_runs_only_the_last_part(&user);
    files_go_in_and_out(&user);
    closed_stdout_ends_quietly(&user);
    let paid = audit.finish();
    let billed = user.tasks();
    assert_eq!(
        billed
            .iter()
            .map(|task| task.bill.cost_uftns.0)
            .sum::<u64>(),
        paid.cost_uftns(),
        "{billed:?}"
    );
    assert_eq!(
        billed
            .iter()
            .map(|task| task.bill.paid_parts as usize)
            .sum::<usize>(),
        paid.runs()
    );
    let host = mesh.api(1).account(&paid.payments[0].worker).unwrap();
    let earned_uftns: u64 = paid
        .payments
        .iter()
        .map(|payment| payment.price.base.0)
        .sum();
    assert_eq!(host.balance_uftns.0, earned_uftns);
}

/// Node 2 has no money from the genesis, and has not earned any yet.
fn local_task_needs_no_money(mesh: &TestMesh) {
    let newcomer = Requester::at(mesh, 2);
    let audit = Audit::begin(mesh, 1, "alice");
    let done = newcomer.report(0, "run toolbox.wasm --local --text hello -- upper");
    assert_eq!(
        (done.stdout.as_str(), done.task.bill.local_parts),
        ("HELLO", 1),
        "{done:?}"
    );
    assert!(
        mesh.api(2)
            .account(&done.task.payer)
            .unwrap()
            .balance_uftns
            .is_zero()
    );
    assert!(
        audit.finish().escrows.is_empty(),
        "a local task touches no ledger"
    );
}

fn bill_starts_on_its_own_line(user: &Requester) {
    for (text, redirection) in [("file", "2>&1"), ("pipe", "2>&1 | cat")] {
        let script =
            format!("mesh30k run toolbox.wasm --local --text {text} -- upper {redirection}");
        let merged = user.shell.paste("merged", &script).ended();
        assert!(
            merged
                .stdout
                .contains(&format!("{}\ntask ", text.to_uppercase())),
            "{merged:?}"
        );
    }
    let apart = user
        .shell
        .paste(
            "apart",
            "mesh30k run toolbox.wasm --local --text apart -- upper",
        )
        .ended();
    assert!(
        apart.stdout == "APART" && !apart.stderr.starts_with('\n'),
        "{apart:?}"
    );
}

fn stdout_is_copied_byte_for_byte(user: &Requester) {
    // Three MiB of noise, which is not UTF-8 and does not end with a newline.
    let mut input: Vec<u8> = (0..3_u32 << 15)
        .flat_map(|index| Hash::of(&index.to_le_bytes()).0)
        .collect();
    input.extend(b"\r\n\0\xff");
    user.write("noise", &input);
    user.ok(&format!("{TOOLBOX} -- cat < noise > copy"));
    assert!(user.read("copy") == input);
    let piped = user
        .shell
        .paste("piped", &format!("echo hello | mesh30k {TOOLBOX} -- upper"))
        .ended();
    assert_eq!(
        (piped.code, piped.stdout.as_str()),
        (Some(0), "HELLO\n"),
        "{piped:?}"
    );
    assert!(
        user.ok(&format!("{TOOLBOX} --env COLOUR=green -- env"))
            .contains("COLOUR=green")
    );
}

fn stderr_and_exit_code_are_the_programs(user: &Requester) {
    assert_eq!(
        user.exits(0, &format!("{TOOLBOX} -- stderr beware"), "beware")
            .stdout,
        ""
    );
    assert_eq!(
        user.exits(3, &format!("{TOOLBOX} -- exit 3"), "").stdout,
        ""
    );
    assert_eq!(
        user.exits(134, &format!("{TOOLBOX} -- abort"), "crashed")
            .stdout,
        ""
    );
    let paid: Vec<u32> = user
        .tasks()
        .iter()
        .take(3)
        .map(|task| task.bill.paid_parts)
        .collect();
    assert_eq!(
        paid, [1; 3],
        "a non-zero exit code and a trap are results, and are paid"
    );
}

fn parts_are_cut_at_lines_and_printed_in_order(user: &Requester) {
    let lines: Vec<String> = (0..2_000)
        .map(|number| format!("line {number}\n"))
        .collect();
    user.write("lines.txt", lines.concat());
    // Both nodes take parts, so the parts end out of order.
    let split = "run toolbox.wasm --key alice --input lines.txt --split lines --part-size 2KiB";
    assert_eq!(
        user.ok(&format!("{split} -- upper")),
        lines.concat().to_uppercase()
    );
    let api = user.api();
    let task = user.tasks().remove(0);
    assert!(task.parts >= 9, "{task:?}");
    assert!((0..task.parts).all(|part| api.part_stdout(&task.id, part).unwrap().ends_with(b"\n")));
}

fn csv_totals_match_and_append_runs_only_the_last_part(user: &Requester) {
    let split =
        "run colstats.wasm --remote --key alice --input flights.csv --split csv --part-size 8KiB";
    let totals = |rows: u32| {
        let (table, expected) = flights(rows);
        user.write("flights.csv", table);
        user.ok(&format!("{split} -- carrier delay > partial"));
        let task = user.tasks().remove(0);
        assert_eq!(
            user.ok("run colstats.wasm --local --input partial -- --merge"),
            expected
        );
        task
    };
    let first = totals(3_000);
    assert!(
        first.parts >= 4 && first.bill.paid_parts == first.parts,
        "{first:?}"
    );
    let again = totals(3_000);
    assert_eq!(
        (again.bill.cached_parts, again.bill.cost_uftns.0),
        (first.parts, 0),
        "{again:?}"
    );
    let longer = totals(3_001);
    assert_eq!(
        (longer.bill.paid_parts, longer.bill.cached_parts),
        (1, longer.parts - 1),
        "{longer:?}"
    );
}

/// Returns a table, and the rows and total delay of each carrier as `colstats.wasm` prints them.
fn flights(rows: u32) -> (String, String) {
    let mut table = "flight,carrier,delay\n".to_owned();
    let mut totals = BTreeMap::<&str, (u32, u32)>::new();
    for flight in 0..rows {
        let carrier = ["UA", "AA", "KQ", "LH", "AA"][flight as usize * 7 % 5];
        let delay = flight * 37 % 101;
        writeln!(table, "{flight},{carrier},{delay}").unwrap();
        let total = totals.entry(carrier).or_default();
        *total = (total.0 + 1, total.1 + delay);
    }
    let lines: Vec<String> = totals
        .iter()
        .map(|(key, (rows, sum))| format!("{key},{rows},{sum}.000\n"))
        .collect();
    (table, lines.concat())
}

fn files_go_in_and_out(user: &Requester) {
    let photos = [
        ("a", &b"\x89first"[..]),
        ("b", b""),
        ("with space", b"third"),
    ];
    for (name, content) in &photos {
        user.write(&format!("photos/{name}.raw"), content);
    }
    user.ok(&format!(
        "{TOOLBOX} --each photos --out small -- cp '{{}}' '/out/{{name}}.png'"
    ));
    for (name, content) in photos {
        assert_eq!(user.read(&format!("small/{name}.png")), content, "{name}");
    }
    user.ok(&format!(
        "{TOOLBOX} --each photos --out later --detach -- cp '{{}}' '/out/{{name}}.gif'"
    ));
    wait_until(
        "a detached task has saved its last file",
        OUTCOME_TIMEOUT,
        || std::fs::metadata(user.path("later/with space.gif")).map_err(|error| error.to_string()),
    );
    user.write("scripts/deep/note.txt", "mounted");
    assert_eq!(
        user.ok(&format!(
            "{TOOLBOX} --mount scripts:/s -- cat /s/deep/note.txt"
        )),
        "mounted"
    );
    user.write("scripts/deep/note.txt", "changed");
    assert_eq!(
        user.ok(&format!(
            "{TOOLBOX} --mount scripts:/s -- cat /s/deep/note.txt"
        )),
        "changed"
    );
    assert_eq!(
        user.ok(&format!("{TOOLBOX} -- cat scripts/deep/note.txt")),
        "changed",
        "a file that an argument names is sent"
    );
}

fn closed_stdout_ends_quietly(user: &Requester) {
    let script =
        format!("(mesh30k {TOOLBOX} --input noise -- upper || echo $? > code) | head -c 1 | wc -c");
    let answer = user.shell.paste("head", &script).ended();
    assert!(
        answer.stdout.trim() == "1" && !answer.stderr.contains("panicked"),
        "{answer:?}"
    );
    assert_eq!(
        user.read("code"),
        b"141\n",
        "the code of a program that SIGPIPE ended"
    );
    // The result was paid for, so it is still there.
    user.ok(&format!("task result {} > whole", user.tasks()[0].id));
    assert!(user.read("whole") == user.read("noise").to_ascii_uppercase());
}
