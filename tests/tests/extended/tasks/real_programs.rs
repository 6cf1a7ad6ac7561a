//! Unmodified third-party programs give the same output on the mesh as with the official `wasmtime`
//! package.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;

use super::two_nodes;

const INSTALLER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../.tools/wasi-programs.sh");

const QUERY: &str = "create table numbers as with recursive n(i) as (select 1 union all select i + \
    1 from n where i < 100000) select i, i * i % 97 as residue from n;\n\
    select residue, count(*), avg(i) from numbers group by residue order by 2 desc, 1;\n";
const SCRIPT: &str = "import collections, fractions, json, math, re\n\
    words = re.findall(r'[a-z]+', open('/src/picorv32.v').read())\n\
    print(json.dumps(collections.Counter(words).most_common(50)))\n\
    print(sum(fractions.Fraction(1, n) for n in range(1, 200)), math.gamma(7.5))\n";
const SYNTHESIS: &str =
    "read_verilog /src/picosoc/simpleuart.v; synth_ice40 -top simpleuart -json /out/uart.json";
const PLACEMENT: &str =
    "--hx8k --package ct256 --seed 1 --quiet --json /src/uart.json --asc /out/uart.asc";

/// Installs the programs, and returns a user who has them in the directory `programs`.
fn user_with_programs(mesh: &TestMesh) -> Requester {
    let installed = Command::new(INSTALLER)
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(installed.status.success(), "{INSTALLER} failed");
    let user = Requester::at(mesh, 1);
    symlink(
        String::from_utf8(installed.stdout).unwrap().trim(),
        user.path("programs"),
    )
    .unwrap();
    user.write("reference.py", include_str!("reference.py"));
    user
}

#[test]
#[ignore = "downloads the programs, and compiling esbuild takes minutes: make soak"]
fn esbuild_matches_wasmtime() {
    let mesh = two_nodes();
    let source = "enum Level { Low, High }\n\
        export const double = (value: number): number => value * 2 + Level.High;\n";
    compare(
        &user_with_programs(&mesh),
        "esbuild",
        &[],
        &["--loader=ts", "--minify"],
        source,
    );
}

#[test]
#[ignore = "downloads the programs, and compiling Yosys takes minutes: make soak"]
fn sqlite_cpython_yosys_and_nextpnr_match_wasmtime() {
    let mesh = two_nodes();
    let user = user_with_programs(&mesh);
    let sources = "programs/picorv32:/src";
    compare(&user, "sqlite", &[], &[], QUERY);
    compare(&user, "python", &[sources], &["-"], SCRIPT);
    compare(
        &user,
        "yosys",
        &[sources, "programs/yosys-share:/share"],
        &["-q", "-p", SYNTHESIS],
        "",
    );
    let placement: Vec<&str> = PLACEMENT.split(' ').collect();
    compare(
        &user,
        "nextpnr-ice40",
        &["yosys/found:/src", "programs/nextpnr-share:/share"],
        &placement,
        "",
    );
}

/// Runs a program both ways, and compares stdout and the files in `/out`. The mesh's files stay in
/// `NAME/found`.
fn compare(user: &Requester, name: &str, mounts: &[&str], args: &[&str], stdin: &str) {
    let module = format!("programs/{name}.wasm");
    user.write("stdin", stdin);
    for folder in ["expected", "tmp"] {
        fs::create_dir_all(user.path(name).join(folder)).unwrap();
    }
    let mut reference = Command::new(user.path("programs/venv/bin/python"));
    reference
        .current_dir(user.path("."))
        .stdin(File::open(user.path("stdin")).unwrap());
    reference.args([
        "reference.py",
        &module,
        &format!("{name}/expected:/out"),
        &format!("{name}/tmp:/tmp"),
    ]);
    let expected = reference
        .args(mounts)
        .arg("--")
        .args(args)
        .output()
        .unwrap();
    assert!(
        expected.status.success(),
        "{name}: {}",
        String::from_utf8_lossy(&expected.stderr)
    );

    let mounts: Vec<String> = mounts
        .iter()
        .map(|mount| format!("--mount {mount}"))
        .collect();
    let args: Vec<String> = args.iter().map(|arg| format!("'{arg}'")).collect();
    let mounts = mounts.join(" ");
    let args = args.join(" ");
    let task = user.detach(&format!(
        "{module} --remote --input stdin --out {name}/found {mounts} -- {args}"
    ));
    let status = user.api().wait_task(&task).unwrap();
    assert_eq!(
        (status.exit_code, status.bill.verified_parts),
        (Some(0), 1),
        "{status:?}"
    );
    assert_eq!(
        user.ok(&format!("task result {task} --keep-names")),
        String::from_utf8_lossy(&expected.stdout),
        "{name}"
    );

    let files: Vec<_> = fs::read_dir(user.path(name).join("expected"))
        .unwrap()
        .map(Result::unwrap)
        .collect();
    assert!(
        !files.is_empty() || !expected.stdout.is_empty(),
        "{name} produced nothing"
    );
    for file in files {
        let found = user.read(&format!("{name}/found/{}", file.file_name().display()));
        assert!(
            found == fs::read(file.path()).unwrap(),
            "{} differs",
            file.path().display()
        );
    }
}
