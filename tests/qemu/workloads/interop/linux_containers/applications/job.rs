//! The owner's whole way, from blank PCs to a restore on other blank PCs.
//!
//! One project moves in from a Docker host. The applications then run under load and with scheduled backups, while PCs
//! are killed, cut off, replaced and updated. One application is updated and rolled back, and at last all PCs are lost.
//!
//! Nothing is typed to repair the cluster, except what the guides say about replacing and updating a node.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rayos_base::prng::Prng;
use rayos_base::seeds::{chosen_seed, short_or_long};
use rayos_tests::docker::DockerCli;
use rayos_tests::lab::pcs::{FLOATING, Pc, SSH_OPTIONS, find, retry};
use rayos_tests::lab::server::Server;
use rayos_tests::lab::transient::NotYet;
use rayos_tests::lab::{self, HOST};
use rayos_tests::poll;
use xtask::workspace;

use super::super::docker::leased_address;
use super::super::moving::{MOVE_WITHIN, docker_engine};
use super::load::{APPLICATIONS, Load, Outages, with_load};
use super::switch::{containers, switch_off};
use super::{ApplicationSite, NODES, SERVICES, with_cluster};

const LONG_DURATION: Duration = Duration::from_secs(3600);
const LONG_FAULTS_MIN: usize = 20;
/// Some warnings outlast their cause by five minutes.
const HEALED_WITHIN: Duration = Duration::from_secs(600);
/// Each PC migrates its containers before it reboots, which takes minutes under emulation.
const UPDATED_WITHIN: Duration = Duration::from_secs(3600);
const RESTORED_WITHIN: Duration = Duration::from_secs(1200);
const SWITCH_OUTAGE: Duration = Duration::from_secs(90);
const S3_SECRET: &str = "sesame";
const S3_KEYS_PER_PAGE: usize = 1000;
/// Parts of the warnings that a busy host causes.
const SLOW_HOST: [&str; 2] = ["responds slowly", "packets arrive faster"];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    KillDatabase,
    KillLeader,
    KillHolder,
    CutOff,
    SwitchOff,
    PowerCut,
    Replace,
    Update,
}

impl Fault {
    const ALL: [Self; 8] = [
        Self::KillDatabase,
        Self::KillLeader,
        Self::KillHolder,
        Self::CutOff,
        Self::SwitchOff,
        Self::PowerCut,
        Self::Replace,
        Self::Update,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::KillDatabase => "the database's node is killed",
            Self::KillLeader => "the leader is killed",
            Self::KillHolder => "the holder of the address is killed",
            Self::CutOff => "the database's node is cut off",
            Self::SwitchOff => "the switch is off",
            Self::PowerCut => "all nodes lose power",
            Self::Replace => "a node is replaced by a blank PC",
            Self::Update => "the cluster is updated",
        }
    }
}

struct Job<'a> {
    applications: &'a ApplicationSite,
    load: &'a Load<'a>,
    pcs: &'a mut Vec<Pc>,
    update_count: u32,
    outages: BTreeMap<Fault, Vec<Outages>>,
}

impl Job<'_> {
    /// Each round has every kind of fault once.
    fn run(&mut self) -> Result<()> {
        let duration = short_or_long(Duration::ZERO, LONG_DURATION);
        let faults_min = short_or_long(Fault::ALL.len(), LONG_FAULTS_MIN);
        let seed = chosen_seed().unwrap_or(0);
        let mut prng = Prng::new(seed);
        self.wait_until_healed()?;
        let baseline = self.load.take_outages();
        self.applications
            .log(&format!("gaps without a fault: {baseline:.0?}"));
        let start = Instant::now();
        let mut round = Vec::new();
        let mut count = 0;
        while count < faults_min || start.elapsed() < duration {
            if round.is_empty() {
                round = Fault::ALL.to_vec();
            }
            let index = prng.below(round.len() as u64) as usize;
            let fault = round.swap_remove(index);
            count += 1;
            let title = format!("fault {count} of seed {seed}: {}", fault.name());
            self.applications.log(&title);
            self.survive(fault).context(title)?;
            // A run that fails later still leaves its figures.
            let table = self.outage_table(start.elapsed());
            fs::write(workspace::target_dir().join("real-job.md"), table)?;
        }
        println!("{}", self.outage_table(start.elapsed()));
        Ok(())
    }

    fn survive(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::KillDatabase => self.kill_and_boot(runs_database)?,
            Fault::KillLeader => self.kill_and_boot(is_leader)?,
            Fault::KillHolder => self.kill_and_boot(Pc::holds_address)?,
            Fault::CutOff => self.cut_off()?,
            Fault::SwitchOff => self.restart_switch()?,
            Fault::PowerCut => self.cut_power()?,
            Fault::Replace => self.replace()?,
            Fault::Update => {
                self.update_count += 1;
                self.update()?;
            }
        }
        self.wait_until_healed()?;
        self.applications.verify()?;
        self.load.wait_until_served()?;
        let outages = self.load.take_outages();
        self.applications
            .log(&format!("outages of {APPLICATIONS:?}: {outages:.0?}"));
        self.outages.entry(fault).or_default().push(outages);
        Ok(())
    }

    /// Returns once the other PCs serve all applications.
    fn kill(&mut self, victim: u8) -> Result<()> {
        self.pcs.retain(|it| it.number != victim);
        self.applications.log(&format!("killed node {victim}"));
        self.load.wait_until_served()
    }

    fn kill_and_boot(&mut self, has_role: fn(&mut Pc) -> Result<bool>) -> Result<()> {
        let victim = find(self.pcs, has_role)?;
        self.kill(victim)?;
        self.boot(&[victim])
    }

    fn boot(&mut self, numbers: &[u8]) -> Result<()> {
        self.pcs.extend(self.applications.site.boot_all(numbers)?);
        self.applications.log(&format!("booted {numbers:?}"));
        Ok(())
    }

    fn cut_off(&mut self) -> Result<()> {
        let victim = find(self.pcs, runs_database)?;
        self.applications.site.cut_off(victim)?;
        self.applications.log(&format!("cut off node {victim}"));
        self.load.wait_until_served()?;
        self.applications.site.connect(victim)
    }

    /// No container may restart or move.
    fn restart_switch(&mut self) -> Result<()> {
        let before = containers(self.pcs)?;

        switch_off(self.pcs, SWITCH_OUTAGE, Duration::ZERO)?;
        self.applications.log("the switch is on again");
        self.load.wait_until_served()?;
        self.wait_until_healed()?;

        let after = containers(self.pcs)?;
        ensure!(after == before, "{before:?} have become {after:?}");
        Ok(())
    }

    fn cut_power(&mut self) -> Result<()> {
        let numbers = Vec::from_iter(self.pcs.iter().map(|it| it.number));
        self.pcs.clear();
        self.boot(&numbers)
    }

    /// Replaces the oldest PC. The first one has founded the cluster, and runs the backups.
    fn replace(&mut self) -> Result<()> {
        let applications = self.applications;
        self.pcs.sort_by_key(|it| it.number);
        let victim = self.pcs[0].number;
        let successor = victim + NODES.len() as u8;
        self.kill(victim)?;
        applications.site.destroy(victim)?;
        let member = &mut self.pcs[0];
        applications.retry("cluster remove", || {
            // The command can take effect although it times out.
            let answer = member.try_run(&format!("cluster remove {victim}"))?;
            let voters = member.run("raft nodes")?.matches("voter").count();
            ensure!(voters == NODES.len() - 1, "{}", answer.text);
            Ok(())
        })?;
        self.pcs
            .extend(applications.site.install(successor..=successor)?);
        let (blank, members) = self.pcs.split_last_mut().context("no PC")?;
        members[0].admit(blank)?;
        blank.wait_for_count("raft nodes", "voter", NODES.len())?;
        applications.log(&format!("admitted node {successor}"));
        // The removal has replaced the cluster's host key.
        lab::shell(&applications.site.lab, "rm -f known_hosts")?;
        if self.update_count > 0 {
            self.update()?;
        }
        Ok(())
    }

    /// Goes through SSH, because the console of a rebooting PC loses its input.
    fn update(&self) -> Result<()> {
        let site = &self.applications.site;
        let name = format!("v{}", self.update_count);
        let package = site.distribution.update_package(&name)?;
        let ssh = format!("ssh {SSH_OPTIONS} {FLOATING}");
        self.applications.retry("cluster update", || {
            site.upload("rayos.update", &package)?;
            match lab::shell(&site.lab, &format!("{ssh} cluster update rayos.update")) {
                Err(error) if error.to_string().contains("see update status") => Ok(()),
                result => result.map(drop),
            }
        })?;
        self.load.wait("update", UPDATED_WITHIN, || {
            // A session hangs if its node reboots, and `timeout` ends it without a message.
            let line = format!("timeout 60 {ssh} update status");
            let status = retry(&line, || lab::shell(&site.lab, &line).context(NotYet))?;
            ensure!(
                !status.contains("reason"),
                "the update has failed: {status}"
            );
            if status.contains("complete") {
                return Ok(Vec::new());
            }
            Ok(vec![Vec::from_iter(status.split_whitespace()).join(" ")])
        })
    }

    fn wait_until_healed(&mut self) -> Result<()> {
        let load = self.load;
        load.wait("status", HEALED_WITHIN, || {
            let mut all = Vec::new();
            for pc in self.pcs.iter_mut() {
                all.extend(problems(pc)?);
            }
            Ok(all)
        })?;
        self.applications.wait_for_redundancy(self.pcs)
    }

    fn outage_table(&self, elapsed: Duration) -> String {
        let minutes = elapsed.as_secs() / 60;
        let mut table = format!(
            "The longest time between two answers, in {minutes} minutes. It includes the clients' pauses and timeouts.\n\n\
             | fault | count | {} |\n|---|---|---|---|---|\n",
            APPLICATIONS.join(" | ")
        );
        for (fault, outages) in &self.outages {
            table += &format!("| {} | {} |", fault.name(), outages.len());
            for index in 0..APPLICATIONS.len() {
                let longest = outages.iter().map(|it| it[index]).max();
                table += &format!(" {:.0} s |", longest.unwrap_or_default().as_secs_f64());
            }
            table.push('\n');
        }
        table
    }
}

fn runs_database(pc: &mut Pc) -> Result<bool> {
    Ok(pc.run("containers")?.contains("reports-db"))
}

fn is_leader(pc: &mut Pc) -> Result<bool> {
    Ok(pc.report("raft status")?.text("raft", "role")? == "leader")
}

/// Returns the warnings of `status`, and its notes about a recovery that is still under way.
fn problems(pc: &mut Pc) -> Result<Vec<String>> {
    let number = pc.number;
    // A node that has just booted shows an old state until it has caught up with the log.
    let write = pc.try_run("kv set ready yes")?;
    if !write.has_succeeded {
        return Ok(vec![format!("node {number}: {}", write.text)]);
    }
    let report = pc.report("status problems")?;
    let severities = report.text_column("problems", "severity")?;
    let texts = report.text_column("problems", "problem")?;
    let mut found = Vec::new();
    for (severity, text) in severities.iter().zip(texts) {
        ensure!(!text.contains("panicked"), "node {number}: {text}");
        let is_warning = severity != "info" && !SLOW_HOST.iter().any(|it| text.contains(it));
        let is_recovering = text.starts_with("service") || text.starts_with("distributed storage");
        if is_warning || is_recovering {
            found.push(format!("node {number}: {text}"));
        }
    }
    Ok(found)
}

/// Moves `dns` in and deploys the other projects, from a registry that ends afterwards.
fn deploy(applications: &ApplicationSite) -> Result<()> {
    let registry = applications.start_registry()?;
    move_dns_in(applications, registry.port)?;

    applications.apply("proxy")?;
    applications.apply("reports")?;
    applications.create_table()?;

    let docker = applications.site.docker(FLOATING)?;
    let services = docker.run("docker compose -p reports ps --services | sort")?;
    ensure!(services == "db\nworker\n", "Compose sees {services:?}");
    Ok(())
}

/// The project brings two records from its Docker host, which count as acknowledged from then on.
fn move_dns_in(applications: &ApplicationSite, registry_port: u16) -> Result<()> {
    let site = &applications.site;
    let first = applications.new_number();
    let second = applications.new_number();

    let line = format!(
        "exec tests/applications/move-in.sh '{}' '{}' {HOST}:{registry_port} {first} {second}",
        docker_engine()?.display(),
        site.distribution.move_script().display()
    );
    site.docker(FLOATING)?.show(&line, MOVE_WITHIN)?;

    applications.records.add(first);
    applications.records.add(second);
    applications.log("moved dns in");
    Ok(())
}

/// Updates `reports` to another image, and undoes that as `docs/guide/updates.md` says. No other client may write.
fn update_and_roll_back(applications: &ApplicationSite) -> Result<()> {
    let site = &applications.site;
    let docker = site.docker(FLOATING)?;
    applications.log(&site.ssh("storage snapshot project:reports upgrade")?);

    let registry = applications.start_registry()?;
    registry.push_updated_pgagent_image()?;
    docker.run("cd tests/applications/reports; docker compose pull; docker compose up -d")?;
    drop(registry);
    expect_revision(applications, &docker, "second")?;

    // This row does not join the acknowledged ones, because the rollback must remove it.
    let late_row = applications.retry("add-row", || applications.write("add-row"))?;
    let rows = applications.read("rows", late_row)?;
    let lost = &applications.rows.all() - &rows;
    ensure!(lost.is_empty(), "the update has lost the rows {lost:?}");

    site.ssh("project stop reports")?;
    applications.log(&site.ssh("storage restore project:reports upgrade")?);
    site.ssh("project start reports")?;

    expect_revision(applications, &docker, "first")?;
    applications.verify()?;
    let newest_row = applications.rows.all().pop_last().context("no row")?;
    let rows = applications.read("rows", newest_row)?;
    ensure!(
        !rows.contains(&late_row),
        "the row {late_row} is still there"
    );
    Ok(())
}

/// Checks which image the containers of `reports` run.
fn expect_revision(
    applications: &ApplicationSite,
    docker: &DockerCli,
    revision: &str,
) -> Result<()> {
    for container in ["reports-db-1", "reports-worker-1"] {
        let line = format!("docker exec {container} sh -c 'echo ${{REVISION:-first}}'");
        let found = applications.retry(&line, || docker.run(&line))?;
        ensure!(
            found.trim() == revision,
            "{container} runs {found:?}, not {revision}"
        );
    }
    Ok(())
}

fn backup_location() -> String {
    format!("http://{HOST}:9000/bucket/job")
}

fn set_backup_target(pc: &mut Pc, options: &str) -> Result<String> {
    let location = backup_location();
    pc.retry(&format!("backup target add offsite {location} {options}"))
}

/// Returns what the owner keeps outside the cluster: the answer with the backup's key, and the credentials for S3.
fn schedule_backups(pc: &mut Pc) -> Result<String> {
    let credentials = format!("access_key=a secret_key={S3_SECRET}");
    pc.run(&format!("put s3.key {credentials}"))?;

    let answer = set_backup_target(pc, "--every 2m --keep 2 --credentials s3.key")?;
    ensure!(answer.contains("backup_key"), "no key in {answer:?}");
    Ok(format!("{answer}\n{credentials}"))
}

fn newest_backup(pc: &mut Pc) -> Result<u64> {
    let ids = pc
        .report("backup list offsite")?
        .number_column("backups", "id")?;
    ids.into_iter().max().context("no backup")
}

/// Waits for a scheduled backup that has all writes, and ends the schedule.
fn wait_for_last_backup(applications: &ApplicationSite, pcs: &mut [Pc]) -> Result<()> {
    let mut last = applications.retry("backup list", || newest_backup(&mut pcs[0]))?;
    // The next backup may have begun before the last write.
    for _ in 0..2 {
        last = applications.retry(&format!("the backup after {last}"), || {
            let newest = newest_backup(&mut pcs[0])?;
            ensure!(newest > last, "not written yet");
            Ok(newest)
        })?;
    }

    set_backup_target(&mut pcs[0], "--every never")?;
    for pc in pcs.iter_mut() {
        pc.wait_for_count("backup status", "is running", 0)?;
    }
    Ok(())
}

/// Destroys all PCs, and restores the newest backup on a new cluster. No registry runs.
fn restore_on_blank_pcs(
    applications: &ApplicationSite,
    pcs: &mut Vec<Pc>,
    keys: &str,
) -> Result<()> {
    let site = &applications.site;
    for pc in pcs.drain(..) {
        let number = pc.number;
        drop(pc);
        site.destroy(number)?;
    }

    // The floating addresses must come from the backup.
    *pcs = site.cluster_without_addresses()?;
    applications.log("the new cluster is installed");

    // Each `DockerCli` has its own `known_hosts`, so its `ssh` accepts the new host key.
    let address = leased_address(&mut pcs[0])?;
    let client = site.docker(address)?;
    let location = backup_location();
    let line = format!("ssh {address} backup restore {location} --key - <<'END'\n{keys}\nEND");
    applications.retry("backup restore", || client.show(&line, RESTORED_WITHIN))?;

    // The restore returns before the PCs have unpacked the images. On a slow host, `verify` would time out meanwhile.
    poll::rarely_until("the restored services", RESTORED_WITHIN, || {
        let ready = pcs[0].try_run("schedule containers | where state=ready")?;
        let are_ready = SERVICES.iter().all(|it| ready.text.contains(it));
        Ok(are_ready.then_some(()))
    })
}

#[test]
#[ignore = "it takes more than an hour"]
fn a_real_job_loses_nothing_and_needs_no_person_under_every_fault() -> Result<()> {
    with_cluster(|applications, pcs| {
        let _s3 = Server::s3(&applications.site.lab, S3_SECRET, S3_KEYS_PER_PAGE)?;
        deploy(applications)?;
        applications.verify()?;
        let keys = schedule_backups(&mut pcs[0])?;

        with_load(applications, |load| {
            let mut job = Job {
                applications,
                load,
                pcs: &mut *pcs,
                update_count: 0,
                outages: BTreeMap::new(),
            };
            job.run()
        })?;
        applications.verify()?;

        update_and_roll_back(applications)?;

        wait_for_last_backup(applications, pcs)?;
        restore_on_blank_pcs(applications, pcs, &keys)?;
        applications.verify()?;

        let rows = applications.rows.all().len();
        let records = applications.records.all().len();
        applications.log(&format!("all {rows} rows and {records} records are there"));
        Ok(())
    })
}
