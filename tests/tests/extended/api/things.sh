# Creates one object of most kinds that the API serves, because an empty list matches any schema. The ids go to things.stdout.

# A mesh that has just formed may not have measured its agents yet.
soon() { for _ in $(seq 20); do "$@" && return; sleep 1; done; return 1; }
paper=$(echo rain | sha256sum | cut -c 1-64)
toolbox=$PROGRAMS/toolbox.wasm
mesh30k wallet send 1 bob --key alice --json
echo rain | mesh30k node blob put --json
mesh30k wallet balance alice --json
mesh30k wallet stake add 20 --role host --key alice --json
mesh30k market offer program "$toolbox" --royalty 5% --key alice --json
mesh30k gov award propose bob 25 --kind research --evidence "$paper" --json
soon mesh30k run "$toolbox" --text rain --json -- cat
mesh30k run --checkpoint state --time 1s --detach --json -- sh -c 'echo 1 >state; sleep 100'
soon mesh30k event cascade --json
# hub.py has written the model and a stand-in for llama-server. The trial request fills the model's log.
mesh30k model add tiny.gguf
PATH=$PWD/llama/bin:$PATH mesh30k model serve tiny --unconfined -- --slot-save-path .
mesh30k gov propose parameters margin hold_margin_ms=40 --key alice --json
mesh30k freeze --scope agent:1 --reason drill --json
echo "$paper" "$ESCROW"
