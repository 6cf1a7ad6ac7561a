container: f"docker://{config['registry']}/one"


rule on_the_host:
    input: "joined.txt"
    output: "summary.txt"
    container: None
    shell: "echo $(tr a-z A-Z < {input}) > {output}"


checkpoint split:
    input: "the input.txt"
    output: directory("parts/split")
    shell: "mkdir -p {output}/empty; cat {input:q} /name > {output}/a.txt; echo \" $COLOUR \" >> {output}/a.txt; echo > undeclared"


rule join:
    input: lambda _: f"{checkpoints.split.get().output[0]}/a.txt"
    output: "joined.txt"
    container: f"docker://{config['registry']}/two"
    shell: "cat {input} /name > {output}"


rule fails:
    output: "fails.bad"
    log: "logs/fails.log"
    shell: "echo why > {log}; echo > {output}; false | cat"


rule links:
    output: "links.bad"
    shell: "ln -s Snakefile {output}"


rule times:
    output: "times.bad"
    benchmark: "times.tsv"
    shell: "echo > {output}"
