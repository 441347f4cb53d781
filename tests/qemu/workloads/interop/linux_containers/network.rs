//! What a container reaches, and who reaches it.

use anyhow::Result;
use xtask::cluster::ClusterConfig;
use xtask::serve_once::serve_once;

use super::RegistrySite;

const LINUX: [&str; 2] = [
    "--name net-web -p 8081:80 --project-network default --project-network back --network-alias www \
    --readiness /,port=80,period=2s",
    "--name net-inner --project-network back --internal",
];

/// Asks for `web` over TCP, and counts the bytes of the answer.
const TCP_QUERY: &str = "sh -c '(echo ABUAAQEAAAEAAAAAAAADd2ViAAABAAE= | base64 -d; sleep 2) | nc 10.78.0.1 53 | wc -c'";
const PAGE: &str = "hello from busybox";

fn run_in_project(site: &mut RegistrySite, image: &str, options: &str) -> Result<()> {
    site.run(&format!("containers run {image} --project net {options}"))
}

fn call_own_host_name(site: &mut RegistrySite) -> Result<()> {
    site.run("mesh set shop --check none")?;
    site.run("mesh register shop 10.0.2.15:8081")?;
    site.run("mesh routes add shop --host shop.mesh --to shop")?;
    site.wait_for("net fetch http://shop.mesh/", PAGE)?;
    for (name, host, is_ok, text) in [
        ("net-web", "shop.mesh", true, PAGE),
        ("net-web", "10.0.2.15", false, "421"),
        ("net-inner", "shop.mesh", false, "bad address"),
    ] {
        let line = format!("containers exec {name} -- wget -qO- {host}");
        site.expect(&line, is_ok, text)?;
    }
    Ok(())
}

fn talk_to_webassembly(site: &mut RegistrySite) -> Result<()> {
    for name in ["web", "dial"] {
        let program = rayos_sim::programs::compile(name).map_err(anyhow::Error::msg)?;
        let (port, _) = serve_once(program)?;
        site.run(&format!("net fetch http://10.0.2.2:{port}/ -o {name}.wasm"))?;
    }
    run_in_project(
        site,
        "web.wasm",
        "--name net-server --memory 512K --expose 80",
    )?;
    run_in_project(
        site,
        "dial.wasm",
        "--name net-client --memory 512K --restart no -- web 80",
    )?;
    site.wait_for("containers logs net-client", "200 OK")?;
    site.expect("containers exec net-web -- wget -qO- server", true, "hello")
}

#[test]
#[ignore = "it starts three Linux containers"]
fn a_container_reaches_its_peers_and_the_outside_but_nothing_else() -> Result<()> {
    const REFUSED: &str = "Connection refused";
    let mut plan = ClusterConfig::new(1);
    // The mesh stands in for a name server.
    plan.machine = plan.machine.setting("dns=10.0.2.15 ntp=off");
    let mut site = RegistrySite::boot_with(plan, 768)?;

    for options in LINUX {
        run_in_project(&mut site, "busybox:1", options)?;
    }
    site.run("containers run busybox:1 --name other --key-prefix a:")?;
    site.wait_for_page("web", 8081, PAGE)?;
    site.wait_for("containers logs net-web", "10.0.2.2]")?;

    let (port, _) = serve_once(b"from outside".into())?;
    let outside = format!("wget -qO- 10.0.2.2:{port}");
    let address = site.nodes.run("containers exec net-web hostname -i")?;
    let direct = format!("wget -qO- {}", address.trim());
    for (name, command, is_ok, text) in [
        ("net-inner", "ping -c1 10.78.0.1", true, " 0% packet loss"),
        ("net-inner", "ping -c1 -s4000 web", true, " 0% packet loss"),
        ("net-inner", "wget -qO- www", true, PAGE),
        ("net-inner", &direct, true, PAGE),
        (
            "net-inner",
            "nslookup -type=a web 127.0.0.11",
            true,
            "Address: 10.",
        ),
        ("net-inner", TCP_QUERY, true, "39"),
        ("net-inner", &outside, false, REFUSED),
        ("net-web", &outside, true, "from outside"),
        ("net-web", "wget -qO- web", true, PAGE),
        ("net-web", "wget -qO- http://[::1]", true, PAGE),
        ("net-web", "wget -qO- 10.78.0.1:6379", false, REFUSED),
        ("other", "wget -qO- 10.0.2.15:8081", true, PAGE),
        ("other", "wget -qO- 10.0.2.15", false, REFUSED),
        ("other", "wget -qO- net-web", false, "bad address"),
        ("other", &direct, false, REFUSED),
        (
            "other",
            "sh -c '(echo auth $REDIS_USERNAME $REDIS_PASSWORD; sleep 2) | nc store 6379'",
            true,
            "+OK",
        ),
    ] {
        let line = format!("containers exec -u root {name} -- {command}");
        site.expect(&line, is_ok, text)?;
    }

    call_own_host_name(&mut site)?;
    talk_to_webassembly(&mut site)?;

    site.run("containers stop net-web")?;
    site.expect("containers exec net-inner -- wget -qO- web", false, REFUSED)
}
