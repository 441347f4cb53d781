//! Creating, updating, listing and inspecting containers by the Docker API.

use super::pods::Node;
use crate::api::docker_client::DockerClient;
use rayos_base::time::Duration;
use rayos_config::CONFIG_BYTES_MAX;
use rayos_sim::World;
use serde_json::json;

const CREATE: &str = "POST /containers/create";

#[test]
fn a_container_is_shown_as_it_was_created_even_after_a_reboot() {
    let world = &mut Node::new("", None).0;
    let mut docker = DockerClient::connect(world, 0);
    let words = [
        "", "--", "-d", "--name", "007", "a\nb", "\"q\"", "it's \\n", "1024K",
    ];
    let variables = Vec::from_iter(
        words
            .iter()
            .enumerate()
            .map(|(index, word)| format!("-V{index}={word}")),
    );
    let body = json!({
        "Image": "sleep", "Cmd": words, "Env": variables, "Labels": {"a.b": "c\n", "rayos.priority": "7"},
        "HostConfig": {"Memory": 1 << 20, "RestartPolicy": {"Name": "unless-stopped"}},
    });
    let line = format!("{CREATE}?name=one&platform=wasi/wasm");
    let created = docker.expect(world, &line, &body.to_string(), 201);
    assert_eq!(created["Warnings"], json!([]));
    docker.expect(world, &line, &body.to_string(), 409);
    for (body, status, text) in [
        (r#"{"Image":"none"}"#, 404, "No such image"),
        (r#"{"Image":"sleep","User":"a"}"#, 400, "for Linux images"),
        (
            r#"{"Image":"sleep","HostConfig":{"Binds":["/var/run/docker.sock:/a"]}}"#,
            400,
            "for Linux images",
        ),
    ] {
        let error = docker.expect(world, CREATE, body, status).to_string();
        assert!(error.contains(text), "{error}");
    }
    docker.expect(
        world,
        "POST /containers/one/update",
        r#"{"Memory":524288}"#,
        200,
    );
    docker.expect(
        world,
        "POST /containers/one/update",
        r#"{"CapAdd":["ALL"]}"#,
        400,
    );

    world.power_cycle(0);
    world.run_for(Duration::from_secs(5));
    let mut docker = DockerClient::connect(world, 0);
    let shown = docker.expect(world, "GET /containers/one/json", "", 200);
    for name in ["Image", "Cmd", "Env", "Labels"] {
        assert_eq!(shown["Config"][name], body[name]);
    }
    assert_eq!(shown["HostConfig"]["Memory"], 524_288);
    assert_eq!(
        shown["HostConfig"]["RestartPolicy"]["Name"],
        "unless-stopped"
    );
    assert!(stored_services(world).contains(r#""priority":7"#));
    assert_eq!(
        docker.expect(world, "GET /containers/json", "", 200),
        json!([])
    );
    let all = docker.expect(world, "GET /containers/json?all=1", "", 200);
    assert_eq!(all[0]["Id"], created["Id"]);
}

#[test]
fn a_container_of_compose_has_its_health_log_and_a_hundred_fit_into_a_share() {
    let world = &mut Node::new("", None).0;
    let mut docker = DockerClient::connect(world, 0);
    let variables =
        Vec::from_iter((0..10).map(|it| format!("APPLICATION_SETTING_{it}=some-usual-value")));
    let mut body = json!({
        "Image": "web", "Env": variables, "AttachStdout": true, "AttachStderr": true, "ExposedPorts": {"80/tcp": {}},
        "Labels": {"rayos.health": "/"},
        "HostConfig": {"Memory": 1 << 17, "PortBindings": {"80/tcp": [{"HostPort": "8081"}]}},
    });
    let hash = "f".repeat(64);
    for (key, value) in [
        ("config-hash", hash.as_str()),
        ("container-number", "1"),
        ("depends_on", "db:service_healthy:false"),
        ("image", hash.as_str()),
        ("oneoff", "False"),
        ("project", "shop"),
        ("project.config_files", "/srv/projects/shop/compose.yaml"),
        ("project.working_dir", "/srv/projects/shop"),
        ("service", "web"),
        ("version", "5.0.0"),
    ] {
        body["Labels"][format!("com.docker.compose.{key}")] = value.into();
    }
    docker.expect(
        world,
        &format!("{CREATE}?name=shop-web-1"),
        &body.to_string(),
        201,
    );
    let bytes = stored_services(world).len();
    assert!(100 * bytes < CONFIG_BYTES_MAX / 2, "{bytes}");

    docker.expect(world, "POST /containers/shop-web-1/start", "", 204);
    world.run_for(Duration::from_secs(3));
    let shown = docker.expect(world, "GET /containers/shop-web-1/json", "", 200);
    let log = shown["State"]["Health"]["Log"].as_array().unwrap();
    assert_eq!(log.last().unwrap()["ExitCode"], 0);
    let running = docker.expect(world, "GET /containers/json", "", 200);
    assert!(
        running[0]["Status"]
            .as_str()
            .unwrap()
            .ends_with("(healthy)")
    );
}

fn stored_services(world: &mut World) -> String {
    let resources = world.kernel(0).cx().config.current().iter();
    let services = resources.filter(|(key, _)| key.kind == "service");
    services.map(|(_, json)| json).collect()
}
