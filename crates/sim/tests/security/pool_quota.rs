//! Operators and their workloads that take all that they can of the pool.

use super::config_quota::Operator;
use crate::api::lab::Lab;
use crate::assert_contains;
use rayos_base::subject::UserId;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_sim::{DiskSettings, Settings, programs};
use rayos_volumes::VolumeOwner;

const REFUSAL: &str = "quota exceeded";

fn boot() -> Lab {
    let mut lab = Lab::boot_with(&[""], |it| Settings {
        disks: vec![DiskSettings::ssd(24)],
        memory_bytes: 256 << 20,
        ..it
    });
    lab.run("mkdir apps");
    lab
}

/// Runs `line` with the numbers from 0 on in place of `#`, and returns the first refusal.
fn repeat(lab: &mut Lab, operator: &mut Operator, line: &str) -> String {
    let mut numbered = (0..200).map(|number| line.replace('#', &number.to_string()));
    numbered
        .find_map(|it| operator.run(lab, &it).err())
        .unwrap()
}

#[test]
fn an_operator_leaves_space_in_the_pool_to_the_others() {
    let lab = &mut boot();
    let mut greedy = Operator::create(lab, "greedy", "", 1);
    let mut other = Operator::create(lab, "other", "", 2);

    let program = programs::compile("web").unwrap();
    lab.world.put_file(0, "apps/web.wasm", &program).unwrap();
    let run =
        "containers run apps/web.wasm --name web -d --expose 80 --volume data:/data --restart no";
    greedy.run(lab, run).unwrap();
    lab.world
        .put_file(0, "apps/image", &vec![1; 512 << 10])
        .unwrap();

    greedy
        .run(lab, "storage create sparse --type block --size 1000G")
        .unwrap();
    assert_contains(
        &repeat(lab, &mut greedy, "vm import apps/image disk#"),
        REFUSAL,
    );
    assert_contains(
        &repeat(lab, &mut greedy, "storage write sparse #G x"),
        REFUSAL,
    );

    // A file system reports that it is full, and stays mounted.
    let answer = lab.world.exec(0, "containers volumes import data apps");
    assert_contains(&answer.text, "is full");
    assert_contains(&lab.run("containers list"), "running");

    other.run(lab, "vm import apps/image other").unwrap();
    lab.run("vm import apps/image admin");

    lab.world.power_cycle(0);
    lab.wait_ms(3000);
    assert_contains(&lab.run("status"), "user greedy has no space left");
}

#[test]
fn the_volumes_of_an_operators_workloads_are_charged_to_the_operator() {
    let lab = &mut boot();
    let mut greedy = Operator::create(lab, "greedy", "", 1);
    let mut other = Operator::create(lab, "other", "", 2);
    let program = programs::compile("web").unwrap();
    lab.world.put_file(0, "apps/web.wasm", &program).unwrap();
    lab.run("diststore start --replicas 1");

    assert_contains(
        &repeat(lab, &mut greedy, "storage create v# --type block --size 1M"),
        REFUSAL,
    );

    let late = greedy.run(
        lab,
        "containers run apps/web.wasm --name late -d --volume late:/data",
    );
    assert_contains(&late.unwrap_err(), "share of the volumes");
    let create = "containers create apps/web.wasm --name idle --volume idle:/data";
    greedy.run(lab, create).unwrap();
    let exec = greedy.run(lab, "containers exec idle");
    assert_contains(&exec.unwrap_err(), "share of the volumes");

    other
        .run(lab, "storage create other --type block --size 1M")
        .unwrap();

    assert_contains(
        &repeat(
            lab,
            &mut greedy,
            "storage create d# --type distributed --size 2M",
        ),
        REFUSAL,
    );

    greedy
        .run(
            lab,
            "schedule run apps/web.wasm --name service -d --volume shared:/data",
        )
        .unwrap();
    lab.wait_ms(2000);
    assert_contains(&lab.run("log warn"), "volumes and snapshots would exceed");

    other
        .run(lab, "storage create others --type distributed --size 1M")
        .unwrap();
    other
        .run(lab, "storage resize others --size 1028K")
        .unwrap();
    let huge = other.run(lab, "storage resize others --size 100G");
    assert_contains(&huge.unwrap_err(), REFUSAL);

    lab.run("storage create admins --type distributed --size 1M");
    let foreign = greedy.run(lab, "storage resize admins --size 100G");
    assert_contains(&foreign.unwrap_err(), "not yours");
}

#[test]
fn status_names_a_volume_that_cannot_grow() {
    let lab = &mut Lab::boot_with(&[""], |it| Settings {
        memory_bytes: 256 << 20,
        ..it
    });
    lab.run("mkdir apps");
    let mut operator = Operator::create(lab, "greedy", "", 1);
    let program = programs::compile("sleep").unwrap();
    lab.world.put_file(0, "apps/sleep.wasm", &program).unwrap();
    lab.run("diststore start --replicas 1");
    lab.run("storage create fs.admins --type distributed --size 16M");
    let run = "schedule run apps/sleep.wasm --name service --volume admins:/data --disk 15M";
    operator.run(lab, run).unwrap();
    lab.wait_ms(2000);
    assert_contains(&lab.world.exec(0, "status").text, "fs.admins cannot grow");
}

#[test]
fn a_clone_of_a_machine_must_fit_its_creators_share() {
    let lab = &mut boot();
    let mut greedy = Operator::create(lab, "greedy", "", 1);
    let create = "vm create m# --kernel apps/kernel --memory 16M";
    assert_contains(&repeat(lab, &mut greedy, create), REFUSAL);
    assert_contains(&greedy.run(lab, "vm clone m0 copy").unwrap_err(), REFUSAL);
    // The simulator runs no machine, so this is as far as a clone gets.
    let answer = lab.world.exec(0, "vm clone m0 copy");
    assert_contains(&answer.text, "the machine is off");
}

#[test]
fn an_operator_pays_for_distributed_clones_and_cannot_delete_the_snapshot_of_a_backup() {
    let lab = &mut boot();
    let mut greedy = Operator::create(lab, "greedy", "", 1);
    lab.run("diststore start --replicas 1");
    lab.wait_ms(500);
    lab.run("storage create db --type distributed --size 2M");
    lab.run("backup target add daily backups");
    lab.run("backup create daily");
    let listed = lab.run("storage snapshots");
    let name = listed
        .split_whitespace()
        .find(|it| it.starts_with("backup:"));
    let delete = format!("storage delete db@{}", name.unwrap());
    assert_contains(&greedy.run(lab, &delete).unwrap_err(), "only an admin");
    let forged = greedy.run(lab, "storage snapshot db backup:1");
    assert_contains(&forged.unwrap_err(), "invalid name");

    greedy.run(lab, "storage snapshot db monday").unwrap();
    assert_contains(
        &repeat(lab, &mut greedy, "storage clone monday c#"),
        REFUSAL,
    );
    greedy.run(lab, "storage delete monday").unwrap();
    greedy.run(lab, "storage delete db").unwrap();
}

#[test]
fn a_restored_distributed_volume_is_charged_to_its_user_again() {
    let lab = &mut boot();
    let mut greedy = Operator::create(lab, "greedy", "", 1);
    lab.run("diststore start --replicas 1");
    lab.wait_ms(500);
    let create = "storage create d# --type distributed --size 2M";
    assert_contains(&repeat(lab, &mut greedy, create), REFUSAL);

    lab.run("backup target add daily backups");
    lab.run("backup create daily");
    lab.run("backup restore daily --force");
    let refusal = greedy.run(lab, "storage create more --type distributed --size 2M");
    assert_contains(&refusal.unwrap_err(), REFUSAL);
}

#[test]
fn a_restored_local_volume_is_charged_to_its_user_again() {
    let lab = &mut boot();
    let mut greedy = Operator::create(lab, "greedy", "", 1);
    greedy.run(lab, "storage create own --size 1M").unwrap();
    lab.run("backup target add daily backups");
    lab.run("backup create daily");
    lab.run("backup restore daily --volume own --force");
    let mut users = Vec::new();
    let volumes = &lab.world.kernel(0).cx().get::<Storage>().volumes;
    volumes.visit_volumes(VolumeOwner::Users, &mut |it| users.push(it.user));
    assert_eq!(users, [UserId::named("greedy")]);
}
