//! `wasi:cli`, `wasi:clocks` and `wasi:random`.

use super::bindings::wasi::cli::terminal_input::{self, TerminalInput};
use super::bindings::wasi::cli::terminal_output::{self, TerminalOutput};
use super::bindings::wasi::cli::{environment, exit, stderr, stdin, stdout};
use super::bindings::wasi::cli::{terminal_stderr, terminal_stdin, terminal_stdout};
use super::bindings::wasi::clocks::monotonic_clock;
use super::bindings::wasi::clocks::wall_clock::{self, Datetime};
use super::bindings::wasi::random::{insecure, insecure_seed, random};
use super::host::Host;
use super::io::{DynInputStream, DynOutputStream, InputStream, OutputStream};
use super::io::{Pollable, Ready, StreamError, StreamResult};
use crate::{WasiContext, WasiResult, WasiStop};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Duration;
use wasmtime::component::{HasSelf, Linker, Resource};
use wasmtime::{Error, Result};

/// The result is copied to the program in one piece.
const RANDOM_BYTES_MAX: u64 = 4 << 20;
pub const NANOS_PER_SECOND: u64 = 1_000_000_000;

pub fn add_to_linker(linker: &mut Linker<Host>) -> Result<()> {
    environment::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    exit::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    stdin::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    stdout::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    stderr::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    terminal_input::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    terminal_output::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    terminal_stdin::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    terminal_stdout::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    terminal_stderr::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    monotonic_clock::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    wall_clock::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    random::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    insecure::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    insecure_seed::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)
}

impl environment::Host for Host {
    fn get_environment(&mut self) -> Result<Vec<(String, String)>> {
        self.with(|_, wasi| {
            let pairs = wasi.environment.iter().filter_map(|it| it.split_once('='));
            pairs.map(|it| (it.0.into(), it.1.into())).collect()
        })
    }

    fn get_arguments(&mut self) -> Result<Vec<String>> {
        self.with(|_, wasi| wasi.arguments.clone())
    }

    fn initial_cwd(&mut self) -> Result<Option<String>> {
        Ok(None)
    }
}

impl exit::Host for Host {
    fn exit(&mut self, status: Result<(), ()>) -> Result<()> {
        self.exit_with_code(status.is_err().into())
    }

    fn exit_with_code(&mut self, code: u8) -> Result<()> {
        self.block_on::<()>(|_, _| Err(WasiStop::Exit(code.into())))
            .map(drop)
    }
}

struct StandardInput;

impl Ready for StandardInput {
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult {
        ready_if(!wasi.lacks_input())
    }
}

impl InputStream for StandardInput {
    fn read(&mut self, wasi: &mut WasiContext, bytes_max: usize) -> StreamResult<Vec<u8>> {
        let input = &mut wasi.exchange.input;
        if input.is_empty() && !wasi.is_input_open {
            return Err(StreamError::Closed);
        }
        Ok(input.drain(..bytes_max.min(input.len())).collect())
    }
}

struct LogOutput {
    is_error: bool,
}

impl Ready for LogOutput {
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult {
        ready_if(wasi.output.free_space() > 0)
    }
}

pub fn ready_if(is_ready: bool) -> WasiResult {
    if !is_ready {
        return Err(WasiStop::Blocked(None));
    }
    Ok(())
}

impl OutputStream for LogOutput {
    fn capacity(&mut self, wasi: &mut WasiContext) -> StreamResult<usize> {
        Ok(wasi.output.free_space())
    }

    fn write(&mut self, wasi: &mut WasiContext, bytes: &[u8]) -> StreamResult<()> {
        wasi.write_output(self.is_error, bytes);
        Ok(())
    }
}

impl stdin::Host for Host {
    fn get_stdin(&mut self) -> Result<Resource<DynInputStream>> {
        Ok(self.table.push::<DynInputStream>(Box::new(StandardInput))?)
    }
}

impl stdout::Host for Host {
    fn get_stdout(&mut self) -> Result<Resource<DynOutputStream>> {
        let output = Box::new(LogOutput { is_error: false });
        Ok(self.table.push::<DynOutputStream>(output)?)
    }
}

impl stderr::Host for Host {
    fn get_stderr(&mut self) -> Result<Resource<DynOutputStream>> {
        let output = Box::new(LogOutput { is_error: true });
        Ok(self.table.push::<DynOutputStream>(output)?)
    }
}

impl terminal_input::Host for Host {}
impl terminal_output::Host for Host {}

impl terminal_input::HostTerminalInput for Host {
    fn drop(&mut self, _: Resource<TerminalInput>) -> Result<()> {
        Ok(())
    }
}

impl terminal_output::HostTerminalOutput for Host {
    fn drop(&mut self, _: Resource<TerminalOutput>) -> Result<()> {
        Ok(())
    }
}

impl terminal_stdin::Host for Host {
    fn get_terminal_stdin(&mut self) -> Result<Option<Resource<TerminalInput>>> {
        Ok(None)
    }
}

/// As in preview 1, the log counts as a terminal. Otherwise C and Python would hold lines back in their buffers.
impl terminal_stdout::Host for Host {
    fn get_terminal_stdout(&mut self) -> Result<Option<Resource<TerminalOutput>>> {
        Ok(Some(Resource::new_own(0)))
    }
}

impl terminal_stderr::Host for Host {
    fn get_terminal_stderr(&mut self) -> Result<Option<Resource<TerminalOutput>>> {
        Ok(None)
    }
}

impl monotonic_clock::Host for Host {
    fn now(&mut self) -> Result<u64> {
        self.with(|_, wasi| {
            wasi.clock_reads += 1;
            wasi.monotonic().as_nanos()
        })
    }

    fn resolution(&mut self) -> Result<u64> {
        Ok(1)
    }

    fn subscribe_instant(&mut self, nanos: u64) -> Result<Resource<Pollable>> {
        let now = self.with(|_, wasi| wasi.monotonic())?;
        self.subscribe_duration(nanos.saturating_sub(now.as_nanos()))
    }

    fn subscribe_duration(&mut self, nanos: u64) -> Result<Resource<Pollable>> {
        let deadline = self.with(|_, wasi| wasi.now())? + Duration::from_nanos(nanos);
        Ok(self.table.push(Pollable::Deadline(deadline))?)
    }
}

impl wall_clock::Host for Host {
    fn now(&mut self) -> Result<Datetime> {
        self.with(|_, wasi| {
            wasi.clock_reads += 1;
            datetime(wasi.wall_time_ns())
        })
    }

    fn resolution(&mut self) -> Result<Datetime> {
        Ok(datetime(1))
    }
}

pub const fn datetime(nanos: u64) -> Datetime {
    Datetime {
        seconds: nanos / NANOS_PER_SECOND,
        nanoseconds: (nanos % NANOS_PER_SECOND) as u32,
    }
}

impl Host {
    fn fill_random(&mut self, bytes: &mut [u8]) -> Result<()> {
        let mut progress = 0;
        self.block_on(|_, wasi| wasi.fill_random(bytes, &mut progress))
            .map(drop)
    }
}

impl random::Host for Host {
    fn get_random_bytes(&mut self, length: u64) -> Result<Vec<u8>> {
        if length > RANDOM_BYTES_MAX {
            return Err(Error::msg("too many random bytes for one call"));
        }
        self.charge_result(length as usize)?;
        let mut bytes = alloc::vec![0; length as usize];
        self.fill_random(&mut bytes).map(|()| bytes)
    }

    fn get_random_u64(&mut self) -> Result<u64> {
        let mut bytes = [0; 8];
        self.fill_random(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }
}

impl insecure::Host for Host {
    fn get_insecure_random_bytes(&mut self, length: u64) -> Result<Vec<u8>> {
        random::Host::get_random_bytes(self, length)
    }

    fn get_insecure_random_u64(&mut self) -> Result<u64> {
        random::Host::get_random_u64(self)
    }
}

impl insecure_seed::Host for Host {
    fn insecure_seed(&mut self) -> Result<(u64, u64)> {
        let mut next = || random::Host::get_random_u64(self);
        Ok((next()?, next()?))
    }
}
