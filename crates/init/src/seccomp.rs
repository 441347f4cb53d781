//! Denies containers the system calls that no namespace confines.
//!
//! These are vsock, the keyrings, and io_uring, which can open sockets too. Docker's profile denies the same.
//! The arguments of i386's `socketcall` cannot be filtered, and 32-bit glibc needs it. A vsock stream that it opens
//! stays in the node's bounded backlog, and without `vsock_loopback` it cannot reach the init.

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, sock_filter};

// The fields of `struct seccomp_data`.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const FIRST_ARGUMENT: u32 = 16;
const AUDIT_ARCH_X86_64: u32 = 0xc000_003e;
const ALLOW: sock_filter = statement(BPF_RET, libc::SECCOMP_RET_ALLOW);
const DENY: sock_filter = statement(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32);

pub fn filter() -> Vec<sock_filter> {
    // socket; add_key, request_key, keyctl and io_uring_setup.
    let x86_64 = rules(41, [248, 249, 250, 425]);
    let i386 = rules(359, [286, 287, 288, 425]);
    let selection = vec![
        load(ARCHITECTURE),
        skip_unless(AUDIT_ARCH_X86_64, x86_64.len() as u8),
    ];
    [selection, x86_64, i386].concat()
}

fn rules(socket: u32, denied: [u32; 4]) -> Vec<sock_filter> {
    let mut code = vec![load(NUMBER)];
    for number in denied {
        code.extend([skip_unless(number, 1), DENY]);
    }
    code.extend([
        skip_unless(socket, 3),
        load(FIRST_ARGUMENT),
        skip_unless(libc::AF_VSOCK as u32, 1),
        DENY,
        ALLOW,
    ]);
    code
}

const fn load(offset: u32) -> sock_filter {
    statement(BPF_LD | BPF_ABS, offset)
}

const fn skip_unless(value: u32, count: u8) -> sock_filter {
    sock_filter {
        jf: count,
        ..statement(BPF_JMP | BPF_JEQ, value)
    }
}

const fn statement(code: u32, k: u32) -> sock_filter {
    sock_filter {
        code: code as u16,
        jt: 0,
        jf: 0,
        k,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AUDIT_ARCH_I386: u32 = 0x4000_0003;

    /// Runs the filter on one system call, as Linux does.
    fn is_allowed(architecture: u32, number: i64, first_argument: i32) -> bool {
        let code = filter();
        let mut accumulator = 0;
        let mut next = 0;
        loop {
            let instruction = code[next];
            next += 1;
            match (u32::from(instruction.code), instruction.k) {
                (BPF_RET, action) => return action == libc::SECCOMP_RET_ALLOW,
                (BPF_ABS, ARCHITECTURE) => accumulator = architecture,
                (BPF_ABS, NUMBER) => accumulator = number as u32,
                (BPF_ABS, FIRST_ARGUMENT) => accumulator = first_argument as u32,
                (_, value) if value == accumulator => next += usize::from(instruction.jt),
                _ => next += usize::from(instruction.jf),
            }
        }
    }

    #[test]
    fn only_vsock_the_keyrings_and_io_uring_are_denied() {
        let x86_64 = [
            libc::SYS_add_key,
            libc::SYS_request_key,
            libc::SYS_keyctl,
            libc::SYS_io_uring_setup,
        ];
        for (architecture, socket, always_denied) in [
            (AUDIT_ARCH_X86_64, libc::SYS_socket, x86_64),
            (AUDIT_ARCH_I386, 359, [286, 287, 288, 425]),
        ] {
            let denied = |family| {
                Vec::from_iter((0..512).filter(|it| !is_allowed(architecture, *it, family)))
            };
            assert_eq!(denied(libc::AF_INET), always_denied);

            let mut with_socket = [&always_denied[..], &[socket]].concat();
            with_socket.sort_unstable();
            assert_eq!(denied(libc::AF_VSOCK), with_socket);
        }
    }
}
