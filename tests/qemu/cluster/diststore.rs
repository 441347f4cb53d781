//! Distributed storage on real nodes: S3 clients, lost disks, flipped bits, and Linux with fio.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rayos_tests::poll;
use rayos_tests::report::Report;
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::workspace::TempDir;

struct Site {
    cluster: Cluster,
    disks: TempDir,
    secret: String,
    mebibytes: u64,
}

fn image(disks: &TempDir, node: u8) -> Result<PathBuf> {
    let folder = disks.path().join(format!("node{node}"));
    fs::create_dir_all(&folder)?;
    Ok(folder.join("disk0.img"))
}

fn blank(disks: &TempDir, node: u8, mebibytes: u64) -> Result<()> {
    Ok(File::create(image(disks, node)?)?.set_len((2048 + mebibytes * 5 / 4) << 20)?)
}

impl Site {
    fn boot(mut plan: ClusterConfig, disks: TempDir, mebibytes: u64) -> Result<Self> {
        plan.machine = plan
            .machine
            .setting(&format!("founders={} shell=framed-json", plan.nodes));
        plan.disks = Some(disks.path().into());
        let mut site = Self {
            cluster: Cluster::boot(&plan)?,
            disks,
            secret: String::new(),
            mebibytes,
        };
        site.expect(1, "kv set ready yes", "OK")?;
        // After a timeout, the repeated command may find that it "was started already".
        let start = format!("diststore start --replicas {}", plan.nodes.min(3));
        site.expect(1, &start, "started")?;
        site.secret =
            site.ask(1, "diststore keys create tester")?.lines("")?[1].replace("secret_key = ", "");
        site.expect_state(1, "healthy")?;
        Ok(site)
    }

    fn with_blank_disks(nodes: u8, mebibytes: u64) -> Result<Self> {
        let disks = TempDir::new()?;
        (1..=nodes).try_for_each(|node| blank(&disks, node, mebibytes))?;
        Self::boot(ClusterConfig::new(nodes), disks, mebibytes)
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(240 + 10 * self.mebibytes)
    }

    fn ask(&mut self, node: u8, command: &str) -> Result<Report> {
        Report::query(self.cluster.session(node)?, command)
    }

    /// Repeats a command until its output contains `text`, and returns the output that follows `text`.
    fn expect(&mut self, node: u8, command: &str, text: &str) -> Result<String> {
        let mut output = String::new();
        let found = poll::until(text, self.timeout(), || {
            output = self.cluster.run(node, command)?.output;
            Ok(output.split_once(text).map(|it| it.1.to_string()))
        });
        found.with_context(|| output + &self.describe())
    }

    fn expect_state(&mut self, node: u8, state: &str) -> Result<()> {
        let began = Instant::now();
        self.expect(node, "diststore status", &format!("\"state\":\"{state}\""))?;
        println!("{state} after {:.1?}", began.elapsed());
        Ok(())
    }

    fn describe(&mut self) -> String {
        let commands = self.cluster.node_numbers().flat_map(|node| {
            [
                "diststore status",
                "diststore nodes",
                "cluster peers",
                "log warn",
            ]
            .map(|it| (node, it))
        });
        commands
            .map(|(node, line)| {
                self.cluster
                    .run(node, line)
                    .map_or_else(|it| format!("{it:#}\n"), |it| it.output)
            })
            .collect()
    }
}

#[test]
#[ignore = "the scenario `diststore.txt` and `a_compose_project_and_its_data_outlive_their_pc` are the short form"]
fn objects_are_read_and_written_without_one_of_three_nodes() -> Result<()> {
    let mut site = Site::with_blank_disks(3, 1)?;
    site.expect(1, "diststore put bulk/0 'first object'", "stored")?;
    site.cluster.crash(1)?;
    site.expect_state(2, "degraded")?;
    site.expect(2, "diststore put bulk/1 'second object'", "stored")?;
    site.expect(3, "diststore get bulk/0", "first object")?;
    site.expect(3, "diststore get bulk/1", "second object")?;
    Ok(())
}

mod interop {
    use std::os::unix::fs::FileExt;
    use std::path::Path;
    use std::process::Command;

    use anyhow::ensure;
    use rayos_partition::DiskLayout;
    use xtask::deadline::Deadline;
    use xtask::guest::{self, GuestOs};
    use xtask::{examples, linux, process, public_suite, workspace};

    use super::*;

    impl Site {
        /// Powers a node off, flips a bit in each pool block that begins with `mark`, and starts the node again.
        fn flip(&mut self, node: u8, mark: &[u8]) -> Result<()> {
            // A slow node may have missed writes, so wait until the store is healthy.
            self.expect_state(node, "healthy")?;
            self.cluster.crash(node)?;

            let disk = File::options()
                .read(true)
                .write(true)
                .open(image(&self.disks, node)?)?;
            let layout = DiskLayout::plan(0, disk.metadata()?.len() / 512).ok();
            let pool = layout.context("the disk is too small")?.pool.first * 512;
            let end = disk
                .metadata()?
                .len()
                .min(pool + ((2 * self.mebibytes + 64) << 20));

            let mut start = [0; 128];
            let mut flipped = 0;
            // A new pool starts to allocate near its end, and then wraps around.
            let bytes = disk.metadata()?.len();
            let tail = (bytes - (20 << 20)).max(end)..bytes;
            for at in (pool..end).step_by(4096).chain(tail.step_by(4096)) {
                disk.read_exact_at(&mut start, at)?;
                if start.starts_with(mark) {
                    disk.write_all_at(&[start[99] ^ 4], at + 99)?;
                    flipped += 1;
                }
            }
            ensure!(flipped > 0, "the mark is not on the disk");
            println!("node {node}: flipped {flipped} bits");

            self.cluster.start(&[node])?;
            self.expect(node, "diststore get bulk/0", "marked object")
                .map(drop)
        }

        fn with_objects(nodes: u8, default_mebibytes: u64) -> Result<Self> {
            let mebibytes = std::env::var("RAYOS_OBJECTS_MIB")
                .map_or(Ok(default_mebibytes), |it| it.parse())?;
            let mut site = Self::with_blank_disks(nodes, mebibytes)?;
            site.client(1, "fill")?;
            Ok(site)
        }

        fn client(&mut self, node: u8, action: &str) -> Result<()> {
            let port = self.cluster.forward_port(node, 9000)?.to_string();
            let mut python = Command::new("/usr/bin/python3");
            python
                .arg(workspace::root().join("tests/clients/s3/client.py"))
                .args([&port, &self.secret, action, &self.mebibytes.to_string()]);
            let output = process::output(&mut python, Deadline::after(self.timeout()))
                .with_context(|| self.describe())?;
            print!("node {node}: {}", output.stdout);
            ensure!(output.success, "{}{}", output.stderr, self.describe());
            Ok(())
        }
    }

    #[test]
    #[ignore = "it takes minutes"]
    fn stock_clients_work_and_objects_outlive_a_flipped_bit_and_any_node() -> Result<()> {
        let mut site = Site::with_objects(3, 4)?;
        site.client(2, "ordinary")?;
        let status = site.ask(2, "diststore status")?;
        ensure!(status.number("this node", "s3_evicted")? > 0);
        site.flip(3, b"marked object")?;
        site.ask(3, "diststore scrub")?;
        site.cluster.crash(1)?;
        site.expect(3, "kv set ready again", "OK")?;
        site.client(3, "verify")?;
        site.expect(
            3,
            "diststore status",
            &format!("\"repaired\":{},", site.mebibytes.div_ceil(32)),
        )?;
        site.expect_state(2, "degraded")?;
        for (returning, lost) in [(1, 2), (2, 3)] {
            site.cluster.start(&[returning])?;
            site.expect_state(returning, "healthy")?;
            site.cluster.crash(lost)?;
            site.expect(returning, "kv set ready again", "OK")?;
            site.client(returning, "verify")?;
        }
        Ok(())
    }

    /// `docs/guide/s3.md` says why the others fail.
    #[test]
    #[ignore = "it downloads the suite"]
    fn a_node_passes_249_tests_of_the_ceph_suite() -> Result<()> {
        let checkout = public_suite::S3.fetch()?;
        let packages = examples::python_package_with_dependencies(
            "boto3==1.45.8 isodate==0.7.2 munch==4.0.0 pytest==9.2.0 pytz==2026.6 requests==2.34.2",
        )?;
        let mut site = Site::with_blank_disks(1, 2048)?;
        let port = site.cluster.forward_port(1, 9443)?.to_string();
        let mut suite = Command::new(workspace::root().join("tests/clients/s3/ceph.sh"));
        suite
            .args([&port, "tester", &site.secret, "--quiet", "--tb=line"])
            .env("PYTHONPATH", packages)
            .current_dir(checkout);
        let output = process::output(&mut suite, Deadline::after(Duration::from_secs(2 * 3600)))?;
        print!("{}{}", output.stdout, output.stderr);
        let (summary, _) = output
            .stdout
            .rsplit_once(" passed")
            .context("no test passed")?;
        let passed: u32 = summary
            .rsplit([' ', '\n'])
            .next()
            .unwrap_or_default()
            .parse()?;
        ensure!(passed >= 249, "only {passed} tests passed");
        Ok(())
    }

    #[test]
    #[ignore = "it takes over a minute"]
    fn current_clients_work_with_their_defaults_over_tls() -> Result<()> {
        // Debian's packages of these are older than trailing checksums.
        let boto3 = examples::python_package_with_dependencies("boto3==1.45.8")?;
        let awscli = examples::python_package_with_dependencies("awscli==1.46.3")?;
        let sdk = examples::install_npm_package("@aws-sdk/client-s3@3.1194.0")?;
        let mut site = Site::with_blank_disks(1, 16)?;
        let scratch = TempDir::new()?;
        let mut python = Command::new("python3");
        python.arg(workspace::root().join("tests/clients/s3/defaults.py"));
        for port in [80, 9000, 9443] {
            python.arg(site.cluster.forward_port(1, port)?.to_string());
        }
        python
            .arg(&site.secret)
            .args([awscli, sdk])
            .env("PYTHONPATH", boto3)
            .current_dir(scratch.path());
        let output = process::output(&mut python, Deadline::after(site.timeout()))
            .with_context(|| site.describe())?;
        print!("{}", output.stdout);
        ensure!(output.success, "{}{}", output.stderr, site.describe());
        Ok(())
    }

    #[test]
    #[ignore = "it takes minutes"]
    fn objects_outlive_the_loss_of_each_disk_in_turn() -> Result<()> {
        let mut site = Site::with_objects(4, 12)?;

        // Corrupt the block map pages, which makes all of the node's data unreadable.
        site.flip(4, b"RMAP")?;
        let id = site.expect(4, "log error", "storage system delete diststore diststore-")?;
        site.ask(
            4,
            &format!(
                "storage system delete diststore diststore-{} --force",
                &id[..8]
            ),
        )?;
        // Its map is damaged too, which would keep the pool read-only.
        site.ask(4, "storage system delete history rayos.history --force")?;
        site.expect(4, "diststore nodes", "[4,\"up\"")?;
        site.expect_state(4, "healthy")?;

        for node in 1..=3 {
            site.cluster.crash(node)?;
            blank(&site.disks, node, site.mebibytes)?;
            site.expect_state(4, "degraded")?;
            site.expect(4, "kv set ready again", "OK")?;
            site.client(4, "verify")?;
            if node == 1 {
                site.ask(4, "diststore rebalance")?;
                site.expect_state(4, "healthy")?;
            }

            site.cluster.start(&[node])?;
            site.expect(node, "diststore nodes", &format!("[{node},\"up\""))?;
            site.expect_state(node, "healthy")?;
        }

        site.client(1, "verify")
    }

    /// Runs fio until /stop exists. Output fields 5, 39 and 80 are the error and the longest read and write (us).
    const LOAD: &str = r#"#!/bin/busybox sh
until [ -e /stop ]; do
  fio --name=load --filename=/dev/vda --direct=1 --ioengine=libaio --iodepth=4 --rw=randwrite --bsrange=4k-64k --fsync=32 \
    --verify=crc32c --verify_fatal=1 --verify_backlog=64 --randseed=$((n += 1)) --thread --clocksource=clock_gettime --minimal >/said
  echo "fio $? $(cut -d';' -f5,39,80 /said | tr ';' ' ')"
done
echo load is over
"#;

    fn disks_with_fio(plan: &ClusterConfig) -> Result<TempDir> {
        let disks = TempDir::new()?;
        let root = TempDir::new()?;
        guest::write_files(GuestOs::Debian, disks.path())?;
        linux::copy_with_libraries(root.path(), Path::new("/usr/bin/fio"))?;
        linux::write_executable(&root.path().join("load"), LOAD)?;
        // Linux unpacks concatenated initramfs archives in order.
        let ram_disk = disks.path().join(guest::RAM_DISK);
        fs::write(
            &ram_disk,
            [
                fs::read(&ram_disk)?,
                fs::read(linux::pack_initramfs(root.path(), "initramfs-fio")?)?,
            ]
            .concat(),
        )?;
        guest::make_disk(
            &image(&disks, 1)?,
            4 << 30,
            disks.path(),
            plan.machine.build,
            &[],
        )?;
        Ok(disks)
    }

    #[test]
    #[ignore = "it takes minutes"]
    fn linux_verifies_its_disk_while_a_node_is_killed() -> Result<()> {
        let mut plan = ClusterConfig::new(3);
        plan.machine = plan.machine.memory_mib(768);
        let disks = disks_with_fio(&plan)?;
        let mut site = Site::boot(plan, disks, 60)?;

        site.ask(1, "storage create disk --type distributed --size 16M")?;
        site.ask(1, "vm create one kernel=vmlinuz initrd=initrd mem=384 disk=disk 'cmdline=console=ttyS0 quiet cryptomgr.notests'")?;
        site.ask(1, "vm start one")?;
        site.expect(1, "vm logs one", "/ #")?;
        site.ask(1, "vm type one '/load &'")?;

        let write_more = |site: &mut Site| {
            let written = |site: &mut Site| {
                site.ask(1, "diststore status")?
                    .number("this node", "written_bytes")
            };
            let goal = written(site)? + (2 << 20);
            let waited = poll::until("writes", site.timeout(), || {
                Ok((written(site)? >= goal).then_some(()))
            });
            waited.with_context(|| {
                format!(
                    "{:?}{}",
                    site.cluster.run(1, "vm logs one --tail 40"),
                    site.describe()
                )
            })
        };

        // While node 3 is down, every majority must include node 2, which missed writes earlier.
        for node in [2, 3] {
            write_more(&mut site)?;
            site.cluster.crash(node)?;
            write_more(&mut site)?;
            site.cluster.start(&[node])?;
            site.expect_state(1, "healthy")?;
        }

        site.ask(1, "vm type one 'touch /stop'")?;
        site.expect(1, "vm logs one", "load is over")?;
        let logs = site.cluster.run(1, "vm logs one --tail 200")?.output;

        let rounds = logs.split("fio ").skip(1).map(|round| {
            round
                .split([' ', '"'])
                .map_while(|it| it.parse().ok())
                .collect()
        });
        let rounds: Vec<Vec<u64>> = rounds.collect();
        println!("status, error, longest read and write in us: {rounds:?}");
        ensure!(
            !rounds.is_empty() && rounds.iter().all(|it| matches!(it[..], [0, 0, _, _])),
            "{logs}"
        );
        Ok(())
    }
}
