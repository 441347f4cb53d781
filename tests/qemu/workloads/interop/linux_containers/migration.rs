//! A small Linux container that migrates.

use anyhow::{Context, Result, ensure};

use super::{RegistrySite, WITHIN};

/// Counts in its memory, in a file of its root disk and in a volume, and says if they ever differ.
const COUNTER: &str = "services:
  app:
    image: busybox:1
    restart: unless-stopped
    mem_limit: 64M
    ports: ['8081:80']
    volumes: [data:/srv]
    healthcheck: {test: [CMD, wget, -qO-, '127.0.0.1:80']}
    command: sh -c 'httpd -p 80; n=0; while echo $$n > /tmp/n; echo $$n > /srv/n; sync; sleep 1; \
        test $$(cat /tmp/n) = $$n -a $$(cat /srv/n) = $$n; do n=$$((n + 1)); echo counted $$n.; done; \
        echo LOST; sleep 9999'
volumes:
  data:
";

impl RegistrySite {
    /// Waits until the only replica is ready. Returns its name, and makes further commands go to its node.
    fn go_to_replica(&mut self) -> Result<String> {
        self.wait_for("schedule containers | where state=ready", "count-app")?;
        let rows = self.nodes.query_rows("schedule containers")?;
        ensure!(rows.len() == 1, "{rows:?}");
        self.nodes.at = rows[0]["node"].as_u64().context("no node")? as u8;
        Ok(rows[0]["name"].as_str().context("no name")?.into())
    }

    /// Waits until the counter is at least `count`, and returns it.
    fn wait_for_count(&mut self, count: u32) -> Result<u32> {
        let last = |log: &str| {
            log.rsplit("counted ")
                .find_map(|it| it.split_once('.')?.0.parse::<u32>().ok())
        };
        let log = self.wait_until("schedule logs count-app --tail 5", |it| {
            last(it) >= Some(count) || it.contains("LOST")
        })?;
        last(&log).filter(|_| !log.contains("LOST")).context(log)
    }
}

#[test]
#[ignore = "it boots three nodes with Linux machines"]
fn a_linux_container_migrates_with_its_memory_files_and_volume() -> Result<()> {
    let mut site = RegistrySite::boot(3, 768)?;
    site.put_file("count.yml", COUNTER)?;
    site.apply("count.yml", "started count-app-1")?;
    let name = site.go_to_replica()?;
    let boot_id_line = format!("containers exec {name} cat /proc/sys/kernel/random/boot_id");
    let boot_id = site.nodes.run(&boot_id_line)?;

    // The second migration returns to a node that has had the container.
    let home = site.nodes.at;
    for node in [home % 3 + 1, home] {
        let count = site.wait_for_count(1)?;
        let line = format!("schedule migrate {name} {node}");
        let result = site.expect_within(&line, true, "migrated", 3 * WITHIN);
        println!("{}", site.nodes.run("schedule migration")?);
        result?;

        ensure!(site.go_to_replica()? == name && site.nodes.at == node);
        ensure!(site.nodes.run(&boot_id_line)? == boot_id);
        let count = site.wait_for_count(count)?;
        site.wait_for_count(count + 3)?;
        site.wait_for_page("app", 8081, "hello from busybox")?;
    }

    // The guest has never read these files, so they come from the copy of the root disk.
    let check = format!("containers exec {name} check-layers");
    site.expect(&check, true, "the layers are applied")
}
