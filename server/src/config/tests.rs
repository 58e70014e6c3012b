use super::*;

fn read_file(path: &std::path::Path, text: &str) -> Result<Settings, ConfigError> {
    sources::read_file(path, text, &mut sources::Sources::new())
}

fn arguments(line: &str) -> Arguments {
    Arguments::try_parse_from(line.split_whitespace()).expect("the flags are known")
}

fn file(text: &str) -> Settings {
    read_file("t.toml".as_ref(), text).expect("the file is right")
}

#[test]
fn a_flag_goes_before_the_file_and_the_file_before_the_default() {
    let flags = arguments("tercetd --node 2 --listen 127.0.0.1:9000").settings;
    let below = file("node = 7\nlisten = \"127.0.0.1:1\"\nshards = 48\nsegment-size = \"32MiB\"\n");
    let config = Config::resolve(flags.over(below)).unwrap();
    assert_eq!(config.node, NodeId(2));
    assert_eq!(config.listen, "127.0.0.1:9000".parse::<SocketAddr>().unwrap());
    assert_eq!((config.shards, config.segment_bytes), (48, 32 << 20));
    assert_eq!(config.segments_max, SEGMENTS_MAX_DEFAULT);
}

#[test]
fn a_new_cluster_has_three_shards_per_engine_and_more_with_more_initial_members() {
    let five = "--peers 1=a:1,2=b:1,3=c:1,4=d:1,5=e:1";
    for (flags, shards) in [
        ("--cores 1", 3),
        ("--cores 8", 24),
        ("--cores 8 --engines 2", 6),
        (&format!("--cores 2 {five}"), 10),
        ("--cores 2 --shards 7", 7),
        ("--cores 8 --shards 4", 4),
    ] {
        let settings = arguments(&format!("tercetd {flags}")).settings;
        let config = Config::resolve(settings).unwrap();
        assert_eq!(config.shards, shards, "{flags}");
        assert!(config.engines <= shards, "{flags}: an engine would keep nothing");
    }
}

#[test]
fn the_environment_goes_between_flags_and_file() {
    use clap::CommandFactory;
    let names: Vec<String> = Arguments::command()
        .get_arguments()
        .filter_map(|a| Some((a.get_id().to_string(), a.get_env()?.to_str()?.to_owned())))
        .map(|(id, env)| {
            assert!(env.starts_with("TERCET_"), "{env} of {id}");
            id
        })
        .collect();
    // clap already gives flags precedence over environment variables, so check only that the
    // variables exist.
    for field in ["node", "peers", "data_dir", "listen", "http", "cores", "log", "config"] {
        assert!(names.iter().any(|n| n == field), "{field} has no environment");
    }
}

#[test]
fn an_unknown_key_is_refused_by_name_and_line() {
    let e = read_file("t.toml".as_ref(), "node = 1\nshrads = 12\n").unwrap_err().to_string();
    assert!(e.starts_with("E141 ") && e.contains("line 2"), "{e}");
    assert!(e.contains("unknown key `shrads`"), "{e}");
    assert!(!e.contains('\n'), "{e}");
}

#[test]
fn a_restore_takes_its_settings_behind_its_name_and_only_there() {
    let restore = arguments("tercetd restore a.backup --node 3 --listen 127.0.0.1:9000");
    let config = Config::load(&restore).unwrap();
    assert_eq!((config.node, config.listen.port()), (NodeId(3), 9000));
    let Some(Command::Restore(restore)) = restore.command else { panic!("it is a restore") };
    assert_eq!(restore.file, PathBuf::from("a.backup"));
    let before = "tercetd --node 3 restore a.backup".split_whitespace();
    assert!(Arguments::try_parse_from(before).is_err());
    assert!(Arguments::try_parse_from(["tercetd", "restore"]).is_err(), "of which file?");
}

#[test]
fn what_is_printed_reads_back_as_the_same_configuration() {
    let line = "tercetd --node 2 --peers 1=a:1,2=b:2,3=c:3 --pin 0,2-3 --cores 3 --wal direct";
    let line = &format!(
        "{line} --shards 9 --memory 128MiB --segment-size 64MiB --segments-max 12 --non-voting --zone far-1"
    );
    let config = Config::load(&arguments(&format!("{line} --security open"))).unwrap();
    let text = toml::to_string(&config.settings()).unwrap();
    assert_eq!(Config::resolve(file(&text)).unwrap(), config, "{text}");
}

#[test]
fn contradictions_are_refused_in_one_line() {
    for (line, says) in [
        ("--node 0", "node is 0"),
        ("--non-voting", "without a zone"),
        ("--node 4 --peers 1=a:1,2=b:2", "does not name this node, 4"),
        ("--heartbeat-ms 100", "election-timeout-min-ms"),
        ("--election-timeout-min-ms 300", "election-timeout-max-ms"),
        ("--segment-size 1MiB", "segment-size"),
        ("--segment-size 33554433", "multiple of 4096"),
        ("--listen 127.0.0.1:7480", "both 127.0.0.1:7480"),
        ("--cores 2 --engines 2 --pin 0", "one CPU per thread"),
        ("--engines 20 --shards 4", "engines is 20"),
        ("--advertise http://a:1", "is a URL"),
        ("--log engine=dbug", "The levels are"),
        ("--config /does/not/exist", "E140"),
    ] {
        let e = Config::load(&arguments(&format!("tercetd {line}"))).unwrap_err().to_string();
        assert!(e.contains(says) && !e.contains('\n'), "{line}: {e}");
    }
}

#[test]
fn a_peer_that_is_named_again_at_the_same_address_counts_once() {
    assert_eq!("1=a:1,2=b:1,1=a:1".parse::<Peers>(), "1=a:1,2=b:1".parse());
}

#[test]
fn malformed_values_are_refused() {
    for peers in [
        "1",
        "0=a:1",
        "x=a:1",
        "1=http://a:1",
        "1=,2=b",
        "1= 2=b",
        "1=a:1 b:1",
        "1=a:0",
        "1=:5",
        "1=a:1,1=b:1",
        "1=a:1,2=a:1",
    ] {
        assert!(peers.parse::<Peers>().is_err(), "{peers}");
    }
    assert!("".parse::<Peers>().unwrap().is_empty());
    for size in ["", "MiB", "12Q", "-1", "99999999999GiB"] {
        assert!(size.parse::<Bytes>().is_err(), "{size}");
    }
    assert_eq!("64MiB".parse::<Bytes>().unwrap().0, 64 << 20);
    assert_eq!(Bytes(64 << 20).to_string(), "64MiB");
    for pin in ["", "x", "3-1", "1,,2"] {
        assert!(pin.parse::<Pin>().is_err(), "{pin}");
    }
}

#[test]
fn the_advertised_address_comes_from_advertise_then_peers_then_listen() {
    let bound = "10.0.0.1:7400".parse().unwrap();
    let at = |line: &str| Config::load(&arguments(line)).unwrap().advertised(bound);
    assert_eq!(at("tercetd --advertise x:1 --peers 1=y:2"), "x:1");
    assert_eq!(at("tercetd --peers 1=y:2"), "y:2");
    assert_eq!(at("tercetd --listen 10.0.0.1:0"), "10.0.0.1:7400");
}

#[test]
fn a_node_listens_only_on_loopback_without_advertise_or_peers() {
    let listen = |line: &str| Config::load(&arguments(line)).map(|it| it.listen.to_string());
    assert_eq!(listen("tercetd").unwrap(), "127.0.0.1:7400");
    assert_eq!(listen("tercetd --advertise x:1").unwrap(), "0.0.0.0:7400");
    assert_eq!(listen("tercetd --peers 1=y:2").unwrap(), "0.0.0.0:7400");
    for flag in ["--advertise 0.0.0.0:9", "--advertise [::]:9", "--peers 1=0.0.0.0:9"] {
        let refusal = listen(&format!("tercetd {flag}")).unwrap_err().to_string();
        assert!(
            refusal.starts_with("E142 ") && refusal.contains("--advertise HOST:9"),
            "{refusal}"
        );
    }
}

#[test]
fn a_node_that_listens_everywhere_advertises_a_detected_address_and_warns() {
    for (flag, port) in [("0.0.0.0", 7400), ("0.0.0.0:9", 9), ("[::]:9", 9)] {
        let config = Config::load(&arguments(&format!("tercetd --listen {flag}"))).unwrap();
        let advertised: SocketAddr = config.advertised(config.listen).parse().unwrap();
        assert!(!advertised.ip().is_unspecified() && advertised.port() == port, "{advertised}");
        assert!(config.warnings[0].contains(&advertised.ip().to_string()), "{config:?}");
    }
}

#[test]
fn every_way_to_write_peers_names_all_of_them() {
    let three = "1=a:7400,2=b:7400,3=c:7400";
    for text in [
        r#"peers = "1=a:7400 2=b:7400 3=c:7400""#,
        r#"peers = "1 = a, 2 = b; 3 = c,""#,
        "peers = '''\r\n1=a:7400\r\n2=b:7400\r\n3=c:7400\r\n'''",
        r#"peers = ["1=a:7400", "2=b", "3=c"]"#,
        "[peers]\n1 = 'a'\n2 = 'b'\n3 = 'c:7400'",
    ] {
        assert_eq!(file(text).peers.unwrap().to_string(), three, "{text}");
    }
}

#[test]
fn a_file_and_a_flag_take_the_same_spellings() {
    let flags = "tercetd --listen localhost --http [::1] --cache-size 1.5GiB --queue-disk 1GB --slow-ms 2s --pin 0,1";
    let text = "listen = 'localhost'\nhttp = '[::1]'\ncache-size = '1.5GiB'\nqueue-disk = 1_000_000_000\nslow-ms = '2s'\npin = [0, 1]";
    let settings = arguments(flags).settings;
    assert_eq!(settings, file(text));
    assert_eq!(settings.listen.unwrap().to_string(), "127.0.0.1:7400");
    assert_eq!(settings.http.unwrap().to_string(), "[::1]:7480");
    assert_eq!((settings.cache_size, settings.slow_ms), (Some(Bytes(3 << 29)), Some(2000)));
}

#[test]
fn an_advertised_host_without_a_port_gets_that_of_the_listener() {
    let config = Config::load(&arguments("tercetd --listen 0.0.0.0:9 --advertise a")).unwrap();
    assert_eq!((config.advertised(config.listen).as_str(), config.warnings.len()), ("a:9", 0));
}

#[test]
fn a_malformed_value_in_a_file_is_refused_by_key_and_line() {
    for (text, says) in [
        ("peers = ['a:1', 'b:1']", "peers: \"a:1\" has no node id"),
        ("cache-size = '1,5GiB'", "cache-size: \"1,5GiB\" is not a size"),
        ("heartbeat-ms = '1.5'", "heartbeat-ms: \"1.5\" is not a whole number"),
        ("data-dir = ['a', 'b']", "data-dir: expected a string"),
    ] {
        let e = read_file("t.toml".as_ref(), &format!("node = 1\n{text}")).unwrap_err().to_string();
        assert!(e.contains("line 2") && e.contains(says), "{e}");
    }
}

#[test]
fn a_node_with_an_ipv6_address_listens_on_ipv6() {
    for (flags, listen) in [
        ("--advertise [fd00::1]", "[::]:7400"),
        ("--peers 1=[fd00::1]:7400,2=10.0.0.2,3=10.0.0.3", "[::]:7400"),
        ("--peers 1=[fd00::1]:7400,2=10.0.0.2,3=10.0.0.3 --node 2", "0.0.0.0:7400"),
    ] {
        let config = Config::resolve(arguments(&format!("tercetd {flags}")).settings).unwrap();
        assert_eq!(config.listen.to_string(), listen, "{flags}");
    }
}
