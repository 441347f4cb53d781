//! What a Linux container may have, and who grants it. The simulator creates such containers, but cannot run them.

use rayos_sim::World;

use super::layers::{Hub, REGISTRY, boot};
use crate::assert_contains;

const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIM5xqtEIz43N32X/BF/CzGD+QbotLAtfuV8stLSNx4Go";

/// Boots a node with a Linux image, and with an operator `ann` who is limited to the project `shop`.
fn boot_with_image() -> (World, Hub) {
    let (mut world, mut hub) = boot(1);
    hub.push("1", &[b"one"]);
    hub.is_private = false;
    assert_contains(
        &hub.run_command(&mut world, &format!("containers pull {REGISTRY}/app:1"))
            .text,
        "stored",
    );
    world.exec_ok(0, "user create ann --role operator --project shop");
    world.exec_ok(0, &format!("user key add ann {KEY}"));
    (world, hub)
}

/// Creates or updates the service `PROJECT-app`, and returns the answer.
fn run(world: &mut World, hub: &mut Hub, project: &str, options: &str) -> String {
    let line =
        format!("schedule run {REGISTRY}/app:1 --name {project}-app --project {project} {options}");
    hub.run_command(world, &line).text
}

#[test]
fn port_80_needs_the_applications_address_and_outlasts_a_new_image() {
    let (world, hub) = &mut boot_with_image();
    assert_contains(
        &run(world, hub, "proxy", "-p 80:80"),
        "cluster address add ADDRESS --applications",
    );
    world.exec_ok(0, "cluster address add 10.77.0.51 --applications");
    assert_contains(
        &run(world, hub, "proxy", "-p 80:80 -p 443:443/udp"),
        "created",
    );
    assert_contains(&run(world, hub, "blog", "-p 80:80"), "proxy-app");
    assert_contains(
        &world.exec(0, "cluster address remove 10.77.0.51").text,
        "cannot publish",
    );

    hub.push("1", &[b"two"]);
    assert_contains(
        &hub.run_command(world, &format!("containers pull {REGISTRY}/app:1"))
            .text,
        "stored",
    );
}

#[test]
fn a_limited_user_cannot_enter_a_container_that_has_what_the_user_lacks() {
    let (world, hub) = &mut boot_with_image();
    world.exec_ok(0, "project shared add /mnt/media --from nas:/media");
    for (options, grant) in [
        ("--lan host", "user lan grant ann"),
        (
            "--shared /mnt/media/tv:/tv",
            "project shared grant /mnt/media shop",
        ),
    ] {
        assert_contains(&run(world, hub, "shop", options), grant);
        world.exec_ok(0, grant);
        assert_contains(&run(world, hub, "shop", options), " shop-app");
        assert!(
            !world
                .exec(0, &grant.replace("grant", "revoke"))
                .has_succeeded
        );
    }
    assert_contains(
        &run(world, hub, "shop", "--fstab 'nas:/ /all nfs'"),
        "has no right to a share",
    );
}

#[test]
fn a_project_gains_no_right_when_its_limited_user_loses_the_last_key_or_goes() {
    let (world, hub) = &mut boot_with_image();
    world.exec_ok(0, "user lan grant ann");
    assert_contains(&run(world, hub, "shop", "--lan host"), "created");
    world.exec_ok(0, &format!("user key remove ann {KEY}"));
    let refusal = world.exec(0, "user lan revoke ann").text;
    assert_contains(&refusal, "no right to the LAN");

    // A grant that is in use must not keep an admin from deleting the user.
    world.exec_ok(0, "user delete ann");
    let refusal = run(world, hub, "shop", "--fstab 'nas:/ /all nfs'");
    assert_contains(&refusal, "no right to a share");

    world.exec_ok(0, "user create bob --role operator --project blog");
    assert_contains(&run(world, hub, "blog", "--memory 32M"), "created");
    world.exec_ok(0, "user delete bob");
    let refusal = run(world, hub, "blog", "--lan host");
    assert_contains(&refusal, "no right to the LAN");
}

#[test]
fn a_conflict_on_the_lan_names_the_address_and_a_remedy() {
    let (world, hub) = &mut boot_with_image();
    let ip = "--lan macvlan --lan-ip 10.77.0.70";
    let mac = "--lan macvlan --mac-address 02:00:00:00:00:70";
    run(world, hub, "dns", ip);
    run(world, hub, "tv", mac);
    for (options, error) in [
        (ip, "the address 10.77.0.70 on the LAN; stop"),
        (mac, "the MAC address 02:00:00:00:00:70; stop"),
    ] {
        assert_contains(&run(world, hub, "hub", options), error);
    }
}

#[test]
fn a_socket_has_only_its_project_until_an_admin_grants_more() {
    let (world, hub) = &mut boot_with_image();
    for project in ["shop", "proxy", "blog"] {
        run(world, hub, project, "--docker-socket /var/run/docker.sock");
    }
    assert_contains(
        &world.exec(0, "user socket list | match proxy").text,
        "operator",
    );
    world.exec_ok(0, "user socket grant proxy --view");
    assert_contains(
        &world.exec(0, "user socket list | match proxy").text,
        "reader",
    );

    world.exec_ok(0, "user create root --role admin");
    world.exec_ok(
        0,
        "user create bob --role operator --project shop --bucket backups",
    );
    for (line, error) in [
        (
            "user socket grant shop --view",
            "ann could use the Docker socket",
        ),
        (
            "user socket grant shop bob",
            "ann could use the Docker socket",
        ),
        ("user socket grant proxy root", "is an admin"),
        (
            "user create eve --role operator --project proxy",
            "eve could use the Docker socket",
        ),
    ] {
        assert_contains(&world.exec(0, line).text, error);
    }

    assert_contains(&world.exec(0, "user list").text, "sock-blog");
    world.exec_ok(0, "schedule delete blog-app");
    assert!(!world.exec(0, "user list").text.contains("sock-blog"));

    // A rollback brings back a deleted user, but neither that user's socket nor a closed one.
    world.exec_ok(0, "user create al --role operator");
    for (project, user) in [("proxy", "al"), ("shop", "ann")] {
        world.exec_ok(0, &format!("user socket grant {project} {user}"));
        world.exec_ok(0, &format!("user delete {user}"));
        world.exec_ok(0, "config rollback");
        let sockets = world.exec_ok(0, "user socket list");
        assert!(!sockets.contains(&format!(" {user} ")), "{sockets}");
    }
    let refusal = world.exec(0, "user socket grant shop ann").text;
    assert_contains(&refusal, "its Docker socket is closed");

    // A grant that is given again is no longer revoked.
    world.exec_ok(0, "user socket grant proxy al");
    world.exec_ok(0, "user create late --role reader");
    world.exec_ok(0, "config rollback");
    assert_contains(&world.exec_ok(0, "user socket list"), " al ");
}

#[test]
fn a_shared_path_keeps_its_server_and_hides_its_password() {
    let (world, hub) = &mut boot_with_image();
    world.exec_ok(
        0,
        "project shared add /mnt/media --from //nas/media --options user=me,password=sesame",
    );
    assert_contains(
        &hub.run_command(world, "project shared add /mnt/media").text,
        "has its files elsewhere",
    );
    for (line, error) in [
        ("project shared add /mnt --from nas:/", "collides"),
        ("project shared add media --from nas:/", "absolute path"),
        ("project shared add /srv --from nas", "expected a share"),
    ] {
        assert_contains(&world.exec(0, line).text, error);
    }
    let shown = world
        .exec(0, "project shared list; audit; config history")
        .text;
    assert!(
        shown.contains("//nas/media") && !shown.contains("sesame"),
        "{shown}"
    );

    run(world, hub, "films", "--shared /mnt/media:/media");
    assert_contains(
        &world.exec(0, "project shared remove /mnt/media").text,
        "mounted by films",
    );
}

#[test]
fn the_server_of_a_shared_path_stops_only_after_its_clients() {
    let (world, hub) = &mut boot_with_image();
    assert_contains(
        &hub.run_command(world, "project shared add /mnt/media").text,
        "is the same in every project",
    );
    assert_contains(
        &run(world, hub, "films", "--shared /mnt/media/tv:/tv"),
        "created",
    );

    for line in [
        "schedule scale shared_mnt_media-nfs 0",
        "schedule delete shared_mnt_media-nfs",
        "project stop shared_mnt_media",
        "project delete shared_mnt_media --volumes --force",
    ] {
        assert_contains(&world.exec(0, line).text, "serves /mnt/media to films-app;");
    }

    assert_contains(
        &hub.run_command(world, "project stop films").text,
        "stopped films-app",
    );
    world.exec_ok(0, "schedule scale shared_mnt_media-nfs 0");
}

#[test]
fn neither_a_file_nor_a_rollback_takes_a_shared_path_from_its_clients() {
    let (world, hub) = &mut boot_with_image();
    hub.run_command(world, "project shared add /mnt/media");
    world.exec_ok(0, "schedule scale shared_mnt_media-nfs 0");
    world.exec_ok(0, "config save stopped.toml");
    run(world, hub, "films", "--shared /mnt/media/tv:/tv");
    world.exec_ok(0, "schedule scale shared_mnt_media-nfs 1");

    for line in ["config rollback", "config apply stopped.toml"] {
        assert_contains(&world.exec(0, line).text, "serves /mnt/media to films-app;");
    }
}
