//! The loads, as arguments for RayOS and for fio.

use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::Value;

use super::linux_guest;
use crate::guest::{Guest, table};

/// The duration of one run of a load, in seconds.
pub const RUN_SECONDS: u64 = 2;
/// Timeout for a command in the guest. It is generous, because the host may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);
const DEPTHS: [u64; 2] = [1, 32];

#[derive(Clone, Copy)]
pub struct DiskLoad {
    /// The load's name in RayOS.
    name: &'static str,
    depth: u64,
}

/// Returns all loads. A name consists of fio's access pattern and block size.
pub fn loads() -> impl Iterator<Item = DiskLoad> {
    let small = ["read-4k", "randread-4k", "write-4k", "randwrite-4k"];
    let large = ["read-128k", "randread-128k", "write-128k", "randwrite-128k"];
    let names = small.into_iter().chain(large);
    let all = names.flat_map(|name| DEPTHS.map(|depth| (name, depth)));
    all.chain([("sync-write-4k", 1)])
        .map(|(name, depth)| DiskLoad { name, depth })
}

impl DiskLoad {
    pub fn describe(&self) -> String {
        format!("{}, depth {}", self.name, self.depth)
    }

    pub fn measure_request_rate(&self, guest: &mut Guest) -> anyhow::Result<f64> {
        if guest.is_rayos() {
            measure_rayos(guest, self.name, self.depth)
        } else {
            self.measure_linux(guest)
        }
    }

    fn measure_linux(&self, guest: &mut Guest) -> anyhow::Result<f64> {
        let (name, sync) = match self.name.strip_prefix("sync-") {
            Some(name) => (name, " --fdatasync=1"),
            None => (self.name, ""),
        };
        let (kind, block) = name.split_once('-').context("no block size")?;
        let depth = self.depth;
        let line =
            format!("--rw={kind} --bs={block} --iodepth={depth} --runtime={RUN_SECONDS}{sync}");
        let output = guest.run_linux(&line, linux_guest::END_MARKER, TIMEOUT)?;
        rate_in_terse(&output).with_context(|| format!("fio says no rate: {}", output.trim()))
    }
}

/// Runs a load and returns its requests per second, as measured by RayOS itself.
pub fn measure_rayos(guest: &mut Guest, name: &str, depth: u64) -> anyhow::Result<f64> {
    let line = format!(
        "disk bench write disk0 --force --seconds {RUN_SECONDS} --load {name} --depth {depth}"
    );
    let document = guest.run_rayos(&line, TIMEOUT)?;
    rate_of(&document, name, depth).with_context(|| format!("no figure of {name} in {document}"))
}

/// Extracts a load's requests per second from RayOS's response.
fn rate_of(document: &Value, name: &str, depth: u64) -> Option<f64> {
    let table = table(document, "loads")?;
    let columns = table["columns"].as_array()?;
    let index_of = |name: &str| columns.iter().position(|column| column == name);
    let load = index_of("load")?;
    let deep = index_of("depth")?;
    let rate = index_of("requests_per_s")?;
    let mut rows = table["rows"].as_array()?.iter();
    let row = rows.find(|row| row[load] == name && row[deep] == depth)?;
    row[rate].as_f64()
}

/// Parses fio's terse format, version 3, which has a read rate and a write rate; one of them is zero.
fn rate_in_terse(output: &str) -> Option<f64> {
    const READS: usize = 7;
    const WRITES: usize = 48;
    let line = output.lines().find(|line| line.starts_with("3;fio-"))?;
    let fields: Vec<&str> = line.split(';').collect();
    let rate = |at: usize| fields.get(at)?.parse::<f64>().ok();
    Some(rate(READS)? + rate(WRITES)?).filter(|rate| *rate > 0.0)
}

/// Checks that RayOS sees the fresh image as blank.
pub fn check_disk_is_blank(guest: &mut Guest) -> anyhow::Result<()> {
    // Without a confirmation code, this command formats nothing. It only waits until the disk has been probed.
    guest.run_rayos("storage format disk0", TIMEOUT)?;
    let document = guest.run_rayos("storage status", TIMEOUT)?;
    let is_blank = document.to_string().contains("\"blank\"");
    if !is_blank {
        bail!("RayOS does not see a blank disk: {document}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_rate_is_found_in_both_kinds_of_answers() {
        let mut fields = vec!["0"; 60];
        fields[0] = "3";
        fields[1] = "fio-3.33";
        fields[48] = "1234";
        let output = format!("some warning\r\n{}\r\n", fields.join(";"));
        assert_eq!(rate_in_terse(&output), Some(1234.0));
        assert_eq!(rate_in_terse("nothing"), None);
        let document = json!({"report": [{"title": "loads",
            "columns": ["load", "depth", "requests_per_s"],
            "rows": [["read-4k", 1, 5], ["read-4k", 32, 7]]}]});
        assert_eq!(rate_of(&document, "read-4k", 32), Some(7.0));
        assert_eq!(rate_of(&document, "randread-4k", 32), None);
    }
}
