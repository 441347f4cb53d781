//! Single files from snapshots and backups, with `storage files` and `backup files`.

use anyhow::Result;

use super::{RegistrySite, shell};

/// The volumes stay mounted, so the new files are only in the journals of the saved file systems.
const CHECKS: &str = r#"
refused() { want=$1; shift; if $ssh "$@" 2> errors; then exit 1; fi; grep -e "$want" errors; }
in_container='containers exec -i -u root busybox'

mkdir photos
head -c 1000000 /dev/urandom > photos/cat.jpg
chmod 640 photos/cat.jpg
tar c --owner=7 --group=8 --numeric-owner --mtime=@1000 photos | $ssh $in_container tar x
$ssh $in_container ln -s /proc/version photos/out
$ssh diststore start --replicas 1
echo WORD=old | $ssh project put shop/.env

$ssh storage snapshot ext4.site monday
$ssh storage snapshot ext4.shop-_dir tuesday
$ssh backup target add local backups
$ssh backup create local
$ssh $in_container rm -r photos

$ssh storage files list site@monday/photos | grep 'cat.jpg  *file'
$ssh storage files get shop@tuesday/.env | grep -x WORD=old
refused 'No such file' storage files get site@monday/photos/out

$ssh backup files get local site/photos/cat.jpg | cmp - photos/cat.jpg
$ssh backup files export local site/photos > photos.tar
tar xOf photos.tar photos/cat.jpg | cmp - photos/cat.jpg
tar tvf photos.tar --numeric-owner --utc | grep -e '-rw-r----- 7/8 .* 1970-01-01 00:16 photos/cat.jpg'
refused 'ext4.shop-_dir, ext4.site' backup files get local typo/cat.jpg
"#;

/// The container `busybox` must be running in its local volume `site`. `ssh` is the command that reaches its node.
pub(super) fn deleted_files_come_back_from_snapshots_and_a_backup(
    site: &mut RegistrySite,
    ssh: &str,
) -> Result<()> {
    let count_roots = |volumes: &str| volumes.matches("sandbox.").count();
    let roots = count_roots(&site.nodes.run("storage volumes")?);

    shell(&site.scratch, &format!("ssh='{ssh}'\n{CHECKS}"))?;

    site.wait_until("vm list", |it| !it.contains("fetch."))?;
    site.wait_until("storage volumes", |it| count_roots(it) <= roots)?;
    Ok(())
}
