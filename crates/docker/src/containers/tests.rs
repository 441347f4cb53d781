//! Tests of the translation of containers.

use super::*;
use crate::{ApiError, Filters, RequestedSettings, json};
use rayos_service_spec::ServiceSpec;
use rayos_service_spec::lifecycle::RestartPolicy;
use serde_json::{Value, json};

fn value(text: &str) -> Value {
    json::parse(text.as_bytes()).unwrap()
}

fn parse(text: &str) -> Result<ContainerConfig, ApiError> {
    ContainerConfig::parse(&value(text), &Value::Null)
}

/// Returns the body of create that consists of what inspect shows for the example.
fn inspected_example() -> Value {
    let config = ContainerConfig::new(ServiceSpec::example(), RequestedSettings::default());
    let mut body = config.config_json(&Value::Null);
    body["HostConfig"] = config.host_config_json();
    body
}

/// The options of the example that `ContainerConfig` neither reads nor writes. The caller sets some of them from the
/// request's mounts, networks and ports.
const NOT_READ: &str = "--depends-on --docker-socket --exclusive --expose --fstab --internal --ip --join --lan --lan-ip \
    --localtime --log-age --loopback-port --mac-address --modules --network --network-alias --pod --port --project \
    --project-network --shared --tmpfs --volume";
/// The options that create reads from labels or from `LogConfig`, which inspect shows only as the client wrote them.
const NOT_WRITTEN: &str = "--bandwidth --bucket --connect --disk --gpus --group --handler --http-port --key-prefix \
    --liveness --log-size --metrics --node --placement --priority --readiness --scrape --secret --startup --tenant";

#[test]
fn create_reads_back_what_inspect_writes() {
    let config = ContainerConfig::parse(&inspected_example(), &Value::Null).unwrap();

    let mut missing = Vec::from_iter(NOT_READ.split(' ').chain(NOT_WRITTEN.split(' ')));
    missing.sort_unstable();
    assert_eq!(config.spec.differences_from_example(), missing);
    assert!(config.warnings.is_empty(), "{config:?}");
}

#[test]
fn labels_set_the_options_for_which_docker_has_no_field() {
    let mut body = inspected_example();
    body["HostConfig"]["LogConfig"]["Config"] = json!({ "max-size": "2m", "max-file": "3" });
    for (key, text) in [
        ("prometheus.io/scrape", "true"),
        ("prometheus.io/port", "81"),
        ("prometheus.io/path", "/stats"),
        ("rayos.bandwidth", "1000"),
        ("rayos.bucket.1", "photos"),
        ("rayos.bucket.2", "invoices"),
        ("rayos.connect.1", "db.example:5432"),
        ("rayos.connect.2", "[fd00::1]:80"),
        ("rayos.disk", "1G"),
        ("rayos.gpus", "1"),
        ("rayos.group", "shop-all"),
        ("rayos.handler", "cgi"),
        ("rayos.http-port", "81"),
        ("rayos.key-prefix.1", "shop:"),
        ("rayos.key-prefix.2", "cart:"),
        ("rayos.liveness", "/live,port=81,period=3s"),
        ("rayos.node", "2"),
        ("rayos.placement", "anti-affinity"),
        ("rayos.priority", "7"),
        ("rayos.readiness", "tcp,port=80"),
        ("rayos.scrape", "all"),
        ("rayos.secret.1", "key"),
        ("rayos.secret.2", "token:/etc/token"),
        ("rayos.startup", "exec:ready now,delay=2s"),
        ("rayos.tenant", "2"),
    ] {
        body["Labels"][key] = text.into();
    }

    let config = ContainerConfig::parse(&body, &Value::Null).unwrap();
    let missing = Vec::from_iter(NOT_READ.split(' '));
    assert_eq!(config.spec.differences_from_example(), missing);
}

#[test]
fn only_what_the_client_has_set_is_stored() {
    let body =
        r#"{"Image":"a","Tty":true,"AttachStdout":true,"HostConfig":{"CpuQuota":0,"Memory":9}}"#;
    let requested = parse(body).unwrap().requested;

    let stored = serde_json::to_value(&requested).unwrap();
    assert_eq!(
        stored,
        json!({ "image": "a", "spellings": { "AttachStdout": "true" } })
    );
    let read: RequestedSettings = serde_json::from_value(stored).unwrap();
    assert_eq!(read, requested);
}

#[test]
fn the_defaults_of_clients_give_no_setting_and_no_warning() {
    let config = parse(
        r#"{"Hostname":"","Tty":false,"Env":null,"Cmd":null,"Entrypoint":null,"Volumes":{},"Future":0,
        "HostConfig":{"LogConfig":{"Type":"","Config":{}},"RestartPolicy":{"Name":"","MaximumRetryCount":0},
        "ConsoleSize":[24,80],"Dns":[],"ShmSize":0,"MemorySwappiness":-1,"OomKillDisable":false,"PidsLimit":0,
        "Ulimits":[],"IOMaximumIOps":0,"NetworkMode":"default","Runtime":"io.containerd.wasmtime.v1"}}"#,
    )
    .unwrap();
    assert_eq!(config.spec, parse("{}").unwrap().spec);
    assert_eq!(config.spec.lifecycle.restart, RestartPolicy::Never);
    assert!(config.warnings.is_empty(), "{config:?}");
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
        Vec::from_iter(config.requested.spellings.keys()),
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
        config.spec.lifecycle.restart = RestartPolicy::parse(policy).unwrap();
        assert_eq!(config.host_config_json()["RestartPolicy"]["Name"], shown);
    }
}

#[test]
fn a_field_without_effect_is_refused_or_warned_about() {
    for (field, is_refused, text) in [
        (r#""PidMode":"host""#, true, "virtual machines"),
        (r#""Devices":[{}]"#, true, "no device"),
        (r#""SecurityOpt":["seccomp={}"]"#, true, "not supported"),
        (r#""LogConfig":{"Type":"a"}"#, true, "no log driver"),
        (r#""Memory":-2"#, true, "invalid --memory"),
        (r#""CapAdd":["FLY"]"#, true, "invalid --cap-add"),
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
        assert_eq!(config.spec.resources.log_bytes, Some(bytes));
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
fn an_update_changes_only_what_it_names() {
    let old = parse(
        r#"{"HostConfig":{"Memory":9,"MemoryReservation":8,"NanoCpus":333000000,"PidsLimit":5,
        "RestartPolicy":{"Name":"always"}}}"#,
    )
    .unwrap();
    let mut expected = old.spec.clone();
    expected.resources.memory_bytes = Some(10);
    expected.resources.pids_limit = None;

    let body = value(
        r#"{"Memory":10,"MemoryReservation":8,"NanoCpus":0,"PidsLimit":-1,"RestartPolicy":{"Name":""}}"#,
    );
    let new = old.into_updated(&body).unwrap();
    assert_eq!(new.spec, expected);
    assert_eq!(new.host_config_json()["NanoCpus"], 333_000_000);
}

#[test]
fn an_update_refuses_what_cannot_change_in_place() {
    for (body, message) in [
        (
            json!({"CapAdd": ["ALL"]}),
            "cannot change --cap-add; create",
        ),
        (
            json!({"MemoryReservation": 8}),
            "cannot change --memory-res",
        ),
        (json!({"Memory": i64::MAX}), "invalid --memory"),
    ] {
        let error = parse("{}").unwrap().into_updated(&body).unwrap_err();
        assert_eq!(error.status, crate::StatusCode::BAD_REQUEST);
        assert!(error.message.starts_with(message), "{error:?}");
    }
}

#[test]
fn labels_name_only_some_options() {
    let labelled = |key: &str, text: &str| parse(&json!({"Labels": {key: text}}).to_string());
    assert!(labelled("rayos.project", "other").is_err());

    let scrape = |text: &str| {
        labelled("prometheus.io/scrape", text)
            .unwrap()
            .spec
            .network
            .metrics
    };
    assert_eq!(scrape("true").unwrap().to_string(), "80/metrics");
    assert_eq!(scrape("false"), None);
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
    assert_eq!(config.spec.resources.cpu_percent(), Some(25));
    assert_eq!(config.host_config_json()["CpuQuota"], 25000);
    assert_eq!(config.host_config_json()["NanoCpus"], 0);
    let update = config.into_updated(&json!({"CpuPeriod": 50000})).unwrap();
    assert_eq!(update.spec.resources.cpu_percent(), Some(50));
    let lifted = update.into_updated(&json!({"CpuQuota": -1})).unwrap();
    assert_eq!(lifted.spec.resources.cpu, None);
}

#[test]
fn an_update_changes_or_removes_a_reservation() {
    let body = r#"{"HostConfig":{"CpuRealtimeRuntime":500,"CpuRealtimePeriod":1000}}"#;
    let config = parse(body).unwrap();
    assert_eq!(config.spec.resources.real_time_percent(), 50);
    assert_eq!(config.host_config_json()["CpuRealtimeRuntime"], 500);

    let longer = json!({"CpuRealtimeRuntime": 0, "CpuRealtimePeriod": 5000});
    let update = config.into_updated(&longer).unwrap();
    assert_eq!(update.spec.resources.real_time_percent(), 10);
    let removed = update
        .into_updated(&json!({"CpuRealtimeRuntime": -1}))
        .unwrap();
    assert_eq!(removed.spec.resources.cpu_reservation(), None);
}
