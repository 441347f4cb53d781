//! The QEMU guest agent: describes the node to its host, and shuts it down.
//!
//! Nothing here runs commands or reads files for the host.
//!
//! Limits: `AGENT_REQUEST_BYTES_MAX`; one request per tick, and none while a response is unsent.

use crate::cmdline::VERSION;
use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_audit::{Kind, TrailEvent, Verb};
use rayos_base::log::Level;
use rayos_base::machine::PowerAction;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::time::Instant;
use serde_json::{Deserializer, Value, json};

uses!(GuestAgent: Security, Network);

limits! {
    /// The maximum size of a request to the guest agent. Supported requests are under 100 bytes.
    AGENT_REQUEST_BYTES_MAX = 512;
}

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    limits: &[LIMITS],
    ..SubsystemEntry::with_constructor(|cx| {
        Box::new(GuestAgent {
            is_enabled: cx.boot_view().config.has_agent,
            ..GuestAgent::default()
        })
    })
};

/// The byte that a client sends to make the agent discard a partial request. It is never valid in JSON.
const DELIMITER: u8 = 0xff;
const SHUTDOWN: &str = "guest-shutdown";
const SYNC_DELIMITED: &str = "guest-sync-delimited";

type Handler = fn(&Value, &mut KernelContext) -> Result<Value, &'static str>;

const COMMANDS: [(&str, Handler); 9] = [
    ("guest-ping", |_, _| Ok(json!({}))),
    ("guest-sync", sync),
    (SYNC_DELIMITED, sync),
    ("guest-info", info),
    ("guest-get-osinfo", os_info),
    ("guest-get-host-name", |_, cx| {
        Ok(json!({"host-name": cx.get::<Network>().links.host_name.as_str()}))
    }),
    ("guest-get-time", |_, cx| {
        Ok(cx
            .clock
            .at(cx.now())
            .ok_or("the clock is not set")?
            .as_nanos()
            .into())
    }),
    ("guest-network-get-interfaces", interfaces),
    (SHUTDOWN, shut_down),
];

counters! {
    /// Guest agent counters.
    pub struct AgentCounters: "agent" {
        /// The number of requests to the guest agent.
        requests,
        /// The number of requests that the guest agent answered with an error.
        errors,
    }
}

#[derive(Default)]
pub struct GuestAgent {
    is_enabled: bool,
    pub input: Vec<u8>,
    output: Vec<u8>,
    /// More input may be pending.
    has_more: bool,
    counters: AgentCounters,
}

impl GuestAgent {
    /// Takes the next complete request, or an error for invalid input.
    pub fn take_request(&mut self) -> Option<Result<Value, &'static str>> {
        if let Some(at) = self.input.iter().rposition(|it| *it == DELIMITER) {
            self.input.drain(..=at);
        }
        let mut values = Deserializer::from_slice(&self.input).into_iter::<Value>();
        let (request, used) = match values.next() {
            Some(Ok(request)) => (Some(Ok(request)), values.byte_offset()),
            Some(Err(error)) if error.is_eof() && self.input.len() < AGENT_REQUEST_BYTES_MAX => {
                return None;
            }
            Some(Err(_)) => {
                let line = self.input.iter().position(|it| *it == b'\n');
                (
                    Some(Err("invalid JSON, or too long")),
                    line.map_or(self.input.len(), |at| at + 1),
                )
            }
            None => (None, self.input.len()),
        };
        self.input.drain(..used);
        request
    }

    fn respond(&mut self, cx: &mut KernelContext, request: Result<Value, &'static str>) {
        let error = |class: &str, text: &str| json!({"error": {"class": class, "desc": text}});
        let fields = request.as_ref().unwrap_or(&Value::Null);
        let name = fields["execute"].as_str().unwrap_or_default();
        let mut response = match (&request, COMMANDS.iter().find(|it| it.0 == name)) {
            (Err(reason), _) => error("GenericError", reason),
            (_, None) => error(
                "CommandNotFound",
                &format!("The command {name} has not been found"),
            ),
            (_, Some((_, run))) => match run(&fields["arguments"], cx) {
                Ok(value) => json!({"return": value}),
                Err(reason) => error("GenericError", reason),
            },
        };
        let has_failed = response.get("error").is_some();
        self.counters.requests += 1;
        self.counters.errors += u64::from(has_failed);
        if let Some(id) = fields.get("id") {
            response["id"] = id.clone();
        }
        if name == SYNC_DELIMITED {
            self.output.push(DELIMITER);
        }
        if name != SHUTDOWN || has_failed {
            self.output
                .extend(response.to_string().bytes().chain(*b"\n"));
        }
    }

    fn flush(&mut self, cx: &mut KernelContext) {
        if let Some(port) = cx.machine.agent_port() {
            self.output.drain(..port.write(&self.output));
        }
    }
}

fn sync(arguments: &Value, _: &mut KernelContext) -> Result<Value, &'static str> {
    arguments.get("id").cloned().ok_or("missing id")
}

fn info(_: &Value, _: &mut KernelContext) -> Result<Value, &'static str> {
    let describe =
        |name| json!({"name": name, "enabled": true, "success-response": name != SHUTDOWN});
    let commands: Vec<_> = COMMANDS.iter().map(|it| describe(it.0)).collect();
    Ok(json!({"version": VERSION, "supported_commands": commands}))
}

fn os_info(_: &Value, _: &mut KernelContext) -> Result<Value, &'static str> {
    Ok(json!({
        "id": "rayos", "name": "RayOS", "pretty-name": format!("RayOS {VERSION}"),
        "version": VERSION, "kernel-release": VERSION, "machine": "x86_64",
    }))
}

fn interfaces(_: &Value, cx: &mut KernelContext) -> Result<Value, &'static str> {
    let address = |address: IpAddr, prefix: u8| {
        let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
        json!({"ip-address": address.to_string(), "ip-address-type": family, "prefix": prefix})
    };
    let all = cx.get::<Network>().stack().interfaces().map(|(_, it)| {
        let ipv4 = it.ipv4.iter().map(|own| address(own.address, own.length));
        let ipv6 = it
            .slaac
            .addresses()
            .map(|own| address(own.address.into(), own.prefix_length));
        let hardware: [String; 6] = it.mac.0.map(|byte| format!("{byte:02x}"));
        json!({
            "name": it.name.as_str(),
            "hardware-address": hardware.join(":"),
            "ip-addresses": ipv4.chain(ipv6).collect::<Vec<_>>(),
        })
    });
    Ok(all.collect())
}

fn shut_down(arguments: &Value, cx: &mut KernelContext) -> Result<Value, &'static str> {
    let (action, name) = match arguments["mode"].as_str() {
        None | Some("powerdown" | "halt") => (PowerAction::PowerOff, "poweroff"),
        Some("reboot") => (PowerAction::Reboot, "reboot"),
        Some(_) => return Err("mode must be powerdown, halt or reboot"),
    };
    let now = cx.now();
    let text = format_args!("{name} requested by the host through the guest agent");
    cx.write_log(Level::Warn, "power", text);
    let event = TrailEvent::new(Kind::System, Verb::Perform, name).with_text(text);
    cx.get_mut::<Security>().audit.append(now, event);
    cx.request_power_action(action);
    Ok(Value::Null)
}

impl Subsystem for GuestAgent {
    fn step(&mut self, cx: &mut KernelContext) {
        if !self.is_enabled {
            return;
        }
        self.flush(cx);
        self.has_more = false;
        let Some(port) = cx.machine.agent_port().filter(|_| self.output.is_empty()) else {
            return;
        };
        let mut bytes = [0; 64];
        let count = port.read(&mut bytes[..(AGENT_REQUEST_BYTES_MAX - self.input.len()).min(64)]);
        self.input.extend(&bytes[..count]);
        self.has_more = count > 0;
        if !self.input.is_empty()
            && let Some(request) = self.take_request()
        {
            self.respond(cx, request);
            self.flush(cx);
            self.has_more = true;
        }
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        self.has_more.then_some(Instant::ZERO)
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        if self.is_enabled {
            self.counters.visit(&[], visit);
        }
    }
}
