//! The mounts and names of a Compose file, as its containers see them.

use anyhow::{Result, ensure};

use super::{RegistrySite, WITHIN};

/// The image declares the volumes `/srv` and `/srv2`.
const SHOP: &str = "x-common: &common {image: 'busybox:1', user: root, stop_grace_period: 1s}
services:
  web:
    <<: *common
    container_name: www
    volumes: ['/opt/shop:/shop', /cache]
    configs: [{source: motd, target: /conf/motd}]
    networks: {default: {ipv4_address: 172.20.0.2}}
  worker: {<<: *common, command: sleep 9999, volumes: ['/opt:/opt']}
configs: {motd: {content: welcome}}
networks: {default: {ipam: {config: [{subnet: 172.20.0.0/24}]}}}
";

#[test]
#[ignore = "it boots Linux"]
fn binds_and_anonymous_volumes_outlast_an_update_but_not_their_project() -> Result<()> {
    let mut site = RegistrySite::boot(1, 768)?;
    site.put_file("shop.yml", SHOP)?;
    site.apply("shop.yml", "started www")?;
    site.run("containers exec www touch /shop/a /cache/a /srv2/a")?;

    site.put_file("shop.yml", &SHOP.replace("www", "front"))?;
    site.apply("shop.yml", "updated front")?;
    for (command, text) in [
        ("front ls /shop/a /cache/a /srv2/a", ""),
        ("front cat /conf/motd", "welcome"),
        ("shop-worker-1 ls /opt/shop/a", ""),
        ("shop-worker-1 test ! -e /conf/motd", ""),
        ("shop-worker-1 test ! -e /srv2/a", ""),
        ("shop-worker-1 wget -qO- front", "hello from busybox"),
        ("shop-worker-1 wget -qO- 172.20.0.2", "hello from busybox"),
        // Linux has the subnet's broadcast address only if a link is in that subnet.
        ("shop-worker-1 cat /proc/net/fib_trie", "172.20.0.255"),
    ] {
        site.expect(&format!("containers exec {command}"), true, text)?;
    }

    // One volume is the project's directory, `web` has three anonymous volumes, and `worker` has two.
    let session = site.nodes.cluster.session(1)?;
    let output = session
        .run_within("project delete shop --volumes", WITHIN)?
        .output;
    let deleted = output.matches("deleted volume ext4.shop-").count();
    ensure!(deleted == 6 && !output.contains("kept"), "{output}");
    Ok(())
}
