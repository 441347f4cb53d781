//! Secrets: values that programs read in `/run/secrets` and no command shows.
//!
//! A secret's value never appears on a command line, because commands are recorded in the history and the audit trail.
//!
//! Limits: `CONTAINER_SECRETS_MAX`, each of `SECRET_BYTES_MAX`.

use super::disk_key::{DiskKey, DiskKeyLookup};
use super::images::{UPLOAD_ARGUMENT, command_task, take_upload, wait_until_persisted};
use super::persistence::SNAPSHOT_BYTES_MAX;
use super::program::ProgramError;
use super::{ContainerTable, Containers};
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::*;
use crate::workloads::name::{self, Name};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::report::Report;
use rayos_wasi::{InodeContent, InodeId, WasiContext};

limits! {
    /// The maximum number of secrets. Secrets and container settings share 64 KiB of disk space.
    CONTAINER_SECRETS_MAX = 32;
}

/// Maximum size of a secret. It is large enough for a 4096-bit RSA key in PEM format.
pub const SECRET_BYTES_MAX: usize = 4096;
const NO_KEY: &str = "this node has no disk key; boot with its TPM or disk-key";
const NAME: Argument = required("NAME", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "secrets" [] "list secrets, without their values", AUDIT, read_only(list);
        "secrets create" [NAME, required("FILE", ArgumentKind::File)]
            "store the contents of a file as a secret", ADMINISTER_FROM_FILE, mutating(create);
        "secrets receive" [NAME, UPLOAD_ARGUMENT] "store what a client uploads as a secret", ADMINISTER, mutating(receive);
        "secrets remove" [NAME] "remove a secret that no container uses", ADMINISTER, mutating(remove);
    },
)];

#[derive(Default)]
pub(super) struct Secrets {
    pub all: BTreeMap<String, Secret>,
    pub key: DiskKeyLookup,
    /// Whether there are changes that have not been written to the log.
    pub is_dirty: bool,
}

/// A secret as stored on disk.
pub(super) struct Secret {
    pub bytes: Vec<u8>,
    pub is_encrypted: bool,
}

impl Secrets {
    fn key_of(&self, name: &str) -> Result<Option<DiskKey>, ProgramError> {
        Ok(self
            .key
            .key()?
            .map(|key| key.derive(b"secret").derive(name.as_bytes())))
    }

    fn find(&self, name: &str) -> Result<&Secret, ProgramError> {
        let secret = self.all.get(name);
        secret.ok_or_else(|| format!("no secret is called {name}; see containers secrets"))
    }

    pub(super) fn get(&self, name: &str) -> Result<Vec<u8>, ProgramError> {
        let secret = self.find(name)?;
        if !secret.is_encrypted {
            return Ok(secret.bytes.clone());
        }
        let value = self.key_of(name).and_then(|key| {
            let value = key.ok_or(NO_KEY)?.decrypt(&secret.bytes);
            Ok(value.ok_or(
                "the disk key has changed; boot with the old TPM or disk-key, or store it again",
            )?)
        });
        value.map_err(|why| format!("cannot decrypt the secret {name}: {why}"))
    }

    /// Copies the named secrets into the program's private in-memory files.
    pub(super) fn inject(
        &self,
        names: &[Name],
        wasi: &mut WasiContext,
    ) -> Result<(), ProgramError> {
        if names.is_empty() {
            return Ok(());
        }
        let now = wasi.wall_time_ns();
        let mut create = |folder, name: &str, content| {
            let created = wasi.files.create(folder, name, content, now);
            created.map_err(|_| "no memory for its secrets")
        };
        let empty = || InodeContent::Directory(BTreeMap::new());
        let run = create(InodeId::ROOT, "run", empty())?;
        let folder = create(run, "secrets", empty())?;
        for name in names {
            create(folder, name, InodeContent::File(self.get(name)?))?;
        }
        Ok(())
    }

    pub(super) fn usage(&self) -> Usage {
        usage!(CONTAINER_SECRETS_MAX, used: self.all.len())
    }
}

impl ContainerTable {
    fn secret_users(&self, name: &str) -> impl Iterator<Item = &str> {
        let all = self.listed().map(|it| &it.settings);
        let users = all.filter(move |it| it.secrets.iter().any(|used| used.as_str() == name));
        users.map(|it| it.name.as_str())
    }
}

impl Containers {
    /// Stores a secret, and returns whether it is encrypted.
    fn set_secret(&mut self, name: &str, value: Vec<u8>) -> Result<bool, ProgramError> {
        let encrypted = self.secrets.key_of(name)?.map(|key| key.encrypt(&value));
        let is_encrypted = encrypted.is_some();
        if !is_encrypted && self.secrets.all.values().any(|it| it.is_encrypted) {
            return Err(format!("{NO_KEY}, or remove the encrypted secrets first"));
        }
        let secret = Secret {
            is_encrypted,
            bytes: encrypted.unwrap_or(value),
        };
        let old = self.secrets.all.insert(name.into(), secret);
        if self.secrets.all.len() > CONTAINER_SECRETS_MAX
            || self.snapshot().len() > SNAPSHOT_BYTES_MAX
        {
            self.secrets.all.remove(name);
            self.secrets.all.extend(old.map(|old| (name.into(), old)));
            self.counters.refused += 1;
            return Err("no room for the secret; remove another one".into());
        }
        self.secrets.is_dirty = true;
        Ok(is_encrypted)
    }
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let containers = cx.get::<Containers>();
    let mut table = report.table("secrets", columns![secret encrypted used_by]);
    for (name, secret) in &containers.secrets.all {
        let users: Vec<&str> = containers.table.secret_users(name).collect();
        let encrypted = if secret.is_encrypted { "yes" } else { "no" };
        table.row(cells! { name.as_str(), encrypted, users.join(" ").as_str() });
    }
    Ok(())
}

fn name_of(call: &Call) -> Result<Name, Failure> {
    let name = call.text(0).and_then(name::parse);
    name.ok_or_else(|| {
        Failure::malformed(format_args!(
            "invalid name; expected at most 32 letters, digits, - or _"
        ))
    })
}

fn create(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name_of(call)?;
    let path: Box<str> = call.text(1).unwrap_or_default().into();
    command_task(async move |mut cx| {
        let value = files::read_file(&mut cx, &path, SECRET_BYTES_MAX).await?;
        store(&mut cx, &name, value).await
    })
}

fn receive(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name_of(call)?;
    let value = take_upload(call, kernel);
    let value = value
        .ok_or("no secret came with the request; use curl -T FILE http://NODE/secrets/NAME")?;
    command_task(async move |mut cx| store(&mut cx, &name, value).await)
}

async fn store(cx: &mut TaskContext, name: &str, value: Vec<u8>) -> Result<(), Failure> {
    cx.with(|kernel, _| kernel.with(|it: &mut Containers, kernel| it.secrets.key.begin(kernel)));
    let is_ready = |kernel: &KernelContext| {
        files::is_storage_ready(kernel) && !kernel.get::<Containers>().secrets.key.is_pending()
    };
    cx.wait_until(is_ready).await;
    let is_encrypted = cx.with(|kernel, _| {
        let logs = kernel.get::<Storage>().system_disk.logs();
        logs.ok_or("no disk is formatted for RayOS; see storage format")?;
        kernel.get_mut::<Containers>().set_secret(name, value)
    })?;
    wait_until_persisted(cx).await;
    let how = match is_encrypted {
        true => "",
        false => " unencrypted; encryption needs a TPM or the setting disk-key",
    };
    cx.print_line(format_args!("stored secret {name}{how}"));
    Ok(())
}

fn remove(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name_of(call)?;
    let containers = kernel.get_mut::<Containers>();
    containers.secrets.find(&name)?;
    if let Some(user) = containers.table.secret_users(&name).next() {
        return Err(Failure::new(format_args!(
            "{name} is used by the container {user}; remove that first"
        )));
    }
    containers.secrets.all.remove(name.as_str());
    containers.secrets.is_dirty = true;
    command_task(async move |mut cx| {
        wait_until_persisted(&mut cx).await;
        cx.print_line(format_args!("removed secret {name}"));
        Ok(())
    })
}
