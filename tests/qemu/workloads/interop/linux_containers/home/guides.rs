//! Follows the `laptop` blocks of the guides on three PCs.
//!
//! The lab has no internet. So the images are stand-ins with the public images' names, and the guides' addresses are
//! replaced by those of the lab's servers.

use std::fs;
use std::io::{BufReader, Write};
use std::net::TcpListener;
use std::thread;

use anyhow::{Context, Result, ensure};
use rayos_tests::book::{CodeBlock, Document};
use rayos_tests::lab::HOST;
use rayos_tests::lab::pcs::{FLOATING, SSH_OPTIONS, WITHIN};
use rayos_tests::lab::server::Server;
use rayos_tests::shown;
use xtask::deadline::Deadline;
use xtask::serve_once::read_message;
use xtask::{process, workspace};

use super::super::applications::wait_for_redundancy;
use super::{APPLICATIONS, Home};

/// These pages build on each other.
const PAGES: [&str; 7] = [
    "deploy",
    "https",
    "project-files",
    "updates",
    "backup",
    "alerts",
    "troubleshooting",
];
/// It begins with a dead PC.
const RECOVERY_PAGE: &str = "recovery";
const ADMISSION: &str = "cluster admit token=c3vn-8r1g-zp6a-j2fv";
const S3_SECRET: &str = "wJalrXUtnFEMI";
const CERTIFICATE_SECONDS: u32 = 90 * 86_400;
/// On a slow host, the output of a command may begin with such lines.
const PROGRESS_LINES: [&str; 8] = [
    "waiting...",
    "moving ... off node ...",
    "migrating ... to node ...",
    "sending to ...",
    "reading image ...",
    "read ... of the volume",
    "...: ... of ... MiB",
    "...B of ...B...",
];

/// The owner's terminal.
struct Laptop {
    home: Home,
    /// Pairs of what the guides say, and what stands for it in the lab.
    stand_ins: Vec<(&'static str, String)>,
    /// The lines that have changed the terminal's directory or its variables.
    prelude: String,
    _servers: [Server; 3],
}

impl Laptop {
    fn new() -> Result<Self> {
        let home = Home::with_three_pcs()?;
        let lab = &home.site.lab;
        home.registry.push_example_images()?;
        // The guides add this address themselves.
        home.site
            .ssh(&format!("cluster address remove {APPLICATIONS}"))?;

        let names = format!("pebble-challtestsrv -defaultIPv4 {FLOATING} -defaultIPv6 ''");
        let servers = [
            Server::s3(lab, S3_SECRET, 1000)?,
            Server::pebble(lab, CERTIFICATE_SECONDS)?,
            Server::shell(lab, "names", &names)?,
        ];
        let receiver = lab.in_namespace(|| Ok(TcpListener::bind((HOST, 0))?))?;
        let receiver_url = format!("http://{}", receiver.local_addr()?);
        thread::spawn(move || accept_all_requests(&receiver));

        let examples = workspace::root().join("examples");
        home.site.client(&format!(
            "cp -r '{}' . && echo 'a film' > export/film.txt && curl -fsSk -o issuer.pem https://{HOST}:15000/roots/0 \
            && ssh {SSH_OPTIONS} {FLOATING} tls trust pebble - < roots.pem",
            examples.display()
        ))?;
        let directory = lab.scratch_dir().path();
        let curl_options = format!(
            "no-progress-meter\nresolve shop.example.org:443:{FLOATING}\nresolve shop.home.arpa:443:{APPLICATIONS}\n"
        );
        fs::write(directory.join(".curlrc"), curl_options)?;

        let acme = format!("mesh serve --directory https://{HOST}:14000/dir");
        Ok(Self {
            stand_ins: vec![
                ("192.168.1.50", FLOATING.to_string()),
                ("192.168.1.51", APPLICATIONS.to_string()),
                ("192.168.1.10:/volume1/media", format!("{HOST}:/export")),
                ("https://s3.example.org", format!("http://{HOST}:9000")),
                ("https://ntfy.sh", format!("{receiver_url}/ntfy")),
                ("https://hc-ping.com", format!("{receiver_url}/ping")),
                ("mesh serve", acme),
                (
                    "ssh-keygen",
                    "ssh-keygen -f $DOCKER_CONFIG/known_hosts".into(),
                ),
            ],
            prelude: format!(
                "exec 2>&1; cd '{}'; unset DOCKER_HOST; export HOME=$PWD CURL_CA_BUNDLE=$PWD/issuer.pem\n",
                directory.display()
            ),
            _servers: servers,
            home,
        })
    }

    fn follow(&mut self, page: &str) -> Result<()> {
        let blocks = Document::read(format!("docs/guide/{page}.md")).blocks();
        let blocks = Vec::from_iter(blocks.iter().filter(|it| it.language == "laptop"));
        ensure!(!blocks.is_empty(), "{page} has nothing to follow");

        for block in blocks {
            let is_command = |line: &str| line.starts_with("$ ");
            block.follow(is_command, WITHIN, |line, shown| {
                self.check(block, &line[2..], shown)
            })?;
        }
        Ok(())
    }

    fn check(&mut self, block: &CodeBlock, command: &str, shown: &[String]) -> Result<()> {
        let mut command = command.to_string();
        for (original, stand_in) in &self.stand_ins {
            command = command.replace(original, stand_in);
        }
        let script = format!("{}{command}\n", self.prelude);
        if command.starts_with("cd ") || command.starts_with("export ") {
            self.prelude.clone_from(&script);
        }

        let mut shell = self.home.docker.command(&script)?;
        let result = process::output(&mut shell, Deadline::after(2 * WITHIN))?;
        let mut output = result.stdout;
        for (original, stand_in) in &self.stand_ins {
            output = output.replace(stand_in, original);
        }
        println!("$ {command}\n{output}");

        ensure!(result.success, "{output}");

        let answer = Vec::from_iter(output.lines().skip_while(|it| is_progress(it)));
        let numbers_vary = block.has_option("varies");
        let is_expected = shown::is_terminal_match(shown, &answer.join("\n"), numbers_vary);
        ensure!(shown.is_empty() || is_expected, "{output}");
        Ok(())
    }

    /// Kills node 3, and installs the PC that is to replace it.
    fn lose_a_pc(&mut self) -> Result<()> {
        let Home { pcs, site, .. } = &mut self.home;
        wait_for_redundancy(pcs)?;
        pcs.retain(|it| it.number != 3);

        let mut blank = site.install(4..=4)?.pop().context("no PC")?;
        let admission = blank.retry("cluster code")?;
        self.stand_ins.push((ADMISSION, admission.trim().into()));
        pcs.push(blank);
        Ok(())
    }
}

fn is_progress(line: &str) -> bool {
    PROGRESS_LINES
        .iter()
        .any(|pattern| shown::is_terminal_match(&[pattern.to_string()], line, false))
}

/// Stands in for the services that receive alerts and heartbeats.
fn accept_all_requests(listener: &TcpListener) -> Result<()> {
    loop {
        let (mut stream, _) = listener.accept()?;
        stream.set_read_timeout(Some(WITHIN))?;
        // A node may die in the middle of a request.
        if read_message(BufReader::new(&stream)).is_ok() {
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
        }
    }
}

#[test]
#[ignore = "it takes twenty minutes"]
fn the_guides_of_the_main_way_can_be_followed() -> Result<()> {
    let mut laptop = Laptop::new()?;
    for page in PAGES {
        laptop.follow(page)?;
    }
    laptop.lose_a_pc()?;
    laptop.follow(RECOVERY_PAGE)
}
