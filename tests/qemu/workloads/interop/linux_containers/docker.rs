//! The clients of `tests/clients/docker` on one PC.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use rayos_tests::lab::HOST;
use rayos_tests::lab::pcs::{Pc, Site};
use xtask::examples::python_package_with_dependencies;
use xtask::public_suite;
use xtask::registry::StockRegistry;

/// Only detects hangs. The scripts limit each of their steps.
const WITHIN: Duration = Duration::from_secs(4 * 3600);

fn run_client(line: &str) -> Result<()> {
    let site = Site::for_linux_containers()?;
    let registry = StockRegistry::start_in(site.lab.namespace())?;
    registry.push_hub_images()?;
    let mut pc = site.install(1..=1)?.remove(0);
    site.add_ssh_key(&mut pc)?;
    pc.retry(&format!("containers registry set {HOST}:{}", registry.port))?;
    let address = leased_address(&mut pc)?;
    let line = format!("cd tests/clients/docker; export ADDRESS={address}; {line}");
    let result = site.docker(address)?.show(&line, WITHIN);
    if result.is_err() {
        pc.print(&["status", "schedule containers", "log warn"])?;
    }
    result
}

fn leased_address(pc: &mut Pc) -> Result<IpAddr> {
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
    run_client("./tour.sh")
}

#[test]
#[ignore = "it starts over a hundred Linux containers"]
fn the_docker_py_suite_fails_only_where_expected() -> Result<()> {
    let suite = public_suite::DOCKER_PY.fetch()?;
    let python = python_with("docker==7.2.0 pytest==9.2.0 pytest-timeout==2.4.0")?;
    run_client(&format!("{python} suite.py '{}'", suite.display()))
}

#[test]
#[ignore = "it installs Ansible, and starts PostgreSQL"]
fn testcontainers_queries_postgresql_and_ansible_is_idempotent() -> Result<()> {
    let python = python_with("testcontainers==4.15.0 pg8000==1.31.8 ansible==12.3.0")?;
    run_client(&format!(
        "{python} postgres.py; LC_ALL=C.UTF-8 {python} -m ansible playbook playbook.yaml"
    ))
}
