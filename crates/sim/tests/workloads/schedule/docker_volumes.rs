//! The volumes of Docker containers.

use super::ports::Site;
use crate::api::docker_client::DockerClient;
use crate::assert_contains;
use rayos_sim::programs;
use serde_json::{Value, json};

const DATA: &str = r#"{"Name":"shop_data","Labels":{"com.docker.compose.project":"shop"}}"#;

#[track_caller]
fn docker(site: &mut Site, node: usize, line: &str, body: &str, status: u16) -> Value {
    DockerClient::connect(&mut site.world, node).expect(&mut site.world, line, body, status)
}

fn volume_names(site: &mut Site) -> Vec<Value> {
    let list = docker(site, 0, "GET /volumes", "", 200);
    let volumes = list["Volumes"].as_array().unwrap();
    volumes.iter().map(|it| it["Name"].clone()).collect()
}

/// `count` prints how often it has run with its volume.
fn run_count(site: &mut Site) -> Vec<u8> {
    docker(site, 0, "POST /volumes/create", DATA, 201);
    let body = json!({
        "Image": "count",
        "Volumes": { "/cache": {} },
        "HostConfig": { "Binds": ["shop_data:/data"] },
    });
    docker(
        site,
        0,
        "POST /containers/create?name=a",
        &body.to_string(),
        201,
    );
    docker(site, 0, "POST /containers/a/start", "", 204);
    docker(site, 0, "POST /containers/a/wait", "", 200);
    let mut client = DockerClient::connect(&mut site.world, 0);
    client.send(&mut site.world, "GET /containers/a/logs?stdout=1", &[]);
    let (_, output) = client.response(&mut site.world);
    docker(site, 0, "DELETE /volumes/shop_data?force=1", "", 409);
    docker(site, 0, "DELETE /containers/a?v=1", "", 204);
    output
}

#[test]
fn a_volume_outlasts_its_container_until_any_node_deletes_it() {
    let mut site = Site::new(3);
    let count = programs::compile("count").unwrap();
    site.world.put_file(0, "count.wasm", &count).unwrap();
    // The node that deletes the volume never has it.
    site.world.exec_ok(0, "cluster drain 3");
    let line =
        "schedule run count.wasm --name blog-db --project blog -v blog-db:/data --replicas 0";
    site.world.exec_ok(0, line);

    let first = run_count(&mut site);
    assert_ne!(run_count(&mut site), first);
    assert_eq!(volume_names(&mut site), ["blog_db", "shop_data"]);
    docker(&mut site, 2, "DELETE /volumes/shop_data", "", 204);
    assert_eq!(run_count(&mut site), first);

    let both = r#"{"Image":"count","HostConfig":{"Binds":["shop_data:/a","blog_db:/b"]}}"#;
    docker(&mut site, 0, "POST /containers/create", both, 409);
    let unnamed = docker(&mut site, 0, "POST /volumes/create", "{}", 201);
    let mount = json!({ "Type": "volume", "Source": unnamed["Name"], "Target": "/a" });
    let rescuer = json!({ "Image": "count", "HostConfig": { "Mounts": [mount] } }).to_string();
    docker(
        &mut site,
        0,
        "POST /containers/create?name=b",
        &rescuer,
        201,
    );
    docker(&mut site, 0, "DELETE /containers/b?v=1", "", 204);
    let pruned = docker(&mut site, 0, "POST /volumes/prune", "", 200);
    assert_eq!(pruned["VolumesDeleted"], json!([unnamed["Name"]]));
    assert_contains(
        &site.answer("project delete shop --volumes"),
        "deleted volume fs.shop-data",
    );
    assert_eq!(volume_names(&mut site), ["blog_db"]);

    site.world
        .exec_ok(0, "containers run count.wasm --name c -v kept:/data");
    docker(&mut site, 0, "DELETE /containers/c?force=1", "", 204);
    // Before 1.42, this takes named volumes too.
    docker(&mut site, 0, "POST /v1.41/volumes/prune", "", 200);
    assert_eq!(volume_names(&mut site), ["blog_db", "kept"]);
}
