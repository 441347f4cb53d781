//! Tests of the translation of containers.

use super::*;
use crate::{ApiError, Filters, json};
use serde_json::{Value, json};

fn value(text: &str) -> Value {
    json::parse(text.as_bytes()).unwrap()
}

fn parse(text: &str) -> Result<ContainerConfig, ApiError> {
    ContainerConfig::parse(&value(text), &Value::Null)
}

fn options(config: &ContainerConfig) -> Vec<String> {
    let options = config.options.iter();
    options
        .map(|(name, value)| format!("{name} {value}"))
        .collect()
}

#[test]
fn the_defaults_of_clients_give_no_option_and_no_warning() {
    let config = parse(
        r#"{"Hostname":"","Tty":false,"Env":null,"Cmd":null,"Entrypoint":null,"Volumes":{},"Future":0,
        "HostConfig":{"LogConfig":{"Type":"","Config":{}},"RestartPolicy":{"Name":"","MaximumRetryCount":0},
        "ConsoleSize":[24,80],"Dns":[],"ShmSize":0,"MemorySwappiness":-1,"OomKillDisable":false,"PidsLimit":0,
        "Ulimits":[],"IOMaximumIOps":0,"NetworkMode":"default","Runtime":"io.containerd.wasmtime.v1"}}"#,
    )
    .unwrap();
    assert!(
        config.options.is_empty() && config.warnings.is_empty(),
        "{config:?}"
    );
}

#[test]
fn fields_come_back_as_they_were_given_and_only_other_spellings_are_stored() {
    let body = value(
        r#"{"Cmd":["","-x"],"Entrypoint":["a b","it's",""],"Env":["A=\"1\"","B"],"StopTimeout":0,"Tty":true,
        "Healthcheck":{"Test":["CMD-SHELL","a,failures=1"],"Interval":2000000000,"Retries":4},
        "HostConfig":{"Memory":7000001,"NanoCpus":333000000,"Sysctls":{"a.b":"1"},"CapAdd":["kill"],
        "RestartPolicy":{"Name":"unless-stopped","MaximumRetryCount":0},"SecurityOpt":["no-new-privileges"],
        "Ulimits":[{"Name":"memlock","Soft":-1,"Hard":-1}]}}"#,
    );
    let config = ContainerConfig::parse(&body, &Value::Null).unwrap();
    for (given, shown) in [
        (&body, config.config_json(&Value::Null)),
        (&body["HostConfig"], config.host_config_json()),
    ] {
        for (name, field) in given.as_object().unwrap() {
            assert!(
                name == "HostConfig" || shown[name] == *field,
                "{name}: {shown}"
            );
        }
    }
    assert_eq!(
        Vec::from_iter(config.annotations.keys()),
        ["Env", "NanoCpus", "RestartPolicy"]
    );
}

#[test]
fn a_spelling_does_not_hide_a_change_in_the_shell() {
    let mut config =
        parse(r#"{"HostConfig":{"RestartPolicy":{"Name":"unless-stopped"}}}"#).unwrap();
    for (policy, shown) in [
        ("always", "unless-stopped"),
        ("never", "no"),
        ("on-node-failure", "no"),
    ] {
        config.options[0].1 = policy.into();
        assert_eq!(config.host_config_json()["RestartPolicy"]["Name"], shown);
    }
}

#[test]
fn a_field_without_effect_is_refused_or_warned_about() {
    for (field, is_refused, text) in [
        (r#""privileged":true"#, true, "cap_add"),
        (r#""PidMode":"host""#, true, "virtual machines"),
        (r#""Devices":[{}]"#, true, "no device"),
        (r#""SecurityOpt":["seccomp={}"]"#, true, "not supported"),
        (r#""LogConfig":{"Type":"a"}"#, true, "no log driver"),
        (r#""CpuShares":"a""#, true, "wrong type"),
        (r#""CpuShares":2"#, false, "--cpus"),
        (r#""Future":1"#, false, "unknown"),
    ] {
        let result = parse(&format!(r#"{{"HostConfig":{{{field}}}}}"#));
        assert_eq!(result.is_err(), is_refused, "{field}");
        let message = result.map_or_else(|error| error.message, |it| it.warnings.concat());
        assert!(message.contains(text), "{message}");
    }
}

#[test]
fn a_log_config_sets_the_size_of_the_log() {
    for (log, bytes) in [
        (r#"{"Type":"none"}"#, 0),
        (r#"{"Config":{"max-size":"1m","max-file":"3"}}"#, 3 << 20),
        (r#"{"Type":"local","Config":{"max-size":"1m"}}"#, 5 << 20),
    ] {
        let config = parse(&format!(r#"{{"HostConfig":{{"LogConfig":{log}}}}}"#)).unwrap();
        assert_eq!(options(&config), [format!("--log-size {bytes}")]);
    }
}

#[test]
fn a_container_inherits_from_its_image() {
    let image =
        value(r#"{"Entrypoint":["e"],"Cmd":["c"],"Env":["A=1","B=1"],"Labels":{"a":"1","b":"1"}}"#);
    for (body, command) in [
        ("{}", "e c"),
        (r#"{"Cmd":"x"}"#, "e x"),
        (r#"{"Entrypoint":["x"]}"#, "x"),
        (r#"{"Entrypoint":[]}"#, "c"),
        (r#"{"Entrypoint":[""]}"#, ""),
    ] {
        let config = ContainerConfig::parse(&value(body), &image).unwrap();
        assert_eq!(config.command(&image).join(" "), command);
    }
    let shown = parse(r#"{"Env":["B=2"]}"#).unwrap().config_json(&image);
    assert_eq!(shown["Env"], json!(["B=2", "A=1"]));
    assert_eq!(shown["Cmd"], json!(["c"]));
    let labels = merged_labels(&json!({"Labels": {"b": "2"}}), &image).unwrap();
    assert_eq!(Vec::from_iter(labels.values()), ["1", "2"]);
    let built = json!({"Labels": {"com.docker.compose.project": "shop"}});
    assert!(merged_labels(&Value::Null, &built).unwrap().is_empty());
}

#[test]
fn redaction_also_hides_spellings() {
    let mut config = parse(
        r#"{"Env":["A=key","B"],"Cmd":["key"],"Entrypoint":["key"],"Healthcheck":{"Test":["CMD","/bin/sh","-c","key"]},
        "HostConfig":{"LogConfig":{"Config":{"token":"key"}}}}"#,
    )
    .unwrap();
    config.redact();
    let shown = json!([config.config_json(&Value::Null), config.host_config_json()]);
    assert!(!shown.to_string().contains("key"), "{shown}");
}

#[test]
fn an_update_has_only_the_options_that_change() {
    let old = parse(
        r#"{"HostConfig":{"Memory":9,"MemoryReservation":8,"NanoCpus":333000000,"PidsLimit":5}}"#,
    );
    let body = value(
        r#"{"Memory":10,"MemoryReservation":8,"NanoCpus":0,"PidsLimit":-1,"RestartPolicy":{"Name":""}}"#,
    );
    let update = old.unwrap().into_update(&body).unwrap();
    assert_eq!(options(&update), ["--memory 10", "--pids-limit -1"]);
    assert!(update.annotations.contains_key("NanoCpus"));
}

#[test]
fn labels_name_only_some_options() {
    let body = |key: &str, text: &str| json!({"Labels": {key: text}});
    assert_eq!(
        label_options(&body("rayos.connect.db", "db:1")).unwrap()[0].0,
        "--connect"
    );
    assert!(label_options(&body("rayos.project", "other")).is_err());
    let scrape = |text: &str| label_options(&body("prometheus.io/scrape", text)).unwrap();
    assert_eq!(scrape("true")[0].1, "80/metrics");
    assert!(scrape("false").is_empty());
}

#[test]
fn each_filter_selects_containers() {
    let entry = value(
        r#"{"Id":"abc","Names":["/web"],"State":"exited","Labels":{"a":"1"},"Mounts":[{"Name":"data"}],
        "Ports":[{"PrivatePort":80,"PublicPort":8081,"Type":"tcp"}],"NetworkSettings":{"Networks":{"lan":{}}}}"#,
    );
    for (name, right, wrong) in [
        ("id", "ab", "bc"),
        ("name", "^web$", "^eb"),
        ("name", "^/web$", "db"),
        ("label", "a=1", "a=2"),
        ("status", "exited", "running"),
        ("exited", "3", "0"),
        ("health", "none", "healthy"),
        ("volume", "data", "dat"),
        ("network", "lan", "wan"),
        ("publish", "8000-9000", "80"),
        ("expose", "80/tcp", "80/udp"),
    ] {
        let results = [right, wrong].map(|text| {
            let filters = Filters::parse(&json!({name: [text]}).to_string(), LIST_FILTERS).unwrap();
            check_filters(&filters).unwrap();
            is_listed(&filters, &entry, 3, None)
        });
        assert_eq!(results, [true, false], "{name}");
    }
}

#[test]
fn the_status_has_the_age_and_the_health() {
    assert_eq!(
        status_text("running", 0, Some("healthy"), Some(200)),
        "Up 3 minutes (healthy)"
    );
    assert_eq!(
        status_text("exited", 7, None, Some(1)),
        "Exited (7) 1 second ago"
    );
}

#[test]
fn a_cpu_quota_is_a_share_of_its_period() {
    let config = parse(r#"{"HostConfig":{"CpuQuota":25000}}"#).unwrap();
    assert_eq!(options(&config), ["--cpu 25%"]);
    assert_eq!(config.host_config_json()["CpuQuota"], 25000);
    assert_eq!(config.host_config_json()["NanoCpus"], 0);
    let update = config.into_update(&json!({"CpuPeriod": 50000})).unwrap();
    assert_eq!(options(&update), ["--cpu 50%"]);
    let lifted = update.into_update(&json!({"CpuQuota": -1})).unwrap();
    assert_eq!(options(&lifted), ["--cpu none"]);
}
