//! A project's directory through scp, sftp, HTTP, `deploy` and a backup.

use anyhow::{Context, Result};
use rayos_tests::xtask_binary;
use xtask::cluster::ClusterConfig;

use super::{RegistrySite, shell};

const TOKEN: &str = "sesame-sesame-sesame";

const COMPOSE: &str = "services:
  web:
    image: busybox:1
    user: '1000'
    ports: ['8081:80']
    volumes: ['./site:/srv', './motd:/srv/motd']
    command: sh -c 'echo $WORD > /srv/state; mkfifo /srv/fifo; ln -s /proc /srv/out; exec httpd -f -h /srv'
";

const FUNCTIONS: &str = r#"o='-F none -i key -oStrictHostKeyChecking=no -oUserKnownHostsFile=hosts'
http() { curl -sS --noproxy '*' --oauth2-bearer $RAYOS_TOKEN "$@"; }
expect() { want=$1; shift; got=$("$@" 2>&1 || true); echo "$got" | grep -e "$want"; }
"#;

/// Whichever node has the directory, at least one of these two forwards.
const CHECKS: &str = r#"
mkdir -p shop/site/empty shop/many
mv compose.yaml shop
head -c 300000 /dev/urandom > shop/big
chmod 750 shop/big
(cd shop/many; touch $(seq 101))
echo stale > shop/site/state
echo a long first line > shop/motd
chmod 600 shop/motd
echo WORD=fresh > shop/.env
scp $o -P $ssh1 -r shop 127.0.0.1:/projects/
scp $o -P $ssh2 -rp 127.0.0.1:/projects/shop back
diff -r shop back
expect 750 stat -c %a back/big
http -fT shop/big $api1/projects/shop/new/copy &
http -fT shop/big $api2/projects/shop/new/copy
wait $!
printf 'cd /projects/shop\nrename new/copy moved\nrmdir new\nrm big\n' | sftp $o -P $ssh2 -b - 127.0.0.1
http $api2/projects/shop/moved | cmp - shop/big
expect 404 http -i $api1/projects/shop/big
expect 'come from /projects/blog' ssh $o -p $ssh1 127.0.0.1 schedule apply /projects/shop/compose.yaml --name blog

ssh $o -p $ssh2 127.0.0.1 schedule apply /projects/shop/compose.yaml
http --retry 5 --retry-all-errors $web/motd | cmp - shop/motd
# deploy gives a file the owner that it has on this host.
chmod 644 shop/motd
expect 'every node: 8081:80' "$xtask" deploy --to $api1 shop/compose.yaml
echo second > shop/motd
expect 'unchanged shop-web-1' "$xtask" deploy --to $api2 shop/compose.yaml
http $web/motd | cmp - shop/motd
for api in $api1 $api2; do
    expect fresh http $api/projects/shop/site/state
    for header in application/octet-stream nosniff; do
        expect $header http -i $api/projects/shop/site/state
    done
    expect 'not a regular file' http $api/projects/shop/site/fifo
    expect 'no such file' http $api/projects/shop/site/out/version
done
"#;

const CHECKS_AFTER_RESTORE: &str = r#"
expect unsynced http $api1/projects/drill/site/state
ssh $o -p $ssh1 127.0.0.1 storage snapshot project:drill before
# After an upload, the file server keeps the directory mounted for a minute.
for restore in 'storage restore project:drill before' 'backup restore local --project shop --as drill --force'; do
    ssh $o -p $ssh1 127.0.0.1 diststore attach ext4.drill-_dir
    http -fT shop/motd $api1/projects/drill/late
    ssh $o -p $ssh1 127.0.0.1 $restore
    expect 404 http -i $api1/projects/drill/late
done
ssh $o -p $ssh1 127.0.0.1 project delete drill --volumes
ssh $o -p $ssh1 127.0.0.1 project delete shop --volumes
expect 404 http -i $api1/projects/shop/motd
http -fT shop/motd $api1/projects/typo/motd
ssh $o -p $ssh1 127.0.0.1 project delete typo --volumes

mkdir bare
echo 'services: {idle: {image: "busybox:1", command: echo}}' > bare/compose.yaml
expect 'started bare-idle-1' "$xtask" deploy --to $api1 bare/compose.yaml
expect 404 http -i $api1/projects/bare/compose.yaml
"#;

/// Another node than the container's takes the backup, and restores it as the project `drill`.
fn back_up_an_unsynced_write(site: &mut RegistrySite) -> Result<()> {
    let rows = site
        .nodes
        .query_rows("schedule containers | match shop-web")?;
    let home = rows[0]["node"].as_u64().context("no node")? as u8;
    let other = if home == 1 { 2 } else { 1 };
    site.nodes.at = other;
    site.run("backup target add local backups")?;

    site.nodes.at = home;
    let rows = site.nodes.query_rows("containers list | match shop-web")?;
    let name = rows[0]["name"].as_str().context("no name")?;
    // It appends, because ext4 writes a truncated file out when it is closed.
    site.run(&format!(
        "containers exec {name} sh -c 'echo unsynced >> /srv/state'"
    ))?;

    site.nodes.at = other;
    site.run("backup create local")?;
    site.run("backup restore local --project shop --as drill")
}

#[test]
#[ignore = "it boots Linux in a cluster"]
fn every_node_serves_a_projects_directory_and_deploy_keeps_its_data() -> Result<()> {
    let mut plan = ClusterConfig::new(3);
    plan.machine = plan.machine.setting(&format!("token={TOKEN}"));
    let mut site = RegistrySite::boot_with(plan, 768)?;
    std::fs::write(site.scratch.path().join("compose.yaml"), COMPOSE)?;
    let cluster = &mut site.nodes.cluster;
    let mut script = format!("export RAYOS_TOKEN={TOKEN}\n");
    script += &format!("xtask='{}'\n", xtask_binary::path()?.display());
    script += &format!("web=127.0.0.1:{}\n", cluster.forward_port(1, 8081)?);
    for node in [1, 2] {
        script += &format!("ssh{node}={}\n", cluster.forward_port(node, 22)?);
        script += &format!("api{node}=127.0.0.1:{}\n", cluster.forward_port(node, 80)?);
    }
    script += FUNCTIONS;
    shell(&site.scratch, &format!("{script}{CHECKS}"))?;
    back_up_an_unsynced_write(&mut site)?;
    shell(&site.scratch, &(script + CHECKS_AFTER_RESTORE)).map(drop)
}
