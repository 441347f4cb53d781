//! The formats of logs, attached terminals, exec instances, top and stats.

use crate::time::rfc3339;
use crate::{ApiError, Query, json as fields};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::excerpt;
use rayos_base::wall_time::WallTime;
use rayos_init_protocol::{ExecSpec, ProcessEntry, ProcessIo, UsageSample, WindowSize};
use serde_json::{Value, json};

const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const SYSTEM_ERROR: u8 = 3;
const DEFAULT_DETACH_KEYS: &str = "ctrl-p,ctrl-q";
const DETACH_KEYS_MAX: usize = 16;

/// Selects and frames the output of a process.
#[derive(Default)]
pub struct OutputEncoder {
    /// The output of a terminal has no frames.
    is_raw: bool,
    /// The arrays are for standard output and standard error.
    is_selected: [bool; 2],
    is_within_line: [bool; 2],
    has_timestamps: bool,
}

impl OutputEncoder {
    pub fn new(is_raw: bool, has_stdout: bool, has_stderr: bool) -> Self {
        Self {
            is_raw,
            is_selected: [has_stdout, has_stderr],
            ..Self::default()
        }
    }

    pub fn for_logs(is_raw: bool, query: &Query) -> Result<Self, ApiError> {
        let mut encoder = Self::new(is_raw, query.flag("stdout"), query.flag("stderr"));
        if !encoder.is_selected.contains(&true) {
            return Err(ApiError::bad_request("you must choose at least one stream"));
        }
        encoder.has_timestamps = query.flag("timestamps");
        Ok(encoder)
    }

    pub const fn content_type(&self) -> &'static str {
        if self.is_raw {
            "application/vnd.docker.raw-stream"
        } else {
            "application/vnd.docker.multiplexed-stream"
        }
    }

    /// Returns nothing for output that the client has not asked for.
    pub fn encode(&mut self, is_stderr: bool, time_ns: u64, bytes: &[u8]) -> Vec<u8> {
        let index = usize::from(is_stderr);
        if bytes.is_empty() || !self.is_selected[index] {
            return Vec::new();
        }
        let mut prefix = String::new();
        if self.has_timestamps && !self.is_within_line[index] {
            prefix = rfc3339(Some(WallTime::from_nanos(time_ns))) + " ";
        }
        self.is_within_line[index] = !bytes.ends_with(b"\n");
        let kind = if is_stderr { STDERR } else { STDOUT };
        self.frame(kind, &[prefix.as_bytes(), bytes].concat())
    }

    /// Tells the client why the output ends early.
    pub fn encode_error(&self, text: &str) -> Vec<u8> {
        self.frame(SYSTEM_ERROR, format!("{text}\r\n").as_bytes())
    }

    /// Tells the user about missing output, without failing the client.
    pub fn encode_notice(&self, text: &str) -> Vec<u8> {
        self.frame(STDERR, format!("[{text}]\n").as_bytes())
    }

    fn frame(&self, kind: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        if !self.is_raw {
            frame.extend_from_slice(&[kind, 0, 0, 0]);
            frame.extend_from_slice(&(payload.len() as u32).to_be_bytes());
        }
        frame.extend_from_slice(payload);
        frame
    }
}

/// Finds the keys that detach a client from a terminal.
pub struct DetachKeys {
    sequence: Vec<u8>,
    /// Input that may be the start of the sequence.
    held: Vec<u8>,
}

impl DetachKeys {
    /// Parses a list such as `ctrl-a,x`. An empty text means the default.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        let text = if text.is_empty() {
            DEFAULT_DETACH_KEYS
        } else {
            text
        };

        let code = |key: &str| match key.as_bytes() {
            [code] => Some(*code),
            b"DEL" => Some(0x7f),
            [
                b'c',
                b't',
                b'r',
                b'l',
                b'-',
                code @ (b'@'..=b'_' | b'a'..=b'z'),
            ] => Some(*code & 0x1f),
            _ => None,
        };

        let sequence: Option<Vec<u8>> = text.split(',').map(code).collect();
        match sequence {
            Some(sequence) if sequence.len() <= DETACH_KEYS_MAX => Ok(Self {
                sequence,
                held: Vec::new(),
            }),
            _ => Err(ApiError::bad_request(format!(
                "invalid detach keys: {}",
                excerpt(text)
            ))),
        }
    }

    /// Returns the input that is meant for the process.
    pub fn filter(&mut self, input: &[u8]) -> Vec<u8> {
        let mut passed = Vec::new();
        for byte in input {
            if self.is_complete() {
                break;
            }
            self.held.push(*byte);
            while !self.sequence.starts_with(&self.held) {
                passed.push(self.held.remove(0));
            }
        }
        passed
    }

    pub fn is_complete(&self) -> bool {
        self.held == self.sequence
    }
}

fn window_size(rows: Option<i64>, columns: Option<i64>) -> Result<WindowSize, ApiError> {
    let dimension = |number: Option<i64>| {
        let valid = number.and_then(|it| u16::try_from(it).ok());
        valid.ok_or_else(|| ApiError::bad_request("invalid height or width of the terminal"))
    };
    Ok(WindowSize {
        rows: dimension(rows)?,
        columns: dimension(columns)?,
    })
}

pub fn parse_resize(query: &Query) -> Result<WindowSize, ApiError> {
    window_size(query.number("h")?, query.number("w")?)
}

pub fn parse_console_size(body: &Value) -> Result<Option<WindowSize>, ApiError> {
    let [rows, columns] = fields::list(body, "ConsoleSize")? else {
        return Ok(None);
    };
    let size = window_size(rows.as_i64(), columns.as_i64())?;
    Ok((size.rows > 0 && size.columns > 0).then_some(size))
}

pub fn parse_exec(body: &Value) -> Result<ExecSpec, ApiError> {
    if fields::flag(body, "Privileged")? {
        return Err(ApiError::bad_request(
            "exec --privileged is not supported; create the container with --cap-add",
        ));
    }
    let arguments = fields::texts(body, "Cmd")?;
    if arguments.is_empty() {
        return Err(ApiError::bad_request("No exec command specified"));
    }
    let unless_empty = |text: &str| (!text.is_empty()).then(|| String::from(text));
    let size = parse_console_size(body)?.unwrap_or_default();
    Ok(ExecSpec {
        arguments,
        user: unless_empty(fields::text(body, "User")?),
        io: ProcessIo {
            has_input: fields::flag(body, "AttachStdin")?,
            terminal: fields::flag(body, "Tty")?.then_some(size),
        },
        environment: fields::texts(body, "Env")?,
        working_directory: unless_empty(fields::text(body, "WorkingDir")?),
    })
}

/// The `ProcessConfig` of an exec instance.
pub fn process_json(spec: &ExecSpec) -> Value {
    json!({
        "entrypoint": spec.arguments.first(),
        "arguments": spec.arguments.get(1..),
        "user": spec.user.as_deref().unwrap_or_default(),
        "tty": spec.io.terminal.is_some(),
        "privileged": false,
    })
}

pub fn top_json(processes: Vec<ProcessEntry>) -> Value {
    let rows = processes.into_iter().map(|process| {
        let seconds = process.cpu_ms / 1000;
        let time = format!("{}:{:02}", seconds / 60, seconds % 60);
        json!([
            process.pid.to_string(),
            process.uid.to_string(),
            time,
            process.command
        ])
    });
    json!({ "Titles": ["PID", "USER", "TIME", "COMMAND"], "Processes": Value::Array(rows.collect()) })
}

/// A container that does not run has no sample. What is not measured is left out.
pub fn stats_json(
    id: &str,
    name: &str,
    sample: Option<&UsageSample>,
    previous: Option<&UsageSample>,
) -> Value {
    let time =
        |sample: Option<&UsageSample>| rfc3339(sample.map(|it| WallTime::from_nanos(it.time_ns)));
    let mut stats = json!({
        "id": id,
        "name": format!("/{name}"),
        "read": time(sample),
        "preread": time(previous),
        "cpu_stats": cpu_json(sample),
        "precpu_stats": cpu_json(previous),
        "memory_stats": {},
        "pids_stats": {},
        "blkio_stats": {},
        "networks": {},
    });

    let Some(UsageSample { usage, .. }) = sample else {
        return stats;
    };
    stats["pids_stats"] = json!({ "current": usage.pids });
    stats["memory_stats"] = json!({
        "usage": usage.memory_bytes,
        "limit": usage.memory_limit_bytes,
        "stats": { "inactive_file": usage.inactive_file_bytes },
    });

    if let Some(bytes) = usage.network {
        stats["networks"]["eth0"] = json!({ "rx_bytes": bytes.read, "tx_bytes": bytes.written });
    }
    if let Some(bytes) = usage.block {
        stats["blkio_stats"]["io_service_bytes_recursive"] = json!([
            { "op": "read", "value": bytes.read },
            { "op": "write", "value": bytes.written },
        ]);
    }
    stats
}

fn cpu_json(sample: Option<&UsageSample>) -> Value {
    let Some(sample) = sample else {
        return json!({ "cpu_usage": { "total_usage": 0 } });
    };
    json!({
        "cpu_usage": { "total_usage": sample.usage.cpu_us.saturating_mul(1000) },
        // As in Linux, this is the time of all cores, idle or not.
        "system_cpu_usage": sample.uptime_ns.saturating_mul(sample.cores),
        "online_cpus": sample.cores,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_init_protocol::ContainerUsage;

    #[test]
    fn logs_are_selected_and_framed_and_each_line_has_one_timestamp() {
        let query = Query::parse("stderr=1&timestamps=1");
        let mut encoder = OutputEncoder::for_logs(false, &query).unwrap();
        assert_eq!(encoder.encode(false, 2, b"other\n"), b"");
        assert_eq!(
            encoder.encode(true, 2, b"a"),
            b"\x02\0\0\0\0\0\0\x201970-01-01T00:00:00.000000002Z a"
        );
        assert_eq!(encoder.encode(true, 3, b"b\n"), b"\x02\0\0\0\0\0\0\x02b\n");
        assert_eq!(
            OutputEncoder::new(true, true, true).encode(false, 0, b"raw"),
            b"raw"
        );
    }

    #[test]
    fn detach_keys_are_held_back_only_while_they_match() {
        let mut keys = DetachKeys::parse("").unwrap();
        assert_eq!(keys.filter(b"a\x10"), b"a");
        assert_eq!(keys.filter(b"b\x10\x10"), b"\x10b\x10");
        assert!(!keys.is_complete());
        assert_eq!(keys.filter(b"\x11c"), b"");
        assert!(keys.is_complete());
        assert!(DetachKeys::parse("ctrl-1").is_err());
    }

    #[test]
    fn the_formula_of_the_clients_gives_the_share_of_one_core() {
        let sample = |seconds: u64| UsageSample {
            usage: ContainerUsage {
                cpu_us: seconds * 500_000,
                ..ContainerUsage::default()
            },
            time_ns: 0,
            uptime_ns: (70 + seconds) * 1_000_000_000,
            cores: 4,
        };
        let stats = stats_json("", "", Some(&sample(3)), Some(&sample(1)));
        let read = |key: &str, path: &str| stats[key].pointer(path).unwrap().as_u64().unwrap();
        let delta = |path: &str| read("cpu_stats", path) - read("precpu_stats", path);
        let cores = read("cpu_stats", "/online_cpus");
        assert_eq!(
            100 * cores * delta("/cpu_usage/total_usage") / delta("/system_cpu_usage"),
            50
        );
    }
}
