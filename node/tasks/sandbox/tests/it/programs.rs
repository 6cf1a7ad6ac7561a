//! Ordinary C programs see an ordinary system, and the same one on every host.

use std::collections::BTreeMap;

use mesh30k_sandbox::programs::{COLSTATS, TOOLBOX};
use mesh30k_types::output::Exit;

use crate::host::{Host, import};

#[tokio::test]
async fn program_has_streams_arguments_and_exit_code() {
    let host = Host::new();
    let input = "some text\n".repeat(100_000);
    assert!(host.run(host.job(TOOLBOX, "upper", &input)).await.stdout == input.to_uppercase());
    assert_eq!(host.run(host.toolbox("echo a b")).await.stdout, "a b\n");
    assert_eq!(host.run(host.toolbox("stderr oops")).await.stderr, "oops\n");
    assert_eq!(host.exit(host.toolbox("exit 200")).await, Exit::Code(200));
    assert!(
        matches!(host.exit(host.toolbox("abort")).await, Exit::Trap(name) if name.contains("abort"))
    );
    let mut run = host.toolbox("env");
    run.job.env.insert("NAME".into(), "a value".into());
    assert_eq!(host.run(run).await.stdout, "NAME=a value\n");
}

#[tokio::test]
async fn later_mount_wins_and_only_out_is_returned() {
    let host = Host::new();
    let run = async |command| {
        let mut run = host.toolbox(command);
        host.mount(
            &mut run,
            "/",
            &[
                ("data/z", "z"),
                ("data/a", "old"),
                ("out/planted", "hidden"),
            ],
        );
        host.mount(&mut run, "/data", &[("a", "new"), ("m/deep", "deep")]);
        host.run(run).await
    };
    assert_eq!(run("ls /").await.stdout, "data\nout\ntmp\n");
    assert_eq!(run("ls data").await.stdout, "a\nm\nz\n");
    assert_eq!(
        run("cat /data/a data/m/../z ./data/m/deep").await.stdout,
        "newzdeep"
    );
    assert_eq!(
        run("cp /data/a /out/copy").await.files,
        BTreeMap::from([("copy".into(), "new".into())])
    );
    for command in [
        "cp /data/a /tmp/copy",
        "cp /data/a /data/copy",
        "cp /data/a copy",
    ] {
        let discarded = run(command).await;
        assert_eq!(
            (discarded.execution.exit, discarded.files.len()),
            (Exit::Code(0), 0)
        );
    }
    assert_eq!(
        run("cp /data/a /data/z").await.stderr,
        "toolbox: /data/z: Read-only file system\n"
    );
}

#[tokio::test]
async fn hosts_agree_on_output_and_fuel() {
    let hosts = [Host::new(), Host::new()];
    for command in ["random", "clock", "spin 30", "alloc 20", "abort", "ls /"] {
        let [first, second] = hosts.each_ref().map(|host| host.run(host.toolbox(command)));
        let (first, second) = tokio::join!(first, second);
        assert_eq!(first.result(), second.result(), "{command}");
    }
    let random = async |command| hosts[0].run(hosts[0].toolbox(command)).await.stdout;
    assert_ne!(random("random 1").await, random("random 2").await);
}

/// If this fails, hosts of different releases would accuse each other. Increase `ENGINE_VERSION`
/// and update the values.
#[tokio::test]
async fn results_are_fixed_for_this_engine_version() {
    let host = Host::new();
    let mut results = Vec::new();
    for command in ["random", "clock", "spin 100", "cp /in/a /out/b"] {
        let mut run = host.toolbox(command);
        host.mount(&mut run, "/in", &[("a", "text")]);
        let execution = host.run(run).await.execution;
        results.push(format!(
            "{} {}",
            execution.fuel,
            execution.output.hash.short()
        ));
    }
    assert_eq!(
        results,
        [
            "60958 f1d62478",
            "50655 47ff083e",
            "100036497 55e6932e",
            "47035 4c1f5780"
        ]
    );
}

#[tokio::test]
async fn nan_bits_are_canonical() {
    let host = Host::new();
    // x86 produces a negative NaN here, and ARM a positive one.
    let sign = "(i32.shr_u (i32.reinterpret_f32 (f32.div (f32.load (i32.const 0)) (f32.const 0))) \
        (i32.const 24))";
    let run = host.wat(
        &import("proc_exit", "i32"),
        &format!("(call $proc_exit {sign})"),
    );
    assert_eq!(host.exit(run).await, Exit::Code(0x7f));
}

#[tokio::test]
async fn exceptions_can_be_caught() {
    let host = Host::new();
    let caught = "(block $caught (try_table (catch $tag $caught) (throw $tag)) unreachable)";
    assert_eq!(
        host.exit(host.wat("(tag $tag)", caught)).await,
        Exit::Code(0)
    );
    assert_eq!(
        host.exit(host.wat("(tag $tag)", "(throw $tag)")).await,
        Exit::Trap("uncaught exception".into())
    );
}

#[tokio::test]
async fn colstats_gives_the_same_totals_in_parts() {
    let host = Host::new();
    let run = async |command, input: &str| host.run(host.job(COLSTATS, command, input)).await;
    let header = "note,city,\"delay\"\r\n";
    let parts = [
        "\"two\nlines\",Oslo,1.5\r\n,\"Say \"\"hi\"\", Rome\",-0.25\r\n",
        "x,Oslo,\"2.0005\"\n\nx,Bern,NA\nx,Oslo,10",
    ];
    let expected = "Bern,0,0.000\nOslo,3,13.5005\n\"Say \"\"hi\"\", Rome\",1,-0.250\n";
    assert_eq!(
        run("city delay", &[header, &parts.concat()].concat())
            .await
            .stdout,
        expected
    );
    let mut partial = String::new();
    for part in parts {
        partial += &run("city delay", &[header, part].concat()).await.stdout;
    }
    assert_eq!(run("--merge", &partial).await.stdout, expected);
    assert_eq!(
        run("--mean", &partial).await.stdout,
        expected
            .replace("13.5005", "4.5002")
            .replace("Bern,0,0.000", "Bern,0,")
    );
    assert_eq!(
        run("town delay", header).await.stderr,
        "colstats: the header has no column named town; the input starts with \
         `note,city,\"delay\"`\n"
    );
}

#[tokio::test]
async fn colstats_reads_tables_as_people_save_them() {
    let host = Host::new();
    for (option, table) in [
        ("", "k,v\na,1500\na,2.5\n"),
        ("", "k,v\na,1.5e3\na,25E-1\n"),
        ("", "k,v\na,\"1,500.00\"\na,+2.50\n"),
        ("", "k,v\na,1500\na,\na,NA\na,nan\n,\na,2.5"),
        ("", "\u{feff}sep=;\r\nk;v\r\na;1.500,00\r\na;2,5\r\n"),
        ("", "Sales\t\r\rv\tk\r1\u{a0}500\ta\r2.5\ta\r"),
        ("", "k, v\n\"a\", 1500\n\u{feff}k, v\na , 2.5\n"),
        ("--decimal-point", "k,v\na,\"1,500\"\na,2.5\n"),
        ("--decimal-comma", "k|v\na|1.500\na|2,5\n"),
    ] {
        let job = host.job(COLSTATS, &format!("k v {option}"), table);
        assert_eq!(host.run(job).await.stdout, "a,2,1502.500\n", "{table:?}");
    }

    let small = host.job(COLSTATS, "--mean", "a,2,0.0004\na,1,-0.0003\n");
    assert_eq!(host.run(small).await.stdout, "a,3,0.0000333\n");
}

#[tokio::test]
async fn colstats_names_what_it_cannot_read() {
    let host = Host::new();
    for (table, cause) in [
        ("k,v\na,\"1,500\"", "`1,500` is ambiguous"),
        ("k;v\na;1.500", "`1.500` is ambiguous"),
        ("k\tv\na\t2,25", "`2,25` is a number only with a decimal"),
        ("k,v\na,1\na,$5", "line 3 of this part, `a,$5`: `$5` is not"),
        ("k,v\na,1e36", "`1e36` has more than 36 digits"),
        ("k,v\na,9e35\na,9e35", "the sum of `a` has more than 36"),
        ("k,v\na,1,500", "expected 2 cells, found 3"),
        ("k,v\n\"a,1\nb,2", "a quote is not closed"),
        ("k,v,v\na,1,2", "`v` names several columns"),
        ("a,1\nk,v\na,2", "the lines above this header may be data"),
        ("k\0,\0v\0", "UTF-16"),
    ] {
        let output = host.run(host.job(COLSTATS, "k v", table)).await;
        assert!(output.stderr.contains(cause), "{output:?}");
        assert_eq!(output.execution.exit, Exit::Code(1), "{table:?}");
        assert_eq!(output.stdout, "", "{table:?}");
    }
}
