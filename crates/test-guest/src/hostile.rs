//! A hostile virtio driver that corrupts registers, rings and descriptors.
//!
//! Each round submits requests with random contents, lengths and directions, corrupts the ring itself in one way, and
//! then resets the device. No address points into this program, so it survives to report the result.

use crate::arch::{ARENA, now_us, peek, poke, registers};
use crate::devices::{BALLOON, DISK, ENTROPY, GPU, KEYBOARD, NETWORK};

const DESCRIPTORS: u64 = ARENA;
const OFFERED: u64 = ARENA + 0x1000;
const USED: u64 = ARENA + 0x2000;
const ASKED: u64 = ARENA + 0x4000;
const ANSWERED: u64 = ARENA + 0x1_0000;
/// The address of zeroed memory for balloon requests. Other values are unsafe here: after a buffer of odd length, the
/// device would read them misaligned and could get any page number.
const ZEROS: u64 = ARENA + 0x6_0000;
const REQUESTS: u32 = 64;
const STATUS: u64 = 0x70;
const NEEDS_RESET: u32 = 64;
const TIMEOUT_US: u64 = 20_000;

/// Values for request contents. None of them is the number of a page that this program needs.
const WORDS: [u32; 12] = [0, 0, 0, 1, 1, 2, 4, 8, 64, 4096, 1 << 31, u32::MAX];
const LENGTHS: [u32; 12] = [0, 1, 11, 16, 16, 24, 48, 64, 1526, 4097, 4112, 200_000];

struct Liar {
    random: u64,
    slot: usize,
    memory_bytes: u64,
}

/// Attacks each device until it has completed or rejected `count` requests.
pub fn attack(count: u64, memory_bytes: u64) {
    for slot in (NETWORK..=KEYBOARD).filter(|slot| peek(registers(*slot) + 8) != 0) {
        let mut liar = Liar {
            random: count | 1,
            slot,
            memory_bytes,
        };
        let mut seen = 0;
        while seen < count {
            seen += u64::from(liar.round());
        }
    }
}

impl Liar {
    fn below(&mut self, bound: u32) -> u32 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 32) as u32 % bound
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len() as u32) as usize]
    }

    fn set(&self, register: u64, value: u32) {
        poke(registers(self.slot) + register, value);
    }

    fn round(&mut self) -> u32 {
        // Usually pick the queue that the device processes without waiting for input.
        let queue = u32::from(!matches!(self.slot, DISK | ENTROPY | BALLOON | GPU))
            ^ u32::from(self.below(32) == 0);
        let features = self.below(u32::MAX);
        for (register, value) in [
            (0x20, features),
            (0x30, queue),
            (0x38, 128),
            (0x80, DESCRIPTORS as u32),
            (0x90, OFFERED as u32),
            (0xa0, USED as u32),
        ] {
            self.set(register, value);
        }

        (0..REQUESTS).for_each(|index| self.describe(index));
        poke(USED, 0);
        poke(OFFERED, REQUESTS << 16 | self.below(1 << 16));
        self.break_ring();

        self.set(0x44, 1);
        self.set(0x50, queue);

        // Occasionally reset the device while it is still processing requests.
        let end = now_us() + if self.below(16) == 0 { 0 } else { TIMEOUT_US };
        let is_broken = || peek(registers(self.slot) + STATUS) & NEEDS_RESET != 0;
        while peek(USED) >> 16 < REQUESTS && !is_broken() && now_us() < end {
            (0..8).for_each(|_| core::hint::spin_loop());
        }

        let seen = (peek(USED) >> 16).min(REQUESTS) + u32::from(is_broken());
        self.set(STATUS, 0);
        seen
    }

    /// Builds request `index` from two descriptors.
    fn describe(&mut self, index: u32) {
        let asked = ASKED + 64 * u64::from(index);
        (0..16).for_each(|word| poke(asked + 4 * word, self.pick(&WORDS)));
        if self.slot == GPU {
            poke(asked, 0x100 + self.below(9));
        } else if self.slot == NETWORK && index == 0 {
            // Use the card's MAC address as the source, so that the frame passes more checks.
            let [low, high] = [0x100, 0x104].map(|at| peek(registers(NETWORK) + at));
            poke(asked + 16, low << 16);
            poke(asked + 20, high << 16 | low >> 16);
        }

        let answered = if self.slot == BALLOON {
            ZEROS
        } else {
            ANSWERED + u64::from(self.below(4096))
        };
        let mut lengths = [self.pick(&LENGTHS), self.pick(&LENGTHS)];
        if self.slot == DISK && self.below(4) == 0 {
            // Reads, writes and discards that pass the first checks, overlap, and may be cut off by the reset.
            let bytes = 512 * self.pick(&[1, 3, 9, 260]);
            let kind;
            (kind, lengths) =
                self.pick(&[(0, [16, bytes + 1]), (1, [16 + bytes, 1]), (11, [32, 1])]);
            for (offset, value) in [(0, kind), (12, 0), (20, 0), (28, 0)] {
                poke(asked + offset, value);
            }
        }

        let words = [
            [
                asked as u32,
                0,
                lengths[0],
                (2 * index + 1) << 16 | self.pick(&[1, 1, 1, 1, 0, 3]),
            ],
            [answered as u32, 0, lengths[1], self.pick(&[2, 2, 2, 0])],
        ];
        for (word, value) in (0..).zip(words.as_flattened()) {
            poke(DESCRIPTORS + 32 * u64::from(index) + 4 * word, *value);
        }

        let pair = index / 2 * 4;
        poke(OFFERED + 4 + u64::from(pair), (pair + 2) << 16 | pair);

        if self.slot == BALLOON && index == 0 {
            // Overwrite data left by other devices, which the balloon could read as any page number.
            (1024..1280).for_each(|word| poke(ASKED + 4 * word, 4000));
        }
    }

    fn break_ring(&mut self) {
        let last = 2 * (REQUESTS - 1);
        let descriptor = DESCRIPTORS + 16 * u64::from(last);
        let end = self.memory_bytes as u32;
        let far = self.pick(&[end - 1, end, 0xfeb0_0050, u32::MAX]);
        let word = self.pick(&WORDS);

        match self.below(12) {
            0 => poke(descriptor, far),
            1 => [0, 4]
                .into_iter()
                .for_each(|half| poke(descriptor + half, u32::MAX)),
            2 => poke(descriptor + 8, far),
            3 => poke(descriptor + 12, last << 16 | 1),
            4 => poke(descriptor + 12, self.pick(&[128, 256, 0xffff]) << 16 | 1),
            5 => poke(descriptor + 12, self.below(1 << 16) | 4),
            6 => poke(OFFERED + 2 * u64::from(REQUESTS), self.below(u32::MAX)),
            7 => poke(OFFERED, self.below(u32::MAX)),
            8 => {
                let size = self.pick(&[0, 1, 31, 257, u32::MAX]);
                self.set(0x38, size);
            }
            9 => {
                let register = self.pick(&[0x80, 0x84, 0x90, 0x94, 0xa0, 0xa4]);
                self.set(register, far);
            }
            _ => {
                let register = 4 * u64::from(self.below(128));
                peek(registers(self.slot) + register);
                self.set(register, if register >= 0x80 { far } else { word });
            }
        }
    }
}
