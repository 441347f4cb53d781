//! An operator's story on three nodes, using only OpenSSH and curl.

mod interop {
    use std::fs;
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use anyhow::{Context, Result, ensure};
    use rayos_tests::poll;
    use xtask::cluster::{Cluster, ClusterConfig};
    use xtask::process::{self, KillOnDrop};
    use xtask::workspace::{self, TempDir};

    use crate::cluster::client::TIMEOUT;

    const NODES: [u8; 3] = [1, 2, 3];
    /// `as USER COMMAND` logs in with that user's key, and `https PATH` calls the API with a token file.
    const FUNCTIONS: &str = r#"set -e -o pipefail
        as() { ssh -F none -o BatchMode=yes -o IdentitiesOnly=yes -o NoHostAuthenticationForLocalhost=yes \
            -o ConnectTimeout=20 -p $SSH -i $1 127.0.0.1 "${@:2}"; }
        get() { curl -sS -m 60 --noproxy '*' --fail-with-body --cacert ca.pem "$@"; }
        https() { get -H "Authorization: Bearer $(cat $1)" https://localhost:$API$2 "${@:3}"; }
        visit() { get --connect-to ::127.0.0.1:$MESH https://guestbook.mesh/; }
    "#;
    const SERVICE: &str = "as alice schedule run guestbook --handler cgi --expose 80 --replicas 3 \
        --key-prefix guestbook: --secret motto";

    struct Site<'a> {
        cluster: Cluster,
        laptop: &'a TempDir,
        /// For each node, the shell variables with its forwarded ports.
        ports: [String; 3],
        visits: u64,
    }

    fn bash(laptop: &TempDir, script: &str) -> Result<String> {
        process::checked_output(
            Command::new("bash")
                .current_dir(laptop.path())
                .args(["-c", script]),
            TIMEOUT,
        )
    }

    impl<'a> Site<'a> {
        /// Founds a cluster on new machines with encrypted disks.
        fn found(laptop: &'a TempDir) -> Result<Self> {
            let key = bash(laptop, "cut -d' ' -f2 boot.pub")?;
            let mut plan =
                ClusterConfig::bootstrapped(3, &format!("token=boot-token ssh-key={key}"));
            plan.has_tpm = true;
            plan.formats_disks = false;
            let mut site = Self {
                cluster: Cluster::boot(&plan)?,
                laptop,
                ports: Default::default(),
                visits: 0,
            };
            for node in NODES {
                site.forward(node)?;
                let shown = site.retry(node, "as boot storage format disk0 --encrypt")?;
                let command = shown.split("run: ").nth(1).context("no confirmation")?;
                site.run(
                    node,
                    &format!("as boot {} | grep 'sealed to the TPM'", command.trim()),
                )?;
            }
            site.retry(1, "as boot cluster keys | grep -c 'node key' | grep 2")?;
            Ok(site)
        }

        fn forward(&mut self, node: u8) -> Result<()> {
            let [ssh, http, api, mesh] =
                [22, 80, 443, 8443].map(|port| self.cluster.forward_port(node, port));
            self.ports[usize::from(node - 1)] =
                format!("SSH={} HTTP={} API={} MESH={}", ssh?, http?, api?, mesh?);
            Ok(())
        }

        fn start(&mut self, nodes: &[u8]) -> Result<()> {
            self.cluster.start(nodes)?;
            nodes.iter().try_for_each(|node| self.forward(*node))
        }

        fn run(&self, node: u8, line: &str) -> Result<String> {
            let ports = &self.ports[usize::from(node - 1)];
            fs::write(
                self.laptop.path().join("functions"),
                format!("{ports}\n{FUNCTIONS}"),
            )?;
            bash(self.laptop, &format!(". functions; {line}"))
                .with_context(|| format!("node {node}: {line}"))
        }

        /// Repeats a line until it succeeds, because a node may be booting or electing a leader.
        fn retry(&self, node: u8, line: &str) -> Result<String> {
            let mut last = None;
            let output = poll::until(line, TIMEOUT, || {
                Ok(self.run(node, line).map_err(|it| last = Some(it)).ok())
            });
            output.with_context(|| format!("{last:?}"))
        }

        fn denies(&self, node: u8, line: &str) -> Result<()> {
            self.retry(node, &format!("(! {line}) 2>&1 | grep 'permission denied'"))
                .map(drop)
        }

        /// Checks that the application has its secret, and has not forgotten a visit.
        fn visit(&mut self, node: u8) -> Result<()> {
            let page = self.retry(node, "visit")?;
            let visits = page
                .split_whitespace()
                .nth(1)
                .context("no count")?
                .parse()?;
            ensure!(
                visits > self.visits && page.contains("carpe-diem"),
                "after {} visits: {page}",
                self.visits
            );
            self.visits = visits;
            Ok(())
        }

        fn configure(&self) -> Result<()> {
            self.run(
                1,
                r#"printf 'version = 1
                [user.alice]\nrole = "admin"\n[user.bob]\nrole = "reader"
                [firewall]\nrules = ["deny in tcp port 23"]\n' > first.toml"#,
            )?;

            for (node, line) in [
                (1, "as boot config apply - < first.toml"),
                (2, "as boot user key add alice $(cat alice.pub)"),
                (3, "as alice user key add bob $(cat bob.pub)"),
                (
                    1,
                    "as alice user token create alice | sed -n 1p > alice.token",
                ),
                (
                    2,
                    "as alice 'cap standing api AUDIT; cap standing ssh none'",
                ),
                (
                    3,
                    "as alice security rule add at 1 deny user-bob look command:version",
                ),
                (1, "as alice lb create spare 7000"),
                (
                    1,
                    "curl -fsS --noproxy '*' -o ca.pem http://127.0.0.1:$HTTP/ca.pem",
                ),
                (2, "as alice tls authority | diff -B - ca.pem"),
                (
                    2,
                    "printf carpe-diem | as alice containers secrets create motto -",
                ),
                (3, "https alice.token /images/guestbook -T guestbook.wasm"),
                (1, SERVICE),
            ] {
                self.retry(node, line)?;
            }
            Ok(())
        }

        fn check_restrictions(&self, node: u8) -> Result<()> {
            self.retry(node, "https alice.token /config.toml | diff - cluster.toml")?;
            self.run(
                node,
                "as bob firewall list | grep 'port 23'; as bob lb | grep spare",
            )?;
            for line in [
                "as bob version",
                "as bob config export",
                "as bob lb delete spare",
                "as boot reboot",
                "https boot.token /api/v1/reboot -X POST",
            ] {
                self.denies(node, line)?;
            }
            Ok(())
        }
    }

    /// Starts an S3 server, and returns it with the location at which nodes reach it.
    fn s3_server() -> Result<(KillOnDrop, String)> {
        let mut command = process::bound_command("/usr/bin/python3".as_ref());
        command
            .arg(workspace::root().join("tests/clients/s3/server.py"))
            .args(["127.0.0.1", "0", "right"]);
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut server = process::spawn_long_lived(command)?;
        let mut line = String::new();
        BufReader::new(server.0.stdout.as_mut().context("no output")?).read_line(&mut line)?;
        let port = line.split_whitespace().last().context("no port")?;
        Ok((server, format!("http://10.0.2.2:{port}/bucket/prod")))
    }

    #[test]
    #[ignore = "it takes minutes"]
    fn an_application_survives_a_power_cut_each_node_and_the_loss_of_all_disks() -> Result<()> {
        let laptop = TempDir::new()?;
        bash(
            &laptop,
            "for user in boot alice bob; do ssh-keygen -qN '' -t ed25519 -f $user; done
            echo boot-token > boot.token; printf 'access_key = a\\nsecret_key = right\\n' > s3.key",
        )?;
        fs::write(
            laptop.path().join("guestbook.wasm"),
            rayos_sim::programs::compile("guestbook").map_err(anyhow::Error::msg)?,
        )?;
        let (_server, location) = s3_server()?;
        let mut site = Site::found(&laptop)?;
        site.configure()?;
        NODES.into_iter().try_for_each(|node| site.visit(node))?;

        site.retry(2, &format!("{SERVICE} --env VERSION=2"))?;
        site.retry(
            3,
            "as bob schedule logs guestbook | grep 'ended): exit code'",
        )?;
        site.retry(1, &format!("as alice backup target add offsite {location} --credentials - < s3.key >> backup.key"))?;
        site.run(
            1,
            "as alice config export > cluster.toml; ! grep -e carpe -e right cluster.toml",
        )?;
        site.retry(
            2,
            "https alice.token /api/v1/config/diff/- -T cluster.toml | grep 'no changes'",
        )?;
        site.retry(
            3,
            "as bob config history | grep 'user-alice.*backup target add'",
        )?;

        // After a power cut, one node enforces everything without a quorum.
        NODES
            .into_iter()
            .try_for_each(|node| site.cluster.crash(node))?;
        site.start(&[1])?;
        site.check_restrictions(1)?;
        site.start(&[2])?;
        for (off, next) in [(3, 1), (1, 2), (2, 0)] {
            NODES
                .into_iter()
                .filter(|it| *it != off)
                .try_for_each(|node| site.visit(node))?;
            site.start(&[off])?;
            site.visit(off)?;
            if next != 0 {
                site.cluster.crash(next)?;
            }
        }

        site.retry(1, "as alice backup create offsite | grep 'left out'")?;
        let visits = site.visits;
        drop(site);
        let mut site = Site {
            visits,
            ..Site::found(&laptop)?
        };
        site.run(1, &format!("cat backup.key s3.key | as boot backup restore {location} --key - | grep 'left out'"))?;
        NODES.into_iter().try_for_each(|node| site.visit(node))?;
        site.check_restrictions(2)
    }
}
