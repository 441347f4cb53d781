//! Compares other people's projects with `docker-compose config`.
//!
//! `COMPOSE_CORPUS` names a directory with `NAME/compose.yaml`. The test also prints what RayOS refuses in them.

use super::load_with;
use crate::model::{
    ByName, Declaration, FileMount, HealthTest, Healthcheck, Located, Mount, MountSource,
    OtherKeys, Port, Project, Service, StartCondition,
};
use crate::{check_support, scalars};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

const HOME: &str = "/nonexistent";

#[test]
#[ignore = "it needs docker-compose and other people's files"]
fn projects_equal_what_docker_compose_prints() {
    let corpus = env::var_os("COMPOSE_CORPUS").expect("set COMPOSE_CORPUS");
    let entries = fs::read_dir(corpus).unwrap();
    let directories =
        BTreeSet::from_iter(entries.map(|it| it.unwrap().path().canonicalize().unwrap()));
    assert!(!directories.is_empty());

    let mut differences = Vec::new();
    for directory in &directories {
        let name = directory.file_name().unwrap().to_str().unwrap();
        let text = fs::read_to_string(directory.join("compose.yaml")).unwrap();
        let (mut project, mut errors) = load_with(&text, &name.to_lowercase(), |path| {
            fs::read(directory.join(path)).ok()
        });

        match (docker_config(directory), errors.is_empty()) {
            (Ok(expected), true) => {
                let ours = flatten(&project_json(&project, directory), false);
                let theirs = flatten(&expected, true);
                differences.extend(ours.difference(&theirs).map(|it| format!("{name}: +{it}")));
                differences.extend(theirs.difference(&ours).map(|it| format!("{name}: -{it}")));
            }
            (Err(_), false) => println!("{name}: invalid for Docker, too"),
            (result, _) => {
                differences.push(format!("{name}: {errors:?}, Docker: {:?}", result.err()))
            }
        }

        project.services.iter_mut().for_each(|it| it.build = None);
        check_support(&mut project, &mut errors);
        let messages = errors.messages();
        let reasons = messages.iter().filter_map(|it| it.split([':', ';']).nth(1));
        println!("{name}: {:?}", BTreeSet::from_iter(reasons.map(str::trim)));
    }

    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn docker_config(directory: &Path) -> Result<Value, String> {
    let output = Command::new("docker-compose")
        .args(["-f", "compose.yaml", "config", "--format", "json"])
        .current_dir(directory)
        .env_clear()
        .env("PATH", env::var_os("PATH").unwrap())
        .env("HOME", HOME)
        .output()
        .unwrap();
    serde_json::from_slice(&output.stdout)
        .map_err(|_| String::from_utf8_lossy(&output.stderr).into())
}

/// Returns a line `PATH=VALUE` for each scalar that is not null or false.
fn flatten(root: &Value, is_from_docker: bool) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let mut pending = vec![(String::new(), root)];
    while let Some((path, value)) = pending.pop() {
        match value {
            Value::Null | Value::Bool(false) => {}
            Value::Array(items) if items.len() == 1 => pending.push((path, &items[0])),
            Value::Array(items) => pending.extend(
                (0..)
                    .zip(items)
                    .map(|(index, it)| (format!("{path}.{index}"), it)),
            ),
            Value::Object(entries) => {
                if path.starts_with(".services.") && path.ends_with(".networks") {
                    lines.extend(entries.keys().map(|key| format!("{path}={key}")));
                }
                pending.extend(
                    entries
                        .iter()
                        .map(|(key, it)| (format!("{path}.{key}"), it)),
                );
            }
            Value::Number(limit) if path.rsplit('.').nth(1) == Some("ulimits") => {
                lines.extend(["soft", "hard"].map(|it| format!("{path}.{it}={limit}")))
            }
            Value::String(text) if is_from_docker => {
                lines.extend(canonical_line(&path, &text.replace("$$", "$")))
            }
            Value::String(text) => lines.extend(canonical_line(&path, text)),
            other => lines.extend(canonical_line(&path, &other.to_string())),
        }
    }
    lines
}

/// Removes the differences that the model does not keep.
fn canonical_line(path: &str, value: &str) -> Option<String> {
    let path = path
        .replace("deploy.resources.limits.memory", "mem_limit")
        .replace("deploy.resources.reservations.memory", "mem_reservation")
        .replace("deploy.resources.limits.pids", "pids_limit")
        .replace("deploy.resources.limits.cpus", "cpus");
    let keys = Vec::from_iter(path.split('.').skip(1));
    match keys[..] {
        _ if path.contains(".x-") => None,
        [_, _, "build" | "labels" | "links" | "ipam", ..]
        | [_, _, "volumes", .., "bind", _]
        | [_, _, "ports", .., "mode" | "name" | "app_protocol"]
        | [_, _, "depends_on", _, "restart"] => None,
        [_, _, "stop_grace_period"]
        | [
            _,
            _,
            "healthcheck",
            "interval" | "timeout" | "start_period" | "start_interval",
        ] => Some(format!("{path}={:?}", scalars::duration(value).unwrap())),
        [_, _, "volumes", .., "source"] => {
            Some(format!("{path}={}", scalars::join_path("", value)))
        }
        [_, _, "cpus"] => Some(format!("{path}={}", value.parse::<f32>().unwrap())),
        _ => Some(format!("{path}={value}")),
    }
}

fn one<T>(field: &Option<Located<T>>) -> Option<&T> {
    field.as_ref().map(|it| &it.value)
}

fn list<T, U: Into<Value>>(items: &[Located<T>], convert: impl Fn(&T) -> U) -> Value {
    items.iter().map(|it| convert(&it.value)).collect()
}

fn map<T, U: Into<Value>>(items: &ByName<T>, convert: impl Fn(&T) -> U) -> Value {
    items
        .iter()
        .map(|(name, it)| (name, convert(&it.value)))
        .collect()
}

fn with_other(mut json: Value, other: &OtherKeys) -> Value {
    for (path, values) in other.iter().filter(|(_, it)| it.value != ["false"]) {
        json[path] = json!(values.value);
    }
    json
}

fn absolute(directory: &Path, path: &str) -> String {
    scalars::join_path(directory.to_str().unwrap(), &path.replace('~', HOME))
}

fn span(duration: Option<Duration>) -> Option<String> {
    duration.map(|it| format!("{}ns", it.as_nanos()))
}

/// Like Docker, leaves out the declarations that no service uses.
fn project_json(project: &Project, directory: &Path) -> Value {
    let project_name = one(&project.name).unwrap();
    let mut json = json!({ "name": project_name });

    let mut declare = |section: &str, all: &ByName<Declaration>, key: &str| {
        let implicit = Declaration::default();
        let declared = all.get(key).map_or(&implicit, |it| &it.value);
        let fields = json!({
            "name": declared.name.clone().unwrap_or(format!("{project_name}_{key}")),
            "external": declared.is_external,
            "internal": declared.is_internal,
            "file": declared.file.as_ref().map(|it| absolute(directory, it)),
        });
        json[section][key] = with_other(fields, &declared.other);
    };

    let mut services = BTreeMap::new();
    for service in &project.services {
        services.insert(&service.name, service_json(service, directory));
        for name in service.networks.keys() {
            declare("networks", &project.networks, name);
        }
        for mount in &service.volumes {
            if let MountSource::Volume(name) = &mount.value.source {
                declare("volumes", &project.volumes, name);
            }
        }
        for mount in &service.secrets {
            declare("secrets", &project.secrets, &mount.value.source);
        }
        for mount in &service.configs {
            declare("configs", &project.configs, &mount.value.source);
        }
    }

    json["services"] = json!(services);
    json
}

fn service_json(service: &Service, directory: &Path) -> Value {
    let file_json = |it: &FileMount| json!({ "source": it.source, "target": it.target });
    let hosts = service
        .extra_hosts
        .iter()
        .flat_map(|(name, addresses)| addresses.value.iter().map(move |it| format!("{name}={it}")));

    let json = json!({
        "image": one(&service.image),
        "profiles": list(&service.profiles, String::clone),
        "command": one(&service.command),
        "entrypoint": one(&service.entrypoint),
        "environment": map(&service.environment, String::clone),
        "user": one(&service.user),
        "working_dir": one(&service.working_dir),
        "container_name": one(&service.container_name),
        "hostname": one(&service.hostname),
        "restart": one(&service.restart),
        "stop_signal": one(&service.stop_signal),
        "stop_grace_period": span(one(&service.stop_grace_period).copied()),
        "healthcheck": one(&service.healthcheck).map(healthcheck_json),
        "depends_on": map(&service.depends_on, |it| json!({
            "required": !it.is_optional,
            "condition": match it.condition {
                StartCondition::Started => "service_started",
                StartCondition::Healthy => "service_healthy",
                StartCondition::Completed => "service_completed_successfully",
            },
        })),
        "ports": list(&service.ports, port_json),
        "expose": list(&service.expose, |it| it.target),
        "network_mode": one(&service.network_mode),
        "networks": map(&service.networks, |network| json!({
            "aliases": network.aliases,
            "ipv4_address": network.addresses.iter().find(|it| it.is_ipv4()),
            "ipv6_address": network.addresses.iter().find(|it| it.is_ipv6()),
        })),
        "extra_hosts": Vec::from_iter(hosts),
        "volumes": list(&service.volumes, |it| mount_json(it, directory)),
        "tmpfs": list(&service.tmpfs, String::clone),
        "secrets": list(&service.secrets, file_json),
        "configs": list(&service.configs, file_json),
        "mem_limit": one(&service.mem_limit),
        "mem_reservation": one(&service.mem_reservation),
        "pids_limit": one(&service.pids_limit),
        "cpus": one(&service.cpus),
        "shm_size": one(&service.shm_size),
        "ulimits": map(&service.ulimits, |it| json!({ "soft": it.soft, "hard": it.hard })),
        "sysctls": map(&service.sysctls, String::clone),
        "external_links": list(&service.external_links, String::clone),
        "volumes_from": list(&service.volumes_from, String::clone),
        "cap_add": list(&service.cap_add, String::clone),
        "cap_drop": list(&service.cap_drop, String::clone),
        "group_add": list(&service.group_add, String::clone),
        "security_opt": list(&service.security_opt, String::clone),
        "pull_policy": one(&service.pull_policy),
        "init": one(&service.init),
        "tty": one(&service.tty),
        "stdin_open": one(&service.stdin_open),
        "read_only": one(&service.read_only),
    });
    with_other(json, &service.other)
}

fn healthcheck_json(check: &Healthcheck) -> Value {
    let test = check.test.as_ref().map(|test| match test {
        HealthTest::Text(text) => json!(["CMD-SHELL", text]),
        HealthTest::Command(words) => json!([&["CMD".into()], &words[..]].concat()),
        HealthTest::Shell(words) => json!([&["CMD-SHELL".into()], &words[..]].concat()),
    });
    json!({
        "test": test,
        "disable": check.is_disabled,
        "interval": span(check.interval),
        "timeout": span(check.timeout),
        "start_period": span(check.start_period),
        "start_interval": span(check.start_interval),
        "retries": check.retries,
    })
}

fn port_json(port: &Port) -> Value {
    let published = port.published.as_ref().map(|it| match it.len() {
        1 => it.start().to_string(),
        _ => format!("{}-{}", it.start(), it.end()),
    });
    let protocol = if port.is_udp { "udp" } else { "tcp" };
    json!({ "host_ip": port.host_ip, "published": published, "target": port.target, "protocol": protocol })
}

fn mount_json(mount: &Mount, directory: &Path) -> Value {
    let mut json = match &mount.source {
        MountSource::Volume(name) => json!({ "type": "volume", "source": name }),
        MountSource::Anonymous => json!({ "type": "volume" }),
        MountSource::Bind(path) => json!({ "type": "bind", "source": absolute(directory, path) }),
        MountSource::Tmpfs { size, mode } => {
            json!({ "type": "tmpfs", "tmpfs": { "size": size, "mode": mode } })
        }
    };
    json["target"] = json!(mount.target);
    json["read_only"] = json!(mount.is_read_only);
    json
}
