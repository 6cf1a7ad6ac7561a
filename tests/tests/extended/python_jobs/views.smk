# Rules whose result depends on more than their declared inputs.
import os

configfile: "config.yaml"
SAMPLES = glob_wildcards("data/{sample}.txt").sample
RATE = os.environ.get("RATE", "1")

rule equal:
    input: "merged", "counted", "scripted"

rule merged:
    input: expand("data/{sample}.txt", sample=SAMPLES)
    output: "merged"
    params: names=list(set(SAMPLES)), base=workflow.basedir, scale=config["scale"]
    shell: "cat {input} > {output}; ls data >> {output}; echo {params.scale} >> {output}; touch merged.index"

rule counted:
    output: "counted"
    run: Path(output[0]).write_text(f"{SAMPLES} {os.path.getsize('data/a.txt')} {config}")

rule scripted:
    output: "scripted"
    script: "scripts/scale.py"

rule parameter:
    output: "parameter.bad"
    params: RATE
    shell: "echo {params} > {output}"

rule global_value:
    output: "global.bad"
    run: Path(output[0]).write_text(RATE)

rule variable:
    output: "variable.bad"
    shell: "echo ${{RATE:-1}} > {output}"

rule undeclared:
    output: "undeclared.bad"
    shell: "echo $(cat data/a.txt) > {output}"

rule beside_script:
    output: "beside.bad"
    shell: "cat scripts/*.txt > {output} 2>/dev/null || true"

rule indexed:
    output: "indexed"
    shell: "echo 1 > index.txt; touch {output}"

rule side_effect:
    input: "indexed"
    output: "side.bad"
    shell: "cat index.txt > {output} || true"

rule changed_input:
    input: "data/b.txt"
    output: "changed.bad"
    shell: "echo more >> {input}; touch {output}"

rule outside:
    output: "outside.bad"
    shell: "echo ../reference/*.fa > {output}"
