//! Reads the BIOS for a VM that boots from its disk.

use crate::subsystem::{Failure, KernelContext};
use crate::workloads::support_files;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, HashedBytes};
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::Duration;
use rayos_vmm::{BIOS_BYTES, VmParts, load_bios};

const BIOS_FILE: &str = "vm-bios.bin";
const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct BiosLoader {
    file: Receiver<Vec<u8>>,
    task: Receiver<Result<(), Failure>>,
}

impl BiosLoader {
    pub(super) fn start(cx: &mut KernelContext) -> Self {
        let (sender, file) = channel();
        let task = cx.start_task(READ_TIMEOUT, async move |mut cx| {
            sender.send(support_files::read(&mut cx, BIOS_FILE).await?);
            Ok(())
        });
        Self { file, task }
    }

    /// Returns `None` while the BIOS file is still being read. After that, copies the BIOS into the VM's memory, points
    /// the first vCPU at the reset vector, and returns the digest of the BIOS.
    pub(super) fn step(&self, parts: &mut VmParts) -> Result<Option<Digest>, Failure> {
        if let Some(ended) = self.task.try_recv() {
            ended??;
        }
        let Some(Ok(bios)) = self.file.try_recv() else {
            return Ok(None);
        };
        if bios.len() != BIOS_BYTES {
            return Err(format_args!("{BIOS_FILE} is not SeaBIOS's bios-microvm.bin").into());
        }
        load_bios(parts, &bios)?;
        Ok(Some(HashedBytes::new(&bios).digest()))
    }
}
