//! The networks and ports of Docker containers.

use super::ports::{GET, Site};
use crate::api::docker_client::DockerClient;
use crate::assert_contains;
use serde_json::{Value, json};

impl Site {
    #[track_caller]
    fn docker(&mut self, line: &str, body: &str, status: u16) -> Value {
        DockerClient::connect(&mut self.world, 0).expect(&mut self.world, line, body, status)
    }

    /// The shell's project `shop` brings the image and the network.
    fn with_shop() -> Self {
        let mut site = Self::new(1);
        let line = "schedule run web.wasm --name shop-old --project shop -m 128K --replicas 0";
        site.world.exec_ok(0, line);
        site
    }

    /// Creates a container of the service `web`, as Compose does.
    fn create_web(&mut self, name: &str, number: &str) -> Value {
        let body = json!({
            "Image": "web",
            "Labels": {
                "com.docker.compose.project": "shop",
                "com.docker.compose.service": "web",
                "com.docker.compose.container-number": number,
            },
            "HostConfig": {
                "Memory": 256 << 10,
                "NetworkMode": "shop_default",
                "PortBindings": { "81/tcp": [{ "HostPort": "80" }, { "HostPort": "" }] },
            },
            "NetworkingConfig": { "EndpointsConfig": { "shop_default": { "Aliases": ["web"] } } },
        });
        self.docker(
            &format!("POST /containers/create?name={name}"),
            &body.to_string(),
            201,
        )
    }

    fn create_plain(&mut self, name: &str, mut host: Value, status: u16) {
        host["Memory"] = (256 << 10).into();
        let body = json!({ "Image": "web", "HostConfig": host });
        self.docker(
            &format!("POST /containers/create?name={name}"),
            &body.to_string(),
            status,
        );
    }

    fn start_web(&mut self, name: &str) {
        self.docker(&format!("POST /containers/{name}/start"), "", 204);
        self.wait(2000);
    }

    fn reaches(&mut self, client: &str, host: &str) -> bool {
        let line = format!("containers exec {client} {host} 81");
        self.world.exec(0, &line).text.contains("200 OK")
    }
}

#[test]
fn a_container_of_a_project_joins_its_default_network_at_create() {
    let mut site = Site::with_shop();
    site.create_web("one", "1");
    let answer = site.docker("GET /containers/one/json", "", 200);
    let endpoint = &answer["NetworkSettings"]["Networks"]["shop_default"];
    assert_contains(&endpoint["Aliases"].to_string(), r#""web""#);
}

#[test]
fn names_count_in_their_network_and_follow_connect_and_disconnect() {
    let mut site = Site::with_shop();
    site.docker("POST /networks/create", r#"{"Name":"lan"}"#, 201);
    site.docker("POST /networks/create", r#"{"Name":"lan"}"#, 409);
    for options in ["near --project shop", "far --join lan,link=one:first"] {
        let line = format!("containers create dial.wasm -m 128K --name {options}");
        site.world.exec_ok(0, &line);
    }
    let created = site.create_web("one", "1");
    site.create_web("stopped", "2");
    site.start_web("one");
    for host in [
        "one",
        "web",
        "web",
        "web",
        &created["Id"].as_str().unwrap()[..12],
    ] {
        assert!(site.reaches("near", host), "{host}");
    }
    assert!(!site.reaches("far", "one"));
    assert!(!site.reaches("far", "first"), "a link opens no network");

    let before = site.docker("GET /containers/one/json", "", 200);
    let endpoint = r#"{"Container":"one","EndpointConfig":{"Aliases":["www"]}}"#;
    site.docker("POST /networks/lan/connect", endpoint, 200);
    assert_eq!(
        ["www", "first", "web"].map(|it| site.reaches("far", it)),
        [true, true, false]
    );
    site.docker("DELETE /networks/lan", "", 403);
    site.docker("POST /networks/lan/disconnect", endpoint, 200);
    assert!(!site.reaches("far", "one"));
    let after = site.docker("GET /containers/one/json", "", 200);
    assert_eq!(after["State"], before["State"]);
    site.world.exec_ok(
        0,
        "cron create report @yearly --image web.wasm --memory 128K --join lan",
    );
    site.docker("DELETE /networks/lan", "", 403);
    site.world.exec_ok(0, "cron delete report");
    site.docker("DELETE /networks/lan", "", 204);
}

#[test]
fn a_recreated_container_gets_the_ports_and_routes_of_its_predecessor() {
    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: shop.mesh\r\n\r\n";
    let mut site = Site::with_shop();
    let warnings = site.create_web("one", "1")["Warnings"].to_string();
    assert_contains(&warnings, "published at port 30080");
    site.start_web("one");
    assert_eq!(site.answer("mesh status"), "none");
    let serve = "mesh serve shop.mesh shop-web --port 81";
    assert_contains(&site.answer(serve), "restarting shop-web");
    assert!(!site.answer(serve).contains("restarting"));
    site.wait(15_000);
    assert_contains(&site.fetch(1, 8000, REQUEST), "hello");

    site.create_web("successor", "1");
    site.docker("POST /containers/one/stop?t=0", "", 204);
    site.start_web("successor");
    for port in [30080, 16000] {
        assert_contains(&site.fetch(1, port, GET), "hello");
    }

    for name in ["one", "successor"] {
        site.docker(&format!("DELETE /containers/{name}?force=1"), "", 204);
    }
    for (name, number) in [("one", "1"), ("two", "2")] {
        site.create_web(name, number);
        site.start_web(name);
    }
    assert_eq!(site.answer("mesh instances").matches("shop-web").count(), 2);
    assert_contains(&site.fetch(1, 8000, REQUEST), "hello");
}

#[test]
fn the_name_of_a_compose_service_leads_to_its_first_container() {
    let mut site = Site::with_shop();
    site.create_web("shop-web-1", "1");
    site.start_web("shop-web-1");
    assert_contains(
        &site.answer("schedule show shop-web"),
        "did you mean shop-web-1?",
    );
}

#[test]
fn a_route_outlasts_a_container_without_a_project() {
    let mut site = Site::with_shop();
    site.create_plain("solo", json!({}), 201);
    site.world.exec_ok(0, "mesh serve solo.mesh solo --port 81");
    site.docker("DELETE /containers/solo", "", 204);
    site.create_plain("solo", json!({}), 201);
    site.start_web("solo");
    assert_contains(&site.answer("mesh instances"), "solo");
}

#[test]
fn only_a_port_that_was_left_open_gives_way() {
    let mut site = Site::with_shop();
    for (name, port) in [("open", ""), ("first", "16000"), ("second", "16000")] {
        site.create_plain(
            name,
            json!({ "PortBindings": { "81/tcp": [{ "HostPort": port }] } }),
            201,
        );
    }
    site.start_web("first");
    site.start_web("open");
    assert_contains(&site.fetch(1, 16001, GET), "hello");
    let refusal = site.docker("POST /containers/second/start", "", 500);
    assert_contains(&refusal.to_string(), "port is already allocated");
}

#[test]
fn a_container_shares_the_network_of_one_that_is_stopped() {
    let mut site = Site::with_shop();
    let host = json!({ "NetworkMode": "container:one" });
    site.create_web("one", "1");
    site.start_web("one");
    site.create_plain("side", host.clone(), 409);
    site.docker("POST /containers/one/stop?t=0", "", 204);
    site.create_plain("side", host, 201);
    site.start_web("one");
    let pods = site.answer("containers pods");
    assert!(
        pods.contains("shop-one") && pods.contains("shop-side"),
        "{pods}"
    );
    site.docker(
        "POST /networks/bridge/connect",
        r#"{"Container":"side"}"#,
        400,
    );
}

#[test]
fn a_fixed_address_is_in_a_subnet_of_its_network() {
    let mut site = Site::with_shop();
    let network = r#"{"Name":"lan","IPAM":{"Config":[{"Subnet":"172.20.0.0/24"}]}}"#;
    site.docker("POST /networks/create", network, 201);
    site.create_web("one", "1");
    for (address, status) in [("8.8.8.8", 400), ("172.20.0.2", 200)] {
        let mut body = json!({ "Container": "one" });
        body["EndpointConfig"]["IPAMConfig"]["IPv4Address"] = address.into();
        site.docker("POST /networks/lan/connect", &body.to_string(), status);
    }
    let line = "schedule run web -m 128K --name thief --join lan,ip=8.8.8.8";
    assert_contains(&site.world.exec(0, line).text, "no subnet");
}
