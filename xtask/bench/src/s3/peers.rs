//! The Linux guests that run Garage and MinIO.

use anyhow::Context;
use xtask::{linux, process};

use super::client::Credentials;
use crate::linux_server;

/// Garage accepts only keys of this form.
const ACCESS_KEY: &str = "GK0123456789abcdef01234567";
const SECRET_KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// Garage syncs only if it is told to. Compression is off, as in the other systems. The first node collects the
/// identities of the others and lays the cluster out.
const GARAGE: &str = r#"
export GARAGE_CONFIG_FILE=/tmp/garage.toml RUST_LOG=error
busybox cat >$GARAGE_CONFIG_FILE <<END
metadata_dir = "/data/meta"
data_dir = "/data/data"
metadata_fsync = true
data_fsync = true
compression_level = "none"
replication_factor = $nodes
rpc_bind_addr = "0.0.0.0:3901"
rpc_public_addr = "10.77.0.$node:3901"
rpc_secret = "$secret_key"
[s3_api]
s3_region = "us-east-1"
api_bind_addr = "0.0.0.0:9000"
END
$server server &
until $server node id -q >/tmp/id; do busybox sleep 1; done
busybox httpd -h /tmp
if [ $node = 1 ]; then
  for number in $(busybox seq $nodes); do
    until id=$(busybox wget -qO- http://10.77.0.$number/id); do busybox sleep 1; done
    [ $number = 1 ] || until $server node connect $id; do busybox sleep 1; done
    until $server layout assign -z zone$number -c 10G ${id%@*}; do busybox sleep 1; done
  done
  $server layout apply --version 1
  until $server key import --yes $access_key $secret_key; do busybox sleep 1; done
  until $server key allow --create-bucket $access_key; do busybox sleep 1; done
fi
wait
"#;

const MINIO: &str = r#"
export MINIO_ROOT_USER=$access_key MINIO_ROOT_PASSWORD=$secret_key MINIO_BROWSER=off MINIO_UPDATE=off
drives=/data/minio
[ $nodes = 1 ] || drives="http://10.77.0.{1...$nodes}/data/minio"
$server server --quiet $drives
"#;

pub fn credentials() -> Credentials {
    Credentials {
        access_key: ACCESS_KEY.into(),
        secret_key: SECRET_KEY.into(),
    }
}

pub fn garage() -> anyhow::Result<linux::Guest> {
    prepare("garage", GARAGE)
}

pub fn minio() -> anyhow::Result<linux::Guest> {
    prepare("minio", MINIO)
}

fn prepare(program: &str, script: &str) -> anyhow::Result<linux::Guest> {
    let path = process::find_program(program).with_context(|| format!("cannot find {program}"))?;
    let server = path.to_string_lossy();
    let script = format!(
        "#!/bin/busybox sh\nserver={server} access_key={ACCESS_KEY} secret_key={SECRET_KEY}{script}"
    );
    let add = |root: &std::path::Path| linux::write_executable(&root.join("serve"), &script);
    linux_server::prepare(program, &server, "/serve", &add)
}
