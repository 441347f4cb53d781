//! `vm create --image`: from a cloud image to a machine with SSH.
//!
//! The command imports a qcow2 or raw image into a new volume, creates and starts the VM, and waits for its DHCP
//! address and its SSH server. A step can fail, or be interrupted, minutes after the first one; `ImportRollback` then
//! removes the VM and the volumes.
//!
//! The *seed* is the small disk from which cloud-init reads the host name, the SSH keys and the user data. It is stored
//! at the end of the VM's volume, so that clones, snapshots and migrations include it.

pub(super) mod import;
mod rollback;

use self::import::{ChunkCursor, DiskImageSource, StagedImage};
use self::rollback::ImportRollback;
use super::commands::{add_machine, launch, new_settings};
use super::guest::{COPY_TIMEOUT, assemble, poll_guests};
use super::settings::{VmSettings, size_or_mib};
use super::{Guests, Lookup};
use crate::clients::NetClients;
use crate::security::users::{is_public_key, is_url};
use crate::storage::commands::files::read_file;
use crate::storage::volume_client;
use crate::subsystem::{
    Call, CommandOutcome, CommandResult, ConfigChange, Failure, KernelContext, TaskContext,
};
use crate::workloads::name::Name;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::digest::{Digest, parse_hex};
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::report::ByteCount;
use rayos_base::time::Duration;
use rayos_http::{Fetch, FetchError, Url};
use rayos_vmm::image::IMAGE_BYTES_MAX;
use rayos_vmm::image::seed::{self, KEYS_BYTES_MAX, SEED_BYTES, USER_DATA_BYTES_MAX};
use rayos_volumes::VolumeOwner;

const DISK_BYTES_DEFAULT: u64 = 8 << 30;
/// How long the command waits for the guest to get an address from DHCP, and how long it then waits for the guest's SSH
/// server. A guest on an emulated CPU needs minutes.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
/// The prefixes of user data that cloud-init understands: a directive such as `#cloud-config`, a MIME archive, or gzip.
const USER_DATA_SIGNATURES: [&[u8]; 3] = [b"#", b"Content-Type", b"\x1f\x8b"];
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) const OPTIONS: &[OptionSpec<CloudImageOptions>] = choices! { it, word;
    "--image URL|FILE" as "image=" "import a cloud image, qcow2 or raw, and start it",
        "a URL or a file" => it.image = word.into();
    "--sha256 DIGEST" as "sha256=" "the digest that the image must have",
        "64 hexadecimal digits" => it.digest = Some(parse_hex(word, &mut Digest::default())?.try_into().ok()?);
    "--size SIZE" as "size=" "the size of the image's disk; by default at least 8G",
        "a size up to 1024G" => it.disk_bytes = Some(size_or_mib(word).filter(|it| *it as u64 <= IMAGE_BYTES_MAX)? as u64);
    "--ssh-key KEY|FILE" as "ssh-key=" "who may log in as the image's default user",
        "a public key or a file" => it.keys = word.into();
    "--user-data FILE" as "user-data=" "further configuration for cloud-init",
        "a file" => it.user_data = word.into();
};

#[derive(Default)]
pub(super) struct CloudImageOptions {
    image: String,
    digest: Option<Digest>,
    disk_bytes: Option<u64>,
    keys: String,
    user_data: String,
}

pub(super) fn is_option(word: &&str) -> bool {
    OPTIONS.iter().any(|it| word.starts_with(it.name))
}

pub(super) fn create(call: &Call, kernel: &mut KernelContext) -> CommandResult {
    let (own, others): (Vec<_>, Vec<_>) = call.rest().iter().copied().partition(is_option);
    let mut options = CloudImageOptions::default();
    parse_options(&own, &[OPTIONS], &mut options)?;
    if options.image.is_empty() {
        return Err(Failure::malformed(format_args!(
            "missing --image URL or --image FILE"
        )));
    }
    if others.iter().any(|it| it.starts_with("disk=")) {
        return Err(Failure::malformed(format_args!(
            "--image creates the disk; leave out --disk, or use --size"
        )));
    }

    let disk = format!("disk={}", call.arguments[0]);
    let words = [
        &["mem=512M", "net=uplink", "sector=512"],
        &others[..],
        &[&disk, "seed=on"],
    ]
    .concat();
    let settings = new_settings(call, kernel, &words)?;
    let source = DiskImageSource::parse(&options.image, call, kernel)?;
    let name = settings.name.clone();

    // Fail before the slow download if the volume's name is taken, or if the node cannot provide the VM's memory and
    // vCPUs. The VM that is assembled here is only a test, and is dropped at once.
    if volume_client::find(kernel, VolumeOwner::Users, &name).is_ok() {
        return Err(
            format_args!("volume {name} already exists; delete it or use another name").into(),
        );
    }
    let now = kernel.now();
    let memory = kernel.get_mut::<Guests>().new_memory(now, &settings)?;
    assemble(kernel, &settings, memory)?;

    let change = ConfigChange::by_caller(call, kernel);
    let by = call.subject;
    let work = async move |cx: &mut TaskContext, rollback: &ImportRollback| {
        options.create_disk(cx, rollback, &settings, source).await?;
        cx.with(|kernel, _| kernel.get_mut::<Guests>().check_new(&settings))?;
        rollback.machine.set(settings.spec.mac);
        change
            .commit(cx, &mut |config, _| {
                add_machine(config, &settings)?;
                Ok(String::new())
            })
            .await?;

        let started = cx.with(|kernel, _| launch(kernel, &name, by))?;
        started.await??;
        let address = wait_for_address(cx, &name)
            .await
            .map_err(|why| with_console(cx, &name, why))?;
        cx.print_line(format_args!("started {name} at {address}"));
        if options.keys.is_empty() {
            Ok(())
        } else {
            wait_for_ssh(cx, &name, address).await
        }
    };

    let user = kernel.charged_user(call.subject);
    Ok(CommandOutcome::wait(COPY_TIMEOUT, async move |mut cx| {
        ImportRollback::run(&mut cx, user, work).await
    }))
}

impl CloudImageOptions {
    async fn build_seed(&self, cx: &mut TaskContext, name: &str) -> Result<Vec<u8>, Failure> {
        let keys = match &*self.keys {
            key if key.is_empty() || is_public_key(key) => key.into(),
            path => read_file(cx, path, KEYS_BYTES_MAX).await?,
        };
        let keys = if self.keys.is_empty() {
            Vec::new()
        } else {
            seed::parse_keys(&keys)
                .ok_or("invalid --ssh-key; expected public keys such as 'ssh-ed25519 AAAA...'")?
        };
        let user_data = match &*self.user_data {
            "" => Vec::new(),
            path => read_file(cx, path, USER_DATA_BYTES_MAX).await?,
        };
        if keys.is_empty() && user_data.is_empty() {
            cx.print_line(format_args!(
                "warning: most images let nobody log in without --ssh-key or --user-data"
            ));
        } else if !user_data.is_empty()
            && !USER_DATA_SIGNATURES
                .iter()
                .any(|it| user_data.starts_with(it))
        {
            cx.print_line(format_args!("warning: cloud-init may ignore user data that does not start with #cloud-config or #!"));
        }
        Ok(cx.with(|kernel, _| seed::build(name, kernel.random_bytes(), &keys, &user_data)))
    }

    async fn create_disk(
        &self,
        cx: &mut TaskContext,
        rollback: &ImportRollback,
        settings: &VmSettings,
        source: DiskImageSource,
    ) -> Result<(), Failure> {
        let seed = self.build_seed(cx, &settings.name).await?;
        let image = StagedImage::fetch(cx, rollback, source, self.digest).await?;
        let bytes_min = image.map.disk_bytes;
        let bytes = self.disk_bytes.unwrap_or(bytes_min.max(DISK_BYTES_DEFAULT));
        if bytes < bytes_min {
            return Err(format_args!(
                "--size is too small; the image's disk has {}",
                ByteCount(bytes_min)
            )
            .into());
        }

        let seed_at = bytes.next_multiple_of(SEED_BYTES as u64);
        let staged = rollback
            .create_volume(cx, seed_at + SEED_BYTES as u64)
            .await?;
        let volume = staged.volume;
        image.unpack(cx, volume).await?;
        let mut disk = ChunkCursor::new(volume);
        disk.write(cx, seed_at, &seed).await?;
        disk.flush(cx).await?;

        if settings.spec.kernel.is_empty() && disk.read(cx, 510..512).await? != [0x55, 0xaa] {
            return Err("the image is not a bootable disk: it has no boot sector".into());
        }
        rollback.publish(cx, staged, &settings.name).await
    }
}

/// Returns the address that DHCP has given to a machine. Fails if the machine is off.
fn address_of(guests: &Guests, name: &str) -> Result<Option<Ipv4Addr>, Failure> {
    let guest = guests.get(name)?;
    match guest.check_off() {
        Ok(()) => Err(format_args!("the guest stopped: {}", guest.stop_reason).into()),
        Err(_) => Ok(guest.address()),
    }
}

async fn wait_for_address(cx: &mut TaskContext, name: &Name) -> Result<Ipv4Addr, Failure> {
    let until = cx.with(|kernel, _| kernel.now() + BOOT_TIMEOUT);
    poll_guests(cx, POLL_INTERVAL, |guests, kernel| {
        if kernel.now() < until {
            address_of(guests, name)
        } else {
            Err("the guest got no address from DHCP; check the image and --network".into())
        }
    })
    .await
}

fn with_console(cx: &mut TaskContext, name: &str, why: Failure) -> Failure {
    cx.with(|kernel, _| match kernel.get::<Guests>().get(name) {
        Ok(guest) => guest.console_log.with_tail(&why.text).into(),
        Err(_) => why,
    })
}

/// Waits until the guest's SSH server answers. A timeout only prints a note and is not an error. The VM may be working,
/// while a packet filter or the guest's cloud-init configuration blocks connections from the node.
async fn wait_for_ssh(cx: &mut TaskContext, name: &str, address: Ipv4Addr) -> Result<(), Failure> {
    let until = cx.with(|kernel, _| kernel.now() + BOOT_TIMEOUT);
    while cx.with(|kernel, _| kernel.now()) < until {
        cx.with(|kernel, _| address_of(kernel.get(), name))
            .map_err(|why| with_console(cx, name, why))?;
        let url = Url::parse(&format!("http://{address}:22/"))?;
        let probe = cx.request(|kernel, reply| {
            let fetch = Fetch::new(kernel.now(), url);
            kernel.get_mut::<NetClients>().fetch(fetch, reply)
        });
        // The probe is an HTTP request to port 22. An SSH server answers with its version line and closes the
        // connection. So these two HTTP errors mean that the server is up.
        if let Ok(fetch) = probe.await
            && let Some(Err(FetchError::NotHttp | FetchError::Broken(_))) = fetch.result()
        {
            cx.print_line(format_args!(
                "log in as the image's user, for example: ssh debian@{address}"
            ));
            return Ok(());
        }
        cx.sleep(POLL_INTERVAL).await;
    }
    cx.print_line(format_args!(
        "its SSH port does not answer; see vm logs {name}"
    ));
    Ok(())
}
