//! A leak in a Linux container is predicted and averted; caches are no leak.

use anyhow::{Result, ensure};

use super::RegistrySite;

/// `leak` keeps 256 KiB more each second, in shared memory, which its restart frees. `cache` reads holes, which take
/// room in the page cache like any data. Both would be at their limits after about four minutes. The image's stop
/// signal is SIGUSR1.
const FILE: &str = "x-common: &common {image: 'busybox:1', mem_limit: 64M}
services:
  leak:
    <<: *common
    shm_size: 128M
    command:
      - sh
      - -c
      - trap 'echo stopped in order; exit' USR1; while sleep 1; do head -c 262144 /dev/zero >> /dev/shm/leak; done
  cache:
    <<: *common
    command:
      - sh
      - -c
      - dd if=/dev/zero of=/big bs=1M seek=2000 count=1; while sleep 1; do head -c 262144 > /dev/null; done < /big
";

#[test]
#[ignore = "the leak takes four minutes"]
fn a_compose_service_that_leaks_is_restarted_before_linux_kills_it() -> Result<()> {
    let mut site = RegistrySite::boot(1, 768)?;
    site.run("recover auto restart-container")?;
    site.put_file("app.yml", FILE)?;
    site.apply("app.yml", "started app-leak-1")?;

    site.wait_for("recover history", "warning cleared")?;
    let log = site.wait_until("schedule logs app-leak", |it| {
        it.contains("stopped in order")
    })?;
    ensure!(!log.contains("out of memory"), "{log}");

    let warnings = site.nodes.query_rows("health history")?;
    for warning in &warnings {
        let subject = warning["subject"].as_str().unwrap_or_default();
        let is_memory = warning["signal"] == "memory" || warning["signal"] == "container-memory";
        ensure!(
            !is_memory || subject.starts_with("app-leak"),
            "{warnings:?}"
        );
    }
    Ok(())
}
