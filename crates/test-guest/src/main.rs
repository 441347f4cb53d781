//! A minimal guest OS that exercises each device and reports the results.
//!
//! It answers pings and HTTP, and takes commands on the serial line; see `docs/contributing/testing.md`.

#![no_std]
#![no_main]

extern crate alloc;

macro_rules! say {
    ($( $word:tt )+) => { $crate::arch::print(&(alloc::format!($( $word )+) + "\r\n")) };
}

mod arch;
mod devices;
mod hostile;
mod network;
mod sectors;

use alloc::string::String;
use core::hint::black_box;
use devices::Devices;

/// An address above 4 GiB.
const HIGH_WORD: u64 = (4 << 30) + 4096;

fn main(command_line: &str, memory_bytes: usize) -> ! {
    let subnet = command_line
        .split(' ')
        .find_map(|word| word.strip_prefix("subnet=")?.parse().ok());
    let mut devices = Devices::new(subnet, memory_bytes);
    let mut line = String::new();

    say!("guest program runs");
    loop {
        while let Some(key) = arch::typed() {
            if key != b'\r' {
                line.push(key.into());
                continue;
            }

            let (command, number) = line.split_once(' ').unwrap_or((&line, ""));
            let number = number.parse().unwrap_or(0);
            let result = if command == "hostile" {
                drop(devices);
                hostile::attack(number, memory_bytes as u64);
                say!("");
                devices = Devices::new(subnet, memory_bytes);
                Ok("survived".into())
            } else {
                execute(&mut devices, command, number)
            };

            say!(
                "{line}: {}.",
                result.unwrap_or_else(|error| alloc::format!("{error:?}"))
            );
            line.clear();
        }
        arch::sleep(devices.serve());
    }
}

fn execute(devices: &mut Devices, command: &str, number: u64) -> virtio_drivers::Result<String> {
    Ok(match command {
        "write" => devices.write(0, number).map(|()| "written")?.into(),
        "read" => alloc::format!("{}", devices.read(number)?),
        "fill" => alloc::format!(
            "{} chunks",
            (0..)
                .take_while(|chunk| devices.write(*chunk, 1).is_ok())
                .count()
        ),
        "sectors" => alloc::format!("{} right", devices.check_sectors(number as usize)?),
        "random" => alloc::format!("{:x}", devices.random()?),
        "draw" => devices.draw(number as u32).map(|()| "drawn")?.into(),
        "ask" => devices.ask()?,
        "high" => {
            let old = arch::peek(HIGH_WORD);
            arch::poke(HIGH_WORD, number as u32);
            alloc::format!("{old}")
        }
        "button" => {
            arch::wait_for_power_button();
            devices.write(0, 77)?;
            arch::power_off()
        }
        "step" => alloc::format!("{} traps", arch::single_step()),
        "swap" => alloc::format!("{:?}", arch::swap_registers(number)),
        "churn" => alloc::format!("{} wrong", churn_registers(number)),
        "nmi" => alloc::format!("{} handled", arch::send_nmis()),
        "work" => {
            let sums = repeat(number, || (0..1000).map(black_box).sum::<u64>() > 0);
            let reads = repeat(number, || devices.read(1).is_ok());
            alloc::format!(
                "{sums} {reads} {}",
                repeat(number, || devices.send().is_ok())
            )
        }
        "greedy" => loop {
            let _ = (
                devices.write(0, 1),
                devices.write(1, 1),
                devices.write(9, 1),
                devices.read(0),
                devices.read(0),
                devices.draw(0),
            );
            devices.serve();
            (0..200).try_for_each(|_| devices.send())?;
        },
        "spin" => loop {
            black_box(());
        },
        "fault" => arch::triple_fault(),
        "exit" => arch::power_off(),
        _ => "unknown command".into(),
    })
}

/// Passes the seven numbers from `first` through the registers until a key is typed, with exits in between. Returns how
/// often a register did not hold the previous number.
fn churn_registers(first: u64) -> usize {
    let mut wrong = 0;
    let mut old = first;
    arch::swap_registers(old);
    while arch::typed().is_none() {
        let new = first + (old - first + 1) % 7;
        let found = arch::swap_registers(new);
        wrong += found.iter().filter(|it| **it != old).count();
        old = new;
    }
    wrong
}

/// Runs `work` repeatedly for `ms` milliseconds and returns the number of successes.
fn repeat(ms: u64, mut work: impl FnMut() -> bool) -> usize {
    let end = arch::now_us() + 1000 * ms;
    (0_u64..)
        .take_while(|_| arch::now_us() < end)
        .filter(|_| work())
        .count()
}

#[panic_handler]
fn on_panic(info: &core::panic::PanicInfo<'_>) -> ! {
    say!("\r\n{info}");
    arch::power_off()
}
