//! What logs, timeline and metrics know after all nodes have lost power.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rayos_tests::docker::DockerCli;
use rayos_tests::poll;
use rayos_tests::report::Report;

use super::{RegistrySite, WITHIN};

const NODES: [u8; 3] = [1, 2, 3];
const LOSS_MAX: Duration = Duration::from_secs(5);
const LAST_WORDS: &str = "out of widgets";

/// The volume puts all into one machine. Its files keep `counter` and `crash` from repeating themselves after the boot.
/// A tick has its number, and the uptime in seconds.
const SHOP: &str = r#"x-common: &common {image: 'busybox:1', user: root, mem_limit: 64M, volumes: ['data:/data']}
services:
  counter:
    <<: *common
    command:
      - sh
      - -c
      - |
        mkdir /data/counted || exec sleep 9999
        sync
        for n in $$(seq 20000); do
          read up idle < /proc/uptime
          echo tick $$n $$up
          sleep 0.2
        done
  flood:
    <<: *common
    command: sh -c 'until rm /data/flood 2> /dev/null; do sleep 1; done; sync; exec yes'
  crash:
    <<: *common
    restart: 'no'
    command: sh -c 'until mv /data/words /data/said 2> /dev/null; do sleep 1; done; sync; cat /data/said; exit 42'
  note:
    <<: *common
    cron: '* * * * *'
    command: touch /data/flood
volumes: {data: {}}
"#;

struct Tick {
    number: usize,
    uptime_secs: f64,
}

impl RegistrySite {
    /// Repeats a command until all nodes have answered it.
    fn ask_all_nodes(&mut self, line: &str) -> Result<Report> {
        let is_whole = |it: &str| Report::parse(it.trim()).is_ok() && !it.contains("unanswered");
        Report::parse(self.wait_until(&format!("{line} | json"), is_whole)?.trim())
    }

    fn last_tick(&mut self) -> Result<Tick> {
        let report = self.ask_all_nodes("schedule logs shop-counter --grep tick --tail 1")?;
        let line = report.text_column("lines", "text")?.concat();
        parse_tick(&line).context(line)
    }

    fn docker(&mut self) -> Result<DockerCli> {
        let port = self.nodes.cluster.forward_port(self.nodes.at, 22)?;
        let mut docker = DockerCli::new(&self.scratch.path().join("key"))?;
        docker.host = Some(format!("ssh://127.0.0.1:{port}"));
        Ok(docker)
    }
}

fn parse_tick(line: &str) -> Option<Tick> {
    let (number, uptime) = line.strip_prefix("tick ")?.split_once(' ')?;
    Some(Tick {
        number: number.parse().ok()?,
        uptime_secs: uptime.parse().ok()?,
    })
}

#[test]
#[ignore = "it boots Linux in a cluster, and the cluster twice"]
fn a_crash_beside_a_job_and_a_flood_is_found_after_a_power_cut_of_all_nodes() -> Result<()> {
    let mut site = RegistrySite::boot(3, 1024)?;
    site.wait_for("diststore start --replicas 3", "started")?;
    site.put_file("shop.yml", SHOP)?;
    site.apply("shop.yml --detach", "started shop-note")?;
    site.wait_for("schedule logs shop-counter --tail 1", "tick")?;
    // The flood begins when it finds the job's file.
    site.wait_for("schedule logs shop-flood --tail 2", "): y")?;
    site.run("cron pause shop-note")?;
    site.wait_for("schedule logs shop-note --stream exit", "exit code 0")?;

    site.docker()?.run(&format!(
        "docker exec shop-counter-1 sh -c 'cd /data; rm -f flood; echo {LAST_WORDS} > new; mv new words'"
    ))?;
    site.wait_for("schedule logs shop-crash", "exit code 42")?;
    let exited_at = Instant::now();
    let promised = site.last_tick()?;
    let promised_at = Instant::now();
    let seen = poll::until("the power cut", WITHIN, || {
        let tick = site.last_tick()?;
        Ok((promised_at.elapsed() >= LOSS_MAX).then_some(tick))
    })?;
    for node in NODES {
        site.nodes.cluster.crash(node)?;
    }
    println!(
        "the power was cut {:.1?} after the exit",
        exited_at.elapsed()
    );
    ensure!(seen.number > promised.number, "the counter has stopped");
    let down_at = Instant::now();
    site.nodes.cluster.start(&NODES)?;
    site.wait_until_ready()?;

    let logs = site.ask_all_nodes("project logs shop --grep widgets")?;
    ensure!(
        logs.text_column("lines", "text")? == [LAST_WORDS],
        "{logs:?}"
    );
    site.expect(
        "cluster timeline --service shop-crash",
        true,
        "exit code 42",
    )?;
    let memory = site.ask_all_nodes(&format!(
        "observe history service_memory_bytes --service shop-crash --until {}s",
        down_at.elapsed().as_secs()
    ))?;
    let peaks = memory.number_column("sizes", "max_bytes")?;
    ensure!(peaks.iter().any(|it| *it > 0), "{memory:?}");
    let docker = site.docker()?;
    let output = docker.run("docker logs --since 2h shop-crash-1")?;
    ensure!(output.contains(LAST_WORDS), "{output}");

    let output = docker.run("docker logs --since 2h shop-counter-1")?;
    let ticks = Vec::from_iter(output.lines().filter_map(parse_tick));
    let kept = ticks.last().context("the counter's log is lost")?;
    let lost_secs = (seen.uptime_secs - kept.uptime_secs).max(0.0);
    println!(
        "{lost_secs:.1} s of the counter were lost: saw tick {}, kept {}",
        seen.number, kept.number
    );
    ensure!(
        ticks.iter().map(|it| it.number).eq(1..=kept.number),
        "{output}"
    );
    ensure!(
        kept.number >= promised.number,
        "lost more than {LOSS_MAX:?}"
    );
    Ok(())
}
