//! Tests of valid and invalid settings.

use super::*;

#[test]
fn invalid_settings_are_recorded_and_not_fatal() {
    let config = Config::parse("debug=1 nonsense panic=halt speed=9 keymap=xx\n# debug=0\n");
    assert!(config.is_debug);
    assert_eq!(config.on_panic, OnPanic::Halt);
    let words: std::vec::Vec<&str> = config
        .problems
        .iter()
        .map(|problem| problem.word.as_str())
        .collect();
    assert_eq!(words, ["nonsense", "speed=9", "keymap=xx"]);
}

#[test]
fn addresses_must_be_host_addresses() {
    let config = Config::parse("ip=10.0.0.2/24 gateway=10.0.0.1 dns=10.0.0.3,fd00::3");
    let address = Ipv4Addr::new(10, 0, 0, 2);
    let prefix = 24;
    assert_eq!(config.ip, AddressSource::Fixed { address, prefix });
    assert_eq!(config.gateway, Some(Ipv4Addr::new(10, 0, 0, 1)));
    assert_eq!((config.dns.len(), config.problems.len()), (2, 0));

    let config = Config::parse("ip=off gateway=off dns=off");
    assert_eq!((config.ip, config.gateway), (AddressSource::Off, None));
    assert_eq!((config.dns.len(), config.problems.len()), (0, 0));
    assert_eq!(Config::parse("ip=off ip=dhcp").ip, AddressSource::Dhcp);

    for word in [
        "ip=10.0.0.2",
        "ip=10.0.0.2/33",
        "ip=10.0.0.2/0",
        "ip=224.0.0.1/24",
        "ip=127.0.0.1/8",
        "ip=no",
        "gateway=255.255.255.255",
        "gateway=",
        "dns=",
        "dns=1.1.1.1,",
        "dns=0.0.0.0",
        "dns=1.1.1.1,1.1.1.2,1.1.1.3,1.1.1.4,1.1.1.5",
    ] {
        let config = Config::parse(word);
        assert_eq!(config.problems.len(), 1, "{word}");
        assert_eq!((config.ip, config.gateway), (AddressSource::Dhcp, None));
        assert!(config.dns.is_empty());
    }
}

#[test]
fn the_uplink_is_chosen_by_name_or_mac_address() {
    assert_eq!(Config::parse("uplink=eth1").uplink, UplinkChoice::Port(1));
    for word in ["uplink=02:00:00:00:00:1f", "uplink=02-00-00-00-00-1f"] {
        assert_eq!(
            Config::parse(word).uplink,
            UplinkChoice::Mac([2, 0, 0, 0, 0, 0x1f])
        );
    }
    for word in ["uplink=eth4", "uplink=1", "uplink="] {
        assert_eq!(Config::parse(word).problems.len(), 1, "{word}");
    }
}

#[test]
fn trusted_hosts_are_names_or_addresses_without_ports() {
    let config = Config::parse("hosts=rayos.example.com,fd00::5,10.0.0.5");
    assert_eq!((config.hosts.len(), config.problems.len()), (3, 0));
    for word in [
        "hosts=",
        "hosts=a.example:80",
        "hosts=http://a.example",
        "hosts=*.example",
        "hosts=a,b,c,d,e",
    ] {
        let config = Config::parse(word);
        assert_eq!(
            (config.hosts.len(), config.problems.len()),
            (0, 1),
            "{word}"
        );
    }
}

#[test]
fn time_servers_are_names_or_addresses() {
    assert_eq!(Config::parse("").time_servers, None);
    assert_eq!(Config::parse("ntp=off").time_servers, Some(Vec::new()));
    let servers = Config::parse("ntp=pool.ntp.org,10.0.0.1,fd00::1").time_servers;
    assert_eq!(servers.unwrap()[2].as_str(), "fd00::1");
    for word in ["ntp=", "ntp=a,", "ntp=a/b", "ntp=a,b,c,d,e"] {
        let config = Config::parse(word);
        assert_eq!((config.problems.len(), config.time_servers), (1, None));
    }
}

#[test]
fn a_valid_token_is_stored_and_an_invalid_one_is_redacted() {
    let config = Config::parse("token=0123456789abcdef");
    assert!(
        config
            .token
            .is_some_and(|token| token.matches(b"0123456789abcdef"))
    );
    let config = Config::parse("token=tooshor");
    assert_eq!(config.token, None);
    assert_eq!(config.problems[0].word.as_str(), "token=(hidden)");
    let config = Config::parse("clustr-key=0123456789abcdef");
    assert_eq!(config.problems[0].word.as_str(), "clustr-key=(hidden)");
}

#[test]
fn a_tpm_is_used_unless_it_is_off_and_its_owner_is_not_shown() {
    let config = Config::parse("tpm-owner=hunter2");
    assert!(config.is_tpm_used);
    assert!(
        config
            .tpm_owner
            .is_some_and(|owner| owner.matches(b"hunter2"))
    );
    assert!(!Config::parse("tpm=off").is_tpm_used);
    let config = Config::parse("tpm=no tpm-owner=");
    assert!(config.is_tpm_used && config.tpm_owner.is_none());
    assert_eq!(config.problems[0].word.as_str(), "tpm=no");
    assert_eq!(config.problems[1].word.as_str(), "tpm-owner=(hidden)");
}

#[test]
fn problems_beyond_the_list_are_counted() {
    let config = Config::parse("a b c d e f g h i j");
    assert_eq!(
        (config.problems.len(), config.problems_dropped),
        (CONFIG_PROBLEMS_MAX, 2)
    );
}

#[test]
fn a_node_has_a_number_and_a_key() {
    let config =
        Config::parse("node=7 cluster-key=5f0c9a7e31d84b62c07e19f3a6d2b845 peers=10.0.0.2,fd00::2");
    let cluster = &config.cluster;
    assert_eq!((cluster.node, cluster.peers.len()), (Some(7), 2));
    assert_eq!(cluster.address().unwrap().octets(), [10, 77, 0, 7]);
    assert!(
        cluster
            .key
            .as_ref()
            .unwrap()
            .matches(b"5f0c9a7e31d84b62c07e19f3a6d2b845")
    );
    assert!(config.problems.is_empty());
}

#[test]
fn invalid_values_are_reported() {
    for (words, bad) in [
        ("node=0", "node=0"),
        ("node=255", "node=255"),
        (
            "cluster-key=5f0c9a7e31d84b62c07e19f3a6d2b84",
            "cluster-key=(hidden)",
        ),
        ("peers=10.0.0.1,", "peers=10.0.0.1,"),
        (
            "peers=1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1",
            "",
        ),
    ] {
        let problems = Config::parse(words).problems;
        assert_eq!(problems.len(), 1, "{words}");
        assert!(problems[0].word.starts_with(bad), "{words}: {problems:?}");
    }
}
