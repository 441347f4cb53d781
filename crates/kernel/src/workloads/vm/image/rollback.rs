//! Removes the VM and the volumes of a failed or interrupted image import.
//!
//! Ctrl-C drops the task of the importing command (`vm import` or `vm create --image`), so a separate background task
//! does the removal. New volumes are *staged* until they are complete: they belong to `VolumeOwner::Import`, which
//! hides them from users, and the storage pool deletes such volumes after a power cut.

use crate::storage::Storage;
use crate::storage::volume_client::{self, SizedVolume};
use crate::subsystem::{ConfigChange, Failure, TaskContext};
use crate::workloads::name::Name;
use crate::workloads::vm::Lookup;
use crate::workloads::vm::guest::{
    NO_TIMEOUT, SLOW_POLL, change_volumes, poll_guests, with_guests,
};
use crate::workloads::vm::resources::VmConfig;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::digest::Hex;
use rayos_base::log::Level;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::subject::UserId;
use rayos_volumes::{VolumeChange, VolumeError, VolumeOwner};

#[derive(Default)]
pub(super) struct ImportRollback {
    /// The user against whose storage quota the new volumes count, if any.
    user: Option<UserId>,
    volumes: RefCell<Vec<(VolumeOwner, Name)>>,
    /// Receives the result of the request that creates the last volume in `volumes`, while that request is pending.
    /// `undo` must wait for the result. If the request fails because the name is taken, the volume of that name is
    /// someone else's, and must not be deleted.
    creation: RefCell<Option<Receiver<Result<(), VolumeError>>>>,
    /// The MAC address of the VM that the command creates, by which `undo` finds that VM. A name would be unsafe:
    /// another command may create a VM of the same name first, and `undo` would then remove the wrong VM.
    pub machine: Cell<Option<[u8; 6]>>,
}

/// A temporary volume of an import, which no user can reach yet.
pub(super) struct StagedVolume {
    name: Name,
    pub volume: SizedVolume,
}

impl StagedVolume {
    pub(super) async fn delete(self, cx: &mut TaskContext) -> Result<(), Failure> {
        delete_if_present(cx, VolumeOwner::Import, self.name).await
    }

    /// Replaces the contents of the user volume `target` with this volume, in one transaction.
    pub(super) async fn replace(self, cx: &mut TaskContext, target: Name) -> Result<(), Failure> {
        let volume = self.name;
        change_volumes(
            cx,
            VolumeOwner::Import,
            VolumeChange::Replace { volume, target },
        )
        .await
    }
}

impl ImportRollback {
    pub(super) async fn run(
        cx: &mut TaskContext,
        user: Option<UserId>,
        work: impl AsyncFnOnce(&mut TaskContext, &Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let rollback = Rc::new(Self {
            user,
            ..Self::default()
        });

        let (commit, committed) = channel();
        let shared = rollback.clone();
        let (finish, finished) = channel();
        with_guests(cx, |guests, kernel| {
            let task = kernel.start_task(NO_TIMEOUT, async move |mut cx| {
                let committed = committed.await;
                if committed.is_err() {
                    let text = format_args!("an import was interrupted; removing the machine and the volumes that it created");
                    cx.with(|kernel, _| kernel.write_log(Level::Warn, "vm", text));
                }
                if committed != Ok(true)
                    && let Err(failure) = shared.undo(&mut cx).await
                {
                    let text = format_args!("cannot undo an import: {}", failure.text);
                    cx.with(|kernel, _| kernel.write_log(Level::Warn, "vm", text));
                }
                finish.send(());
                Ok(())
            });
            guests.keep_task(task);
        });

        let result = work(cx, &rollback).await;
        commit.send(result.is_ok());
        finished.await?;
        result
    }

    pub(super) async fn create_volume(
        &self,
        cx: &mut TaskContext,
        bytes: u64,
    ) -> Result<StagedVolume, Failure> {
        self.stage(cx, |name| volume_client::creation(&name, bytes, self.user))
            .await
    }

    /// Clones the user volume `volume` into a staged volume.
    pub(super) async fn copy_volume(
        &self,
        cx: &mut TaskContext,
        volume: Name,
    ) -> Result<StagedVolume, Failure> {
        let user = self.user;
        self.stage(cx, |name| VolumeChange::Copy { volume, name, user })
            .await
    }

    async fn stage(
        &self,
        cx: &mut TaskContext,
        creation: impl FnOnce(Name) -> VolumeChange,
    ) -> Result<StagedVolume, Failure> {
        let random: [u8; 8] = cx.with(|kernel, _| kernel.random_bytes());
        let name = Name::format(format_args!("import-{}", Hex(&random)));
        let change = creation(name.clone());
        self.add_volume(cx, VolumeOwner::Import, &name, change)
            .await?;
        let volume =
            cx.with(|kernel, _| volume_client::find(kernel, VolumeOwner::Import, &name))?;
        Ok(StagedVolume { name, volume })
    }

    /// Turns a complete staged volume into the user volume `name`.
    pub(super) async fn publish(
        &self,
        cx: &mut TaskContext,
        staged: StagedVolume,
        name: &Name,
    ) -> Result<(), Failure> {
        let change = VolumeChange::Publish {
            volume: staged.name,
            name: name.clone(),
        };
        self.add_volume(cx, VolumeOwner::Users, name, change).await
    }

    /// Submits `change`, which creates the volume `name` for `owner`, and records that volume for `undo`.
    async fn add_volume(
        &self,
        cx: &mut TaskContext,
        owner: VolumeOwner,
        name: &Name,
        change: VolumeChange,
    ) -> Result<(), Failure> {
        cx.wait_until(|kernel| kernel.get::<Storage>().volumes.can_submit_change())
            .await;
        let creation = with_guests(cx, |it, kernel| {
            it.volume_client
                .submit_change(kernel, VolumeOwner::Import, change)
        });
        self.creation.replace(Some(creation));
        self.volumes.borrow_mut().push((owner, name.clone()));
        Ok(self.finish_creation(cx).await??)
    }

    async fn finish_creation(
        &self,
        cx: &mut TaskContext,
    ) -> Result<Result<(), VolumeError>, Failure> {
        let polled = poll_guests(cx, SLOW_POLL, |_, _| match &*self.creation.borrow() {
            Some(creation) => Ok(creation.try_recv().transpose()?),
            None => Ok(Some(Ok(()))),
        });
        let result = polled.await?;
        self.creation.take();
        if result.is_err() {
            self.volumes.borrow_mut().pop();
        }
        Ok(result)
    }

    async fn undo(&self, cx: &mut TaskContext) -> Result<(), Failure> {
        // Wait for a pending creation. Its error does not matter, because a failed creation leaves nothing to delete.
        let _ = self.finish_creation(cx).await?;
        if let Some(mac) = self.machine.get() {
            remove_machine(cx, mac).await?;
        }
        for (owner, name) in self.volumes.take() {
            delete_if_present(cx, owner, name).await?;
        }
        Ok(())
    }
}

async fn delete_if_present(
    cx: &mut TaskContext,
    owner: VolumeOwner,
    name: Name,
) -> Result<(), Failure> {
    cx.wait_until(|kernel| kernel.get::<Storage>().volumes.can_submit_change())
        .await;
    let found = cx.with(|kernel, _| kernel.get::<Storage>().volumes.volume_named(owner, &name));
    if found == Err(VolumeError::NoVolume) {
        return Ok(());
    }
    change_volumes(cx, owner, VolumeChange::Delete { name }).await
}

async fn remove_machine(cx: &mut TaskContext, mac: [u8; 6]) -> Result<(), Failure> {
    poll_guests(cx, SLOW_POLL, |guests, kernel| {
        let Some(guest) = guests
            .all
            .iter_mut()
            .find(|it| it.settings.spec.mac == Some(mac))
        else {
            return Ok(Some(()));
        };
        let killed = guest.kill();
        if killed.is_err() && guest.check_off().is_ok() {
            let name = guest.settings.name.clone();
            guests.check_removable(&name)?;
            ConfigChange::by_kernel("undo of vm create").record(kernel, |config| {
                config.remove::<VmConfig>(&name);
            });
            guests.remove(&name);
        }
        Ok(None)
    })
    .await
}
