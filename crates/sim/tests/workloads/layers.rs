//! Tests how the layers of Linux images reach the nodes, and leave them.
//!
//! The simulator has no virtual machines, so nothing is unpacked.

mod pulls;

use rayos_base::caller::Caller;
use rayos_base::digest::{Hex, sha256};
use rayos_base::time::{Duration, Instant};
use rayos_kernel::registry::Lookup;
use rayos_kernel::security::users::Authenticator;
use rayos_kernel::storage::Storage;
use rayos_sim::framed::{Answer, Decoder};
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{Host, Settings, World};
use rayos_volumes::VolumeOwner;
use serde_json::{Value, json};
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{Socket, SocketBuffer};
use std::collections::BTreeMap;

use crate::api::docker_client::DockerClient;
use crate::assert_contains;

const WITHIN: Duration = Duration::from_secs(600);
const TLS_HANDSHAKE: char = '\x16';
const CONFIG: &[u8] = br#"{"os":"linux","architecture":"amd64"}"#;
pub(super) const REGISTRY: &str = "10.77.0.100:5000";
const CDN: &str = "10.77.0.101:5000";
/// Redirects all requests of the registry's API to `REGISTRY`.
const GATEWAY: &str = CDN;
const CHALLENGE: &str = "401 Unauthorized\r\nWWW-Authenticate: Bearer realm=\"http://10.77.0.100:5000/token\",service=\"hub\",scope=\"repository:app:pull\"";

/// Stands in for Docker Hub: a registry, its token server, and the host to which it redirects for blobs.
pub(super) struct Hub {
    pub peer: Peer,
    listeners: Vec<SocketHandle>,
    /// Manifests by their tags, and blobs by their digests.
    pub files: BTreeMap<String, Vec<u8>>,
    cdn_requests: Vec<String>,
    /// A connection breaks after this much of a body.
    body_bytes_max: usize,
    pub is_private: bool,
    /// A request for a range gets the whole file, and ends the breaking of connections.
    ignores_range: bool,
    /// Every third request gets the next of these, round and round.
    faults: Vec<Fault>,
    /// The first line of each request.
    requests: Vec<String>,
    /// Until then, no request is answered.
    busy_until: Instant,
}

#[derive(Clone, Copy)]
enum Fault {
    Status(&'static str),
    Reset,
    HalfBody,
    NotHttp,
    /// The connection stays open, and gets no answer.
    Silence,
}

pub(super) fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", Hex(&sha256(&[bytes])))
}

pub(super) fn descriptor(bytes: &[u8]) -> Value {
    json!({"mediaType": "v1.tar", "digest": digest(bytes), "size": bytes.len()})
}

fn manifest(layers: &[&[u8]]) -> Vec<u8> {
    let layers = Vec::from_iter(layers.iter().copied().map(descriptor));
    json!({"config": descriptor(CONFIG), "layers": layers})
        .to_string()
        .into()
}

/// It is longer than a request to the pool.
fn large_layer() -> Vec<u8> {
    (0..150_000).map(|at| (at % 251) as u8).collect()
}

impl Hub {
    pub(super) fn push(&mut self, tag: &str, layers: &[&[u8]]) {
        self.files.insert(tag.into(), manifest(layers));
        for blob in layers.iter().copied().chain([CONFIG]) {
            self.files.insert(digest(blob), blob.into());
        }
    }

    /// Returns the status with any headers, and the body.
    fn answer(&mut self, request: &str) -> (String, Vec<u8>) {
        let path = request.split(' ').nth(1).unwrap();
        let name = path.rsplit('/').next().unwrap();

        if request.contains(&format!("Host: {GATEWAY}")) && path.starts_with("/v2/") {
            assert!(!request.contains("Authorization"), "{request}");
            assert_contains(request, "Docker-Client");
            let status = format!("307 Temporary Redirect\r\nLocation: http://{REGISTRY}{path}");
            (status, Vec::new())
        } else if path == "/token?service=hub&scope=repository:app:pull" {
            // The login `a:c`.
            if request.contains("Authorization: Basic YTpj") {
                return ("401 Unauthorized".into(), Vec::new());
            }
            assert_eq!(
                request.contains("Authorization: Basic YTpi"),
                self.is_private
            );
            (
                "200 OK\r\nContent-Type: application/json".into(),
                br#"{"token":"sesame"}"#.into(),
            )
        } else if path.starts_with("/cdn/") {
            assert!(!request.contains("Authorization"), "{request}");
            self.cdn_requests.push(name.into());

            let Some((_, range)) = request.split_once("Range: bytes=") else {
                return ("200 OK".into(), self.files[name].clone());
            };
            if self.ignores_range {
                self.body_bytes_max = usize::MAX;
                return ("200 OK".into(), self.files[name].clone());
            }
            let offset: usize = range.split('-').next().unwrap().parse().unwrap();
            (
                "206 Partial Content".into(),
                self.files[name][offset..].into(),
            )
        } else if name == "redirect" {
            (
                "302 Found\r\nLocation: http://127.0.0.1/".into(),
                Vec::new(),
            )
        } else if name == "realm" {
            (CHALLENGE.replace(REGISTRY, "127.0.0.1"), Vec::new())
        } else if !request.contains("Authorization: Bearer sesame") {
            (CHALLENGE.into(), Vec::new())
        } else if path == "/v2/" {
            ("200 OK".into(), b"{}".into())
        } else if path.contains("/blobs/") {
            (
                format!("307 Temporary Redirect\r\nLocation: http://{CDN}/cdn/{name}"),
                Vec::new(),
            )
        } else if let Some(manifest) = self.files.get(name) {
            let status = format!("200 OK\r\nDocker-Content-Digest: {}", digest(manifest));
            (status, manifest.clone())
        } else {
            ("404 Not Found".into(), Vec::new())
        }
    }

    fn request_count(&self, layer: &[u8]) -> usize {
        let name = digest(layer);
        self.cdn_requests.iter().filter(|it| **it == name).count()
    }

    fn pull(&mut self, world: &mut World, tag: &str) -> String {
        self.exec(
            world,
            &format!("containers pull {REGISTRY}/app:{tag} app:{tag} --login hub"),
        )
    }

    /// Sends requests of the Docker API at once, with the login `a:b`, and waits until each answer has `part`.
    #[track_caller]
    fn docker(&mut self, world: &mut World, lines: &[String], part: &str) -> String {
        let auth = rayos_http::websocket::encode_base64(br#"{"username":"a","password":"b"}"#);
        let mut clients = Vec::new();
        for line in lines {
            let client = DockerClient::connect(world, 0);
            client.write(
                world,
                format!("{line} HTTP/1.1\r\nX-Registry-Auth: {auth}\r\n\r\n").as_bytes(),
            );
            clients.push(client);
        }
        let outputs = clients.iter().map(|it| self.wait_for(world, it, part));
        outputs.collect()
    }

    /// Answers until the client has got `part`.
    #[track_caller]
    fn wait_for(&mut self, world: &mut World, client: &DockerClient, part: &str) -> String {
        let output = || String::from_utf8(client.pipe.borrow().output.clone().into()).unwrap();
        world.run_with_host(self, WITHIN, |_, _| output().contains(part));
        let text = output();
        assert_contains(&text, part);
        client.pipe.borrow_mut().output.clear();
        text
    }

    fn exec(&mut self, world: &mut World, line: &str) -> String {
        self.run_command(world, line).text
    }

    /// Runs a command on the first node. The hub answers only meanwhile.
    pub fn run_command(&mut self, world: &mut World, line: &str) -> Answer {
        world.serial(0).take_output();
        world.feed(0, format!("{line}\n").as_bytes());
        let mut decoder = Decoder::default();
        let mut answers = Vec::new();
        world.run_with_host(self, WITHIN, |world, _| {
            answers.extend(decoder.decode_answers(&world.serial(0).take_output()));
            !answers.is_empty()
        });
        answers.pop().expect("the command ends")
    }
}

impl Host for Hub {
    fn poll(&mut self, now: Instant) {
        while self.listeners.len() < 8 {
            let buffer = |bytes| SocketBuffer::new(vec![0; bytes]);
            let socket = Socket::new(buffer(4096), buffer(160_000));
            self.listeners.push(self.peer.listen(socket, 5000));
        }
        self.peer.poll(now);
        for handle in std::mem::take(&mut self.listeners) {
            let bytes = self.peer.socket(handle).peek(4096).unwrap_or_default();
            let request = String::from_utf8_lossy(bytes).into_owned();
            if request.starts_with(TLS_HANDSHAKE) {
                let socket = self.peer.socket(handle);
                socket
                    .send_slice(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                    .unwrap();
                socket.close();
            } else if request.ends_with("\r\n\r\n") && now >= self.busy_until {
                self.respond(handle, &request);
            } else {
                self.listeners.push(handle);
            }
        }
    }

    fn next_event(&mut self) -> Option<Instant> {
        self.peer.next_event()
    }
}

impl Hub {
    fn respond(&mut self, handle: SocketHandle, request: &str) {
        self.requests.push(request.lines().next().unwrap().into());
        let (mut status, mut body) = self.answer(request);
        let mut sent_bytes = self.body_bytes_max;
        if request.starts_with("HEAD") {
            sent_bytes = 0;
        }

        let mut version = "HTTP/1.1";
        if !self.faults.is_empty() && self.requests.len().is_multiple_of(3) {
            self.faults.rotate_left(1);
            match self.faults[0] {
                Fault::Status(text) => (status, body) = (text.into(), Vec::new()),
                Fault::Reset => return self.peer.socket(handle).abort(),
                Fault::HalfBody => sent_bytes = body.len() / 2,
                Fault::NotHttp => version = "?",
                Fault::Silence => return,
            }
        }

        let head = format!(
            "{version} {status}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        body.truncate(sent_bytes);
        let socket = self.peer.socket(handle);
        socket.send_slice(head.as_bytes()).unwrap();
        socket.send_slice(&body).unwrap();
        socket.close();
    }
}

pub(super) fn boot(node_count: usize) -> (World, Hub) {
    let lan = Segment::new(0);
    let nodes = Settings::founding_nodes(&lan, node_count, "token=correct-horse");
    boot_nodes(&lan, nodes)
}

/// A limited user pulls only through the external card.
fn boot_with_one_card() -> (World, Hub) {
    let lan = Segment::new(0);
    let mut nodes = Settings::founding_nodes(&lan, 1, "");
    nodes[0].segments.remove(0);
    nodes[0].command_line = nodes[0].command_line.replace("ip=off", "ip=10.77.0.1/24");
    boot_nodes(&lan, nodes)
}

fn boot_nodes(lan: &Segment, nodes: Vec<Settings>) -> (World, Hub) {
    let mut world = World::with_formatted_disks(nodes, Duration::from_secs(3));
    world.put_file(0, "login", b"a:b").unwrap();
    world.exec_ok(0, "containers secrets create hub login");
    let addresses = [100, 101].map(|last: u8| ([10, 77, 0, last].into(), 24));
    let hub = Hub {
        peer: Peer::new(lan, 1, &addresses, 1500),
        listeners: Vec::new(),
        files: BTreeMap::new(),
        cdn_requests: Vec::new(),
        body_bytes_max: usize::MAX,
        is_private: true,
        ignores_range: false,
        faults: Vec::new(),
        requests: Vec::new(),
        busy_until: Instant::ZERO,
    };
    (world, hub)
}

fn volumes(world: &mut World, node: usize) -> Vec<String> {
    let mut names = Vec::new();
    let pool = &world.kernel(node).cx().get::<Storage>().volumes;
    pool.visit_volumes(VolumeOwner::Layers, &mut |it| {
        names.push(it.name.to_string())
    });
    names
}

#[track_caller]
fn wait_for_layers(world: &mut World, node: usize, count: usize) {
    let has_them = world.run_until(WITHIN, |world| {
        let names = volumes(world, node);
        names.len() == count && names.iter().all(|it| it.starts_with("layer."))
    });
    assert!(
        has_them,
        "{}",
        world.exec(node, "storage volumes; status").text
    );
}

#[test]
fn layers_outlive_the_registry_the_node_that_pulled_them_and_a_power_cut() {
    let (world, hub) = &mut boot(3);
    hub.push("1", &[&large_layer(), b"top"]);
    world.crash(2);
    world.run_for(Duration::from_secs(3));
    assert_contains(&hub.pull(world, "1"), "stored app:1");
    wait_for_layers(world, 1, 2);
    // A name shows a moment before it is durable.
    world.run_for(Duration::from_millis(100));
    world.crash(0);
    world.power_cycle(1);
    world.restart(2);
    wait_for_layers(world, 2, 2);
}

#[test]
fn a_broken_copy_resumes_from_another_node() {
    let (world, hub) = &mut boot(3);
    hub.push("1", &[&large_layer()]);
    world.crash(2);
    world.run_for(Duration::from_secs(3));
    assert_contains(&hub.pull(world, "1"), "stored app:1");
    world.restart(2);
    let find = |world: &mut World| {
        let name = volumes(world, 2).pop()?;
        let pool = &world.kernel(2).cx().get::<Storage>().volumes;
        pool.volume_named(VolumeOwner::Layers, &name).ok()
    };
    assert!(world.run_until(WITHIN, |world| find(world).is_some()));
    let partial = find(world).unwrap();
    // The layer is longer than the stream's window.
    world.crash(0);
    world.run_for(Duration::from_secs(1));
    assert_contains(&volumes(world, 2)[0], "partial.");
    wait_for_layers(world, 2, 1);
    assert!(find(world).is_some_and(|it| it == partial));
}

#[test]
fn images_share_a_layer_until_the_last_is_gone() {
    let (world, hub) = &mut boot(1);
    for tag in ["1", "2"] {
        hub.push(tag, &[b"base", tag.as_bytes()]);
        assert_contains(&hub.pull(world, tag), "stored");
    }
    assert_eq!(hub.request_count(b"base"), 1);
    wait_for_layers(world, 0, 3);
    world.exec_ok(0, "containers create app:2");
    world.exec_ok(0, "containers images prune");
    wait_for_layers(world, 0, 2);
    world.exec_ok(0, "containers delete app");
    world.exec_ok(0, "containers images prune");
    wait_for_layers(world, 0, 0);
}

#[track_caller]
fn apply(world: &mut World, hub: &mut Hub) {
    let answer = hub.run_command(world, "schedule apply shop.yml");
    assert!(answer.has_succeeded, "{}", answer.text);
}

#[test]
fn a_forged_layer_is_not_stored_and_a_lost_one_shows_in_status() {
    let (world, hub) = &mut boot(1);
    hub.push("1", &[b"good"]);
    for forged in ["evil", "goo", "goodness"] {
        hub.files.insert(digest(b"good"), forged.into());
        assert_contains(&hub.pull(world, "1"), "does not match");
    }
    wait_for_layers(world, 0, 0);
    hub.push("1", &[b"good"]);
    assert_contains(&hub.pull(world, "1"), "stored");
    let name = volumes(world, 0).remove(0);
    world.exec_ok(0, &format!("storage system delete layers {name} --force"));
    world.run_for(Duration::from_secs(3));
    assert_contains(&world.exec(0, "status").text, "lacks a layer");
}

#[test]
fn a_damaged_layer_is_replaced_from_another_node() {
    const LAYER: &[u8] = b"this layer rots";
    let (world, hub) = &mut boot(2);
    hub.push("1", &[LAYER]);
    assert_contains(&hub.pull(world, "1"), "stored");
    wait_for_layers(world, 1, 1);
    let name = volumes(world, 0).remove(0);
    let find = |world: &mut World| {
        let pool = &world.kernel(0).cx().get::<Storage>().volumes;
        pool.volume_named(VolumeOwner::Layers, &name).ok()
    };
    let damaged = find(world).unwrap();
    let disk = &mut world.machine(0).disks[0];
    let sector = disk
        .durable_contents()
        .chunks(512)
        .position(|it| it.starts_with(LAYER));
    disk.tamper(sector.unwrap() as u64, |bytes| bytes[0] ^= 1);
    world.exec_ok(0, "storage scrub");
    assert!(world.run_until(WITHIN, |world| find(world).is_some_and(|it| it != damaged)));
}

#[test]
fn pull_and_apply_end_when_a_second_node_has_the_layers() {
    let (world, hub) = &mut boot(2);
    let copied = |world: &mut World| {
        volumes(world, 1)
            .iter()
            .filter(|it| it.starts_with("layer."))
            .count()
    };
    hub.push("1", &[b"small"]);
    assert_contains(&hub.pull(world, "1"), "stored");
    assert_eq!(copied(world), 1);
    hub.push("2", &[&large_layer()]);
    hub.is_private = false;
    // No replica can start in the simulator.
    let file = format!("services: {{a: {{image: '{REGISTRY}/app:2', deploy: {{replicas: 0}}}}}}");
    world.put_file(0, "shop.yml", file.as_bytes()).unwrap();
    apply(world, hub);
    assert_eq!(copied(world), 2);
}

fn tar_entry(path: &str, bytes: &[u8]) -> Vec<u8> {
    let size = format!("{:o}", bytes.len());
    let mut entry = format!("{path:\0<124}{size:\0<133}{:\0<255}", "ustar").into_bytes();
    entry.extend(bytes);
    entry.resize(entry.len().next_multiple_of(512), 0);
    entry
}

/// One stored block, without the trailer.
fn gzip(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).unwrap();
    let mut file = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x01".to_vec();
    file.extend(length.to_le_bytes());
    file.extend((!length).to_le_bytes());
    file.extend(bytes);
    file
}

/// An archive whose only layer is to be `large_layer`.
fn archive(layer_path: &str, layer: &[u8]) -> Vec<u8> {
    let rootfs = json!({"diff_ids": [digest(&large_layer())]});
    let config = json!({"os": "linux", "architecture": "amd64", "rootfs": rootfs}).to_string();
    let config_path = digest(config.as_bytes());
    let manifest = json!([{"Config": config_path, "Layers": [layer_path]}]).to_string();
    [
        tar_entry("a/VERSION", b"1.0"),
        tar_entry(layer_path, layer),
        tar_entry(&config_path, config.as_bytes()),
        tar_entry("manifest.json", manifest.as_bytes()),
        vec![0; 1024],
    ]
    .concat()
}

fn request(
    world: &mut World,
    peer: &mut Peer,
    target: &str,
    length: usize,
    bytes: &[u8],
) -> SocketHandle {
    let head = format!(
        "{target} HTTP/1.1\r\nHost: 10.77.0.1\r\nAuthorization: Bearer correct-horse\r\nContent-Length: {length}\r\n\r\n"
    );
    let handle = peer.dial(([10, 77, 0, 1], 80), 200_000);
    world.run_with_host(peer, WITHIN, |_, peer| peer.socket(handle).may_send());
    peer.socket(handle).send_slice(head.as_bytes()).unwrap();
    peer.socket(handle).send_slice(bytes).unwrap();
    handle
}

#[track_caller]
fn expect_response(world: &mut World, peer: &mut Peer, handle: SocketHandle, part: &str) {
    let mut response = String::new();
    world.run_with_host(peer, WITHIN, |_, peer| {
        let arrived = peer.socket(handle).peek(4096).unwrap_or_default();
        response = String::from_utf8_lossy(arrived).into_owned();
        response.contains(part)
    });
    assert_contains(&response, part);
    peer.socket(handle).abort();
}

#[test]
fn an_archive_in_either_layout_is_stored_while_it_arrives() {
    const UPLOAD: &str = "PUT /images/app:1?format=tar";
    let (world, Hub { peer, .. }) = &mut boot(1);
    let legacy = archive("a/layer.tar", &large_layer());
    // No node has the memory for this length, and the rest never comes.
    let stalled = request(world, peer, UPLOAD, 1 << 30, &legacy);
    assert!(world.run_with_host(peer, WITHIN, |world, _| {
        volumes(world, 0).iter().any(|it| it.starts_with("layer."))
    }));
    peer.socket(stalled).abort();
    let blob_path = digest(b"compressed").replace("sha256:", "blobs/sha256/");
    for (bytes, answer) in [
        (&legacy[..], "stored app:1"),
        (&legacy[..9000], "truncated"),
        (&archive(&blob_path, b"compressed")[..], "stored app:1"),
        (
            &gzip(&archive(&blob_path, b"compressed"))[..],
            "stored app:1",
        ),
        (&archive(&blob_path, b"forged")[..], "does not match"),
        (&archive("a/layer.tar", b"forged")[..], "does not match"),
    ] {
        let handle = request(world, peer, UPLOAD, bytes.len(), bytes);
        expect_response(world, peer, handle, answer);
    }
}

#[test]
fn a_slow_pull_shows_on_its_terminal_and_in_containers() {
    const PROGRESS: &str = "pulling app:1: ";
    let (world, hub) = &mut boot(1);
    let settings = &mut world.machine(0).settings;
    settings.command_line = settings.command_line.replace("framed", "interactive");
    world.restart(0);
    world.run_for(Duration::from_secs(3));
    hub.push("1", &[&large_layer()]);
    hub.body_bytes_max = 1000;
    world.feed(
        0,
        format!("containers pull {REGISTRY}/app:1 app:1 --login hub\r").as_bytes(),
    );
    let mut screen = String::new();
    world.run_with_host(hub, WITHIN, |world, _| {
        screen += &String::from_utf8_lossy(&world.serial(0).take_output());
        screen.contains(PROGRESS)
    });
    assert_contains(&screen, PROGRESS);
    let handle = request(world, &mut hub.peer, "GET /api/v1/containers/list", 0, b"");
    expect_response(world, &mut hub.peer, handle, PROGRESS);
}

#[test]
fn docker_pulls_with_its_own_login_and_any_node_saves_and_loads_the_image() {
    let (world, hub) = &mut boot(2);
    hub.push("1", &[b"base", b"top"]);
    let pull = |name: &str| format!("POST /images/create?fromImage={name}");
    let name = format!("{REGISTRY}/app:1");
    hub.docker(world, &[pull(&format!("{name}0"))], "HTTP/1.1 404");
    let progress = hub.docker(world, &[pull(&name)], "Downloaded newer image");
    assert_eq!(progress.matches("Download complete").count(), 2);
    assert_eq!(volumes(world, 1).len(), 2);
    hub.docker(world, &vec![pull(&name); 10], "Image is up to date");

    let other = &mut DockerClient::connect(world, 1);
    let inspect = format!("GET /images/{name}/json");
    let pinned = format!("{REGISTRY}/app@{}", digest(&hub.files["1"]));
    assert_eq!(
        other.expect(world, &inspect, "", 200)["RepoDigests"],
        json!([pinned])
    );
    other.expect(world, "GET /images/app:1/json", "", 404);
    other.send(world, &format!("GET /images/{name}/get"), b"");
    let (_, saved) = other.response(world);
    other.expect(
        world,
        &format!("DELETE /images/{}", digest(CONFIG)),
        "",
        200,
    );
    other.expect(world, &inspect, "", 404);
    other.send(world, "POST /images/load", &saved);
    other.response(world);
    assert_eq!(other.expect(world, &inspect, "", 200)["Id"], digest(CONFIG));

    // The hub asserts that no login comes.
    hub.is_private = false;
    world.exec_ok(0, &format!("containers registry set {REGISTRY}"));
    hub.docker(
        world,
        &[pull("docker.io/library/app:1")],
        "newer image for app:1",
    );
}

fn limited_caller(world: &mut World) -> Caller {
    world.exec_ok(0, "user create ann --role operator --project shop");
    let answer = world.exec(0, "user token create ann --expires never").text;
    let users = Authenticator::new(world.kernel(0).cx());
    let caller = answer
        .split_whitespace()
        .find_map(|it| users.by_token(it.as_bytes()));
    caller.unwrap()
}

fn limited_client(world: &mut World) -> DockerClient {
    let caller = limited_caller(world);
    DockerClient::connect_as(world, 0, caller)
}

#[test]
fn a_digest_gives_a_limited_user_no_layer_of_others() {
    let (world, hub) = &mut boot_with_one_card();
    hub.push("1", &[b"secret"]);
    assert_contains(&hub.pull(world, "1"), "stored");
    hub.is_private = false;
    let ann = limited_client(world);
    let pull = format!("POST /images/create?fromImage={REGISTRY}/app:1");
    for (served, answer) in [
        ("guess!", "does not match"),
        ("secret", "newer image"),
        ("unused", "up to date"),
    ] {
        hub.files.insert(digest(b"secret"), served.into());
        ann.send(world, &pull, b"");
        hub.wait_for(world, &ann, answer);
    }
    wait_for_layers(world, 0, 1);
}

#[test]
fn the_image_names_of_a_limited_user_mean_nothing_to_others() {
    let (world, hub) = &mut boot(1);
    hub.push("1", &[b"good"]);
    assert_contains(&hub.pull(world, "1"), "stored");
    let ann = &mut limited_client(world);
    let admin = &mut DockerClient::connect(world, 0);

    assert_eq!(ann.expect(world, "GET /images/json", "", 200), json!([]));
    ann.expect(world, "DELETE /images/app:1?force=1", "", 404);
    ann.expect(
        world,
        &format!("GET /images/{}/get", digest(CONFIG)),
        "",
        404,
    );

    let root = String::from_utf8(tar_entry("evil", b"evil")).unwrap();
    let imported = ann.expect(
        world,
        "POST /images/create?fromSrc=-&repo=app:1",
        &root,
        200,
    );
    let inspect = "GET /images/app:1/json";
    assert_eq!(
        ann.expect(world, inspect, "", 200)["Id"],
        imported["status"]
    );

    ann.expect(world, "POST /images/app:1/tag?repo=_other/app", "", 400);
    ann.expect(
        world,
        "POST /images/prune?filters=%7B%22dangling%22:[%22false%22]%7D",
        "",
        200,
    );
    ann.expect(world, inspect, "", 404);

    assert_eq!(admin.expect(world, inspect, "", 200)["Id"], digest(CONFIG));
    admin.expect(
        world,
        "POST /images/app:1/tag?repo=library/linux-runtime",
        "",
        403,
    );
}

#[test]
fn a_container_keeps_an_image_that_has_lost_its_name() {
    let (world, hub) = &mut boot_with_one_card();
    hub.push("1", &[b"good"]);
    assert_contains(&hub.pull(world, "1"), "stored");
    world.exec_ok(0, "containers create app:1");

    let client = &mut DockerClient::connect(world, 0);
    client.expect(world, "DELETE /images/app:1", "", 409);
    let removed = client.expect(world, "DELETE /images/app:1?force=1", "", 200);
    assert_eq!(removed, json!([{"Untagged": "app:1"}]));
    world.exec_ok(0, "containers images prune");

    // This image has the same ID.
    hub.push("2", &[b"planted"]);
    hub.is_private = false;
    let ann = limited_client(world);
    ann.send(
        world,
        &format!("POST /images/create?fromImage={REGISTRY}/app:2"),
        b"",
    );
    hub.wait_for(world, &ann, "newer image");

    client.expect(
        world,
        &format!("POST /images/{}/tag?repo=old", digest(CONFIG)),
        "",
        201,
    );
    assert_eq!(
        client.expect(world, "GET /images/old/json", "", 200)["Size"],
        b"good".len()
    );
    assert_eq!(volumes(world, 0).len(), 2);
}

#[test]
fn docker_loads_a_program_with_all_its_tags() {
    let (world, _) = &mut boot(1);
    let module = rayos_sim::programs::compile("hello").unwrap();
    let manifest = json!([{"Config": digest(b"{}"), "Layers": [digest(&module)], "RepoTags": ["a:1", "ghcr.io/b/a:1"]}]);
    let entries = [
        tar_entry(&digest(&module), &module),
        tar_entry(&digest(b"{}"), b"{}"),
        tar_entry("manifest.json", manifest.to_string().as_bytes()),
        vec![0; 1024],
    ];
    let client = &mut DockerClient::connect(world, 0);
    client.send(world, "POST /images/load", &entries.concat());
    client.response(world);
    let images = client.expect(world, "GET /images/json", "", 200);
    assert_eq!(images[0]["RepoTags"], manifest[0]["RepoTags"]);
    world.exec_ok(0, "containers run ghcr.io/b/a:1");
}

#[test]
fn docker_loads_several_images_among_attestations_and_pax_headers() {
    let (world, _) = &mut boot(1);
    let mut tar = tar_entry("PaxHeaders.0/blobs", b"13 mtime=1.5\n");
    tar[156] = b'x';
    let attestation = json!({"_type": "Statement", "predicate": "a".repeat(110_000)}).to_string();
    tar.extend(tar_entry("attestation", attestation.as_bytes()).repeat(5));
    tar.extend(tar_entry(&digest(CONFIG), CONFIG));
    let tags = ["a:1", "b:22"];
    let mut manifest = Vec::new();
    for tag in tags {
        let path = digest(tag.as_bytes());
        tar.extend(tar_entry(&path, tag.as_bytes()));
        manifest.push(json!({"Config": digest(CONFIG), "Layers": [path], "RepoTags": [tag]}));
    }
    tar.extend(tar_entry(
        "manifest.json",
        json!(manifest).to_string().as_bytes(),
    ));
    tar.extend([0; 1024]);
    let client = &mut DockerClient::connect(world, 0);
    client.send(world, "POST /images/load", &tar);
    client.response(world);
    for tag in tags {
        let image = client.expect(world, &format!("GET /images/{tag}/json"), "", 200);
        assert_eq!(image["Size"], tag.len());
    }
}

#[test]
fn a_program_is_taken_out_of_a_tar_layer_unless_the_image_has_more() {
    let (world, hub) = &mut boot(1);
    let file = tar_entry("a.wasm", &rayos_sim::programs::compile("hello").unwrap());
    let pull = [format!(
        "POST /images/create?fromImage={REGISTRY}/app:1&platform=wasi/wasm"
    )];
    for (file_count, variable, answer) in [
        (2, "PATH=/bin", "only its program"),
        (1, "A=1", "ENV"),
        (1, "PATH=/bin", "newer image"),
    ] {
        let layer = gzip(&[file.repeat(file_count), vec![0; 1024]].concat());
        let process = json!({"Entrypoint": ["/a.wasm"], "Env": [variable]});
        let config = json!({"architecture": "wasm", "config": process})
            .to_string()
            .into_bytes();
        let manifest = json!({"config": descriptor(&config), "layers": [descriptor(&layer)]});
        hub.files.insert("1".into(), manifest.to_string().into());
        hub.files
            .extend([config, layer].map(|it| (digest(&it), it)));
        hub.docker(world, &pull, answer);
    }
    world.exec_ok(0, &format!("containers run {REGISTRY}/app:1"));
}

#[test]
fn docker_login_asks_the_registry() {
    let (world, hub) = &mut boot(1);
    let client = DockerClient::connect(world, 0);
    for (password, answer) in [("c", "HTTP/1.1 401"), ("b", "Login Succeeded")] {
        let body = json!({"username": "a", "password": password, "serveraddress": REGISTRY});
        client.send(world, "POST /auth", body.to_string().as_bytes());
        hub.wait_for(world, &client, answer);
    }
}

#[test]
fn the_layers_of_a_service_outlive_its_tag_and_the_node_that_pulled_them() {
    let (world, hub) = &mut boot(3);
    world.crash(2);
    world.run_for(Duration::from_secs(3));
    hub.push("1", &[b"old"]);
    assert_contains(&hub.pull(world, "1"), "stored");
    world.exec_ok(0, "schedule run app:1 --replicas 0");
    hub.push("1", &[b"new"]);
    assert_contains(&hub.pull(world, "1"), "stored");
    world.exec_ok(1, "containers images prune");
    wait_for_layers(world, 1, 1);
    world.crash(0);
    world.restart(2);
    let kept = volumes(world, 1).remove(0);
    assert!(world.run_until(WITHIN, |world| volumes(world, 2).contains(&kept)));
}

#[test]
fn a_restored_project_gets_the_pull_secret_of_an_image_that_has_lost_its_name() {
    let (world, hub) = &mut boot(1);
    hub.push("1", &[b"good"]);
    assert_contains(&hub.pull(world, "1"), "stored");
    world.exec_ok(
        0,
        "schedule run app:1 --name shop-db --project shop --replicas 0",
    );
    let client = &mut DockerClient::connect(world, 0);
    client.expect(world, "DELETE /images/app:1?force=1", "", 200);
    world.exec_ok(0, "containers secrets create unrelated login");

    for line in [
        "backup target add local backups",
        "backup create local",
        "project delete shop",
        "containers secrets delete hub",
        "containers secrets delete unrelated",
        "backup restore local --project shop",
    ] {
        let answer = hub.run_command(world, line);
        assert!(answer.has_succeeded, "{line}: {}", answer.text);
    }

    let secrets = world.exec_ok(0, "containers secrets");
    assert_contains(&secrets, "hub");
    assert!(!secrets.contains("unrelated"), "{secrets}");
}

#[test]
fn a_backup_has_the_layers_unless_that_is_turned_off() {
    let (world, hub) = &mut boot(1);
    hub.push("1", &[b"good", &large_layer()]);
    assert_contains(&hub.pull(world, "1"), "stored");
    let service = "schedule run app:1 --name shop-db --project shop --replicas 0";
    world.exec_ok(0, service);
    world.exec_ok(0, "backup target add local backups");
    assert_contains(&world.exec_ok(0, "backup create local"), "2 layers");
    world.exec_ok(0, "backup create local");
    world.exec_ok(0, "backup target add local backups --layers off");
    let answer = world.exec_ok(0, "backup create local");
    assert_contains(&answer, "left out: the layers of Linux images");

    world.exec_ok(0, "project delete shop");
    let client = &mut DockerClient::connect(world, 0);
    client.expect(world, "DELETE /images/app:1?force=1", "", 200);
    world.run_for(Duration::from_secs(4300));
    wait_for_layers(world, 0, 0);

    // The registry does not run.
    let answer = world.exec_ok(0, "backup restore local --project shop --id 2");
    assert_contains(&answer, "2 layers");
    wait_for_layers(world, 0, 2);
}

#[test]
fn parallel_inspects_queue_and_leave_file_operations_to_others() {
    let (world, hub) = &mut boot(1);
    hub.push("1", &[b"good"]);
    assert_contains(&hub.pull(world, "1"), "stored");
    let mut clients = Vec::from_iter((0..30).map(|_| DockerClient::connect(world, 0)));
    for client in &clients {
        client.send(world, "GET /images/app:1/json", b"");
    }
    clients[0].wait_for(world, "amd64");
    clients.drain(..5);
    world.exec_ok(0, "containers secrets create other login");
    for client in &mut clients {
        client.wait_for(world, "amd64");
    }
}

#[test]
fn a_limited_user_pulls_from_no_node_and_leaves_downloads_to_others() {
    let (world, hub) = &mut boot_with_one_card();
    let ann = limited_caller(world);
    let pull = |world: &mut World, name: &str| {
        let client = DockerClient::connect_as(world, 0, ann);
        client.send(world, &format!("POST /images/create?fromImage={name}"), b"");
        client
    };
    for name in [
        "127.0.0.1:80/app:1",
        "10.77.0.1:80/app:1",
        "169.254.169.254:80/app:1",
        &format!("{REGISTRY}/app:redirect"),
        &format!("{REGISTRY}/app:realm"),
    ] {
        let client = pull(world, name);
        hub.wait_for(world, &client, "permission denied");
    }
    // Nobody has this address.
    let stalled = [(); 8].map(|()| pull(world, "10.77.0.102:5000/app:1"));
    world.run_for(Duration::from_millis(100));
    hub.docker(
        world,
        &[format!("GET /distribution/{REGISTRY}/app:1/json")],
        "HTTP/1.1 404",
    );
    assert!(stalled.iter().all(|it| it.pipe.borrow().output.is_empty()));
}

#[test]
fn the_configuration_of_an_image_is_not_readable_on_encrypted_disks() {
    let lan = Segment::new(0);
    let settings = "disk-key=0123456789abcdef0123456789abcdef";
    let world = &mut World::new(Settings::founding_nodes(&lan, 3, settings));
    world.run_for(Duration::from_secs(1));
    world.encrypt_disk(0, "storage format disk0").unwrap();
    world.encrypt_disk(1, "storage format disk0").unwrap();
    world.format_disk(2, "disk0");
    world.run_for(Duration::from_secs(3));

    let config = json!({
        "os": "linux",
        "architecture": "amd64",
        "config": {"Env": ["PASSWORD=hunter2"]},
        "rootfs": {"diff_ids": [digest(b"top")]},
    })
    .to_string();
    let config_path = digest(config.as_bytes());
    let manifest = json!([{"Config": config_path, "RepoTags": ["app:1"], "Layers": ["layer.tar"]}]);
    let archive = [
        tar_entry("layer.tar", b"top"),
        tar_entry(&config_path, config.as_bytes()),
        tar_entry("manifest.json", manifest.to_string().as_bytes()),
        vec![0; 1024],
    ];
    let client = &mut DockerClient::connect(world, 0);
    client.send(world, "POST /images/load", &archive.concat());
    client.response(world);

    // The second node has its copy from another one, and the third shows that the search works.
    for node in 0..3 {
        wait_for_layers(world, node, 1);
        world.run_for(Duration::from_secs(1));
        world.power_cycle(node);
        world.run_for(Duration::from_secs(5));
        let client = &mut DockerClient::connect(world, node);
        let image = client.expect(world, "GET /images/app:1/json", "", 200);
        assert_eq!(image["Config"]["Env"], json!(["PASSWORD=hunter2"]));

        let sectors = world.machine(node).disks[0].sectors_mut().chunks(512);
        let written = sectors.filter(|it| **it != [0; 512]);
        let text: String = written.map(String::from_utf8_lossy).collect();
        assert_eq!(text.contains("hunter2"), node == 2, "node {node}");
    }
}
