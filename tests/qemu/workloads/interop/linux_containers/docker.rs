//! The clients of `tests/clients/docker` on one PC.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::docker::DockerCli;
use rayos_tests::lab::pcs::{Pc, Site, retry};
use rayos_tests::lab::transient::NotYet;
use rayos_tests::lab::{HOST, shell};
use xtask::examples::{self, python_package_with_dependencies};
use xtask::public_suite;
use xtask::registry::StockRegistry;

/// Only detects hangs. The scripts limit each of their steps.
const WITHIN: Duration = Duration::from_secs(4 * 3600);

/// Runs `test` on a PC that pulls from a stand-in for Docker Hub.
fn with_pc(test: impl FnOnce(&Site, &mut Pc) -> Result<()>) -> Result<(Site, Pc)> {
    let site = Site::for_linux_containers()?;
    let registry = StockRegistry::start_in(site.lab.namespace())?;
    registry.push_hub_images()?;
    let mut pc = site.install(1..=1)?.remove(0);
    pc.retry("cluster create")?;
    site.add_ssh_key(&mut pc)?;
    pc.retry(&format!("containers registry set {HOST}:{}", registry.port))?;
    let result = test(&site, &mut pc);
    if result.is_err() {
        pc.print(&["status", "schedule containers", "log warn"])?;
    }
    result.map(|()| (site, pc))
}

fn run_client(site: &Site, pc: &mut Pc, line: &str) -> Result<()> {
    let address = leased_address(pc)?;
    let line = format!("cd tests/clients/docker; export ADDRESS={address}; {line}");
    site.docker(address)?.show(&line, WITHIN)
}

pub(super) fn leased_address(pc: &mut Pc) -> Result<IpAddr> {
    let lease = pc.run("dhcp leases")?;
    let mut addresses = lease.split([' ', '/', '\r', '\n']).flat_map(str::parse);
    addresses.next().with_context(|| lease.clone())
}

/// Returns the shell words that start Python with these packages.
fn python_with(packages: &str) -> Result<String> {
    let directory = python_package_with_dependencies(&format!("{packages} paramiko==5.1.0"))?;
    Ok(format!("PYTHONPATH='{}' python3", directory.display()))
}

#[test]
#[ignore = "it starts dozens of Linux containers"]
fn the_everyday_commands_of_docker_and_compose_work() -> Result<()> {
    with_pc(|site, pc| {
        let private = StockRegistry::start_private_in(site.lab.namespace())?;
        let program = examples::build("examples/web.rs", site.lab.scratch_dir().path())?;
        let line = format!(
            "PRIVATE_REGISTRY={HOST}:{} WEB_WASM='{}' ./tour.sh",
            private.port,
            program.display()
        );
        run_client(site, pc, &line)
    })
    .map(drop)
}

/// Logs in with the key of a new operator who is limited to the project of the tour.
fn limited_operator(site: &Site, pc: &mut Pc) -> Result<DockerCli> {
    let key = shell(
        &site.lab,
        "ssh-keygen -qN '' -t ed25519 -f alice; cat alice.pub",
    )?;
    pc.run("user create alice --role operator --project tour")?;
    pc.run(&format!("user key add alice {}", key.trim()))?;
    let mut docker = DockerCli::new(&site.lab.scratch_dir().path().join("alice"))?;
    docker.host = Some(format!("ssh://alice@{}", leased_address(pc)?));
    docker.namespace = Some(site.lab.namespace().proc_path().into());
    Ok(docker)
}

/// Before the power cut, the PC also serves the check that Compose and `schedule apply` can take turns.
#[test]
#[ignore = "it starts several Linux containers, and reboots"]
fn a_root_disk_outlasts_the_compose_of_a_limited_operator_and_a_power_cut() -> Result<()> {
    let (site, pc) = with_pc(|site, pc| {
        let write = "docker run -d --name kept -m 64M --restart always busybox sleep 9999
            docker exec kept sh -c 'echo written > /file; sync'";
        run_client(site, pc, write)?;
        run_client(site, pc, "timeout 3600 ./both-tools.sh")?;

        let alice = limited_operator(site, pc)?;
        let tour = "tests/clients/docker/tour.sh compose_up compose_run compose_down";
        alice.show(tour, WITHIN)?;
        let visible = alice.run("docker ps -aq")?;
        ensure!(visible.is_empty(), "{visible}");
        alice
            .run("docker rm -f kept; docker system prune -af --volumes")
            .map(drop)
    })?;
    drop(pc);
    let mut pc = site.boot(1)?;
    let docker = site.docker(leased_address(&mut pc)?)?;
    let read = || docker.run("docker exec kept cat /file");
    let text = retry("the container's start", || read().context(NotYet))?;
    ensure!(text == "written\n", "{text}");
    Ok(())
}

#[test]
#[ignore = "it starts over a hundred Linux containers"]
fn the_docker_py_suite_fails_only_where_expected() -> Result<()> {
    let suite = public_suite::DOCKER_PY.fetch()?;
    let python = python_with("docker==7.2.0 pytest==9.2.0 pytest-timeout==2.4.0")?;
    let line = format!("{python} suite.py '{}'", suite.display());
    with_pc(|site, pc| run_client(site, pc, &line)).map(drop)
}

#[test]
#[ignore = "it installs Ansible, and starts PostgreSQL"]
fn testcontainers_queries_postgresql_and_ansible_is_idempotent() -> Result<()> {
    let python = python_with("testcontainers==4.15.0 pg8000==1.31.8 ansible==12.3.0")?;
    let line =
        format!("{python} postgres.py; LC_ALL=C.UTF-8 {python} -m ansible playbook playbook.yaml");
    with_pc(|site, pc| run_client(site, pc, &line)).map(drop)
}
