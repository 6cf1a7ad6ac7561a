//! Every kind of caller tries every route of a real node. The table in docs/SECURITY.md says who
//! may reach which.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use mesh30k_api::routes::{self, Method, ROUTES, Route};
use mesh30k_tests::member::Member;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::native::{joined, ok, started, write};
use mesh30k_tests::public_port::Visitor;
use mesh30k_tests::wait::OUTCOME_TIMEOUT;
use serde_json::{Value, json};

const POLICY: &str = include_str!("../../../docs/SECURITY.md");

/// Sends the requests in the file `requests`, and prints each status and body, followed by `@@`.
const JOB_SCRIPT: &str = r#"while read method path; do
    status=$(curl -sS -m 60 -o "${TMPDIR:-/tmp}/body" -w '%{http_code}' -X "$method" "${OPENAI_BASE_URL%/openai/v1}$path")
    echo "$status $(head -c 200 "${TMPDIR:-/tmp}/body") @@"
done <requests"#;

/// The section "Who may call which route".
struct Policy {
    /// The headings of the table's columns.
    callers: Vec<&'static str>,
    /// The callers that may reach each route, by `METHOD path`.
    allowed: BTreeMap<&'static str, BTreeSet<&'static str>>,
}

#[test]
fn every_caller_reaches_exactly_the_routes_of_the_security_policy() {
    let policy = Policy::parse();
    let declared: BTreeSet<String> = ROUTES.iter().map(Route::to_string).collect();
    let listed: BTreeSet<String> = policy.allowed.keys().map(ToString::to_string).collect();
    let unmatched = Vec::from_iter(declared.symmetric_difference(&listed));
    assert!(
        unmatched.is_empty(),
        "update \"Who may call which route\" in docs/SECURITY.md: {unmatched:?}"
    );

    let server = started("server", "init", "lab --native-jobs all");
    let laptop = joined(&server, "laptop", "");

    // These two revoke their caller's token, so they come last.
    let mut all = ROUTES.to_vec();
    all.sort_by_key(|route| [routes::LOG_OUT.route(), routes::WORK_DETACH.route()].contains(route));

    let mut mistakes = Vec::new();
    for caller in &policy.callers {
        let answers = try_as(caller, &all, &server, &laptop);
        assert_eq!(answers.len(), all.len(), "{caller}: {answers:?}");

        for (route, answer) in all.iter().zip(answers) {
            let is_allowed = policy.allowed[route.to_string().as_str()].contains(caller);
            if has_reached_handler(&answer) != is_allowed {
                mistakes.push(format!("{caller}: {route} answered {answer:.200}"));
            }
        }
    }
    assert!(mistakes.is_empty(), "{}", mistakes.join("\n"));

    open_routes_name_nobody(&server, &laptop);
}

/// Runs last, when the node has members, tokens, an agent and a job to name.
fn open_routes_name_nobody(server: &Member, laptop: &Member) {
    let status = laptop.api().status().unwrap();
    let home = server.shell.home().to_string_lossy().into_owned();
    let stranger = server.api().without_token();

    let metrics = stranger.text("/metrics").unwrap();
    assert!(metrics.contains("mesh30k_p2p_peers"), "{metrics}");
    let words: BTreeSet<&str> = metrics.split(|c: char| !c.is_alphanumeric()).collect();
    for name in ["laptop", "lab", "guest", "echo", status.peer_id.as_str()] {
        assert!(!words.contains(name), "{name} is in:\n{metrics}");
    }
    assert!(!metrics.contains("127.0.0.1") && !metrics.contains(&home));

    let verdict = stranger
        .text("/readyz")
        .unwrap_or_else(|error| error.to_string());
    assert!(
        verdict == "ready\n" || verdict.starts_with("the node is not ready; for the reasons"),
        "{verdict}"
    );
}

impl Policy {
    fn parse() -> Self {
        let (_, rest) = POLICY.split_once("## Who may call which route").unwrap();
        let section = rest.split("\n#").next().unwrap();
        let table: Vec<Vec<&str>> = section
            .lines()
            .filter(|line| line.starts_with("| "))
            .map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
            .collect();
        let callers = table[0][1..].to_vec();

        let mut allowed = BTreeMap::new();
        for item in section.split("\n- **").skip(1) {
            let (group, list) = item.split_once(":**").unwrap();
            let row = table.iter().find(|row| row[0] == group).expect(group);
            let cells = callers.iter().zip(&row[1..]);
            let admitted: BTreeSet<&str> = cells
                .filter(|(_, cell)| **cell == "yes")
                .map(|(caller, _)| *caller)
                .collect();

            for route in list.split('`').skip(1).step_by(2) {
                let earlier = allowed.insert(route, admitted.clone());
                assert!(earlier.is_none(), "{route} is listed twice");
            }
        }
        Self { callers, allowed }
    }
}

/// Returns the status, and the body of an error, that `server` gives `caller` for each route.
fn try_as(caller: &str, all: &[Route], server: &Member, laptop: &Member) -> Vec<String> {
    let owner = server.api();
    let headers = match caller {
        "No token" => String::new(),
        "Owner" => bearer(&owner.token().unwrap()),
        "Login" => bearer(&owner.call(routes::LOG_IN).unwrap().token),
        "Spending token" => bearer(&ok(server, "mesh30k node token add app --spend 1")),
        "Token with jobs" => bearer(&ok(server, "mesh30k node token add guest --jobs")),
        "Attached agent" => {
            let agent = json!({
                "name": "echo", "skill": "run", "price_uftns": 0, "slots": 1,
                "lease_ms": 60_000, "energy": "grid",
            });
            let attached: Value = owner.post("/v1/agents", &agent).unwrap();
            bearer(attached["token"].as_str().unwrap())
        }
        "`--via` member" => return try_via(all, server, laptop),
        "Gateway" => return try_gateway(all),
        "Job with `--models`" => return try_as_job(all, server),
        _ => panic!("unknown caller {caller}"),
    };
    all.iter()
        .map(|route| send(server, route.method, &example(route), &headers))
        .collect()
}

fn try_via(all: &[Route], server: &Member, laptop: &Member) -> Vec<String> {
    ok(server, "mesh30k node token add laptop --member");
    let member = server.api().status().unwrap().node.unwrap();
    let headers = bearer(&laptop.api().token().unwrap());

    all.iter()
        .map(|route| {
            let target = routes::via_target(member, &example(route));
            send(laptop, route.method, &target, &headers)
        })
        .collect()
}

/// A private mesh has no gateway, so this starts a public network. The owner token must not help.
fn try_gateway(all: &[Route]) -> Vec<String> {
    let mesh = TestMesh::start_with_gateways(1, 1, 4, |_| {});
    let authorization = format!("Bearer {}", mesh.api(1).token().unwrap());
    let headers = [("Authorization", authorization.as_str())];
    let mut visitor = Visitor::connect(&mesh.gateway_url(1), &headers);

    let mut answers = Vec::new();
    for route in all {
        let answer = visitor.send(route.method.as_str(), &example(route), "");
        assert!(![401, 429].contains(&answer.status), "{route}: {answer:?}");
        answers.push(match answer.status {
            200..300 => answer.status.to_string(),
            status => format!("{status} {}", answer.body),
        });
    }
    answers
}

fn try_as_job(all: &[Route], server: &Member) -> Vec<String> {
    let mut requests = String::new();
    for route in all {
        requests += &format!("{} {}\n", route.method.as_str(), example(route));
    }
    write(server, "requests", &requests);
    write(server, "try.sh", JOB_SCRIPT);

    let run = "mesh30k run --host server --models --mount requests -- sh try.sh </dev/null";
    ok(server, run)
        .split_terminator("@@")
        .map(|answer| answer.trim().to_owned())
        .collect()
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}\r\n")
}

/// Returns a path of `route`. Its arguments name nothing, so most handlers change nothing.
fn example(route: &Route) -> String {
    let segments = route.path.split('/').map(|segment| match segment {
        "{*file}" => "main.js",
        _ if segment.starts_with('{') => "x",
        _ => segment,
    });
    Vec::from_iter(segments).join("/")
}

/// Sends a request without a body. It does not read the body of a success, which may never end.
fn send(node: &Member, method: Method, target: &str, headers: &str) -> String {
    let address = node.api().base().replace("http://", "");
    let mut stream = TcpStream::connect(&address).unwrap();
    stream.set_read_timeout(Some(OUTCOME_TIMEOUT)).unwrap();
    let request = format!(
        "{} {target} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: 0\r\n\
         {headers}\r\n",
        method.as_str()
    );
    stream.write_all(request.as_bytes()).unwrap();

    let mut reader = BufReader::new(stream);
    let mut response = String::new();
    reader.read_line(&mut response).expect(target);
    let status = response.split(' ').nth(1).expect(target).to_owned();
    if status.starts_with('2') {
        return status;
    }

    reader.read_to_string(&mut response).expect(target);
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    format!("{status} {body}")
}

/// A handler may reject the request's arguments. Only the checks before it give these answers.
fn has_reached_handler(answer: &str) -> bool {
    let refusals = [
        "unknown path",
        "another member can use only",
        "a job reaches only",
    ];
    !answer.starts_with("401") && !refusals.iter().any(|text| answer.contains(text))
}
