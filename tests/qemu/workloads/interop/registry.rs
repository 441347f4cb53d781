//! Tests pulling images from an OCI registry, and serving them as one.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::Duration;

use anyhow::ensure;
use rayos_base::digest::{Hex, sha256};
use rayos_http::websocket::encode_base64;
use rayos_sim::programs;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::server::Server;
use rayos_tests::lab::{GUEST, HOST, Lab};
use serde_json::{Value, json};

const WITHIN: Duration = Duration::from_secs(60);
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const TOKEN: &str = "Authorization: Bearer correct-horse";

fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", Hex(&sha256(&[bytes])))
}

fn path(lab: &Lab, name: &str) -> String {
    lab.scratch_dir().path().join(name).display().to_string()
}

fn curl(lab: &Lab, arguments: &[&str]) -> anyhow::Result<String> {
    lab.run(
        "curl",
        &[&["-sS", "--fail-with-body", "--noproxy", "*"], arguments].concat(),
    )
}

fn put(lab: &Lab, url: &str, header: &str, bytes: &[u8]) -> anyhow::Result<String> {
    let file = path(lab, "upload");
    fs::write(&file, bytes)?;
    curl(lab, &["-T", &file, "-H", header, url])
}

/// Pushes a blob, or a manifest if there is a tag; returns its descriptor.
fn push(lab: &Lab, tag: Option<&str>, kind: &str, bytes: &[u8]) -> anyhow::Result<Value> {
    let base = format!("http://{HOST}:5000/v2/team/dial");
    match tag {
        Some(tag) => put(
            lab,
            &format!("{base}/manifests/{tag}"),
            &format!("Content-Type: {kind}"),
            bytes,
        )?,
        None => {
            let url = curl(
                lab,
                &[
                    "-XPOST",
                    "-w%header{location}",
                    &format!("{base}/blobs/uploads/"),
                ],
            )?;
            put(
                lab,
                &format!("{url}&digest={}", digest(bytes)),
                "Content-Type: application/octet-stream",
                bytes,
            )?
        }
    };
    Ok(json!({"mediaType": kind, "digest": digest(bytes), "size": bytes.len()}))
}

fn push_image(lab: &Lab, tag: &str, kind: &str, bytes: &[u8]) -> anyhow::Result<Value> {
    let config = push(lab, None, "application/vnd.wasm.config.v0+json", b"{}")?;
    let layer = push(lab, None, kind, bytes)?;
    let manifest =
        json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [layer]});
    push(lab, Some(tag), MANIFEST, manifest.to_string().as_bytes())
}

/// Modifies a blob directly in the registry's storage.
fn tamper(lab: &Lab, digest: &str, change: fn(&mut Vec<u8>)) -> anyhow::Result<()> {
    let hex = digest.trim_start_matches("sha256:");
    let file = path(
        lab,
        &format!("docker/registry/v2/blobs/sha256/{}/{hex}/data", &hex[..2]),
    );
    let mut bytes = fs::read(&file)?;
    change(&mut bytes);
    Ok(fs::write(file, bytes)?)
}

fn expect(guest: &mut Guest, line: &str, text: &str) -> anyhow::Result<()> {
    let (_, output) = guest.try_run(&format!("containers {line}"))?;
    ensure!(output.contains(text), "{line}: {output}");
    Ok(())
}

fn start_servers(lab: &Lab) -> anyhow::Result<[Server; 2]> {
    let config = path(lab, "registry.yml");
    let root = path(lab, "");
    fs::write(
        &config,
        format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: '{root}'}}}}\nhttp: {{addr: '{HOST}:5000'}}\n"
        ),
    )?;
    let mut registry = Server::start(lab, "registry", "docker-registry", ["serve", &config])?;
    let record = format!("--address=/registry.test/{HOST}");
    let mut names = Server::start(
        lab,
        "names",
        "dnsmasq",
        [
            "--no-daemon",
            "--no-resolv",
            "--conf-file=/dev/null",
            &record,
        ],
    )?;
    registry.wait_for_log("listening on", WITHIN)?;
    names.wait_for_log("started", WITHIN)?;
    Ok([registry, names])
}

fn pull(lab: &Lab, guest: &mut Guest, module: &[u8]) -> anyhow::Result<()> {
    let mut entry = push_image(lab, "1", "application/wasm", module)?;
    push_image(
        lab,
        "linux",
        "application/vnd.oci.image.layer.v1.tar",
        b"tar",
    )?;

    entry["platform"] = json!({"architecture": "wasm", "os": "wasip1"});
    let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [entry]});
    push(lab, Some("all"), INDEX, index.to_string().as_bytes())?;
    let mut deep = index.clone();
    deep["more"] = (0..200).fold(Value::Null, |inner, _| json!({"a": inner}));
    push(lab, Some("deep"), INDEX, deep.to_string().as_bytes())?;

    let image = "registry.test:5000/team/dial";
    let pinned = entry["digest"].as_str().unwrap_or_default();
    let stored = digest(module).replace(':', " ");
    guest.run(&format!(
        "containers create {image}:1 --connect registry.test:5000"
    ))?;
    expect(guest, "exec dial registry.test 5000", "200 OK")?;
    expect(guest, &format!("pull {image}:all"), &stored)?;
    expect(guest, &format!("pull {image}@{pinned}"), &stored)?;

    push_image(
        lab,
        "old",
        "application/vnd.module.wasm.content.layer.v1+wasm",
        module,
    )?;
    expect(guest, &format!("pull {image}:old team/dial:all"), &stored)?;

    expect(guest, &format!("pull {image}:2"), "404")?;
    expect(guest, &format!("pull {image}:linux"), "is invalid")?;
    expect(guest, &format!("pull {image}:deep"), "invalid manifest")?;

    tamper(lab, &digest(module), |bytes| bytes[100_000] ^= 1)?;
    expect(guest, &format!("pull {image}:1"), "program does not match")?;
    tamper(lab, pinned, |bytes| bytes.push(b' '))?;
    expect(
        guest,
        &format!("pull {image}@{pinned}"),
        "manifest does not match",
    )
}

/// Returns a signed token that permits pulls, and the path of the issuer's certificate.
fn sign_token(lab: &Lab) -> anyhow::Result<(String, String)> {
    let [key, issuer, text, signature] =
        ["key", "issuer", "text", "signature"].map(|it| path(lab, it));
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=test".split(' ');
    lab.run(
        "openssl",
        &request
            .chain(["-keyout", &key, "-out", &issuer])
            .collect::<Vec<_>>(),
    )?;
    let chain: String = fs::read_to_string(&issuer)?
        .lines()
        .filter(|it| !it.starts_with('-'))
        .collect();

    let encode = |bytes: &[u8]| {
        encode_base64(bytes)
            .replace('+', "-")
            .replace('/', "_")
            .replace('=', "")
    };
    let access = json!([{"type": "repository", "name": "team/dial", "actions": ["pull"]}]);
    let parts = [
        json!({"typ": "JWT", "alg": "RS256", "x5c": [chain]}),
        json!({"iss": "test", "aud": "a registry", "exp": u32::MAX, "access": access}),
    ];
    let signed = parts.map(|it| encode(it.to_string().as_bytes())).join(".");

    fs::write(&text, &signed)?;
    lab.run(
        "openssl",
        &["dgst", "-sha256", "-sign", &key, "-out", &signature, &text],
    )?;
    Ok((
        format!("{signed}.{}", encode(&fs::read(signature)?)),
        issuer,
    ))
}

/// Pulls from a second registry with the same images. That registry requires a token, and its token server requires a
/// password.
fn log_in(lab: &Lab, guest: &mut Guest, module: &[u8]) -> anyhow::Result<()> {
    push_image(lab, "private", "application/wasm", module)?;
    let (token, issuer) = sign_token(lab)?;
    let config = path(lab, "private.yml");
    let open = fs::read_to_string(path(lab, "registry.yml"))?.replace(":5000", ":5001");
    fs::write(
        &config,
        format!(
            "{open}auth: {{token: {{realm: 'http://{HOST}:5002/token', service: a registry, issuer: test, rootcertbundle: '{issuer}'}}}}\n"
        ),
    )?;

    let mut registry = Server::start(lab, "private", "docker-registry", ["serve", &config])?;
    registry.wait_for_log("listening on", WITHIN)?;

    let listener = lab.in_namespace(|| Ok(TcpListener::bind((HOST, 5002))?))?;
    std::thread::spawn(move || {
        listener.incoming().take(2).try_for_each(|stream| {
            let mut stream = stream?;
            let mut request = [0; 4096];
            let length = stream.read(&mut request)?;
            let request = String::from_utf8_lossy(&request[..length]);
            let wanted = ["/token?service=a%20registry&scope=repository:team/dial:pull ", "Basic bWU6c2VjcmV0"];
            let status = if wanted.iter().all(|it| request.contains(it)) { 200 } else { 401 };
            write!(stream, "HTTP/1.0 {status} \r\nContent-Type: application/json\r\n\r\n{{\"token\":\"{token}\"}}")
        })
    });

    put(
        lab,
        &format!("http://{GUEST}/secrets/me"),
        TOKEN,
        b"me:secret\n",
    )?;
    let line = format!("pull {HOST}:5001/team/dial:private");
    expect(guest, &line, "the token server answered 401")?;
    expect(
        guest,
        &format!("{line} --login me"),
        &format!("stored {HOST}:5001/team/dial:private"),
    )
}

fn serve(lab: &Lab, guest: &mut Guest, module: &[u8]) -> anyhow::Result<()> {
    let node = format!("http://{GUEST}");
    let file = path(lab, "served");
    let url = format!("{node}/v2/team/dial/blobs/{}", digest(module));
    ensure!(curl(lab, &["-o", &file, &url]).is_err());
    curl(lab, &["-H", TOKEN, "-o", &file, &url])?;
    ensure!(fs::read(file)? == module);
    put(lab, &format!("{node}/secrets/own"), TOKEN, b"correct-horse")?;
    expect(
        guest,
        &format!("pull {GUEST}:80/team/dial:all copy --token own"),
        "stored copy",
    )?;
    let upload = || put(lab, &format!("{node}/images/more"), TOKEN, module);
    upload()?;
    guest.run("cap standing api none")?;
    ensure!(upload().is_err_and(|error| error.to_string().contains("permission denied")));
    Ok(())
}

#[test]
fn an_image_is_pulled_only_if_it_matches_its_digest() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    let _servers = start_servers(&lab)?;
    let mut module = programs::compile("dial").map_err(anyhow::Error::msg)?;
    // A 256 KiB custom section makes the module larger than any buffer on the path.
    module.extend([0, 0x80, 0x80, 0x10]);
    module.extend((0..1 << 18).map(|index| (index % 251) as u8));
    let config = lab.machine().setting("token=correct-horse");
    let mut guest = Guest::boot_with_disk(&lab, config, 64)?;
    log_in(&lab, &mut guest, &module)?;
    pull(&lab, &mut guest, &module)?;
    serve(&lab, &mut guest, &module)?;
    guest.check_health()
}
