//! The networks and ports of Docker containers.

use super::ports::{GET, Site};
use crate::api::docker_client::DockerClient;
use crate::assert_contains;
use rayos_kernel::security::users::Authenticator;
use rayos_planner::virtual_address::service_address;
use serde_json::{Value, json};

impl Site {
    #[track_caller]
    pub(super) fn docker(&mut self, line: &str, body: &str, status: u16) -> Value {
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
                "PortBindings": { "81/tcp": [{ "HostPort": "8081-8082" }, { "HostPort": "" }] },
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
        self.reaches_port(client, host, 81)
    }

    fn reaches_port(&mut self, client: &str, host: &str, port: u16) -> bool {
        let line = format!("containers exec {client} {host} {port}");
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
    site.create_web("one", "1");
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
    for port in [8081, 16000] {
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
fn schedule_show_says_that_a_container_fits_on_no_node() {
    let mut site = Site::with_shop();
    site.world.exec_ok(0, "cluster drain 1");
    site.create_plain("solo", json!({}), 201);
    site.deploy("web --name pending");
    for name in ["solo", "pending"] {
        assert_contains(
            &site.world.exec_ok(0, &format!("schedule show {name}")),
            "it fits on no node (node 1: the node is drained)",
        );
    }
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

/// The port tells which project has answered.
const SHOP: u16 = 81;
const BLOG: u16 = 82;
const WIKI: u16 = 83;
const LAN_HOST: &str = "10.77.0.99";

impl Site {
    /// The admin's `proxy` is in the networks of the admin's project `blog`, and of two projects of limited users.
    fn with_proxy() -> Self {
        let mut site = Self::new(1);
        for line in [
            "schedule run web.wasm -m 128K --name blog-web --project blog --expose 82 \
                --network-alias wordpress --network-alias blog.example.com",
            "containers create dial.wasm -m 128K --name proxy --join blog-default --join shop-lan --join wiki-lan",
        ] {
            site.world.exec_ok(0, line);
        }
        site
    }

    /// Creates a user of `project`, who runs `PROJECT-web-1` with these aliases and the address of a host of the LAN.
    fn run_as_user(&mut self, project: &str, port: u16, aliases: &[&str]) -> DockerClient {
        let world = &mut self.world;
        for line in [
            format!(
                "schedule run web -m 128K --name {project}-old --project {project} --replicas 0"
            ),
            format!("user create {project} --role operator --project {project}"),
        ] {
            world.exec_ok(0, &line);
        }
        let answer = world.exec_ok(0, &format!("user token create {project} --expires never"));
        let users = Authenticator::new(world.kernel(0).cx());
        let mut words = answer.split_whitespace();
        let caller = words.find_map(|it| users.by_token(it.as_bytes()));
        let mut user = DockerClient::connect_as(world, 0, caller.unwrap());

        let network = format!("{project}_lan");
        let body = json!({ "Name": network, "IPAM": { "Config": [{ "Subnet": "10.77.0.0/24" }] } });
        user.expect(world, "POST /networks/create", &body.to_string(), 201);
        let endpoint = json!({ "Aliases": aliases, "IPAMConfig": { "IPv4Address": LAN_HOST } });
        let body = json!({
            "Image": "web",
            "ExposedPorts": { format!("{port}/tcp"): {} },
            "HostConfig": { "Memory": 256 << 10, "NetworkMode": network },
            "NetworkingConfig": { "EndpointsConfig": { &network: endpoint } },
        });
        let create = format!("POST /containers/create?name={project}-web-1");
        user.expect(world, &create, &body.to_string(), 201);
        user.expect(
            world,
            &format!("POST /containers/{project}-web-1/start"),
            "",
            204,
        );
        self.wait(2000);
        user
    }

    /// The address that `docker inspect` shows for `PROJECT-web-1` in a network where it has no fixed one.
    fn inspect_address(&mut self, project: &str) -> String {
        let body = json!({ "Container": format!("{project}-web-1") }).to_string();
        self.docker("POST /networks/bridge/connect", &body, 200);
        let answer = self.docker(&format!("GET /containers/{project}-web-1/json"), "", 200);
        let address = &answer["NetworkSettings"]["Networks"]["bridge"]["IPAddress"];
        address.as_str().unwrap().into()
    }

    /// Checks the port at which `client` gets an answer from each host, if at any.
    #[track_caller]
    fn expect_answers(&mut self, client: &str, expected: &[(&str, Option<u16>)]) {
        for &(host, port) in expected {
            let mut ports = [SHOP, BLOG, WIKI].into_iter();
            let found = ports.find(|it| self.reaches_port(client, host, *it));
            assert_eq!(found, port, "{client} to {host}");
        }
    }
}

#[test]
fn a_limited_user_takes_over_no_name_of_another_project_or_of_the_internet() {
    let mut site = Site::with_proxy();
    let aliases = [
        "store-front",
        "app",
        "smtp.example.com",
        "nas",
        "wiki-web-1",
        "blog-gone-1",
    ];
    let mut shop = site.run_as_user("shop", SHOP, &aliases);
    site.run_as_user("wiki", WIKI, &["app"]);
    site.expect_answers(
        "proxy",
        &[
            ("store-front", Some(SHOP)),
            ("shop-web-1", Some(SHOP)),
            ("blog.example.com", Some(BLOG)),
            ("wiki-web-1", Some(WIKI)),
            ("smtp.example.com", None),
            ("blog-gone-1", None),
            ("app", None),
        ],
    );

    for options in ["near --project shop", "backup --connect nas:81"] {
        let line = format!("containers create dial.wasm -m 128K --join shop-lan --name {options}");
        site.world.exec_ok(0, &line);
    }
    site.expect_answers("near", &[("smtp.example.com", Some(SHOP))]);
    assert!(!site.reaches("backup", "nas"));

    let rename = "POST /containers/shop-web-1/rename?name=wordpress";
    shop.expect(&mut site.world, rename, "", 204);
    // What a user has left behind gains nothing when the user goes.
    site.world.exec_ok(0, "user delete shop");
    site.wait(1000);
    site.expect_answers(
        "proxy",
        &[("wordpress", Some(BLOG)), ("smtp.example.com", None)],
    );
}

#[test]
fn a_limited_user_takes_over_no_address_of_a_host() {
    let mut site = Site::with_proxy();
    site.run_as_user("shop", SHOP, &["app"]);
    // A user can search for a name whose checksum gives any address in the project's block.
    let address = site.inspect_address("shop");
    let (subnet, _) = address.rsplit_once('.').unwrap();
    for options in [
        "near --project shop",
        &format!("backup --connect {address}:81"),
    ] {
        let line = format!("containers create dial.wasm -m 128K --join shop-lan --name {options}");
        site.world.exec_ok(0, &line);
    }
    assert!(site.reaches("near", LAN_HOST));
    assert!(!site.reaches("proxy", LAN_HOST));

    assert!(site.reaches("proxy", &address));
    assert!(!site.reaches("backup", &address));
    let line = format!("network create office --subnet {subnet}.0/24");
    site.world.exec_ok(0, &line);
    site.wait(1000);
    assert!(!site.reaches("proxy", &address));
}

#[test]
fn a_limited_user_takes_no_address_of_a_stopped_container_of_others() {
    let mut site = Site::with_proxy();
    let mut shop = site.run_as_user("shop", SHOP, &["app"]);
    let endpoint = json!({ "IPAMConfig": { "IPv4Address": "10.77.0.98" } });
    let thief = json!({
        "Image": "web",
        "HostConfig": { "Memory": 256 << 10, "NetworkMode": "shop_lan" },
        "NetworkingConfig": { "EndpointsConfig": { "shop_lan": endpoint } },
    });
    let create = "POST /containers/create?name=shop-early";
    shop.expect(&mut site.world, create, &thief.to_string(), 201);

    site.create_plain("gateway", json!({}), 201);
    let body = json!({ "Container": "gateway", "EndpointConfig": endpoint });
    site.docker("POST /networks/shop_lan/connect", &body.to_string(), 200);

    let start = "POST /containers/shop-early/start";
    shop.expect(&mut site.world, start, "", 403);
    // Even a container that never starts would lock out a holder who is a limited user too.
    let create = "POST /containers/create?name=shop-late";
    shop.expect(&mut site.world, create, &thief.to_string(), 403);
    site.docker("POST /containers/gateway/start", "", 204);
}

#[test]
fn a_name_with_the_checksum_of_another_neither_blocks_it_nor_takes_it_over() {
    let mut site = Site::with_proxy();
    site.run_as_user("wiki", WIKI, &["app"]);
    // With a dot, their checksums end in the same 23 bits as those of `wiki-web-1` and `blog-web`.
    let forged = ["x2f5d0d", "xc9f7a3"];
    site.run_as_user("shop", SHOP, &forged);
    let wiki = site.inspect_address("wiki");
    let blog = service_address("blog-web").to_string();
    site.expect_answers(
        "proxy",
        &[
            ("wiki-web-1", Some(WIKI)),
            (wiki.as_str(), Some(WIKI)),
            (blog.as_str(), Some(BLOG)),
            (forged[0], Some(SHOP)),
            (forged[1], Some(SHOP)),
        ],
    );

    // A proxy may still have the addresses of containers that are gone.
    site.docker("DELETE /containers/wiki-web-1?force=1", "", 204);
    site.world.exec_ok(0, "schedule delete blog-web");
    site.wait(15_000);
    site.expect_answers("proxy", &[(wiki.as_str(), None), (blog.as_str(), None)]);
}

#[test]
fn a_limited_user_names_no_container_after_another_project() {
    let mut site = Site::with_proxy();
    let mut shop = site.run_as_user("shop", SHOP, &["app"]);
    let line = "user create wiki --role operator --project wiki --project shop-eu";
    site.world.exec_ok(0, line);
    for (name, status) in [
        ("blog-db-1", 403),
        ("wiki-db-1", 403),
        ("shop-eu-db-1", 403),
        ("shop-blog-1", 204),
    ] {
        let rename = format!("POST /containers/shop-web-1/rename?name={name}");
        shop.expect(&mut site.world, &rename, "", status);
    }
}

#[test]
fn a_container_keeps_its_address_when_its_project_is_confined() {
    let mut site = Site::with_proxy();
    let line = "schedule run web -m 128K --name shop-db --project shop --join shop-lan --expose 83";
    site.world.exec_ok(0, line);
    site.run_as_user("shop", SHOP, &["app"]);
    let address = service_address("shop-db").to_string();
    assert!(site.reaches_port("proxy", &address, 83));
}

#[test]
fn a_project_is_confined_once_a_limited_user_chooses_a_name() {
    let mut site = Site::with_proxy();
    for line in [
        "user create root --role admin",
        "user token create root --expires never",
        "user create ci --role operator --project blog",
    ] {
        site.world.exec_ok(0, line);
    }
    let answer = site
        .world
        .exec_ok(0, "user token create ci --expires never");
    let token = answer.split_whitespace().find(|it| it.len() == 32);
    let line = "schedule set blog-web --join proxy,ip=169.254.0.1 --join blog-default";
    site.world.exec_ok(0, line);
    site.world.exec_ok(0, "user console-login on");
    site.world.exec_ok(0, token.unwrap());

    // The admin has given it the network `proxy`, where another address may be that of a stopped container.
    let answer = site.world.exec(0, &line.replace("0.1", "0.2"));
    assert_contains(&answer.text, "outside your limits");
    site.world.exec_ok(0, "schedule set blog-web --env A=1");
    assert!(!is_confined(&mut site, "blog"));
    site.world
        .exec_ok(0, "schedule set blog-web --network-alias a");
    assert!(is_confined(&mut site, "blog"));
}

fn is_confined(site: &mut Site, project: &str) -> bool {
    let config = site.world.kernel(0).cx().config.current();
    let mut keys = config.iter().map(|(key, _)| key);
    keys.any(|it| it.kind == "confined-project" && it.name == project)
}
