//! Compares the requests of `docker-compose create` with ours.
//!
//! What counts is not the JSON, but what the API's parsers make of it. That is written as a set of *facts*, one line
//! each. Compose sends variables, mounts, limits, hosts and links in a random order, so their order is no fact.

use super::load_with;
use crate::compose::{ComposeRequests, SERVICE_LABEL, translate};
use crate::containers::{COMPOSE_LABEL_PREFIX, ContainerConfig};
use crate::mounts::MountRequests;
use crate::networks::{NetworkRequest, NetworkingRequest};
use crate::ports::PortsRequest;
use crate::volumes::VolumeBackend;
use crate::{ApiError, json};
use rayos_compose::join_path;
use rayos_compose::model::{Located, MountSource};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, process, thread};

const HOME: &str = "/nonexistent";
/// Compose's labels that describe the client, its files or its own hash.
const CLIENT_LABELS: [&str; 4] = ["config-hash", "image", "project.config_files", "version"];

/// A request to create a container, a network or a volume.
struct Creation {
    kind: String,
    name: String,
    body: Value,
}

/// Returns the differences for `directory/compose.yaml`, or our errors if the file fails with Compose too.
pub(super) fn compare(directory: &Path) -> Result<Vec<String>, String> {
    let path = directory.to_str().unwrap();
    let ours = our_requests(directory);
    let theirs = record(directory, ours.as_ref().ok());
    let theirs = theirs.and_then(|it| facts(&it, path));

    match (ours, theirs) {
        (Ok(ours), Ok(theirs)) => {
            let ours = facts(&creations(&ours), path).unwrap();
            let extra = ours.difference(&theirs).map(|it| format!("+{it}"));
            let missing = theirs.difference(&ours).map(|it| format!("-{it}"));
            Ok(extra.chain(missing).collect())
        }
        (Err(why), Err(_)) => Err(why),
        (Err(why), Ok(_)) => Ok(vec![format!("only we refuse it: {why}")]),
        (Ok(_), Err(why)) => Ok(vec![format!("it fails only with Compose: {why}")]),
    }
}

fn our_requests(directory: &Path) -> Result<ComposeRequests, String> {
    let text = fs::read_to_string(directory.join("compose.yaml")).unwrap();
    let name = directory
        .file_name()
        .unwrap()
        .to_str()
        .unwrap()
        .to_lowercase();
    let (mut project, errors) = load_with(&text, &name, &|it| fs::read(directory.join(it)).ok());

    // Pretend that the images have been built, under the names that Compose gives them.
    let name = project.name.clone().unwrap_or_default().value;
    for service in project.services.iter_mut().filter(|it| it.build.is_some()) {
        let value = format!("{name}-{}", service.name);
        service.image.get_or_insert(Located {
            line: service.line,
            value,
        });
    }
    translate(project, errors, directory.to_str().unwrap()).map_err(|it| it.messages().join("; "))
}

fn id_of(container: &str) -> String {
    format!("id-of-container-{container}")
}

fn creations(requests: &ComposeRequests) -> Vec<Creation> {
    let mut all = Vec::new();
    let mut add = |kind: &str, name: &str, body| {
        all.push(Creation {
            kind: kind.into(),
            name: name.into(),
            body,
        })
    };
    for (kind, objects) in [
        ("networks", &requests.networks),
        ("volumes", &requests.volumes),
    ] {
        for object in objects {
            if let Some(body) = &object.body {
                add(kind, &object.name, body.clone());
            }
        }
    }

    let first_id = |name: &str| {
        let service = requests.services.iter().find(|it| it.name == name)?;
        Some(id_of(&service.container_name(1)))
    };
    for service in &requests.services {
        for number in 1..=service.replicas {
            let body = service.create_body(number, &service.image, &first_id);
            add("containers", &service.container_name(number), body);
        }
    }
    all
}

/// Returns the pinned Compose that `cargo xtask doctor` installs, or else that of the host.
fn compose_program() -> PathBuf {
    let target = env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into());
    let root = env::current_dir().unwrap().join("../..");
    let pinned = root
        .join(target)
        .join("xtask/docker-compose/bin/docker-compose");
    if pinned.exists() {
        pinned
    } else {
        "docker-compose".into()
    }
}

/// Runs Compose against a daemon that has every image, and the external objects of `ours`.
fn record(directory: &Path, ours: Option<&ComposeRequests>) -> Result<Vec<Creation>, String> {
    let unique = format!("rayos-{}-{:?}.sock", process::id(), thread::current().id());
    let socket = env::temp_dir().join(unique.replace(['(', ')'], ""));
    let listener = UnixListener::bind(&socket).unwrap();
    let objects = ours
        .iter()
        .flat_map(|it| it.networks.iter().chain(&it.volumes));
    let mut daemon = Daemon {
        external: objects
            .filter(|it| it.body.is_none())
            .map(|it| it.name.clone())
            .collect(),
        created: Vec::new(),
    };
    // The method `STOP` ends the thread.
    let server = thread::spawn(move || {
        for stream in listener.incoming() {
            if daemon.serve(&stream.unwrap()).is_none() {
                break;
            }
        }
        daemon.created
    });

    let output = Command::new(compose_program())
        .args(["-f", "compose.yaml", "create", "--no-build"])
        .current_dir(directory)
        .env_clear()
        .env("PATH", env::var_os("PATH").unwrap())
        .env("HOME", HOME)
        .env("DOCKER_HOST", format!("unix://{}", socket.display()))
        .output();
    UnixStream::connect(&socket)
        .unwrap()
        .write_all(b"STOP / HTTP/1.1\r\n\r\n")
        .unwrap();
    let created = server.join().unwrap();
    fs::remove_file(socket).unwrap();

    let output =
        output.expect("Compose is missing; run `cargo xtask doctor --install --for interop`");
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(created)
}

struct Daemon {
    external: Vec<String>,
    created: Vec<Creation>,
}

impl Daemon {
    /// Answers one request. Returns `None` if the request is to stop.
    fn serve(&mut self, mut stream: &UnixStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|it| !it.is_empty()));
        let length = head
            .iter()
            .find_map(|it| it.strip_prefix("Content-Length: "));
        let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        reader.read_exact(&mut body).unwrap();

        let first = head.first().map_or("", String::as_str);
        let (method, target) = match Vec::from_iter(first.split(' '))[..] {
            ["STOP", ..] => return None,
            [method, target, _] => (method, target),
            _ => return Some(()),
        };
        let answer = self.answer(target, json::parse(&body).unwrap());

        let status = if answer.is_some() {
            "200 OK"
        } else {
            "404 Not Found"
        };
        let mut text = answer
            .unwrap_or(json!({ "message": "not found" }))
            .to_string();
        if method == "HEAD" {
            text.clear();
        }
        let fields = "Api-Version: 1.47\r\nContent-Type: application/json\r\nConnection: close";
        // After an error, Compose does not wait for its other answers.
        let _ = write!(
            stream,
            "HTTP/1.1 {status}\r\n{fields}\r\nContent-Length: {}\r\n\r\n{text}",
            text.len()
        );
        Some(())
    }

    fn answer(&mut self, target: &str, body: Value) -> Option<Value> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let path = Vec::from_iter(path.trim_start_matches("/v1.47").split('/').skip(1));
        Some(match path[..] {
            ["_ping" | "info" | "version"] => json!({ "ApiVersion": "1.47" }),
            ["images", ..] => {
                json!({ "Id": "sha256:1", "Os": "linux", "Architecture": "amd64", "Config": {} })
            }
            ["networks"] => json!([]),
            ["volumes"] => json!({ "Volumes": [] }),
            ["containers", "json"] => self.list(query),
            ["containers", id, "json"] => {
                json!({ "Id": id, "Name": "/", "Config": {}, "State": {}, "NetworkSettings": {} })
            }
            [kind, "create"] => {
                let in_query = query.split('&').find_map(|it| it.strip_prefix("name="));
                let name = String::from(in_query.or(body["Name"].as_str())?);
                let answer = json!({ "Id": id_of(&name), "Name": name });
                self.created.push(Creation {
                    kind: kind.into(),
                    name,
                    body,
                });
                answer
            }
            [_, name] if self.external.iter().any(|it| it == name) => {
                json!({ "Id": name, "Name": name })
            }
            _ => return None,
        })
    }

    /// Lists the containers. The only filter that matters is that for a service.
    fn list(&self, query: &str) -> Value {
        let mut entries = Vec::new();
        for Creation { kind, name, body } in &self.created {
            let service = body["Labels"][SERVICE_LABEL].as_str().unwrap_or_default();
            let filter = format!("{SERVICE_LABEL}%3D{service}%22");
            if kind == "containers" && (query.contains(&filter) || !query.contains(SERVICE_LABEL)) {
                entries.push(json!({ "Id": id_of(name), "Names": [format!("/{name}")], "Labels": body["Labels"] }));
            }
        }
        entries.into()
    }
}

/// Fails if the API would refuse a request.
fn facts(creations: &[Creation], directory: &str) -> Result<BTreeSet<String>, String> {
    let mut all = BTreeSet::new();
    for Creation { kind, name, body } in creations {
        let own = match &**kind {
            "containers" => container_facts(body, directory),
            "networks" => NetworkRequest::parse(body)
                .map(|it| vec![format!("{} {:?}", it.is_internal, it.details)]),
            _ => volume_facts(body),
        };
        let own = own
            .map_err(|it| it.message)?
            .into_iter()
            .chain(label_facts(body));
        all.extend(own.map(|it| format!("{kind} {name}: {it}")));
    }
    Ok(all)
}

fn volume_facts(body: &Value) -> Result<Vec<String>, ApiError> {
    let options = json::pairs(body, "DriverOpts")?.into_iter().collect();
    let backend = VolumeBackend::parse(json::text(body, "Driver")?, &options)?;
    Ok(vec![format!("{backend:?}")])
}

fn label_facts(body: &Value) -> Vec<String> {
    let mut facts = Vec::new();
    for (key, value) in json::pairs(body, "Labels").unwrap() {
        match key.strip_prefix(COMPOSE_LABEL_PREFIX) {
            Some(own) if CLIENT_LABELS.contains(&own) => {}
            Some("depends_on") => {
                facts.extend(value.split(',').map(|it| format!("depends on {it}")))
            }
            _ => facts.push(format!("label {key}={value}")),
        }
    }
    facts
}

fn container_facts(body: &Value, directory: &str) -> Result<Vec<String>, ApiError> {
    let ContainerConfig {
        mut spec,
        requested,
        warnings,
    } = ContainerConfig::parse(body, &Value::Null)?;
    let mut facts = warnings;
    facts.append(&mut spec.process.environment);
    facts.extend(spec.resources.ulimits.drain(..).map(|it| format!("{it:?}")));
    facts.extend(
        spec.network
            .extra_hosts
            .drain(..)
            .map(|it| format!("{it:?}")),
    );
    facts.push(format!(
        "{:?} {}",
        requested.image,
        serde_json::to_string(&spec).unwrap()
    ));
    // A service without a policy gets one that differs from `no`.
    facts.push(format!(
        "restart {}",
        json::text(&body["HostConfig"]["RestartPolicy"], "Name")?
    ));

    let ports = PortsRequest::parse(body, &[])?;
    facts.push(format!(
        "{:?} {:?} {:?}",
        ports.exposed, ports.bindings, ports.loopback
    ));
    facts.extend(network_facts(body)?);
    facts.extend(mount_facts(body, directory)?);
    Ok(facts)
}

fn network_facts(body: &Value) -> Result<Vec<String>, ApiError> {
    let request = NetworkingRequest::parse(body)?;
    if request.mode == "host" {
        return Err(ApiError::bad_request("the host's network"));
    }

    let mut facts = vec![format!(
        "mode {} {:?}",
        request.mode,
        BTreeSet::from_iter(request.links)
    )];
    for it in request.endpoints {
        let links = BTreeSet::from_iter(it.links);
        facts.push(format!(
            "{} {:?} {:?} {links:?} {:?}",
            it.network, it.aliases, it.addresses, it.driver_options
        ));
    }
    Ok(facts)
}

fn mount_facts(body: &Value, directory: &str) -> Result<Vec<String>, ApiError> {
    let requests = MountRequests::parse(body)?;
    let sources = Vec::from_iter(
        requests
            .volumes_from
            .iter()
            .map(|it| (&it.container, it.is_read_only)),
    );
    let mut facts = vec![format!(
        "{:?} {sources:?} {:?}",
        requests.tmpfs, requests.declared_paths
    )];
    for mut request in requests.mounts {
        if let Some((what, _)) = request.mount.refusal() {
            return Err(ApiError::bad_request(what));
        }
        // Compose replaces `..` and `~` with paths of its computer.
        if let MountSource::Bind(path) = &mut request.mount.source {
            *path = join_path(
                directory,
                &path.replace("_parent", "..").replace("_home", HOME),
            );
        }
        facts.push(format!("{:?} {:?}", request.mount, request.labels));
    }
    Ok(facts)
}
