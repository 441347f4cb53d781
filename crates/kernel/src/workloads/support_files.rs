//! Finds the files that workloads need beside the kernel, such as a BIOS.

use super::containers::{compile_service, loader};
use crate::storage::commands::files::is_storage_ready;
use crate::storage::{Storage, boot_volume};
use crate::subsystem::{Failure, TaskContext};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_block::region::DiskRegion;

/// Reads a file from the first source that has it: a boot partition, the exchange partition, the compile service.
pub(crate) async fn read(cx: &mut TaskContext, name: &str) -> Result<Vec<u8>, Failure> {
    cx.wait_until(is_storage_ready).await;
    let mut problem = String::from("not found");
    for partition in SupportPartition::all(cx) {
        let bytes_max = cx.with(|kernel, _| loader::code_bytes_max(kernel));
        match partition.read(cx, name, bytes_max).await {
            Ok(Some(file)) => return Ok(file),
            Ok(None) => {}
            Err(why) => problem = why,
        }
    }
    if let Some(service) = cx.with(|kernel, _| kernel.boot_view().config.compile_service) {
        match compile_service::fetch_file(cx, service, name).await {
            Ok(file) => return Ok(file),
            Err(why) => problem = format!("compile service: {}", why.text),
        }
    }
    Err(format_args!(
        "{name}: {problem}; make it with cargo xtask support-file {name}, and copy it here with net fetch"
    )
    .into())
}

pub(super) enum SupportPartition {
    Boot(DiskRegion),
    Exchange,
}

impl SupportPartition {
    /// The partitions, in the order in which they are searched.
    pub(super) fn all(cx: &mut TaskContext) -> Vec<Self> {
        cx.with(|kernel, _| {
            let volumes = kernel.get::<Storage>().layouts.boot_volumes();
            volumes.map(Self::Boot).chain([Self::Exchange]).collect()
        })
    }

    pub(super) async fn read(
        self,
        cx: &mut TaskContext,
        name: &str,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, String> {
        match self {
            Self::Boot(volume) => boot_volume::read_file(cx, volume, name, bytes_max)
                .await
                .map_err(|it| it.text),
            Self::Exchange => loader::read_file(cx, name, bytes_max).await,
        }
    }
}
