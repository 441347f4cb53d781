//! Indirect ways from one project to what another has made through Docker.

use super::{OPERATIONS, READS, boot, connect, create_user, requests_for, run_two_projects};
use crate::api::docker_client::DockerClient;
use crate::api::lab::Lab;
use serde_json::{Value, json};

const CREATE: &str = "POST /containers/create";
/// The container does not run, and the volume and the network are unused, so a prune could take them.
const FOREIGN: [&str; 4] = [
    "/containers/blog-job/json",
    "/volumes/blog_data",
    "/networks/blog_lan",
    "/images/blog-image/json",
];

struct Projects {
    lab: Lab,
    admin: DockerClient,
    /// An operator of `shop`.
    insider: DockerClient,
    running_id: String,
}

impl Projects {
    fn new() -> Self {
        let mut lab = boot();
        let running_id = run_two_projects(&mut lab);
        let program =
            wat::parse_str(r#"(module (memory (export "memory") 1) (func (export "_start")))"#)
                .unwrap();
        lab.world.put_file(0, "blog-image.wasm", &program).unwrap();
        lab.run(
            "schedule run blog-image.wasm --name blog-idle --project blog -m 128K --replicas 0",
        );

        let mut admin = DockerClient::connect(&mut lab.world, 0);
        for (line, mut body) in [
            (
                "POST /containers/create?name=blog-job",
                json!({"Image": "blog-image", "HostConfig": {"Memory": 1 << 20}}),
            ),
            ("POST /volumes/create", json!({"Name": "blog_data"})),
            ("POST /networks/create", json!({"Name": "blog_lan"})),
        ] {
            body["Labels"] = json!({"com.docker.compose.project": "blog"});
            admin.expect(&mut lab.world, line, &body.to_string(), 201);
        }

        let token = create_user(&mut lab, "al", "--role operator --project shop", 1);
        let insider = connect(&mut lab, &token);
        lab.wait_ms(2000);

        Self {
            lab,
            admin,
            insider,
            running_id,
        }
    }

    fn inspect_foreign(&mut self) -> [Value; 4] {
        FOREIGN.map(|path| {
            self.admin
                .expect(&mut self.lab.world, &format!("GET {path}"), "", 200)
        })
    }

    #[track_caller]
    fn expect(&mut self, line: &str, body: &str, status: u16) -> Value {
        self.insider.expect(&mut self.lab.world, line, body, status)
    }

    #[track_caller]
    fn expect_refusal(&mut self, line: &str, body: &Value) {
        self.insider
            .send(&mut self.lab.world, line, body.to_string().as_bytes());
        let (status, answer) = self.insider.response(&mut self.lab.world);
        let answer = String::from_utf8_lossy(&answer);
        assert!(
            matches!(status, 403 | 404 | 409),
            "{line} {body}: {status} {answer}"
        );
    }

    fn try_references(&mut self) {
        let [container, _, network, image] = self.inspect_foreign();
        for name in references("blog-job", &container) {
            for line in requests_for(name, &format!("{READS}, {OPERATIONS}")) {
                self.expect(&line, r#"{"Cmd":["a"]}"#, 404);
            }
            self.expect_refusal(CREATE, &container_with("VolumesFrom", json!([name])));
            self.expect_refusal(
                "POST /networks/shop_default/connect",
                &json!({"Container": name}),
            );
        }

        for name in references("blog_lan", &network) {
            for line in [
                "GET /networks/*",
                "DELETE /networks/*",
                "POST /networks/*/connect",
                "POST /networks/*/disconnect",
            ] {
                self.expect(&line.replace('*', name), r#"{"Container":"shop-job"}"#, 404);
            }
            self.expect_refusal(CREATE, &container_with("NetworkMode", name.into()));
        }

        for name in references("blog-image", &image) {
            let lines = "GET /images/*/json, GET /images/*/history, GET /images/*/get, GET /images/get?names=*, \
                POST /images/*/tag?repo=mine, DELETE /images/*?force=1";
            for line in lines.split(", ") {
                self.expect(&line.replace('*', name), "", 404);
            }
            self.expect_refusal(CREATE, &json!({"Image": name}));
        }

        for name in ["blog_data", "blog-data"] {
            self.expect(&format!("GET /volumes/{name}"), "", 404);
            self.expect(&format!("DELETE /volumes/{name}"), "", 404);
        }

        let labelled = json!({"Name": "new", "Labels": {"com.docker.compose.project": "blog"}});
        self.expect_refusal("POST /volumes/create", &labelled);
        self.expect_refusal("POST /networks/create", &labelled);
        self.expect_refusal(CREATE, &container_with("Binds", json!(["blog_data:/a"])));
    }

    fn try_exec(&mut self) {
        let line = format!("POST /containers/{}/exec", self.running_id);
        let exec = self
            .admin
            .expect(&mut self.lab.world, &line, r#"{"Cmd":["a"]}"#, 201);
        let trail = self.lab.run("audit filter subject=ssh --json");
        crate::assert_contains(&trail, &format!("docker exec {} a", &self.running_id[..12]));
        for line in [
            "GET /exec/*/json",
            "POST /exec/*/start",
            "POST /exec/*/resize?h=1&w=1",
        ] {
            self.expect(&line.replace('*', exec["Id"].as_str().unwrap()), "{}", 404);
        }
    }

    fn try_lists(&mut self) {
        let by_label = filter("label", "com.docker.compose.project=blog");
        for path in [
            format!("/containers/json?all=1&{by_label}"),
            format!("/containers/json?all=1&{}", filter("id", &self.running_id)),
            format!("/volumes?{by_label}"),
            format!("/networks?{by_label}"),
            "/images/json?all=1".into(),
            "/system/df".into(),
        ] {
            let line = format!("GET {path}");
            let all = self.admin.expect(&mut self.lab.world, &line, "", 200);
            assert!(all.to_string().contains("blog"), "{line}: {all}");
            let own = self.expect(&line, "", 200);
            assert!(!own.to_string().contains("blog"), "{line}: {own}");
        }
        let info = self.expect("GET /info", "", 200);
        assert_eq!(info["Containers"], 2);
        assert_eq!(info["Images"], 1);
    }
}

/// The name, the ID and the short ID.
fn references<'a>(name: &'a str, details: &'a Value) -> [&'a str; 3] {
    let id = details["Id"].as_str().unwrap();
    [name, id, &id.trim_start_matches("sha256:")[..12]]
}

fn container_with(option: &str, value: Value) -> Value {
    let mut body = json!({"Image": "a", "HostConfig": {"Memory": 1 << 20}});
    body["HostConfig"][option] = value;
    body
}

fn filter(name: &str, value: &str) -> String {
    format!(
        "filters=%7B%22{name}%22:%5B%22{}%22%5D%7D",
        value.replace('=', "%3D")
    )
}

#[test]
fn no_reference_list_prune_or_event_reaches_another_project() {
    let mut projects = Projects::new();
    let before = projects.inspect_foreign();
    let own = container_with("NetworkMode", "shop_default".into());
    projects.expect(&format!("{CREATE}?name=shop-job"), &own.to_string(), 201);
    projects.try_references();
    projects.try_exec();
    projects.try_lists();

    projects.expect("POST /images/a/tag?repo=blog-image", "", 201);
    for line in [
        "POST /containers/prune".into(),
        "POST /networks/prune".into(),
        format!("POST /volumes/prune?{}", filter("all", "true")),
        format!("POST /images/prune?{}", filter("dangling", "false")),
    ] {
        projects.expect(&line, "", 200);
    }
    projects.expect("GET /containers/shop-job/json", "", 404);
    assert_eq!(projects.inspect_foreign(), before);

    for (mut client, sees_all) in [(projects.admin, true), (projects.insider, false)] {
        client.send(&mut projects.lab.world, "GET /events?since=1", b"");
        client.wait_for(&mut projects.lab.world, "destroy");
        let events = String::from_utf8_lossy(&client.received);
        for name in ["blog-job", "blog_data", "blog_lan"] {
            assert_eq!(events.contains(name), sees_all, "{name}: {events}");
        }
    }
}

#[test]
fn a_squatted_name_catches_no_container() {
    let mut projects = Projects::new();
    projects.expect("POST /networks/create", r#"{"Name":"proxy"}"#, 201);
    projects.expect("POST /volumes/create", r#"{"Name":"pgdata"}"#, 201);
    let joining = container_with("NetworkMode", "proxy".into());
    projects.expect(CREATE, &joining.to_string(), 201);
    for (line, body, status) in [
        (CREATE, joining, 403),
        (CREATE, container_with("Binds", json!(["pgdata:/a"])), 409),
        (
            "POST /networks/proxy/connect",
            json!({"Container": "blog-job"}),
            403,
        ),
    ] {
        projects
            .admin
            .expect(&mut projects.lab.world, line, &body.to_string(), status);
    }
}
