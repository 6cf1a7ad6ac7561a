//! Every kind of caller tries every restricted resource, against the table in the security policy.

use mesh30k_tests::guide::section;
use mesh30k_tests::native::{joined, ok, start, started, write};
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::OUTCOME_TIMEOUT;

const POLICY: &str = include_str!("../../../../docs/SECURITY.md");

#[test]
fn callers_can_use_what_the_security_policy_says() {
    let ana = started("ana", "init", "lab --native-jobs all");
    let ben = joined(&ana, "ben", "--native-jobs all");
    ok(&ana, "mesh30k node token add ben --member");

    let server = StandIn::start(&ana.shell, "--model shared --model diary");
    let _models = ["--model shared", "--model diary --allow owner"]
        .map(|options| server.attach(&ana.shell, &format!("{options} --no-trial")));
    for model in ["shared", "diary"] {
        wait_for_servers(&ana.api(), model, 1);
    }

    write(&ana, "callers.py", include_str!("callers.py"));
    let script = format!(
        "python3 callers.py {} {} {}",
        ana.api().base(),
        ben.api().base(),
        ok(&ben, "mesh30k node token owner")
    );
    let observed = start(&ana, "callers", &script).ended_within(5 * OUTCOME_TIMEOUT);
    assert_eq!(observed.code, Some(0), "{observed:?}");

    let documented: Vec<_> = section(POLICY, "Who may use what")
        .lines()
        .filter(|line| line.starts_with("| "))
        .collect();
    assert_eq!(
        observed.stdout.lines().collect::<Vec<_>>(),
        documented,
        "{}",
        observed.stderr
    );
}
