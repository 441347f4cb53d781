//! The applications of a home: ports as written, addresses on the LAN, privileges, the Docker socket and shared paths.

mod guides;

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::Result;
use rayos_tests::docker::DockerCli;
use rayos_tests::lab::HOST;
use rayos_tests::lab::pcs::{FLOATING, Pc, Site};
use rayos_tests::lab::server::Server;
use xtask::registry::{self, StockRegistry};
use xtask::serve_once::serve_once;
use xtask::workspace;

use super::RegistrySite;

const APPLICATIONS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 251);
/// Only detects hangs. The scripts limit each of their steps.
const WITHIN: Duration = Duration::from_secs(4 * 3600);

struct Home {
    docker: DockerCli,
    address: IpAddr,
    registry: StockRegistry,
    _nas: Server,
    pcs: Vec<Pc>,
    site: Site,
}

impl Home {
    fn with_one_pc() -> Result<Self> {
        let mut site = Site::for_linux_containers()?;
        // One container uses 1 GiB.
        site.memory_mib = 3072;
        let mut pc = site.install(1..=1)?.remove(0);
        pc.retry("cluster create")?;
        site.add_ssh_key(&mut pc)?;
        let address = super::docker::leased_address(&mut pc)?;
        Self::new(site, vec![pc], address)
    }

    fn with_three_pcs() -> Result<Self> {
        let site = Site::for_linux_containers()?;
        let pcs = site.cluster()?;
        Self::new(site, pcs, FLOATING)
    }

    fn new(site: Site, mut pcs: Vec<Pc>, address: IpAddr) -> Result<Self> {
        let registry = StockRegistry::start_in(site.lab.namespace())?;
        registry.push_home_images()?;
        site.ignore_dhcp_client("02:00:00:00:00:01")?;
        pcs[0].retry(&format!("containers registry set {HOST}:{}", registry.port))?;
        pcs[0].retry(&format!(
            "cluster address add {APPLICATIONS} --applications"
        ))?;

        let nas = [
            workspace::root().join("tests/clients/nas.sh"),
            registry::home_packages()?,
            site.lab.scratch_dir().path().join("export"),
        ];
        Ok(Self {
            docker: site.docker(address)?,
            address,
            registry,
            _nas: Server::start(&site.lab, "nas", "env", nas)?,
            pcs,
            site,
        })
    }

    /// Runs a line in `tests/clients/docker`.
    fn run(&mut self, line: &str) -> Result<()> {
        let line = format!(
            "cd tests/clients/docker; export ADDRESS={} APPLICATIONS={APPLICATIONS} DEBIAN='{}'; {line}",
            self.address,
            registry::home_packages()?.display()
        );
        let result = self.docker.show(&line, WITHIN);
        if result.is_err() {
            for pc in &mut self.pcs {
                pc.print(&["status", "schedule containers", "log warn"])?;
            }
        }
        result
    }
}

/// The short form of the tests below, which needs only BusyBox.
pub(super) fn a_container_gets_the_lan_a_device_and_a_shared_path(
    site: &mut RegistrySite,
) -> Result<()> {
    site.run("project shared add /mnt/media")?;
    site.run(
        "containers run busybox:1 --name home -u root --lan host --privileged --docker-socket /docker.sock \
        --shared /mnt/media/tv:/tv --shared /mnt/media:/media:ro",
    )?;

    let (port, _) = serve_once(b"from the LAN".into())?;
    for (command, text) in [
        ("ip address show eth0", "inet 10.0.2."),
        (&format!("wget -qO /tv/page 10.0.2.2:{port}"), ""),
        ("cat /media/tv/page", "from the LAN"),
        ("tunctl", "tap0"),
        ("test -S /docker.sock", ""),
    ] {
        site.expect(&format!("containers exec home -- {command}"), true, text)?;
    }
    Ok(())
}

#[test]
#[ignore = "it starts a dozen Linux containers"]
fn projects_get_what_their_files_say_and_nothing_of_their_neighbours() -> Result<()> {
    Home::with_one_pc()?.run("./neighbours.sh")
}

mod needs_compose_corpus {
    #[test]
    #[ignore = "it starts each application of the corpus"]
    fn the_makers_files_start_with_a_stand_in_and_mean_what_they_say() -> anyhow::Result<()> {
        let line = r#"python3 makers.py "$COMPOSE_CORPUS" $APPLICATIONS"#;
        super::Home::with_one_pc()?.run(line)
    }
}

mod needs_traefik {
    use anyhow::Result;
    use rayos_tests::lab::pcs::find;

    use super::Home;

    const CHECKS: &str = "./home.sh proxy dhcp media vpn";
    /// A container of each project, and the server of the shared path.
    const CONTAINERS: [&str; 6] = ["traefik", "dnsmasq", "dlna", "rclone", "wireguard", "-nfs"];

    #[test]
    #[ignore = "it runs five applications on three PCs, and kills each PC"]
    fn a_proxy_dhcp_media_and_a_vpn_serve_the_lan_and_outlive_their_nodes() -> Result<()> {
        xtask::suite::prerequisite::TRAEFIK.require()?;
        let mut home = Home::with_three_pcs()?;
        home.registry.push_traefik_image()?;
        home.run("./home.sh deploy_proxy deploy_dhcp deploy_media deploy_vpn")?;
        home.run(CHECKS)?;

        let mut unharmed = Vec::from(CONTAINERS);
        while let Some(&name) = unharmed.first() {
            super::super::applications::wait_for_redundancy(&mut home.pcs)?;
            let victim = find(&mut home.pcs, |pc| Ok(pc.run("containers")?.contains(name)))?;
            let index = home.pcs.iter().position(|it| it.number == victim);
            let listed = home
                .pcs
                .remove(index.expect("it was found"))
                .run("containers")?;
            unharmed.retain(|it| !listed.contains(it));
            println!("killed node {victim}; {unharmed:?} are left");

            home.run(CHECKS)?;
            if !unharmed.is_empty() {
                home.pcs.push(home.site.boot(victim)?);
            }
        }
        Ok(())
    }
}
