//! Tests that valid settings are applied, and that errors name the file, the key and the fix.

use std::fs;
use std::path::Path;

use mesh30k_consensus::storage::RocksMemory;

use super::*;

fn from(text: &str) -> Result<Config, ConfigError> {
    Layers::new().text(Path::new("node.toml"), text)?.finish()
}

fn refusal(text: &str) -> String {
    from(text).unwrap_err().to_string()
}

#[test]
fn defaults_are_consistent() {
    let config = Layers::new().finish().unwrap();
    assert_eq!(config.api.listen, "127.0.0.1:7400".parse().unwrap());
    assert_eq!(
        (config.agents.count, config.agents.classes.shares()),
        (2, [10, 8, 5, 2, 3, 2])
    );
    assert!(!config.harness.enabled);
    let room = config.node.disk_limits();
    assert_eq!(
        (room.read_only_bytes, room.resume_bytes),
        (256 << 20, 384 << 20)
    );
    assert_eq!(config.ledger.memory(), RocksMemory::default());
    let small = from("[ledger]\nblock_cache_mib = 3\nmemtable_mib = 2")
        .unwrap()
        .ledger
        .memory();
    assert_eq!(
        (small.block_cache_bytes, small.memtable_bytes),
        (3 * 1_048_576, 2 * 1_048_576)
    );
}

#[test]
fn explained_file_parses_to_defaults() {
    let text = explain();
    assert_eq!(from(&text).unwrap(), from("").unwrap());
    for key in settings::keys() {
        assert!(
            text.contains(&format!("\n{} = {}\n", key.split().1, key.default)),
            "{}",
            key.name
        );
        assert!(
            !key.doc.is_empty() && key.doc.ends_with('.'),
            "{}",
            key.name
        );
    }
}

#[test]
fn every_default_is_valid() {
    for key in settings::keys() {
        let value = layers::default_of(key.default).unwrap();
        key.take_toml(&Origin::Default, &value).unwrap();
    }
}

#[test]
fn unknown_key_error_names_file_and_suggestion() {
    assert_eq!(
        refusal("[agents]\ncuont = 3"),
        "node.toml: unknown key agents.cuont; did you mean agents.count?"
    );
    assert_eq!(
        refusal("[p2p]\nmax_peer = 3"),
        "node.toml: unknown key p2p.max_peer; did you mean p2p.max_peers?"
    );
    assert_eq!(
        refusal("[agent]\ncount = 3"),
        "node.toml: unknown key agent; did you mean agents?"
    );
    assert_eq!(
        refusal("region = \"DE\""),
        "node.toml: unknown key region; did you mean node.region?"
    );
    let far = refusal("[node]\nfavourite_colour_of_the_operator = 1");
    assert!(
        far.contains("--explain") && !far.contains("did you mean"),
        "{far}"
    );
}

#[test]
fn invalid_value_error_names_key_and_limit() {
    let cases = [
        (
            "[agents]\ncount = 3001",
            "agents.count = 3001 is out of range: 0 to 3000 (agents)",
        ),
        ("[agents]\ncount = -1", "agents.count = -1 is out of range"),
        (
            "[agents]\ncount = \"many\"",
            "agents.count must be a whole number from 0 to 3000, not a string",
        ),
        (
            "[agents]\ncount = 1.5",
            "agents.count must be a whole number from 0 to 3000, not a float",
        ),
        (
            "[agents]\nreplay = 1",
            "agents.replay must be true or false, not a number",
        ),
        (
            "[agents]\nclasses = \"A=1,G=2\"",
            "\"G=2\" is not CLASS=SHARE",
        ),
        ("[agents]\nclasses = \"A=0\"", "at least one class"),
        (
            "[carbon]\nzone = \"us-cal\"",
            "upper-case Electricity Maps zone name",
        ),
        (
            "[carbon]\nreport_zones = [\"DE\", \"\"]",
            "upper-case Electricity Maps zone name",
        ),
        (
            "[carbon]\nsource = \"ftp://host/grid\"",
            "a path or an https:// or http:// URL",
        ),
        (
            "[node]\nregion = \"de\"",
            "two-letter upper-case country code",
        ),
        ("[node]\ndisk_resume_mib = 1048577", "2 to 1048576 (MiB)"),
        (
            "[node]\ndisk_read_only_mib = 0",
            "node.disk_read_only_mib = 0 is out of range: 1 to 1048576 (MiB)",
        ),
        (
            "[node]\ndisk_resume_mib = 256",
            "node.disk_resume_mib = \"256\" is invalid: node.disk_resume_mib (256 MiB) must be \
             greater",
        ),
        (
            "[node]\ndisk_read_only_mib = 400",
            "node.disk_read_only_mib = \"400\" is invalid: node.disk_resume_mib (384 MiB) must be \
             greater",
        ),
        ("[api]\nlisten = \"0.0.0.0:7400\"", "loopback only"),
        ("[api]\nlisten = \"localhost\"", "like 127.0.0.1:7400"),
        ("[p2p]\nlisten = [\"127.0.0.1:1\"]", "libp2p address"),
        (
            "[p2p]\nlisten = \"/ip4/0.0.0.0/tcp/0\"",
            "p2p.listen must be a list",
        ),
        ("[p2p]\nlisten = [1]", "a list with non-string entries"),
        ("[log]\nlevel = \"inof\"", "did you mean info?"),
        ("[carbon]\nfresh_s = 10", "60 to 86400 (s)"),
    ];
    for (text, expected) in cases {
        let message = refusal(text);
        assert!(
            message.starts_with("node.toml: ") && message.contains(expected),
            "{text:?} gave {message:?}"
        );
    }
}

#[test]
fn syntax_error_names_line() {
    let message = refusal("[agents]\ncount = \n");
    assert!(
        message.contains("node.toml is not valid TOML") && message.contains("line 2"),
        "{message}"
    );
    assert!(matches!(
        Layers::new().file(Path::new("/nowhere/x.toml")),
        Err(ConfigError::Read(_))
    ));
}

#[test]
fn variables_override_file_and_flags_override_both() {
    let file = "[agents]\ncount = 1\nseed = 1\n[p2p]\nlisten = []\n";
    let variables = [
        ("MESH30K_AGENTS_COUNT", "2"),
        ("MESH30K_P2P_LISTEN", "/ip4/127.0.0.1/tcp/0, /ip6/::1/tcp/0"),
        ("MESH30K_AGENTS_REPLAY", "true"),
        ("MESH30K_PASSPHRASE", "not a setting"),
        ("MESH30K_API", "nor this"),
        ("MESH30K_API_TOKEN", "nor this"),
        ("PATH", "/bin"),
    ];
    let variables = variables.map(|(name, text)| (name.to_owned(), text.to_owned()));
    let layers = Layers::new()
        .text(Path::new("node.toml"), file)
        .unwrap()
        .variables(variables)
        .unwrap();
    let layers = layers.flag("--agents", "agents.count", "3").unwrap();
    assert_eq!(
        layers.origin("agents.count"),
        Origin::Flag("--agents".to_owned())
    );
    assert_eq!(
        layers.origin("agents.replay").to_string(),
        "variable MESH30K_AGENTS_REPLAY"
    );
    let config = layers.finish().unwrap();
    assert_eq!(
        (
            config.agents.count,
            config.agents.seed,
            config.agents.replay
        ),
        (3, 1, true)
    );
    assert_eq!(
        config.p2p.listen,
        ["/ip4/127.0.0.1/tcp/0", "/ip6/::1/tcp/0"]
    );
}

#[test]
fn rejects_misspelt_variable_in_known_section() {
    let set = |name: &str, text: &str| {
        Layers::new()
            .variables([(name.to_owned(), text.to_owned())])
            .map(|_| ())
            .unwrap_err()
            .to_string()
    };
    let message = set("MESH30K_AGENTS_COUNTS", "3");
    assert_eq!(
        message,
        "variable MESH30K_AGENTS_COUNTS: unknown key agents.counts; did you mean agents.count?"
    );
    assert!(set("MESH30K_AGENTS_COUNT", "three").contains("not \"three\""));
    assert!(set("MESH30K_API_LISTEN", "192.168.0.1:80").contains("loopback only"));
}

#[test]
fn composed_files_are_validated_and_round_trip() {
    let settings = [
        ("api.listen", Value::Text("[::1]:0".to_owned())),
        ("harness.enabled", Value::Bool(true)),
        (
            "network.genesis",
            Value::Text("/tmp/a \"b\".json".to_owned()),
        ),
        (
            "p2p.listen",
            Value::List(vec!["/ip4/127.0.0.1/tcp/4001".to_owned()]),
        ),
        ("p2p.max_peers", Value::Integer(12)),
    ];
    let config = from(&compose(&settings).unwrap()).unwrap();
    assert!(config.harness.enabled);
    assert_eq!(config.network.genesis, Path::new("/tmp/a \"b\".json"));
    assert_eq!((config.p2p.max_peers, config.p2p.listen.len()), (12, 1));
    assert!(compose(&[("p2p.max_peers", Value::Integer(0))]).is_err());
    assert!(compose(&[("p2p.maxpeers", Value::Integer(1))]).is_err());
}

#[test]
fn paths_follow_the_configuration_file() {
    let at = |text: &str| {
        Layers::new()
            .text(Path::new("/disk2/node/node.toml"), text)
            .unwrap()
    };
    let paths = |layers: Layers| {
        let config = layers.finish().unwrap();
        [config.node.data_dir, config.network.genesis].map(|path| path.display().to_string())
    };
    assert_eq!(paths(at("")), ["/disk2/node", "/disk2/node/genesis.json"]);
    let set = "[node]\ndata_dir = \"data\"\n[network]\ngenesis = \"/etc/g.json\"\n[carbon]\nsource \
        = \"grid.json\"\n";
    assert_eq!(paths(at(set)), ["/disk2/node/data", "/etc/g.json"]);
    assert_eq!(
        at(set).finish().unwrap().carbon.source,
        "/disk2/node/grid.json"
    );
    assert_eq!(
        paths(at(set).flag("--set", "node.data_dir", "here").unwrap())[0],
        "here"
    );
    assert!(!at(set).to_text().unwrap().contains("disk2"));
}

#[test]
fn class_counts_sum_to_agent_count() {
    let shares: ClassShares = "A=10,B=8,C=5,D=2,E=3,F=2".parse().unwrap();
    assert_eq!(shares.counts(75), [25, 20, 13, 5, 7, 5]);
    assert_eq!(
        shares.counts(30_000),
        [10_000, 8_000, 5_000, 2_000, 3_000, 2_000]
    );
    for count in 0..500 {
        assert_eq!(shares.counts(count).iter().sum::<u32>(), count);
    }
    assert_eq!(
        "D=1".parse::<ClassShares>().unwrap().counts(7),
        [0, 0, 0, 7, 0, 0]
    );
}

#[test]
fn port_in_use_error_names_port() {
    let first = bind("api.listen", "127.0.0.1:0".parse().unwrap()).unwrap();
    let address = first.local_addr().unwrap();
    let error = bind("api.listen", address).unwrap_err();
    assert!(matches!(error, ListenError::InUse { .. }));
    let expected = format!(
        "api.listen = {address}: port {} is already in use",
        address.port()
    );
    assert!(error.to_string().starts_with(&expected), "{error}");
}

#[test]
fn tilde_is_the_home_directory() {
    let home = std::env::home_dir().unwrap();
    let file = "node.data_dir = '~/mesh'\nnative.paths = ['~/data', '/opt']";
    let layers = Layers::new().text(Path::new("node.toml"), file).unwrap();
    let layers = layers.flag("--set", "carbon.key_file", "~/key").unwrap();
    let config = layers.finish().unwrap();
    assert_eq!(config.node.data_dir, home.join("mesh"));
    assert_eq!(Path::new(&config.carbon.key_file), home.join("key"));
    assert_eq!(Path::new(&config.native.paths[0]), home.join("data"));
    assert_eq!(config.native.paths[1], "/opt");

    for path in ["~ana/mesh", "$HOME/mesh"] {
        let message = refusal(&format!("node.data_dir = '{path}'"));
        assert!(message.contains("only ~/ is expanded"), "{message}");
    }
}

#[test]
fn data_in_a_directory_named_tilde_is_not_left_behind() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("~/mesh")).unwrap();
    let data_dir = |path: &str| {
        let text = format!("node.data_dir = '{path}'");
        let layers = Layers::new().text(&dir.path().join("node.toml"), &text);
        layers?.finish().map(|config| config.node.data_dir)
    };
    let message = data_dir("~/mesh").unwrap_err().to_string();
    assert!(message.contains("write ./~/mesh"), "{message}");
    assert_eq!(data_dir("./~/mesh").unwrap(), dir.path().join("~/mesh"));
}

#[test]
fn endless_genesis_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(1 << 40).unwrap();
    let mut config = from("").unwrap();
    config.network.genesis = file.path().to_owned();
    let error = config.genesis().unwrap_err();
    let cause = std::error::Error::source(&error).unwrap().to_string();
    assert!(cause.ends_with("the limit of 256 MiB"), "{cause}");
}

#[test]
fn reads_files_with_bom_and_crlf() {
    let home = tempfile::tempdir().unwrap();
    let config = home.path().join("node.toml");
    fs::write(&config, "\u{feff}[agents]\r\ncount = 7\r\n").unwrap();
    assert_eq!(
        Layers::new()
            .file(&config)
            .unwrap()
            .finish()
            .unwrap()
            .agents
            .count,
        7
    );
}

#[test]
fn only_names_in_the_native_consent_need_a_member() {
    let list = format!("all,ana,{}", mesh30k_ledger::types::AccountId([1; 20]));
    let layers = Layers::new().flag("--native-jobs", "native.allow", &list);
    let names = layers.unwrap().finish().unwrap().native.member_names();
    assert_eq!(names, ["ana".parse().unwrap()]);
}
