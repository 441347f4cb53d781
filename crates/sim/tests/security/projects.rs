//! What a user with `--project` can do by HTTP, as a CI job or `cargo xtask deploy` does.

use super::config_quota::{NODE, Operator};
use crate::api::lab::Lab;
use crate::assert_contains;
use rayos_sim::{Settings, programs};

/// The admin's project `blog` has the service `blog-db` and the secret `blog-key`. The user has the project `shop`.
fn boot() -> (Lab, Operator) {
    let mut lab = Lab::boot_with(&[NODE], |it| Settings {
        memory_bytes: 256 << 20,
        ..it
    });
    lab.world.put_file(0, "db.wasm", &program(0)).unwrap();
    lab.run("put key hidden; containers secrets create blog-key key");
    lab.run("schedule run db.wasm --name blog-db --project blog -m 128K --secret blog-key");
    let ci = Operator::create(&mut lab, "ci", "--project shop", 1);
    (lab, ci)
}

/// Versions differ in the name of a custom section.
fn program(version: u8) -> Vec<u8> {
    let mut bytes = programs::compile("sleep").unwrap();
    bytes.extend([0, 2, 1, b'0' + version]);
    bytes
}

/// The line of the configuration that has the digest of the user's service.
fn deployed_image(lab: &mut Lab) -> String {
    let export = lab.run("config export");
    let line = export.lines().find(|it| it.contains("shop-web:latest@"));
    line.unwrap().into()
}

#[test]
fn a_user_of_a_project_uploads_deploys_and_rolls_back() {
    let (mut lab, mut ci) = boot();
    let lab = &mut lab;
    ci.request(lab, "PUT /secrets/shop-key", b"a").unwrap();

    let mut images = Vec::new();
    for version in [1, 2] {
        let upload = ci.request(lab, "PUT /images/shop-web", &program(version));
        upload.unwrap();
        let line = "schedule run shop-web --memory 128K --secret shop-key";
        ci.run(lab, line).unwrap();
        lab.wait_ms(20_000);
        assert_contains(&lab.run("schedule show shop-web"), "running");
        images.push(deployed_image(lab));
    }
    assert_ne!(images[0], images[1]);

    // The tag has moved, so the first version's image has no name.
    ci.run(lab, "schedule rollback shop-web").unwrap();
    assert_eq!(deployed_image(lab), images[0]);

    for action in ["show", "logs", "crashes", "options", "restart", "delete"] {
        ci.run(lab, &format!("schedule {action} shop-web")).unwrap();
    }
    ci.run(lab, "containers secrets delete shop-key").unwrap();
}

#[test]
fn a_user_of_a_project_reaches_no_port_machine_image_or_secret_of_another() {
    let (mut lab, mut ci) = boot();
    let lab = &mut lab;
    let before = lab.run("containers images | match db:latest");
    ci.request(lab, "PUT /images/db", &program(1)).unwrap();
    assert_contains(&lab.run("containers images"), "_shop/db:latest");
    let digest = before.split_whitespace().find(|it| it.len() == 12);
    assert_contains(&lab.run("containers images"), digest.unwrap());

    let run = |options: &str| format!("schedule run db --memory 128K --node 1 {options}");
    ci.run(lab, &run("--name shop-a")).unwrap();
    for options in [
        "--name shop-a --connect blog-db:6379",
        "--name shop-a --connect 10.79.0.1:6379",
        "--name shop-a --connect 10.77.0.1:9100",
        "--name shop-a --secret blog-key",
        "--name shop-a --port 053:54/udp",
        "--name shop-a --cap-add ALL --volume blog-data:/d",
        "--name shop-a --cap-add ALL --volume blog-_dir/web:/d",
        "--name shop-a --cap-add ALL --pod blog-db",
        "--name shop-b --cap-add ALL --project blog",
        "--name blog-db --cap-add ALL",
        "--name shop--eu-a",
    ] {
        let refusal = ci.run(lab, &run(options)).unwrap_err();
        assert_contains(&refusal, "outside your limits");
    }

    lab.run("containers secrets create shop-token key");
    lab.run("schedule set blog-db --secret blog-key --secret shop-token");
    for (start, refusal) in [
        ("PUT /secrets/shop-token", "is used by"),
        ("PUT /images/linux-runtime", "only an administrator"),
        ("PUT /images/_blog/db", "outside your limits"),
        ("PUT /secrets/blog-key", "outside your limits"),
    ] {
        let answer = ci.request(lab, start, &program(1)).unwrap_err();
        assert_contains(&answer, refusal);
    }
    let answer = ci.run(lab, "containers secrets delete blog-key");
    assert_contains(&answer.unwrap_err(), "outside your limits");
}

#[test]
fn a_stored_limit_to_services_allows_nothing() {
    let (mut lab, _) = boot();
    let lab = &mut lab;
    let mut old = Operator::create(lab, "old", "", 2);
    let export = lab.run("config export");
    let file = export.replace("[user.old]\n", "[user.old]\nservices = [\"blog-db\"]\n");
    lab.world.put_file(0, "old.toml", file.as_bytes()).unwrap();
    lab.run("config apply old.toml");

    // A command that stores the user again must keep the limit.
    lab.run("user set old --share unlimited");
    for line in ["schedule restart blog-db", "kv get a"] {
        assert_contains(&old.run(lab, line).unwrap_err(), "permission denied");
    }

    lab.run("user set old --project blog");
    old.run(lab, "schedule restart blog-db").unwrap();
    assert!(!lab.run("config export").contains("\"blog-db\","));
}
