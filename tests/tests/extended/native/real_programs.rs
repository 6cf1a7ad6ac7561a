//! Unmodified programs give the same files on three machines, which are network namespaces, as in a
//! local run.

use std::time::Duration;

use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, machine, start, started, write};

use super::lan::Lan;

const SCRIPT_MAX: Duration = Duration::from_secs(900);

const SIMULATION: &str = "import sys, numpy
seed = int(sys.argv[2])
numpy.save(f'out/{seed}.npy', numpy.random.default_rng(seed).integers(0, 100, 1000).cumsum())";

/// The encoder's output depends on its number of threads.
const LOCAL_RUN: &str = "mkdir videos out
for n in 1 2 3 4; do
  ffmpeg -v error -f lavfi -i testsrc=duration=$n:size=160x120 \"videos/clip $n.mov\"
  ffmpeg -v error -i \"videos/clip $n.mov\" -threads 1 \"out/clip $n.mp4\"
  xz -T1 <\"videos/clip $n.mov\" >\"out/clip $n.xz\"
done
python3 -m venv venv
venv/bin/pip install -r requirements.txt
for seed in $(seq 20); do venv/bin/python simulate.py --seed $seed; done
make -C src
rm src/*.o
mv out local";

const MESH_RUN: &str = "run='mesh30k run --remote --out mesh --keep-names'
$run --each videos/ -- ffmpeg -i {} -threads 1 out/{name}.mp4
$run --each videos/ -- sh -c 'xz -T1 >\"out/$1.xz\"' sh {name}
$run --environment requirements.txt --array 1-20 -- python simulate.py --seed {index}
$run --mount src/ -- make -C src
diff -r -x .mesh30k-records local mesh
mesh/answer";

#[test]
#[ignore = "needs root, ffmpeg, xz, uv and PyPI: make soak"]
fn ffmpeg_numpy_make_and_xz_match_a_local_run() {
    let ana = machine("ana");
    write(&ana, "requirements.txt", "numpy==2.3.4\n");
    write(&ana, "simulate.py", SIMULATION);
    write(
        &ana,
        "src/Makefile",
        "../out/answer: main.o answer.o\n\tcc -o $@ $^\n",
    );
    write(
        &ana,
        "src/main.c",
        "int answer(void);\nint main(void) { return answer() != 42; }\n",
    );
    write(&ana, "src/answer.c", "int answer(void) { return 42; }\n");
    succeeds(&ana, LOCAL_RUN);

    succeeds(&Lan::start(ana).founder, MESH_RUN);
}

#[test]
#[ignore = "needs uv and PyPI: make soak"]
fn python_project_gets_its_locked_versions_and_its_own_package() {
    let ana = started("ana", "init", "lab");
    succeeds(
        &ana,
        "uv init --package --name lab --python /usr/bin/python3; uv add --no-sync --raw six; uv lock \
         -P six==1.15.0; rm -rf .venv",
    );
    write(
        &ana,
        "src/lab/__init__.py",
        "import six\ndef main(): assert six.__version__ == '1.15.0'",
    );
    succeeds(&ana, "mesh30k run --project -- env -C / lab");
    succeeds(
        &ana,
        "printf '#!/bin/sh\\ntouch ~/ran\\n' >python; chmod +x python; echo ./python \
         >.python-version; mesh30k run --project -- true && rm .python-version && [ ! -e ~/ran ]",
    );
    exits(
        &ana,
        MESH_FAILED,
        "uv add --frozen idna; mesh30k run --project -- lab",
        &["run `uv lock`"],
    );
}

/// docopt has no wheel, and PyPI's six differs from the edited one.
#[test]
#[ignore = "needs uv, micromamba and package servers: make soak"]
fn job_gets_the_installed_environment() {
    let ana = started("ana", "init", "lab");
    succeeds(
        &ana,
        "uv init --package --name lab --python /usr/bin/python3; uv venv
        uv pip install -e . docopt six==1.15.0 idna==3.4
        mkdir -p .venv/share/tables
        six=$(echo .venv/lib/*/site-packages/six.py)
        (cat $six; echo 'EDITED = 1') >edited; mv edited $six",
    );
    write(
        &ana,
        "src/lab/__init__.py",
        "import docopt, idna, six\ndef main(): assert six.EDITED and idna.__version__ == '3.4'",
    );

    succeeds(&ana, "mesh30k run --project -- sh -c .venv/bin/lab");
    succeeds(&ana, "mesh30k run -- .venv/bin/lab");

    let list_empty_dir = "import os, sys; assert not os.listdir(sys.prefix + '/share/tables')";
    succeeds(
        &ana,
        &format!("mesh30k run --project -- python -c \"{list_empty_dir}\""),
    );

    // No channel has this patch release, so the host takes its own.
    let set_patch = r"sed -i 's/^\(version_info = 3.[0-9]*\).*/\1.PATCH/' .venv/pyvenv.cfg";
    succeeds(&ana, &set_patch.replace("PATCH", "99"));
    succeeds(&ana, "mesh30k run --project -- lab");

    succeeds(&ana, &set_patch.replace("PATCH", "7"));
    let check = "import sys; assert sys.version_info.micro == 7";
    succeeds(
        &ana,
        &format!("mesh30k run --project -- python -c '{check}'"),
    );
}

/// The packages of `pip install --user`, and of Poetry's environment outside the project.
#[test]
#[ignore = "needs uv and PyPI: make soak"]
fn job_gets_packages_from_outside_the_project() {
    let ana = started("ana", "init", "lab");
    write(
        &ana,
        "a.py",
        "import six; assert six.__version__ == '1.15.0'",
    );
    let system = "PATH=/usr/bin:$PATH; git init -q; git add a.py";
    let install = "uv pip install -p /usr/bin/python3 --prefix ~/.local six==1.15.0";
    succeeds(&ana, &format!("{system}; {install}; python3 a.py"));

    let run = format!("{system}; mesh30k run");
    succeeds(&ana, &format!("{run} -- python3 -c 'import json'"));
    let advice = ["--environment python3"];
    exits(&ana, 1, &format!("{run} -- python3 a.py"), &advice);
    succeeds(
        &ana,
        &format!("{run} --environment python3 -- python3 a.py"),
    );
    let list = "echo six >requirements.txt; git add requirements.txt";
    succeeds(&ana, &format!("{list}; {run} --project -- python3 a.py"));

    let project = "rm -r ~/.local/lib; uv init --bare; uvx poetry add six==1.15.0; git add *.*";
    succeeds(&ana, project);
    succeeds(&ana, "mesh30k run --project -- poetry run python a.py");
}

#[track_caller]
fn succeeds(user: &Member, script: &str) {
    let output = start(user, "script", script).ended_within(SCRIPT_MAX);
    assert_eq!(output.code, Some(0), "{output:?}");
}
