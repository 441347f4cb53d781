//! Pulls from a registry that fails, redirects, or takes its time.

use super::*;

#[test]
fn a_broken_download_resumes_and_does_not_hold_up_the_next_layer() {
    let (world, hub) = &mut boot(1);
    let layer = large_layer();
    hub.push("1", &[&layer, b"top"]);
    hub.body_bytes_max = 60_000;
    assert_contains(&hub.pull(world, "1"), "stored");
    assert_eq!(hub.request_count(&layer), 3);
    assert_eq!(hub.cdn_requests.last(), Some(&digest(&layer)));
}

#[test]
fn a_broken_download_resumes_from_a_server_that_ignores_the_range() {
    let (world, hub) = &mut boot(1);
    let layer = large_layer();
    hub.push("1", &[&layer]);
    hub.body_bytes_max = 60_000;
    hub.ignores_range = true;
    assert_contains(&hub.pull(world, "1"), "stored");
    assert_eq!(hub.request_count(&layer), 2);
}

#[test]
fn pulls_succeed_although_every_third_request_fails_in_another_way() {
    let (world, hub) = &mut boot(1);
    hub.faults = vec![
        Fault::Status("503 Service Unavailable"),
        Fault::Reset,
        Fault::Status("429 Too Many Requests\r\nRetry-After: 7"),
        Fault::HalfBody,
        Fault::Status("502 Bad Gateway"),
        Fault::NotHttp,
        Fault::Silence,
    ];
    // Each pull meets the faults at other requests.
    hub.is_private = false;
    for (tag, host) in [REGISTRY, GATEWAY].repeat(4).into_iter().enumerate() {
        let layers = [&large_layer()[tag..], &[tag as u8; 100]];
        hub.push(&tag.to_string(), &layers);
        assert_contains(
            &hub.exec(world, &format!("containers pull {host}/app:{tag}")),
            "stored",
        );
    }
    assert_eq!(volumes(world, 0).len(), 16);
}

#[test]
fn a_registry_that_is_redirected_to_gets_a_token_but_no_password() {
    let (world, hub) = &mut boot(1);
    hub.push("1", &[b"base"]);
    // The hub asserts that no login comes.
    hub.is_private = false;
    let pull = format!("containers pull {GATEWAY}/app:1 --login hub");
    assert_contains(&hub.exec(world, &pull), "stored");
    assert_eq!(
        hub.requests
            .iter()
            .filter(|it| it.contains("/token"))
            .count(),
        1
    );
}

#[test]
fn a_pull_waits_for_a_slow_mirror_but_not_for_the_end_of_a_rate_limit() {
    let (world, hub) = &mut boot(1);
    hub.push("1", &[b"base"]);
    hub.busy_until = world.now() + Duration::from_secs(100);
    assert_contains(&hub.pull(world, "1"), "stored");

    hub.requests.clear();
    hub.faults = vec![Fault::Status("429 Too Many Requests\r\nRetry-After: 21600")];
    assert_contains(&hub.pull(world, "1"), "docker login");
    assert_eq!(hub.requests.len(), 3);
}

#[test]
fn a_known_tag_is_checked_without_downloading_its_manifest() {
    let (world, hub) = &mut boot(1);
    let pull = [format!("POST /images/create?fromImage={REGISTRY}/app:1")];
    hub.push("1", &[b"old"]);
    hub.docker(world, &pull, "Downloaded newer image");
    world.run_for(Duration::from_secs(3));

    hub.requests.clear();
    hub.docker(world, &pull, "Image is up to date");
    assert!(
        hub.requests.iter().all(|it| !it.starts_with("GET /v2")),
        "{:?}",
        hub.requests
    );

    hub.files.insert("1".into(), manifest(&[b"old", b"old"]));
    hub.docker(world, &pull, "Status:");
    assert!(
        hub.requests
            .iter()
            .any(|it| it.starts_with("GET /v2/app/manifests/1"))
    );
}

#[test]
fn apply_pulls_its_images_side_by_side_and_each_once() {
    let (world, hub) = &mut boot(1);
    let layer = large_layer();
    hub.push("1", &[&layer]);
    hub.push("2", &[b"small"]);
    hub.body_bytes_max = 60_000;
    hub.is_private = false;
    let mut file = String::from("services:\n");
    for (service, tag) in [("a", 1), ("b", 2), ("c", 1)] {
        // No container can start in the simulator.
        file += &format!("  {service}:\n    image: {REGISTRY}/app:{tag}\n    scale: 0\n");
    }
    world.put_file(0, "shop.yml", file.as_bytes()).unwrap();
    apply(world, hub);
    assert_eq!(hub.request_count(CONFIG), 2);
    assert_eq!(hub.cdn_requests.last(), Some(&digest(&layer)));
}

#[test]
fn apply_pulls_again_only_on_request_or_from_another_host() {
    let (world, hub) = &mut boot(1);
    hub.push("1", &[b"small"]);
    hub.is_private = false;
    for (policy, pulls) in [
        ("missing", 1),
        ("missing", 1),
        ("always", 2),
        ("daily", 3),
        ("never", 3),
    ] {
        let file = format!(
            "services: {{a: {{image: '{REGISTRY}/app:1', pull_policy: {policy}, scale: 0}}}}"
        );
        world.put_file(0, "shop.yml", file.as_bytes()).unwrap();
        apply(world, hub);
        assert_eq!(hub.request_count(CONFIG), pulls);
    }
    let file = b"services: {a: {image: '10.77.0.100:5001/app:1'}}";
    world.put_file(0, "shop.yml", file).unwrap();
    assert_contains(
        &hub.exec(world, "schedule apply shop.yml --detach"),
        "cannot pull",
    );
}

#[test]
fn a_pull_secret_stays_while_a_service_has_an_image_that_has_lost_its_name() {
    let (world, hub) = &mut boot(1);
    hub.push("1", &[b"good"]);
    assert_contains(&hub.pull(world, "1"), "stored");
    world.exec_ok(0, "schedule run app:1 --name db --replicas 0");
    let client = &mut DockerClient::connect(world, 0);
    client.expect(world, "DELETE /images/app:1?force=1", "", 200);

    let answer = world.exec(0, "containers secrets delete hub").text;
    assert_contains(&answer, "hub is used by the image of db");
    world.exec_ok(0, "schedule delete db");
    world.exec_ok(0, "containers secrets delete hub");
}
