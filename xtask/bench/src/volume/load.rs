//! The programs and scripts of the guest that uses the volume.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use xtask::guest::{self, GuestOs};
use xtask::workspace::TempDir;
use xtask::{doctor, linux, process, registry};

use crate::disk::linux_guest::FIO;
use crate::quantity::Unit;

/// What fio writes in one run.
pub const FIO_BYTES: u64 = 4 << 20;
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// One request at a time: with a queue, fio flushes more often than it is told to.
const FIO_COMMAND: &str = "fio --name=load --filename=/dev/vda --size=64M --direct=1 --ioengine=psync --end_fsync=1 --randrepeat=0 --refill_buffers --thread --clocksource=clock_gettime --minimal";

/// The RAM disk keeps no owners, and PostgreSQL must own its files.
const START_POSTGRES: &str = "mkdir -p /etc /var/run/postgresql
chmod 777 / /var/run/postgresql /dev/null
echo postgres:x:999:999::/:/bin/sh >/etc/passwd
/sbin/mkfs.ext4 -qF -b 4096 -E nodiscard,lazy_itable_init=0 /dev/vda 256M
mount -t ext4 /dev/vda /mnt
chown -R 999:999 /data
mv /data /mnt
sync
start-stop-daemon -S -c postgres -x /usr/lib/postgresql/*/bin/postgres -- -D /mnt/data >/log 2>&1 &
until grep -qs 'ready to accept' /log; do kill -0 $! || { cat /log; exit 1; }; sleep 2; done";

const RUN_PGBENCH: &str =
    "/usr/lib/postgresql/*/bin/pgbench -U postgres -n -M prepared -c 4 -t 50 postgres >/result
awk '/^tps/ { print $3 }' /result";

#[derive(Clone, Copy)]
pub enum Load {
    Fio,
    Pgbench,
}

impl Load {
    pub fn name(self) -> &'static str {
        match self {
            Load::Fio => "fio",
            Load::Pgbench => "pgbench",
        }
    }

    pub fn unit(self) -> Unit {
        match self {
            Load::Fio => Unit::PerSecond("writes"),
            Load::Pgbench => Unit::PerSecond("commits"),
        }
    }

    /// Fills the volume, or starts the database and warms it up.
    pub fn setup_script(self) -> String {
        match self {
            Load::Fio => format!("{FIO_COMMAND} --rw=write --bs=1M"),
            Load::Pgbench => format!("{START_POSTGRES}\n{RUN_PGBENCH}"),
        }
    }

    /// Runs the load once, and prints its rate last.
    pub fn run_script(self) -> String {
        match self {
            Load::Fio => format!(
                "{FIO_COMMAND} --rw=randwrite --bs=4k --fsync=32 --io_size={FIO_BYTES} >/result; cut -d';' -f49 /result"
            ),
            Load::Pgbench => RUN_PGBENCH.into(),
        }
    }

    /// Writes the guest's kernel and RAM disk to `directory`.
    pub fn write_guest(self, directory: &Path) -> anyhow::Result<()> {
        let root = TempDir::new()?;
        match self {
            Load::Fio => linux::copy_with_libraries(root.path(), Path::new(FIO))?,
            Load::Pgbench => copy_postgres(root.path())?,
        }
        guest::write_files(GuestOs::Debian, directory)?;
        // Linux unpacks concatenated archives in order.
        let mut archive = File::open(linux::pack_initramfs(root.path(), "initramfs-volume")?)?;
        let ram_disk = directory.join(guest::RAM_DISK);
        let mut ram_disk = File::options().append(true).open(ram_disk)?;
        io::copy(&mut archive, &mut ram_disk)?;
        Ok(())
    }
}

fn copy_postgres(root: &Path) -> anyhow::Result<()> {
    let home = doctor::postgres_home().context("PostgreSQL is not installed")?;
    let shared = Path::new("/usr/share").join(home.strip_prefix("/usr/lib")?);
    linux::copy_with_libraries(root, Path::new("/sbin/mkfs.ext4"))?;
    linux::copy_with_libraries(root, &home.join("bin/postgres"))?;
    linux::copy_with_libraries(root, &home.join("bin/pgbench"))?;
    linux::copy_file(root, &home.join("lib/plpgsql.so"))?;
    linux::copy_file(root, &shared.join("timezonesets/Default"))?;
    let database = registry::pgbench_root()?.join("var/lib/postgresql/data");
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(database).arg(root);
    process::checked_output(&mut copy, COPY_TIMEOUT).map(drop)
}
