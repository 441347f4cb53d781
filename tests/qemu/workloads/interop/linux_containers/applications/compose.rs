//! The same projects, managed with stock `docker compose` alone.

use anyhow::{Result, ensure};
use rayos_tests::docker::DockerCli;
use rayos_tests::lab::pcs::{FLOATING, find};

use super::load::with_load;
use super::{ApplicationSite, with_cluster};

struct Project {
    name: &'static str,
    services: &'static [&'static str],
    /// The arguments of `cp` that fill its bind mount.
    files: &'static str,
    /// A part of its output.
    greeting: &'static str,
}

const PROJECTS: &[Project] = &[
    Project {
        name: "proxy",
        services: &["tinyproxy"],
        files: "tinyproxy.conf tinyproxy:/etc/tinyproxy/tinyproxy.conf",
        greeting: "www.example.test",
    },
    Project {
        name: "dns",
        services: &["knot"],
        files: "config/. knot:/config",
        greeting: "home.test",
    },
    Project {
        name: "reports",
        services: &["db", "worker"],
        files: "postgresql.conf db:/etc/postgresql/postgresql.conf",
        greeting: "ready to accept connections",
    },
];
const DATABASE: &str = "reports-db-1";

struct Compose<'a> {
    applications: &'a ApplicationSite,
    docker: DockerCli,
}

impl Compose<'_> {
    fn run(&self, project: &Project, arguments: &str) -> Result<String> {
        let line = format!(
            "cd tests/applications/{}; docker compose {arguments}",
            project.name
        );
        self.applications.log(&line);
        self.docker.run(&line)
    }

    fn expect(&self, project: &Project, arguments: &str, part: &str) -> Result<()> {
        let output = self.run(project, arguments)?;
        ensure!(output.contains(part), "no {part:?} in {output:?}");
        Ok(())
    }

    fn deploy(&self) -> Result<()> {
        let _registry = self.applications.start_registry()?;
        for project in PROJECTS {
            self.run(project, "create")?;
            self.run(project, &format!("cp {}", project.files))?;
            self.run(project, "up -d")?;
        }
        self.applications.create_table()
    }

    fn verify(&self, revision: &str) -> Result<()> {
        if let Err(error) = self.applications.verify() {
            for project in PROJECTS {
                println!(
                    "{}",
                    self.run(project, "logs --tail 20").unwrap_or_default()
                );
            }
            return Err(error);
        }
        for project in PROJECTS {
            for service in project.services {
                let list = format!("ps -a --format '{{{{.State}}}}' {service}");
                self.applications
                    .retry("ps", || self.expect(project, &list, "running"))?;
                let exec = format!("exec -T {service} sh -c 'echo ${{REVISION:-first}}'");
                self.expect(project, &exec, revision)?;
            }
            self.expect(project, "logs", project.greeting)?;
        }
        Ok(())
    }

    fn switch_to_tls(&mut self) -> Result<()> {
        self.docker.host = None;
        let script = format!(
            "ssh {FLOATING} user create deployer --role operator
            ssh {FLOATING} user certificate create deployer | docker context import rayos -
            docker context use rayos"
        );
        self.docker.run(&script)?;
        let echo = format!("echo last words | docker exec -i {DATABASE} cat");
        ensure!(self.docker.run(&echo)? == "last words\n");
        Ok(())
    }

    fn update(&self, project: &Project) -> Result<()> {
        let before = self.run(project, "ps -q")?;
        self.run(project, "up -d")?;
        for id in before.lines() {
            self.expect(project, "ps -q", id)?;
        }
        let mut changes = String::from("services:\n");
        for service in project.services {
            // Compose refuses such a config for a read-only container.
            let configs = if *service == "db" { "note" } else { "" };
            changes +=
                &format!("  {service}: {{environment: [REVISION=second], configs: [{configs}]}}\n");
        }
        changes += "configs: {note: {content: inline}}\n";
        let arguments = format!("-f compose.yaml -f - up -d <<END\n{changes}END");
        self.run(project, &arguments).map(drop)
    }

    fn remove(&self, project: &Project) -> Result<()> {
        self.run(project, "down -v")?;
        let filter = format!("label=com.docker.compose.project={}", project.name);
        for list in ["ps -a", "volume ls", "network ls"] {
            let left = self.docker.run(&format!("docker {list} -q -f {filter}"))?;
            ensure!(left.is_empty(), "{list} still shows {left}");
        }
        Ok(())
    }

    fn database_start_time(&self) -> Result<String> {
        self.docker.run(&format!(
            "docker inspect -f '{{{{.State.StartedAt}}}}' {DATABASE}"
        ))
    }
}

#[test]
#[ignore = "it starts three applications three times"]
fn stock_compose_manages_three_applications_that_outlive_a_node() -> Result<()> {
    with_cluster(|applications, pcs| {
        let docker = applications.site.docker(FLOATING)?;
        let mut compose = Compose {
            applications,
            docker,
        };
        compose.deploy()?;
        compose.verify("first")?;
        let listed = applications.site.ssh("project list")?;
        ensure!(
            PROJECTS.iter().all(|it| listed.contains(it.name)),
            "{listed}"
        );
        compose.switch_to_tls()?;
        PROJECTS.iter().try_for_each(|it| compose.update(it))?;
        compose.verify("second")?;

        applications.wait_for_redundancy(pcs)?;
        let started_at = compose.database_start_time()?;
        let victim = find(pcs, |pc| Ok(pc.run("containers")?.contains(DATABASE)))?;
        with_load(applications, |load| {
            pcs.retain(|it| it.number != victim);
            load.wait_until_served()
        })?;
        compose.verify("second")?;
        ensure!(compose.database_start_time()? != started_at);
        let note = compose
            .docker
            .run(&format!("docker exec {DATABASE} cat /note"))?;
        ensure!(note == "inline", "{note}");
        PROJECTS.iter().try_for_each(|it| compose.remove(it))
    })
}
