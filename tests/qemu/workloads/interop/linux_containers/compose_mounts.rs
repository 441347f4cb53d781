//! The mounts and names of a Compose file, as its containers see them.

use anyhow::Result;

use super::RegistrySite;

/// The image declares the volumes `/srv` and `/srv2`.
const SHOP: &str = "x-common: &common {image: 'busybox:1', user: root, stop_grace_period: 1s}
services:
  web:
    <<: *common
    container_name: www
    volumes: ['/opt/shop:/shop', /cache]
    configs: [{source: motd, target: /shop/conf/motd}]
    networks: {default: {ipv4_address: 172.20.0.2}}
  worker: {<<: *common, command: sleep 9999, volumes: ['/opt:/opt']}
configs: {motd: {content: welcome}}
";

#[test]
#[ignore = "it boots Linux"]
fn binds_and_anonymous_volumes_outlast_an_update_but_not_their_project() -> Result<()> {
    let mut site = RegistrySite::boot(1, 768)?;
    site.put_file("shop.yml", SHOP)?;
    site.run("containers apply shop.yml")?;
    site.run("containers exec shop-web touch /shop/a /cache/a /srv2/a")?;
    site.put_file("shop.yml", &SHOP.replace("www", "front"))?;
    site.expect("containers apply shop.yml", true, "updated shop-web")?;
    for (command, text) in [
        ("web ls /shop/a /cache/a /srv2/a", ""),
        ("web cat /shop/conf/motd", "welcome"),
        ("worker ls /opt/shop/a", ""),
        ("worker test ! -s /opt/shop/conf/motd", ""),
        ("worker test ! -e /srv2/a", ""),
        ("worker wget -qO- front", "hello from busybox"),
        ("worker wget -qO- 172.20.0.2", "hello from busybox"),
    ] {
        site.expect(&format!("containers exec shop-{command}"), true, text)?;
    }
    site.expect(
        "project delete shop --volumes",
        true,
        "deleted volume ext4.shop-__web",
    )
}
