//! USB mass storage: SCSI over the bulk-only transport (BOT 1.0).
//!
//! Transport errors are handled with a port reset, which works on more devices than the bulk-only reset.

use super::descriptors::{Endpoint, Interface};
use super::device::{BUFFER_AT, Pipe, UsbDevice};
use crate::controller::disk::{COMMAND_TIMEOUT_MILLIS, DiskGeometry, DiskRequests, ScatterList};
use crate::controller::unit::Unit;
use crate::controller::{Error, Result, invalid, wait_until};
use crate::scsi::{self, Cdb, REQUEST_SENSE, SENSE_BYTES, ScsiStatus};
use alloc::string::String;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::time::Duration;

const COMMAND_SIGNATURE: u32 = u32::from_le_bytes(*b"USBC");
const COMMAND_BYTES: usize = 31;
const STATUS_SIGNATURE: u32 = u32::from_le_bytes(*b"USBS");
const STATUS_BYTES: usize = 13;
const DATA_AT: usize = BUFFER_AT + 1024;
/// The maximum transfer size of a command. Some USB sticks fail with more than 240 sectors.
const COMMAND_BYTES_MAX: usize = 120 << 10;
/// Polling interval of an empty card reader.
const MEDIUM_POLL: Duration = Duration::from_secs(2);

struct Transport<'a> {
    device: &'a UsbDevice<'a>,
    input: Pipe,
    output: Pipe,
    tag: u32,
}

pub(crate) async fn run(
    device: &UsbDevice<'_>,
    unit: &Unit,
    interface: &Interface,
    serial: String,
) -> Result {
    let endpoints = [
        interface.endpoint(Endpoint::BULK_IN)?,
        interface.endpoint(Endpoint::BULK_OUT)?,
    ];
    let [input, output] = device.open_pipes(endpoints).await?;
    let host = device.host();
    let mut transport = Transport {
        device,
        input,
        output,
        tag: 0,
    };

    loop {
        let execute = async |cdb, data: &mut [u8]| {
            if transport.read(cdb, data).await? {
                Ok(ScsiStatus::Good)
            } else {
                transport.sense().await
            }
        };
        if let Some(found) = scsi::identify(host, unit, "USB disk", execute).await? {
            let geometry = DiskGeometry {
                serial: serial.clone(),
                is_removable: true,
                // Two slots, so that the next request is already queued when the current one completes.
                slots: 2,
                command_bytes_max: COMMAND_BYTES_MAX,
                // Each segment is sent as a separate transfer, and only the last transfer may end in a partial packet.
                needs_whole_pages: true,
                ..found
            };
            transport
                .serve(&*host.register_disk(unit, geometry)?)
                .await?;
            host.remove_disk(unit);
        }

        let retry_at = host.now.get() + MEDIUM_POLL;
        wait_until(|| host.now.get() >= retry_at || device.is_gone()).await;
    }
}

impl Transport<'_> {
    /// Serves requests until the medium may have changed.
    async fn serve(&mut self, disk: &DiskRequests) -> Result {
        let device = self.device;
        let mut segments = ScatterList::new();
        loop {
            wait_until(|| disk.next_operation().is_some() || device.is_gone()).await;
            let command = disk
                .next_command(device.host().now.get(), &mut segments)
                .ok_or(Error::Gone)?;
            let is_read = command.operation == DiskOperation::Read;
            let missing = self
                .execute(scsi::encode(command), &segments, is_read)
                .await?;
            if missing.is_none()
                && matches!(
                    self.sense().await?,
                    ScsiStatus::UnitAttention | ScsiStatus::NoMedium
                )
            {
                return Ok(());
            }
            disk.complete(command.slot, missing == Some(0))?;
        }
    }

    /// Requests the sense data of the last failed command.
    async fn sense(&mut self) -> Result<ScsiStatus> {
        let mut sense = [0; SENSE_BYTES];
        self.read(REQUEST_SENSE, &mut sense).await?;
        Ok(ScsiStatus::from_sense(&sense))
    }

    /// Runs a data-in command, padding `data` with zeroes. Returns whether it succeeded.
    async fn read(&mut self, cdb: Cdb, data: &mut [u8]) -> Result<bool> {
        let memory = &self.device.memory;
        data.fill(0);
        memory.write_bytes(DATA_AT, data);
        let segment = (memory.device_address() + DATA_AT as u64, data.len() as u32);
        let missing = self.execute(cdb, &[segment], !data.is_empty()).await?;
        if missing.is_some() {
            memory.read_bytes(DATA_AT, data);
        }
        Ok(missing.is_some())
    }

    /// Whether the `bytes` that a data stage has received at `address` end with the command's status.
    fn has_received_status(&self, address: u64, bytes: u32) -> bool {
        let memory = &self.device.memory;
        if address == memory.device_address() + DATA_AT as u64 {
            bytes as usize == STATUS_BYTES && memory.read_u32(DATA_AT) == STATUS_SIGNATURE
        } else {
            // A request's buffer is not accessible here, but the data for it comes in whole sectors.
            bytes as usize % SECTOR_BYTES == STATUS_BYTES
        }
    }

    /// Runs the command, data and status stages (5.3). Returns the residue in bytes, or `None` if the command failed.
    async fn execute(
        &mut self,
        cdb: Cdb,
        segments: &[(u64, u32)],
        is_read: bool,
    ) -> Result<Option<u32>> {
        let device = self.device;
        let memory = &self.device.memory;
        let timeout = Some(COMMAND_TIMEOUT_MILLIS);
        let mut missing = segments.iter().map(|(_, bytes)| bytes).sum();

        self.tag = self.tag.wrapping_add(1);
        memory.write_u32(BUFFER_AT, COMMAND_SIGNATURE);
        memory.write_u32(BUFFER_AT + 4, self.tag);
        memory.write_u32(BUFFER_AT + 8, missing);
        memory.write_bytes(
            BUFFER_AT + 12,
            &[u8::from(is_read) << 7, 0, scsi::cdb_length(&cdb)],
        );
        memory.write_bytes(BUFFER_AT + 15, &cdb);

        if device
            .transfer(&self.output, device.buffer(COMMAND_BYTES), timeout)
            .await?
            .is_none()
        {
            return invalid("refused command", cdb[0]);
        }

        let pipe = if is_read { &self.input } else { &self.output };
        for &segment in segments {
            let bytes = device.transfer(pipe, segment, timeout).await?.unwrap_or(0);
            // Some sticks skip the data stage of a failed command without a stall. No second status follows.
            if is_read && self.has_received_status(segment.0, bytes) {
                return Ok(None);
            }
            missing -= bytes;
            if bytes < segment.1 {
                break;
            }
        }

        // If the device sent less data than requested, a stall or an empty packet may precede the status.
        for _ in 0..2 {
            if device
                .transfer(&self.input, device.buffer(STATUS_BYTES), timeout)
                .await?
                > Some(0)
            {
                break;
            }
        }

        let [signature, tag, residue] = [0, 4, 8].map(|at| memory.read_u32(BUFFER_AT + at));
        match memory.read_u8(BUFFER_AT + 12) {
            _ if signature != STATUS_SIGNATURE => invalid("status signature", signature),
            _ if tag != self.tag => invalid("status tag", tag),
            0 => Ok(Some(missing.max(residue))),
            1 => Ok(None),
            status => invalid("command status", status),
        }
    }
}
