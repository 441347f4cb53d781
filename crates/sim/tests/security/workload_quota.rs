//! Operators who take all that they can of what workloads need.

use super::config_quota::{NODE, Operator};
use crate::api::lab::Lab;
use crate::assert_contains;
use rayos_base::share::SHARE_WARNING_TIME;
use rayos_kernel::workloads::vm::records::{VmManifest, VmRecordBuffer};
use rayos_sim::{Settings, programs};

const HEAP: &str = "your share of the bytes of memory for interpreted programs";

struct Site {
    lab: Lab,
    greedy: Operator,
    other: Operator,
}

impl Site {
    /// Interpreted programs have 16 MiB on this node.
    fn boot() -> Self {
        Self::new(Lab::boot_with(&[NODE], |it| Settings {
            memory_bytes: 512 << 20,
            ..it
        }))
    }

    fn new(mut lab: Lab) -> Self {
        let program = programs::compile("sleep").unwrap();
        lab.world.put_file(0, "sleep.wasm", &program).unwrap();
        lab.run("containers create sleep.wasm --name first");
        Self {
            greedy: Operator::create(&mut lab, "greedy", "", 1),
            other: Operator::create(&mut lab, "other", "", 2),
            lab,
        }
    }

    #[track_caller]
    fn allow(&mut self, line: &str) {
        self.greedy.run(&mut self.lab, line).unwrap();
    }

    #[track_caller]
    fn refuse(&mut self, line: &str, reason: &str) {
        assert_contains(&self.greedy.run(&mut self.lab, line).unwrap_err(), reason);
    }

    /// One operator repeats a command, with a number for `#`, until it is refused. Then the others run it.
    #[track_caller]
    fn take_all(&mut self, command: &str, reason: &str) {
        let line = |number: usize| command.replace('#', &number.to_string());
        self.allow(&line(12));
        let refusal = (13..40).find_map(|it| self.greedy.run(&mut self.lab, &line(it)).err());
        assert_contains(&refusal.unwrap(), reason);
        self.other.run(&mut self.lab, &line(10)).unwrap();
        self.lab.run(&line(11));
        self.lab.wait_ms(1500);
        let problems = self.lab.run("status problems");
        assert!(!problems.contains("replicas ready"), "{problems}");
    }
}

#[test]
fn containers_and_services_have_one_share_of_the_memory() {
    let site = &mut Site::boot();
    site.take_all("containers run sleep --name c# --memory 2M", HEAP);
    site.refuse(
        "schedule run sleep --name s --memory 512K",
        "quota exceeded",
    );

    let site = &mut Site::boot();
    site.take_all("schedule run sleep --name s# --memory 2M", HEAP);
    site.refuse(
        "containers run sleep --name c --memory 512K",
        "quota exceeded",
    );
    site.allow("schedule scale s12 0");
}

#[test]
fn a_container_without_a_memory_limit_is_charged_too() {
    Site::boot().take_all("containers run sleep --name c#", HEAP);
}

#[test]
fn a_lower_limit_frees_no_memory_while_the_old_one_is_in_use() {
    let site = &mut Site::boot();
    site.allow("containers run sleep --name a --memory 8M");
    site.allow("containers set a --memory 1M");
    site.refuse("containers run sleep --name b --memory 4M", HEAP);
    site.allow("containers delete a --force");

    site.allow("schedule run sleep --name s --memory 4M");
    site.lab.wait_ms(5000);
    site.refuse("schedule run sleep --name s --memory 1K --replicas 3", HEAP);
}

#[test]
fn an_operator_who_enlarges_an_admins_container_is_charged() {
    let site = &mut Site::boot();
    site.lab
        .run("containers run sleep --name admins --memory 1M");
    site.allow("containers stop admins");
    site.refuse("containers set admins --memory 13M", HEAP);
}

#[test]
fn an_operator_leaves_processor_time_to_the_others() {
    let command = "schedule run sleep --name s# --memory 64K --cpu 12%";
    Site::boot().take_all(command, "your share of the CPU reservations");
}

#[test]
fn an_operator_cannot_reserve_all_disk_space() {
    let line = "schedule run sleep --name s --memory 64K --node 1 --volume data:/data --disk 40M";
    Site::boot().refuse(line, "your share of the reservations of disk space");
}

/// Each container takes a tenant, too.
#[test]
fn replicas_leave_places_for_the_containers_of_others() {
    let command = "schedule run sleep --name s# --memory 64K --replicas 14";
    Site::boot().take_all(command, "your share of the containers");
}

#[test]
fn an_operator_leaves_ports_to_the_others() {
    let ports = String::from_iter((10..24).map(|port| format!(" --port 1#{port}")));
    let command = format!("containers run sleep --name c# --memory 64K{ports}");
    Site::boot().take_all(&command, "your share of the ports");
}

#[test]
fn an_operator_leaves_memory_for_the_machines_of_others() {
    let site = &mut Site::boot();
    // An admin's machine takes nothing while it is off.
    site.lab.run("vm create large kernel=k mem=1G");
    let reason = "your share of the bytes of memory for workloads";
    site.take_all("vm create v# kernel=apps/k mem=40M", reason);
    site.refuse("schedule vm s kernel=apps/k mem=8M", reason);
}

#[test]
fn an_operator_leaves_memory_for_the_options_of_other_services() {
    let value = "x".repeat(600);
    let command = format!("schedule run sleep --name s# --replicas 0 --env A={value}");
    let reason = "your share of the bytes for the options of services";
    Site::new(Lab::boot(&[NODE])).take_all(&command, reason);
}

#[test]
fn an_admin_can_lift_the_shares_of_a_user() {
    let site = &mut Site::boot();
    let large = "containers run sleep --name large --memory 14M";
    site.refuse(large, HEAP);
    let mut volumes =
        (0..).map(|number| format!("storage create v{number} --type block --size 1M"));
    let volume = volumes
        .find(|line| site.greedy.run(&mut site.lab, line).is_err())
        .unwrap();
    site.refuse(&volume, "your share of the volumes");
    site.lab.run("user set greedy --share unlimited");
    site.allow(large);
    site.allow(&volume);

    site.lab.run("containers delete large --force");
    site.lab.run("user set greedy --share default");
    site.refuse(large, HEAP);
}

#[test]
fn status_names_a_full_share_for_a_while() {
    let site = &mut Site::boot();
    let warning = "user-greedy has no share left of the bytes of memory for workloads";
    site.refuse("vm create v kernel=apps/k mem=300M", "quota exceeded");
    assert_contains(&site.lab.run("status problems"), warning);
    site.lab.world.pause(0, SHARE_WARNING_TIME);
    site.lab.world.run_for(SHARE_WARNING_TIME);
    site.lab.wait_ms(100);
    assert!(!site.lab.run("status problems").contains("no share left"));
}

/// The simulator cannot run a machine, so this takes only the manifest from one node's configuration to another's.
#[test]
fn a_migrating_machine_keeps_its_owner() {
    let site = &mut Site::boot();
    site.allow("vm create web kernel=apps/k mem=8M");
    let source = site.lab.world.kernel(0).cx().config.current();
    let mut stream = VmRecordBuffer::with_manifest(&VmManifest::for_migration("web", source));
    let (_, format, bytes) = stream.next_record().unwrap().unwrap();
    let mut destination = source.for_node(2);
    assert_eq!(VmManifest::for_migration("web", &destination).owner, None);
    let manifest = VmManifest::parse(format, bytes).unwrap();
    manifest.restore_owner(&mut destination);
    let owner = VmManifest::for_migration("web", &destination).owner;
    assert_eq!(owner.as_deref(), Some("user-greedy"));
}

#[test]
fn a_job_is_charged_between_its_runs() {
    Site::boot().take_all("cron create j# @yearly --image sleep --memory 2M", HEAP);
}
