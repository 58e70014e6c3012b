use super::*;

fn cluster() -> Cluster {
    let config = ClusterConfig {
        shards: Some(3),
        keep: Keep::Data,
        flags: ["--wal", "direct", "--log=debug"].map(String::from).to_vec(),
        cpus: vec![vec![0], vec![1]],
        ..ClusterConfig::new(2, PathBuf::from("nowhere"))
    };
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let node = |node| Process::new(Path::new("nowhere"), node, address, address);
    let (tercetd, peers, nodes) = (PathBuf::new(), "1=a,2=b".into(), vec![node(1), node(2)]);
    Cluster {
        config,
        launcher: None,
        tercetd,
        peers,
        nodes,
        reserved: Vec::new(),
        ready_poll: POLL_INTERVAL,
        leaders_ms: 0.0,
    }
}

#[test]
fn a_later_flag_replaces_an_earlier_one() {
    let cluster = cluster();
    let plain = cluster.arguments(&cluster.nodes[1], &[]).join(" ");
    assert!(plain.starts_with("--node 2 ") && plain.contains("--peers 1=a,2=b"), "{plain}");
    assert!(plain.ends_with("--cores 1 --shards 3 --pin 1 --wal direct --log=debug"), "{plain}");
    let flags = ["--cores", "4", "--wal=mapped", "--log", "info", "--pin", "none"];
    let changed = cluster.arguments(&cluster.nodes[1], &flags).join(" ");
    assert!(changed.ends_with("--shards 3 --cores 4 --wal=mapped --log info --pin none"));
}

#[test]
fn only_a_node_with_a_redis_address_gets_the_flag() {
    let mut cluster = cluster();
    cluster.nodes[1].resp = Some(SocketAddr::from(([127, 0, 0, 1], 2)));
    let arguments = |node: usize| cluster.arguments(&cluster.nodes[node], &[]).join(" ");
    assert!(!arguments(0).contains("--resp"));
    assert!(arguments(1).contains("--resp 127.0.0.1:2 "));
}

#[test]
fn stopped_nodes_have_no_usage_and_do_not_lead() {
    let cluster = cluster();
    assert_eq!(cluster.usages(), [Usage::default(); 2]);
    assert_eq!((cluster.pid(1), cluster.leader_of(0)), (None, None));
}

#[test]
fn a_port_that_is_reserved_takes_no_connection_until_its_node_listens() {
    let mut reserved = Vec::new();
    let ports = addresses(1, None, &mut reserved).unwrap();
    assert!(std::net::TcpStream::connect(ports[0]).is_err());
    let _node = std::net::TcpListener::bind(ports[0]).unwrap();
    assert!(std::net::TcpStream::connect(ports[0]).is_ok());
    let others = (0..2_000).map(|_| addresses(1, None, &mut Vec::new()).unwrap());
    assert!(others.flatten().all(|other| other != ports[1]));
}
