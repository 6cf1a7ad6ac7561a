//! Lint for a second implementation of a shared mechanism.
//!
//! Copies of a mechanism come to behave differently under faults. This lint looks for the code with
//! which a copy usually starts. It skips tests and examples, because a test may need an independent
//! oracle.

use crate::lines::unwrapped;
use crate::tree::Tree;

/// A mechanism that exists once.
struct Mechanism {
    /// What to use instead of a copy.
    name: &'static str,
    /// The start of the paths of its implementation.
    home: &'static str,
    /// Patterns that reveal a copy, each with a line that it must find. `…` matches any text within
    /// an unwrapped line.
    signs: &'static [(&'static str, &'static str)],
    /// The starts of other paths that may match, each with the reason.
    exemptions: &'static [(&'static str, &'static str)],
}

const MECHANISMS: &[Mechanism] = &[
    Mechanism {
        name: "mesh30k_home::store",
        home: "node/home/src/store/",
        signs: &[
            (".append(true)", "File::options().append(true).open(path)?"),
            (
                "OFlags::APPEND",
                "open(path, OFlags::WRONLY | OFlags::APPEND, mode)?",
            ),
            ("SeekFrom::End(0))?;", "file.seek(SeekFrom::End(0))?;"),
        ],
        exemptions: &[
            ("cli/src/files.rs", "writes to a pipe or a terminal"),
            (
                "cli/src/cmd/task/record/files.rs",
                "lists the user's result files, in their directory",
            ),
            (
                "consensus/src/finality/sign_file.rs",
                "stores a validator's sign-log, below the node's crates",
            ),
            ("testnet/src/process.rs", "redirects a node's log"),
            ("testnet/bench/src/tasks/map.rs", "extends a task's input"),
            (
                "testnet/bench/src/tasks/subscribers/group.rs",
                "several programs share one log of actions",
            ),
        ],
    },
    Mechanism {
        name: "mesh30k_models_core::sse",
        home: "node/models/core/src/sse.rs",
        signs: &[
            (r#""data:""#, r#"line.strip_prefix(b"data:")"#),
            (r#""data: ""#, r#"line.starts_with("data: ")"#),
            (r#""data" =>"#, r#""data" => self.data.push(value),"#),
            (
                r#"Some(("data","#,
                r#"Some(("data", data)) => return Ok(data),"#,
            ),
        ],
        exemptions: &[(
            "node/models/core/src/calls/request.rs",
            "recognises data URLs",
        )],
    },
    Mechanism {
        name: "mesh30k_models_core::calls::Payload",
        home: "node/models/core/src/calls/payload.rs",
        signs: &[
            (r#"["choices"]["#, r#"let choice = &answer["choices"][0];"#),
            (
                r#""choices"…)."#,
                r#"value.get("choices").and_then(Value::as_array)"#,
            ),
            ("\"/choices/", r#"chunk.pointer("/choices/0/delta")"#),
            (r#"==…"[DONE]""#, r#"if last == b"[DONE]" {"#),
        ],
        exemptions: &[(
            "cli/src/cmd/questions/file.rs",
            "refuses the choices of a multiple-choice question",
        )],
    },
    Mechanism {
        name: "mesh30k_runtime::budget::KeyedBudget",
        home: "node/runtime/src/budget.rs",
        signs: &[(
            "Map<…Weak<Semaphore>",
            "callers: BTreeMap<TokenId, Weak<Semaphore>>,",
        )],
        exemptions: &[],
    },
    Mechanism {
        name: "mesh30k_runtime::request::call",
        home: "node/runtime/src/request/",
        signs: &[(
            ".request(…, lane",
            "control.request(peer, lanes::SYNC, body, TIMEOUT)",
        )],
        exemptions: &[
            ("p2p/src/control.rs", "carries the encoded requests"),
            (
                "node/runtime/src/raft/transport.rs",
                "sends opaque Raft frames",
            ),
            (
                "node/membership/src/probe.rs",
                "reads the time in an answer's envelope",
            ),
            (
                "testnet/bench/src/scale/",
                "passes requests on without decoding them",
            ),
        ],
    },
    Mechanism {
        name: "mesh30k_backoff",
        home: "p2p/backoff/",
        signs: &[
            ("* 2).min(", "pause = (pause * 2).min(PAUSE_MAX);"),
            ("(2 * …).min(", "pause = (2 * pause).min(PAUSE_MAX);"),
            (
                "mul(2).min(",
                "pause = pause.saturating_mul(2).min(PAUSE_MAX);",
            ),
            ("*= 2;", "pause *= 2;"),
            ("MAX….min(2 * ", "pause = PAUSE_MAX.min(2 * pause);"),
            ("MAX….min(… * 2)", "pause = PAUSE_MAX.min(pause * 2);"),
            (
                "(2 * …).clamp(",
                "pause = (2 * pause).clamp(FIRST, PAUSE_MAX);",
            ),
            (
                "mul(2).clamp(",
                "pause = pause.saturating_mul(2).clamp(FIRST, PAUSE_MAX);",
            ),
            ("* (1 << ….min(", "FIRST * (1 << failures.min(6))"),
            (
                "mul(1 << ….min(",
                "FIRST.saturating_mul(1 << failures.min(6))",
            ),
            ("_MS << ", "now.plus_ms(FIRST_MS << doublings)"),
            ("_ms << ", "now.plus_ms(first_ms << doublings)"),
            ("shl(….min(", "FIRST_MS.checked_shl(failures.min(6))"),
            ("2_u…pow(", "FIRST * 2_u32.saturating_pow(failures)"),
        ],
        exemptions: &[
            (
                "node/chain/src/transactions/sponsor/rate_limit.rs",
                "doubles the difficulty of a proof of work",
            ),
            (
                "node/models/src/conversation/budget.rs",
                "takes two thirds of a context window",
            ),
        ],
    },
    Mechanism {
        name: "mesh30k_types::wire::EnvelopeCodec",
        home: "node/types/src/wire/",
        signs: &[
            (
                "Envelope::new(",
                "Envelope::new(self.chain, id, stamp, expires, body)",
            ),
            ("MessageIdSource", "ids: MessageIdSource,"),
            (
                "Envelope::decode(",
                "let envelope = Envelope::decode(bytes)?;",
            ),
        ],
        exemptions: &[],
    },
    Mechanism {
        name: "mesh30k_p2p::Inbound::decode, which answers unknown requests",
        home: "p2p/",
        signs: &[
            (
                "inbound.body",
                "let request = decode(&inbound.body, BYTES_MAX)?;",
            ),
            (
                "Inbound {… body",
                "let Inbound { peer, body, .. } = inbound;",
            ),
        ],
        exemptions: &[
            (
                "node/runtime/src/raft/transport.rs",
                "passes on the rest of a frame whose head it has decoded",
            ),
            ("testnet/bench/", "imitates nodes of its own version"),
        ],
    },
    Mechanism {
        name: "mesh30k_platform::files::confined",
        home: "node/platform/src/files/confined/",
        signs: &[
            (
                "openat",
                "directory = openat(directory, name, flags, Mode::empty())?;",
            ),
            ("NOFOLLOW", "options.custom_flags(libc::O_NOFOLLOW)"),
            ("cap_std", "use cap_std::fs::Dir;"),
            (
                "Component::Normal",
                "path.components().all(|part| matches!(part, Component::Normal(_)))",
            ),
            (
                "Component::ParentDir",
                "path.components().any(|part| part == Component::ParentDir)",
            ),
            (
                "starts_with(…root)",
                "if !path.canonicalize()?.starts_with(&self.root) {",
            ),
        ],
        exemptions: &[
            (
                "node/client/src/manifest/",
                "tells which directories the user has chosen to send",
            ),
            (
                "cli/src/cmd/task/environment/changes.rs",
                "tells whether the user has asked to send a file of their own",
            ),
            (
                "cli/src/cmd/task/environment/snapshot.rs",
                "tells whether the user has asked to send a file of their own",
            ),
            (
                "node/client/src/blobs/directory.rs",
                "classifies the links in the user's own directory",
            ),
            (
                "node/tasks/native/src/linux/",
                "filters and brokers the system calls of a native job",
            ),
            (
                "node/platform/src/disk.rs",
                "compares paths only to stop syncing parent directories at the root",
            ),
        ],
    },
    Mechanism {
        name: "mesh30k_api::routes",
        home: "node/api/src/routes/",
        signs: &[
            ("\"/v1/", r#"client.get("/v1/status")"#),
            ("}/v1/", r#"format!("{base}/v1/status")"#),
        ],
        exemptions: &[
            (
                "cli/src/cmd/dashboard/server.rs",
                "relays every path of the API",
            ),
            (
                "node/models/src/upstream/",
                "calls the API of a model server",
            ),
            (
                "node/runtime/src/access.rs",
                "limits classes of routes by their prefixes",
            ),
            (
                "node/server/src/",
                "limits classes of routes, and names routes in errors",
            ),
            (
                "node/agents/core/src/endpoint.rs",
                "describes the API of a model server",
            ),
        ],
    },
    Mechanism {
        name: "the server's Routes, whose permissions are tested",
        home: "node/server/src/routes.rs",
        signs: &[
            (".route(\"/", r#"router.route("/new", get(new))"#),
            (
                ".route(&format!",
                r#"router.route(&format!("{BASE}/new"), get(new))"#,
            ),
        ],
        exemptions: &[
            (
                "cli/src/cmd/dashboard/server.rs",
                "requires the relay's token for every route",
            ),
            (
                "node/server/mcp/src/lib.rs",
                "serves /mcp, which calls the other routes",
            ),
            (
                "testnet/bench/src/ledger/replica/member.rs",
                "imitates etcd in a benchmark",
            ),
        ],
    },
    Mechanism {
        name: "mesh30k_terminal",
        home: "cli/terminal/",
        signs: &[
            ("io::stdout()", "io::copy(&mut answer, &mut io::stdout())?;"),
            (
                "io::stderr()",
                "if io::stderr().is_terminal() { io::stderr().write_all(bytes)? }",
            ),
            ("use std::io::…stdout", "use std::io::{Write, stdout};"),
            ("use std::io::…stderr", "use std::io::stderr;"),
            ("print!(", r#"print!("{answer}");"#),
            ("println!(", r#"eprintln!("{reason}");"#),
            ("Stdio::inherit", "command.stderr(Stdio::inherit());"),
        ],
        exemptions: &[
            (
                "consensus/src/storage/fatal.rs",
                "reports a local disk error, below the node's crates",
            ),
            (
                "node/home/src/config/running.rs",
                "reports a local file that it cannot remove",
            ),
            (
                "node/server/mcp/src/server/transport.rs",
                "speaks JSON-RPC on stdout",
            ),
            (
                "node/tasks/native/src/linux/channel.rs",
                "writes to a pipe that the node reads",
            ),
            (
                "node/tasks/native/src/linux/mod.rs",
                "escapes the warnings of a helper process, which has no logger",
            ),
            (
                "node/tasks/sandbox/src/worker/channel.rs",
                "writes to a pipe that the node reads",
            ),
            (
                "node/tasks/sandbox/src/bin/",
                "runs a local module for developers",
            ),
            ("testnet/bench/", "prints its own measurements"),
            ("testnet/src/witness.rs", "prints a number"),
        ],
    },
    Mechanism {
        name: "mesh30k_ledger::types::{visible, plain_line, is_unprintable}",
        home: "ledger/src/types/visible.rs",
        signs: &[
            ("is_control", r#"text.replace(char::is_control, " ")"#),
            (r"'\u{202e}'", r"matches!(letter, '\u{202a}'..='\u{202e}')"),
        ],
        exemptions: &[
            (
                "ledger/src/features/",
                "rejects titles by a consensus rule, which must not change with the display",
            ),
            (
                "node/membership/core/src/health/overrides.rs",
                "rejects an invalid reason",
            ),
            ("node/plans/src/folder.rs", "rejects an invalid path"),
            (
                "node/models/core/src/calls/name.rs",
                "rejects an invalid name",
            ),
            (
                "node/tasks/core/src/spec/options.rs",
                "rejects an invalid name",
            ),
            (
                "node/tasks/native/src/environment/manifest.rs",
                "rejects an invalid package",
            ),
            ("node/types/src/output.rs", "rejects an invalid archive"),
        ],
    },
    Mechanism {
        name: "the url crate or mesh30k_client::urls",
        home: "node/client/src/urls.rs",
        signs: &[
            (
                r#"split_once("://")"#,
                r#"let (scheme, rest) = url.split_once("://")?;"#,
            ),
            (r#"strip_prefix("http"#, r#"url.strip_prefix("https://")?"#),
            (
                r#"trim_start_matches("http"#,
                r#"url.trim_start_matches("http://")"#,
            ),
            (r#""%{…:02"#, r#"format!("%{byte:02X}")"#),
        ],
        exemptions: &[
            (
                "node/home/src/config/schema.rs",
                "tells a path from a URL template",
            ),
            (
                "node/tasks/native/src/environment/lock.rs",
                "checks the exact text that a tool receives",
            ),
            (
                "node/tasks/native/src/environment/manifest.rs",
                "checks the exact text that a tool receives",
            ),
            (
                "node/tasks/native/src/environment/owner.rs",
                "redacts malformed URLs in a tool's output too",
            ),
        ],
    },
    Mechanism {
        name: "the locks of parking_lot",
        // A library has no source files here.
        home: "Cargo.toml",
        signs: &[(
            "PoisonError::into_inner",
            "state.lock().unwrap_or_else(PoisonError::into_inner)",
        )],
        exemptions: &[],
    },
    Mechanism {
        name: "mesh30k_platform",
        home: "node/platform/",
        signs: &[
            ("\"/proc", r#"fs::read_dir(format!("/proc/{pid}/fd"))"#),
            ("\"proc/", r#"root.join("proc/stat")"#),
            ("target_os", r#"#[cfg(target_os = "linux")]"#),
            ("prctl", "libc::prctl(libc::PR_SET_NAME, name)"),
            (
                "set_parent_process_death_signal",
                "set_parent_process_death_signal(Some(Signal::KILL))",
            ),
            (
                "set_child_subreaper",
                "set_child_subreaper(Some(getpid()))?;",
            ),
            (
                "set_dumpable_behavior",
                "set_dumpable_behavior(NotDumpable)?;",
            ),
            ("rustix::thread", "use rustix::thread::sched_setaffinity;"),
        ],
        exemptions: &[
            (
                "cli/src/cmd/task/input/stdin.rs",
                "refills a pipe where that is possible, and gives a hint elsewhere",
            ),
            (
                "cli/src/cmd/task/request/host_paths.rs",
                "names a directory of the hosts, and does not read it",
            ),
            (
                "node/tasks/native/src/data_set.rs",
                "names a directory that must not be offered, and does not read it",
            ),
            (
                "node/blobs/src/group_commit.rs",
                "chooses between two ways to sync, and works without either hint",
            ),
            (
                "node/tasks/native/src/linux/",
                "confines and measures a native job",
            ),
            (
                "node/tasks/native/src/lib.rs",
                "compiles that module only on Linux",
            ),
            (
                "node/tasks/native/src/gpu.rs",
                "finds the device files that a native job may open",
            ),
            ("node/tasks/sandbox/src/worker/", "confines a worker"),
            (
                "node/tasks/sandbox/src/autogroup.rs",
                "confines a worker's use of the CPU",
            ),
            (
                "consensus/src/storage/rocks.rs",
                "is below the node's crates, and lowers the priority of compaction",
            ),
            (
                "p2p/src/transport/sockets.rs",
                "is below the node's crates, and sets one socket option",
            ),
        ],
    },
];

/// Uses of stdout and stderr that write nothing, or that escape what they write. No sign matches
/// within them.
const HARMLESS: [&str; 5] = [
    "().is_terminal()",
    "PollFd::new(&io::",
    "tcgetwinsize(io::",
    "Lines::to(io::",
    "Lines::to(std::io::",
];

impl Mechanism {
    /// Returns the path and the number of each line outside the home that matches a sign.
    fn suspects<'a>(&self, tree: &'a Tree) -> Vec<(&'a str, usize)> {
        let signs: Vec<Vec<&str>> = self
            .signs
            .iter()
            .map(|(pattern, _)| pattern.split('…').collect())
            .collect();
        let has_sign = |line: &str| signs.iter().any(|pieces| contains_in_order(line, pieces));
        let without_harmless = |line: &str| {
            HARMLESS
                .iter()
                .fold(line.to_owned(), |rest, it| rest.replace(*it, ""))
        };
        let mut suspects = Vec::new();
        for (path, text) in tree
            .ending(".rs")
            .filter(|(path, _)| is_product(path) && !path.starts_with(self.home))
        {
            // Unwrapping is slow, and few files can match.
            if !signs.iter().any(|pieces| has_words(text, pieces)) {
                continue;
            }
            let before_tests = text.split("mod tests {\n").next().unwrap_or_default();
            for (number, line) in unwrapped(before_tests) {
                if has_sign(&line) && has_sign(&without_harmless(&line)) {
                    suspects.push((path, number));
                }
            }
        }
        suspects
    }
}

/// Finds code that looks like a copy of a mechanism.
pub(crate) fn copies(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for mechanism in MECHANISMS {
        for (path, line) in mechanism.suspects(tree) {
            if !mechanism
                .exemptions
                .iter()
                .any(|(exempt, _)| path.starts_with(exempt))
            {
                violations.push(format!(
                    "{path}:{line}: use {}, or add an exemption to this lint",
                    mechanism.name
                ));
            }
        }
    }
    violations
}

/// Finds exemptions that are no longer needed, and could hide a new copy.
pub(crate) fn unused_exemptions(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for mechanism in MECHANISMS {
        let suspects = mechanism.suspects(tree);
        for (exempt, reason) in mechanism.exemptions {
            if !suspects.iter().any(|(path, _)| path.starts_with(exempt)) {
                violations.push(format!("{exempt}: remove its unused exemption ({reason})"));
            }
        }
    }
    violations
}

fn is_product(path: &str) -> bool {
    path.contains("/src/")
        && !path
            .split('/')
            .any(|name| matches!(name, "tests" | "tests.rs"))
}

fn has_words(text: &str, pieces: &[&str]) -> bool {
    pieces
        .iter()
        .flat_map(|piece| piece.split([' ', '.', '(', ')', '[', '<']))
        .all(|word| text.contains(word))
}

fn contains_in_order(line: &str, pieces: &[&str]) -> bool {
    pieces
        .iter()
        .try_fold(line, |rest, piece| Some(rest.split_once(piece)?.1))
        .is_some()
}

#[test]
fn each_pattern_finds_a_copy_only_in_product_code() {
    for mechanism in MECHANISMS {
        for (pattern, copy) in mechanism.signs {
            assert!(
                contains_in_order(copy, &pattern.split('…').collect::<Vec<_>>()),
                "{pattern}"
            );
            let source = format!("#[cfg(test)]\nmod tests;\n{copy}");
            crate::finds(
                copies,
                &[("node/src/a.rs", &source)],
                &format!("a.rs:3: use {}", mechanism.name),
            );

            let at_home = format!("{}/src/a.rs", mechanism.home);
            let harmless = format!("// {copy}\n#[cfg(test)]\nmod tests {{\n{copy}\n}}");
            crate::passes(
                copies,
                &[
                    (&at_home, copy),
                    ("node/src/tests.rs", copy),
                    ("node/src/a.rs", &harmless),
                ],
            );
        }
    }
}

#[test]
fn exemption_covers_one_mechanism_while_it_is_needed() {
    let path = "testnet/src/process.rs";
    let is_unused = |text| {
        unused_exemptions(&Tree::of(&[(path, text)]))
            .iter()
            .any(|it| it.starts_with(path))
    };
    assert!(is_unused("") && !is_unused("options.append(true)"));
    crate::finds(
        copies,
        &[(path, "options.append(true)\npause *= 2;")],
        "mesh30k_backoff",
    );
}

#[test]
fn finds_wrapped_copy() {
    for copy in [
        "pause\n    .saturating_mul(2)\n    .min(MAX)",
        "router.route(\n    \"/new\",\n    get(new),\n)",
        "let Inbound {\n    peer,\n    body,\n} = request;",
    ] {
        crate::finds(copies, &[("node/src/a.rs", copy)], "a.rs:1");
    }
}
