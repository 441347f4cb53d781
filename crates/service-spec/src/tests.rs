//! Tests of the stored form, the validator and the shell's options.

use crate::ServiceSpec;
use crate::health::ProbeAction;
use crate::mounts::VolumeMount;
use crate::network::ipv4_only_warning;
use crate::options::{CommandLine, OptionSet};
use rayos_compose::split_words;
use serde_json::{Value, json};

fn parse_words(words: &[&str]) -> Result<ServiceSpec, String> {
    let mut spec = ServiceSpec::default();
    let applied = spec.apply(&CommandLine::split(words), OptionSet::Scheduled);
    applied.map_err(|it| it.text)?;
    spec.validate().map_err(|it| it.message)?;
    Ok(spec)
}

fn parse(line: &str) -> Result<ServiceSpec, String> {
    parse_words(&Vec::from_iter(line.split(' ')))
}

fn stored(spec: &ServiceSpec) -> Value {
    let mut json = serde_json::to_value(spec).unwrap();
    ServiceSpec::remove_defaults(&mut json);
    json
}

#[test]
fn a_warning_names_adjacent_ports_as_a_range() {
    let spec = parse("--port 82 --port 80:1 --port 81 --port 83/udp --port 65535").unwrap();
    let warning = ipv4_only_warning(spec.network.ports.into_iter()).unwrap();
    assert!(warning.contains(" 80-82, 65535, 83/udp;"), "{warning}");
}

#[test]
fn the_example_is_valid_and_has_no_default_value() {
    let example = ServiceSpec::example();
    assert_eq!(example.validate(), Ok(()));
    assert_eq!(stored(&example), serde_json::to_value(&example).unwrap());
}

#[test]
fn every_field_survives_the_configuration_and_the_plan() {
    let example = ServiceSpec::example();
    let json = stored(&example).to_string();
    assert_eq!(serde_json::from_str::<ServiceSpec>(&json).unwrap(), example);

    let bytes = postcard::to_vec(&example).unwrap();
    assert_eq!(postcard::from_bytes(&bytes), Ok(example));
}

#[test]
fn every_field_has_an_option_and_is_listed() {
    let example = ServiceSpec::example();
    let mut words = Vec::new();
    for (option, value) in example.list_options() {
        words.push(String::from(option));
        match option {
            "--" => words.extend(split_words(&value).unwrap()),
            _ if value.is_empty() => {}
            _ => words.push(value),
        }
    }

    let words = Vec::from_iter(words.iter().map(String::as_str));
    assert_eq!(parse_words(&words), Ok(example));
}

#[test]
fn amending_an_option_replaces_its_old_values() {
    let example = ServiceSpec::example();
    let options = example.list_options();
    for (option, value) in options.iter().filter(|it| it.0 != "--") {
        let mut spec = example.clone();
        let line = CommandLine {
            options: vec![(option, Some(value.as_str()).filter(|it| !it.is_empty()))],
            arguments: None,
        };
        spec.amend(&line, OptionSet::Scheduled).unwrap();

        let count = spec
            .list_options()
            .iter()
            .filter(|it| it.0 == *option)
            .count();
        let is_by_name = matches!(*option, "--env" | "--sysctl" | "--ulimit");
        assert_eq!(count, if is_by_name { 2 } else { 1 }, "{option}");
        let differences = spec.differences_from_example();
        assert!(differences.iter().all(|it| it == option), "{option}");
    }
}

#[test]
fn only_what_differs_from_the_defaults_is_stored() {
    let spec =
        parse("-p 8081:80 --memory 16384K --disk 0 --entrypoint= --restart on-failure").unwrap();
    let expected = json!({
        "network": { "port": ["8081:80"] },
        "process": { "entrypoint": [] },
        "resources": { "memory": "16M", "disk": "0" },
    });
    assert_eq!(stored(&spec), expected);
}

#[test]
fn docker_options_equal_their_native_spelling() {
    assert_eq!(
        parse("-d -e A=-d --env=B=2 -m 32m --cpus 0.29 --restart=unless-stopped -- -d --b=c"),
        parse("--env A=-d --env B=\"2\" --memory 32M --cpu 29% --restart always -- -d --b=c")
    );
    assert_eq!(
        parse("--health-interval 1m30s --health-cmd a --health-retries 2 --health-timeout 0s"),
        parse("--health exec:a,period=90s,failures=2")
    );
    assert_eq!(
        parse("-v /etc/localtime:/etc/localtime:ro"),
        parse("--localtime cluster")
    );
    assert_eq!(parse("--stop-timeout 90"), parse("--stop-timeout 1m30s"));
    assert_eq!(parse("--add-host a:::1"), parse("--add-host a=[::1]"));
}

#[test]
fn linux_options_mean_what_they_do_in_docker() {
    let linux = |line: &str| parse(line).unwrap().linux_options();
    for (line, capabilities) in [
        ("--cap-add net_admin --cap-drop CAP_CHOWN", 0xa804_35fa),
        ("--cap-add KILL --cap-drop ALL", 1 << 5),
        ("--cap-drop CHECKPOINT_RESTORE --cap-add ALL", !(1 << 40)),
    ] {
        assert_eq!(linux(line).capabilities(), capabilities, "{line}");
    }
    assert_eq!(linux("--shm-size 1.5gb").shm_bytes, 3 << 29);
    assert_eq!(
        ServiceSpec::default().linux_options(),
        rayos_init_protocol::LinuxOptions::default()
    );
}

#[test]
fn invalid_options_are_rejected() {
    let too_many = ["--group-add=1"; 129].join(" ");
    for line in [
        "--port 0",
        "--port",
        "--port 8081:web",
        "--port 8081:80 --expose 80",
        "--port=53/udp --port=53:54/udp",
        "--port=53/sctp",
        "--expose 80 --liveness tcp,port=81",
        "--liveness exec:,period=0s",
        "--liveness none",
        "--health /",
        "--health-interval 1s,delay=1s",
        "--connect db.example",
        "--env =1",
        "--memory 0",
        "--cpu 0",
        "--cpus none",
        "--cpu-rt-runtime 950000",
        "--cpu-rt-runtime 99us",
        "--cpu-rt-runtime 9ms --cpu-rt-period 10ms",
        "--cpu-rt-runtime 1ms --cpu-rt-period 0s",
        "--cpu-rt-period 2s",
        "--volume data",
        "--volume data:data",
        "--volume a:/a --volume b:/a",
        "--volume=a/../b:/a",
        "--volume=a//b:/a",
        "--volume=a:/a:rx",
        "--volume=/etc/localtime:/a",
        "--ip=127.0.0.1",
        "--network a --network b",
        "--network-alias=a/b",
        "--join a --join a",
        "--restart perhaps",
        "--node 0",
        "hello",
        "--tmpfs=/",
        "--tmpfs=/a:size=much",
        "--tmpfs=/a --volume=a:/a/",
        "--shm-size=0",
        "--ulimit=core=2:1",
        "--ulimit=nofile=-1",
        "--cap-add=FLY",
        "--sysctl=../../init=1",
        "--add-host=a:gateway",
        "--hostname=a/b",
        "--group-add=",
        "--read-only=false",
        "--stop-signal=65",
        "--stop-timeout=11m",
        "-- a\0",
        &too_many,
    ] {
        assert!(parse(line).is_err(), "{line}");
    }
}

/// Other parsers fill in fields without the shell's syntax, and could build a value that is read back as another one.
#[test]
fn a_value_that_could_not_be_stored_is_rejected() {
    let edits: [fn(&mut ServiceSpec); 4] = [
        |it| it.mounts.volumes[0].path = "/data:ro".into(),
        |it| it.mounts.volumes.push(VolumeMount::default()),
        |it| it.network.memberships[0].aliases[0] = "a,ip=10.0.0.1".into(),
        |it| it.health.liveness.as_mut().unwrap().action = ProbeAction::Http("/a,port=80".into()),
    ];
    for edit in edits {
        let mut spec = ServiceSpec::example();
        edit(&mut spec);
        assert!(spec.validate().is_err(), "{spec:?}");
    }
}

#[test]
fn only_limits_the_restart_policy_and_networks_change_in_place() {
    let old = parse("--memory 16M --shm-size 1M").unwrap();
    let can_become = |line: &str| old.can_become(&parse(line).unwrap());
    assert!(can_become("--cpu 5% --restart no --join a --shm-size 1M"));
    assert!(!can_become("--memory 16M --shm-size 2M"));
    assert!(!can_become("--memory 16M --shm-size 1M --env A=1"));
}

#[test]
fn a_reservation_keeps_its_share_in_a_short_period() {
    let reservation = |line: &str| parse(line).unwrap().resources.cpu_reservation();
    assert_eq!(reservation("--cpu-rt-period 5ms"), None);

    let slow = reservation("--cpu-rt-runtime 300000").unwrap();
    let fast = reservation("--cpu-rt-runtime 250us --cpu-rt-period 2000").unwrap();
    let tiny = reservation("--cpu-rt-runtime 100").unwrap();
    let micros = [slow, fast, tiny, slow.plus(fast)]
        .map(|it| [it.budget().as_micros(), it.period.as_micros()]);
    assert_eq!(
        micros,
        [[3000, 10_000], [260, 2000], [500, 10_000], [860, 2000]]
    );
}
