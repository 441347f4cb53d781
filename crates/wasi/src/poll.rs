//! `poll_oneoff`: waits for timers and descriptor readiness.

use crate::context::{WasiContext, WasiResult, WasiStop};
use crate::descriptor::DescriptorTarget;
use crate::errno::Errno;
use crate::guest::GuestMemory;
use rayos_base::time::{Duration, Instant};

const SUBSCRIPTION_BYTES: u32 = 48;
const EVENT_BYTES: u32 = 32;
/// Maximum subscriptions per call, which is twice the maximum number of descriptors.
const SUBSCRIPTIONS_MAX: u32 = 512;

const CLOCK: u8 = 0;
const READ: u8 = 1;
const WRITE: u8 = 2;
const REALTIME: u32 = 0;
const IS_ABSOLUTE: u32 = 1;

#[derive(Default)]
struct Event {
    errno: u16,
    bytes: u64,
    has_hung_up: bool,
}

/// The state of one subscription.
enum State {
    Ready(Event),
    /// Not ready; holds the deadline, if any.
    Pending(Option<Instant>),
}

pub(crate) fn poll_oneoff<const SNAPSHOT: u8>(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    subscriptions: u32,
    events: u32,
    count: u32,
    nevents_out: u32,
) -> WasiResult {
    if count == 0 || count > SUBSCRIPTIONS_MAX {
        return Err(Errno::Invalid.into());
    }

    // In snapshot 0, a clock's subscription starts with an identifier.
    let extra_bytes = if SNAPSHOT == 0 { 8 } else { 0 };
    let now = wasi.monotonic();
    let since = *wasi.waits_since.get_or_insert(now);
    let mut until: Option<Instant> = None;
    let mut ready = 0;

    for index in 0..count {
        let subscription = subscriptions.saturating_add(index * (SUBSCRIPTION_BYTES + extra_bytes));
        let tag = memory.bytes(subscription.saturating_add(8), 1)?[0];
        let state = match tag {
            CLOCK => clock(
                wasi,
                memory,
                subscription.saturating_add(extra_bytes),
                since,
                now,
            )?,
            READ | WRITE => {
                let number = memory.read_u32(subscription.saturating_add(16))?;
                descriptor(wasi, number, tag == READ).unwrap_or_else(|errno| {
                    State::Ready(Event {
                        errno: errno as u16,
                        ..Event::default()
                    })
                })
            }
            _ => return Err(Errno::Invalid.into()),
        };

        match state {
            State::Ready(event) => {
                let at = events.saturating_add(ready * EVENT_BYTES);
                write(memory, at, memory.read_u64(subscription)?, tag, &event)?;
                ready += 1;
            }
            State::Pending(at) => until = until.into_iter().chain(at).min(),
        }
    }

    match ready {
        0 => Err(WasiStop::Blocked(
            until.map(|at| wasi.now() + at.since(now)),
        )),
        _ => Ok(memory.write_u32(nevents_out, ready)?),
    }
}

fn clock(
    wasi: &WasiContext,
    memory: &GuestMemory,
    subscription: u32,
    since: Instant,
    now: Instant,
) -> Result<State, Errno> {
    let time = memory.read_u64(subscription.saturating_add(24))?;
    let is_absolute = memory.read_u32(subscription.saturating_add(40))? & IS_ABSOLUTE != 0;
    let until = match (
        is_absolute,
        memory.read_u32(subscription.saturating_add(16))?,
    ) {
        (false, _) => since + Duration::from_nanos(time),
        (true, REALTIME) => now + Duration::from_nanos(time.saturating_sub(wasi.wall_time_ns())),
        (true, _) => Instant::from_nanos(time),
    };
    Ok(if until <= now {
        State::Ready(Event::default())
    } else {
        State::Pending(Some(until))
    })
}

fn descriptor(wasi: &mut WasiContext, number: u32, is_read: bool) -> Result<State, Errno> {
    let mut event = Event::default();
    event.bytes = match wasi.descriptors.get(number)?.target {
        DescriptorTarget::Connection(index) => match wasi.connections.get(index)? {
            it if is_read && it.is_readable() => {
                event.has_hung_up = it.is_ended || it.is_broken;
                it.received.len() as u64
            }
            it if !is_read && it.is_writable() => it.sent.free_space() as u64,
            _ => return Ok(State::Pending(None)),
        },
        DescriptorTarget::Listener(port) => match &wasi.connections.waiting[port] {
            waiting if waiting.is_empty() => return Ok(State::Pending(None)),
            waiting => waiting.len() as u64,
        },
        DescriptorTarget::Output | DescriptorTarget::ErrorOutput
            if !is_read && wasi.output.free_space() == 0 =>
        {
            return Ok(State::Pending(None));
        }
        DescriptorTarget::Output | DescriptorTarget::ErrorOutput => wasi.output.free_space() as u64,
        DescriptorTarget::Input if wasi.lacks_input() => return Ok(State::Pending(None)),
        DescriptorTarget::Input => wasi.exchange.input.len() as u64,
        // These descriptors are always ready.
        DescriptorTarget::Response
        | DescriptorTarget::File { .. }
        | DescriptorTarget::Directory { .. } => 0,
    };
    Ok(State::Ready(event))
}

fn write(
    memory: &mut GuestMemory,
    at: u32,
    user: u64,
    tag: u8,
    event: &Event,
) -> Result<(), Errno> {
    let mut bytes = [0; EVENT_BYTES as usize];
    bytes[..8].copy_from_slice(&user.to_le_bytes());
    bytes[8..10].copy_from_slice(&event.errno.to_le_bytes());
    bytes[10] = tag;
    bytes[16..24].copy_from_slice(&event.bytes.to_le_bytes());
    bytes[24] = u8::from(event.has_hung_up);
    memory.write_bytes(at, &bytes)
}
